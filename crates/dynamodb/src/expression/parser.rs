//! The parts of the grammar that all expressions share: tokens, paths, values and parentheses.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use super::lexer::{Token, tokens};
use super::path::{Path, Step};
use super::placeholders::Placeholders;
use crate::error::{Error, quote, reject};
use crate::limits::EXPRESSION_OPERATORS_MAX;
use crate::value::{Value, check_depth};

/// DynamoDB's reserved words, which a path can contain only through a placeholder.
static RESERVED: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("reserved.txt").split_ascii_whitespace().collect());

pub(super) struct Parser<'a> {
    tokens: Vec<Token<'a>>,
    at: usize,
    operators: usize,
    placeholders: &'a mut Placeholders,
}

impl<'a> Parser<'a> {
    /// Applies a rule of the grammar to a whole text.
    pub(super) fn run<T>(
        text: &'a str,
        placeholders: &'a mut Placeholders,
        rule: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut parser = Self { tokens: tokens(text)?, at: 0, operators: 0, placeholders };
        let result = rule(&mut parser)?;
        if !parser.is_done() {
            return Err(parser.expected("the end of the expression"));
        }
        Ok(result)
    }

    pub(super) fn is_done(&self) -> bool {
        self.at == self.tokens.len()
    }

    /// The next token, or an empty string at the end.
    pub(super) fn peek(&self) -> &'a str {
        self.text(self.at)
    }

    /// If a parenthesis opens here, returns the token after the closing one.
    pub(super) fn after_group(&self) -> Option<&'a str> {
        Some(self.text(self.close(self.at)? + 1))
    }

    /// If a function call begins here, returns the function's name.
    pub(super) fn function(&self) -> Option<&'a str> {
        (is_word(self.peek()) && self.text(self.at + 1) == "(").then(|| self.peek())
    }

    /// Consumes the next token if it is this symbol or keyword. Case does not matter.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        let found = self.peek().eq_ignore_ascii_case(token);
        self.at += usize::from(found);
        found
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(&quote(token))) }
    }

    /// Like [`Self::accept`], and counts the token toward the limit of operators.
    pub(super) fn operator(&mut self, token: &str) -> Result<bool, Error> {
        let found = self.accept(token);
        self.operators += usize::from(found);
        if self.operators > EXPRESSION_OPERATORS_MAX {
            reject!("too many operators and functions: use at most {EXPRESSION_OPERATORS_MAX}");
        }
        Ok(found)
    }

    pub(super) fn expected(&self, wanted: &str) -> Error {
        let place = if self.is_done() { "the end".to_owned() } else { quote(self.peek()) };
        Error::validation(format!("syntax error at {place}: expected {wanted}"))
    }

    /// `"(" rule ")"`. As in DynamoDB, two pairs around the same text are an error.
    pub(super) fn group<T>(&mut self, rule: fn(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let inner = self.close(self.at + 1);
        if inner.is_some_and(|inner| self.close(self.at) == Some(inner + 1)) {
            reject!("the expression has redundant parentheses: remove one pair");
        }
        self.expect("(")?;
        let result = rule(self)?;
        self.expect(")")?;
        Ok(result)
    }

    /// `rule ("," rule)*`
    pub(super) fn list<T>(
        &mut self,
        rule: fn(&mut Self) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut list = vec![rule(self)?];
        while self.accept(",") {
            list.push(rule(self)?);
        }
        Ok(list)
    }

    /// `name "(" rule ("," rule)* ")"`, with exactly `N` arguments.
    pub(super) fn call<T, const N: usize>(
        &mut self,
        rule: fn(&mut Self) -> Result<T, Error>,
    ) -> Result<[T; N], Error> {
        let name = self.peek();
        self.operator(name)?;
        self.expect("(")?;
        let arguments = self.list(rule)?;
        self.expect(")")?;
        match arguments.try_into() {
            Ok(arguments) => Ok(arguments),
            Err(given) => {
                reject!("the number of operands of {name} must be {N}, not {}", given.len())
            }
        }
    }

    /// `name ("." name | "[" digits "]")*`
    pub(super) fn path(&mut self) -> Result<Path, Error> {
        let mut path = Path { attribute: self.name()?, steps: Vec::new() };
        loop {
            if self.accept(".") {
                path.steps.push(Step::Name(self.name()?));
            } else if self.accept("[") {
                let Ok(index) = self.peek().parse() else {
                    return Err(self.expected(&format!("a list index from 0 to {}", u32::MAX)));
                };
                self.at += 1;
                self.expect("]")?;
                path.steps.push(Step::Index(index));
            } else {
                return Ok(path);
            }
            check_depth(1 + path.steps.len())?;
        }
    }

    /// Consumes the next token if it is the placeholder of a value.
    pub(super) fn value(&mut self) -> Result<Option<Value>, Error> {
        let token = self.peek();
        if !token.starts_with(':') {
            return Ok(None);
        }
        self.at += 1;
        self.placeholders.value(token).map(Some)
    }

    fn name(&mut self) -> Result<String, Error> {
        let token = self.peek();
        let name = if token.starts_with('#') {
            self.placeholders.name(token)?
        } else if !is_word(token) {
            return Err(self.expected("the name of an attribute"));
        } else if RESERVED.contains(token.to_ascii_uppercase().as_str()) {
            let word = quote(token);
            reject!("{word} is a reserved word: use a placeholder from ExpressionAttributeNames");
        } else {
            token.to_owned()
        };
        self.at += 1;
        Ok(name)
    }

    fn text(&self, at: usize) -> &'a str {
        self.tokens.get(at).map_or("", |token| token.text)
    }

    fn close(&self, at: usize) -> Option<usize> {
        self.tokens.get(at)?.close
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(|c: char| c.is_ascii_alphabetic())
}

/// The error for an operand whose type an operator or function does not accept.
pub(super) fn wrong_type(operator: &str, found: &str, wanted: &str) -> Error {
    Error::validation(format!("{operator} cannot take an operand of type {found}: use {wanted}"))
}
