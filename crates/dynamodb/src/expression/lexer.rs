//! Splits an expression into tokens, and pairs its parentheses.

use crate::error::{Error, quote, reject};
use crate::limits::{EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX};

#[derive(Debug, Clone, Copy)]
pub(super) struct Token<'a> {
    /// A word, a placeholder, a number or a symbol.
    pub(super) text: &'a str,
    /// For an opening parenthesis, the position of the closing one.
    pub(super) close: Option<usize>,
}

pub(super) fn tokens(text: &str) -> Result<Vec<Token<'_>>, Error> {
    if text.len() > EXPRESSION_BYTES_MAX {
        reject!("the expression size exceeds {EXPRESSION_BYTES_MAX} bytes: shorten the expression");
    }
    let mut tokens: Vec<Token<'_>> = Vec::new();
    let mut open = Vec::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let (text, after) = rest.split_at(token_bytes(rest)?);
        if text == "(" {
            open.push(tokens.len());
        } else if text == ")" {
            let Some(at) = open.pop() else { reject!("syntax error: a \")\" has no \"(\"") };
            tokens[at].close = Some(tokens.len());
        }
        if open.len() > EXPRESSION_DEPTH_MAX {
            reject!("parentheses are nested too deeply: use at most {EXPRESSION_DEPTH_MAX} levels");
        }
        tokens.push(Token { text, close: None });
        rest = after.trim_ascii_start();
    }
    if !open.is_empty() {
        reject!("syntax error: a \"(\" has no \")\"");
    }
    if tokens.is_empty() {
        reject!("the expression is empty: omit the parameter instead");
    }
    Ok(tokens)
}

/// The length of the token at the start of the text.
fn token_bytes(text: &str) -> Result<usize, Error> {
    let in_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let word = |rest: &[u8]| 1 + rest.iter().take_while(|byte| in_word(byte)).count();
    match text.as_bytes() {
        [b'<', b'=' | b'>', ..] | [b'>', b'=', ..] => Ok(2),
        [symbol, ..] if b"()[],.=<>+-".contains(symbol) => Ok(1),
        [b'#' | b':', rest @ ..] if rest.first().is_some_and(in_word) => Ok(word(rest)),
        [first, rest @ ..] if first.is_ascii_alphanumeric() => Ok(word(rest)),
        _ => {
            let character: String = text.chars().take(1).collect();
            reject!(
                "syntax error at {}: use a placeholder for a value, or for a name that contains \
                 this character",
                quote(&character)
            )
        }
    }
}
