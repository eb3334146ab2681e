//! Parses update expressions.
//!
//! ```text
//! update  = clause+                   each keyword at most once, actions separated by ","
//! clause  = "SET" path "=" sum | "REMOVE" path | "ADD" path :value | "DELETE" path :value
//! sum     = operand (("+" | "-") operand)? | "(" sum ")"
//! operand = path | :value | function "(" operand "," operand ")" | "(" operand ")"
//! ```

use super::parser::{Parser, wrong_type};
use super::path::Path;
use super::placeholders::Placeholders;
use super::tree::{self, Tree};
use super::update::{Change, Term, Update};
use crate::error::{Error, quote, reject};
use crate::value::Value;

type Rule = fn(&mut Parser<'_>) -> Result<(Path, Change), Error>;

const CLAUSES: [(&str, Rule); 4] =
    [("SET", set), ("REMOVE", remove), ("ADD", add), ("DELETE", delete)];

impl Update {
    pub(crate) fn parse(text: &str, placeholders: &mut Placeholders) -> Result<Self, Error> {
        Parser::run(text, placeholders, update)
    }
}

fn update(parser: &mut Parser<'_>) -> Result<Update, Error> {
    let mut changes = Tree::new();
    let mut seen = [false; CLAUSES.len()];
    while !parser.is_done() {
        let Some(at) = CLAUSES.iter().position(|(keyword, _)| parser.accept(keyword)) else {
            return Err(parser.expected("SET, REMOVE, ADD or DELETE"));
        };
        let (keyword, rule) = CLAUSES[at];
        if std::mem::replace(&mut seen[at], true) {
            reject!("{keyword} appears twice: write it once, and separate its actions by commas");
        }
        for (path, change) in parser.list(rule)? {
            tree::insert(&mut changes, &path, change)?;
        }
    }
    Ok(Update(changes))
}

fn set(parser: &mut Parser<'_>) -> Result<(Path, Change), Error> {
    let path = parser.path()?;
    parser.expect("=")?;
    Ok((path, Change::Set(sum(parser)?)))
}

fn remove(parser: &mut Parser<'_>) -> Result<(Path, Change), Error> {
    Ok((parser.path()?, Change::Remove))
}

fn add(parser: &mut Parser<'_>) -> Result<(Path, Change), Error> {
    let (path, value) = (parser.path()?, literal(parser)?);
    if !value.is_set() && !matches!(value, Value::N(_)) {
        return Err(wrong_type("ADD", value.type_name(), "a number or a set"));
    }
    Ok((path, Change::Add(value)))
}

fn delete(parser: &mut Parser<'_>) -> Result<(Path, Change), Error> {
    let (path, value) = (parser.path()?, literal(parser)?);
    if !value.is_set() {
        return Err(wrong_type("DELETE", value.type_name(), "a set"));
    }
    Ok((path, Change::Delete(value)))
}

fn literal(parser: &mut Parser<'_>) -> Result<Value, Error> {
    parser.value()?.ok_or_else(|| parser.expected("the placeholder of a value, such as :v"))
}

fn sum(parser: &mut Parser<'_>) -> Result<Term, Error> {
    if parser.after_group().is_some_and(|token| !matches!(token, "+" | "-")) {
        return parser.group(sum);
    }
    let left = operand(parser)?;
    if parser.operator("+")? {
        typed("+", [left, operand(parser)?], "N").map(Term::Plus)
    } else if parser.operator("-")? {
        typed("-", [left, operand(parser)?], "N").map(Term::Minus)
    } else {
        Ok(left)
    }
}

fn operand(parser: &mut Parser<'_>) -> Result<Term, Error> {
    if parser.peek() == "(" {
        return parser.group(operand);
    }
    match parser.function() {
        Some("if_not_exists") => match parser.call(operand)? {
            [Term::Path(path), default] => Ok(Term::IfNotExists(path, Box::new(default))),
            _ => reject!("the first operand of if_not_exists must be a path"),
        },
        Some(name @ "list_append") => typed(name, parser.call(operand)?, "L").map(Term::ListAppend),
        Some(name) => {
            reject!("updates have no function {}: use if_not_exists or list_append", quote(name))
        }
        None => match parser.value()? {
            Some(value) => Ok(Term::Value(value)),
            None => parser.path().map(Term::Path),
        },
    }
}

/// Checks the operands whose types do not depend on the item.
fn typed(operator: &str, terms: [Term; 2], wanted: &str) -> Result<Box<[Term; 2]>, Error> {
    for term in &terms {
        let found = match term {
            Term::Path(_) | Term::IfNotExists(..) => continue,
            Term::Value(value) => value.type_name(),
            Term::ListAppend(_) => "L",
            Term::Plus(_) | Term::Minus(_) => "N",
        };
        if found != wanted {
            return Err(wrong_type(operator, found, wanted));
        }
    }
    Ok(Box::new(terms))
}
