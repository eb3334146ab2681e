//! Parses conditions, filters and key conditions.
//!
//! ```text
//! or        = and ("OR" and)*
//! and       = not ("AND" not)*
//! not       = "NOT" not | "(" or ")" | function | operand predicate
//! predicate = comparator operand | "BETWEEN" operand "AND" operand | "IN" "(" operands ")"
//! operand   = path | :value | "size" "(" operand ")" | "(" operand ")"
//! ```

use super::condition::{Comparator, Condition, Logic, Operand, Predicate, size};
use super::parser::{Parser, wrong_type};
use super::placeholders::Placeholders;
use crate::error::{Error, quote, reject};
use crate::limits::IN_OPERANDS_MAX;
use crate::value::{TYPE_NAMES, Value};

const COMPARATORS: [(&str, Comparator); 6] = [
    ("=", Comparator::Equal),
    ("<>", Comparator::NotEqual),
    ("<", Comparator::Less),
    ("<=", Comparator::LessOrEqual),
    (">", Comparator::Greater),
    (">=", Comparator::GreaterOrEqual),
];

/// The types that have an order.
const ORDERED: &[&str] = &["S", "N", "B"];

impl Condition {
    pub(crate) fn parse(text: &str, placeholders: &mut Placeholders) -> Result<Self, Error> {
        Parser::run(text, placeholders, or).map(Self)
    }
}

fn or(parser: &mut Parser<'_>) -> Result<Logic, Error> {
    chain(parser, "OR", and, Logic::Or)
}

fn and(parser: &mut Parser<'_>) -> Result<Logic, Error> {
    chain(parser, "AND", not, Logic::And)
}

fn chain(
    parser: &mut Parser<'_>,
    keyword: &str,
    rule: fn(&mut Parser<'_>) -> Result<Logic, Error>,
    join: fn(Vec<Logic>) -> Logic,
) -> Result<Logic, Error> {
    let mut parts = vec![rule(parser)?];
    while parser.operator(keyword)? {
        parts.push(rule(parser)?);
    }
    Ok(if parts.len() == 1 { parts.remove(0) } else { join(parts) })
}

fn not(parser: &mut Parser<'_>) -> Result<Logic, Error> {
    if parser.operator("NOT")? {
        return Ok(Logic::Not(Box::new(not(parser)?)));
    }
    // In `(a) = :b`, the parentheses enclose an operand.
    if parser.after_group().is_some_and(|token| !begins_predicate(token)) {
        return parser.group(or);
    }
    match parser.function() {
        None | Some("size") => predicate(parser),
        Some(name) => function(parser, name),
    }
}

fn begins_predicate(token: &str) -> bool {
    let symbols = COMPARATORS.iter().map(|(symbol, _)| symbol);
    symbols.chain(&["BETWEEN", "IN"]).any(|word| token.eq_ignore_ascii_case(word))
}

fn predicate(parser: &mut Parser<'_>) -> Result<Logic, Error> {
    let left = operand(parser)?;
    let predicate = if parser.operator("BETWEEN")? {
        between(parser, left)?
    } else if parser.operator("IN")? {
        parser.expect("(")?;
        let list = parser.list(operand)?;
        parser.expect(")")?;
        if list.len() > IN_OPERANDS_MAX {
            reject!("IN has too many operands: use at most {IN_OPERANDS_MAX}");
        }
        Predicate::In(left, list)
    } else {
        comparison(parser, left)?
    };
    Ok(Logic::Predicate(Box::new(predicate)))
}

fn comparison(parser: &mut Parser<'_>, left: Operand) -> Result<Predicate, Error> {
    let Some(&(symbol, comparator)) = COMPARATORS.iter().find(|(s, _)| *s == parser.peek()) else {
        return Err(parser.expected("=, <>, <, <=, >, >=, BETWEEN or IN"));
    };
    parser.operator(symbol)?;
    let right = operand(parser)?;
    check_distinct(symbol, &left, &right)?;
    if !matches!(comparator, Comparator::Equal | Comparator::NotEqual) {
        check_types(symbol, &[&left, &right], ORDERED)?;
    }
    Ok(Predicate::Compare(left, comparator, right))
}

fn between(parser: &mut Parser<'_>, left: Operand) -> Result<Predicate, Error> {
    let low = operand(parser)?;
    parser.expect("AND")?;
    let high = operand(parser)?;
    check_types("BETWEEN", &[&left, &low, &high], ORDERED)?;
    if let (Operand::Value(low), Operand::Value(high)) = (&low, &high) {
        let Some(order) = low.order(high) else {
            reject!("the bounds of BETWEEN must have the same type");
        };
        if order.is_gt() {
            reject!("the lower bound of BETWEEN exceeds the upper bound: swap them");
        }
    }
    Ok(Predicate::Between(left, low, high))
}

fn function(parser: &mut Parser<'_>, name: &str) -> Result<Logic, Error> {
    let predicate = match name {
        "attribute_exists" | "attribute_not_exists" => match parser.call(operand)? {
            [path @ Operand::Path(_)] => Predicate::Exists(path),
            _ => reject!("the operand of {name} must be a path"),
        },
        "attribute_type" => match parser.call(operand)? {
            [a, Operand::Value(Value::S(kind))] if TYPE_NAMES.contains(&kind.as_str()) => {
                Predicate::HasType(a, kind)
            }
            _ => reject!(
                "the second operand of {name} must be one of these strings: {}",
                TYPE_NAMES.join(", ")
            ),
        },
        "begins_with" => {
            let [whole, prefix] = parser.call(operand)?;
            check_distinct(name, &whole, &prefix)?;
            check_types(name, &[&whole, &prefix], &["S", "B"])?;
            Predicate::BeginsWith(whole, prefix)
        }
        "contains" => {
            let [whole, part] = parser.call(operand)?;
            check_distinct(name, &whole, &part)?;
            Predicate::Contains(whole, part)
        }
        _ => reject!(
            "conditions have no function {}: use attribute_exists, attribute_not_exists, \
             attribute_type, begins_with, contains or size",
            quote(name)
        ),
    };
    let logic = Logic::Predicate(Box::new(predicate));
    Ok(if name == "attribute_not_exists" { Logic::Not(Box::new(logic)) } else { logic })
}

fn operand(parser: &mut Parser<'_>) -> Result<Operand, Error> {
    const SIZED: &str = "a string, binary, set, list or map";
    if parser.peek() == "(" {
        return parser.group(operand);
    }
    match parser.function() {
        Some("size") => match parser.call(operand)? {
            [Operand::Path(path)] => Ok(Operand::Size(path)),
            [Operand::Value(value)] => size(&value)
                .map(Operand::Value)
                .ok_or_else(|| wrong_type("size", value.type_name(), SIZED)),
            [Operand::Size(_)] => Err(wrong_type("size", "N", SIZED)),
        },
        Some(name) => reject!("the function {} cannot be an operand: only size can", quote(name)),
        None => match parser.value()? {
            Some(value) => Ok(Operand::Value(value)),
            None => parser.path().map(Operand::Path),
        },
    }
}

/// Checks the operands whose types do not depend on the item.
fn check_types(operator: &str, operands: &[&Operand], allowed: &[&str]) -> Result<(), Error> {
    for operand in operands {
        let found = match operand {
            Operand::Path(_) => continue,
            Operand::Value(value) => value.type_name(),
            Operand::Size(_) => "N",
        };
        if !allowed.contains(&found) {
            return Err(wrong_type(operator, found, &allowed.join(" or ")));
        }
    }
    Ok(())
}

fn check_distinct(operator: &str, a: &Operand, b: &Operand) -> Result<(), Error> {
    match a {
        Operand::Path(path) if a == b => {
            reject!("both operands of {operator} are {path}: use distinct operands")
        }
        _ => Ok(()),
    }
}
