//! Decides whether a regular expression of PostgreSQL means the same to the gateway.
//!
//! Both know the common syntax. They differ in some escapes, such as `\b`, and in what a group
//! captures if there is a choice: PostgreSQL takes the longest text, the gateway the first that fits.

use quorate_core::gateway::access::regex;

/// The parts of an expression, as far as they matter here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Matches exactly one character.
    One,
    /// A greedy quantifier.
    Repeat,
    Lazy,
    Or,
    /// An opening parenthesis, and whether it captures.
    Open(bool),
    Close,
    Start,
    End,
}

/// An expression that matches only this name.
pub(super) fn of_name(name: &str) -> String {
    let one = |c: char| if r"\.+*?()|[]{}^$".contains(c) { format!("\\{c}") } else { c.into() };
    format!("^{}$", name.chars().map(one).collect::<String>())
}

/// The same expression, if both engines agree on what it matches, and on its first group if that is
/// `captured`. The error names what has no equivalent.
pub(super) fn carried(text: &str, captured: bool) -> Result<String, String> {
    let lacking = || format!("the regular expression {text}");
    let parts = parts(text).filter(|_| regex(text).is_ok()).ok_or_else(lacking)?;
    if captured && !captures_alike(&parts) {
        return Err(format!("\\1 with {}, whose group can match in several ways", lacking()));
    }
    Ok(text.to_owned())
}

/// `None` for syntax whose meaning may differ.
fn parts(text: &str) -> Option<Vec<Part>> {
    let is_common =
        |c: &char| "dDsSwW".contains(*c) || c.is_ascii_punctuation() && !"<>".contains(*c);
    let (mut parts, mut rest) = (Vec::new(), text.chars().peekable());
    while let Some(c) = rest.next() {
        parts.push(match c {
            '\\' => rest.next().filter(is_common).map(|_| Part::One)?,
            '[' => {
                rest.next_if_eq(&'^');
                rest.next_if_eq(&']');
                loop {
                    match rest.next()? {
                        ']' => break Part::One,
                        '\\' => drop(rest.next().filter(is_common)?),
                        '[' => drop(rest.next_if_eq(&':').and(rest.find(|c| *c == ']'))?),
                        other if !other.is_ascii() => return None,
                        _ => {}
                    }
                }
            }
            '(' if rest.next_if_eq(&'?').is_some() => {
                rest.next_if_eq(&':').map(|_| Part::Open(false))?
            }
            '(' => Part::Open(true),
            ')' => Part::Close,
            '|' => Part::Or,
            '^' => Part::Start,
            '$' => Part::End,
            '?' if parts.last() == Some(&Part::Repeat) => Part::Lazy,
            '*' | '+' | '?' => Part::Repeat,
            '{' => {
                while rest.next_if(|c| c.is_ascii_digit() || *c == ',').is_some() {}
                rest.next_if_eq(&'}').map(|_| Part::Repeat)?
            }
            _ => Part::One,
        });
    }
    Some(parts)
}

fn captures_alike(parts: &[Part]) -> bool {
    let Some(open) = parts.iter().position(|part| *part == Part::Open(true)) else { return false };
    let Some(length) = group_length(&parts[open..]) else { return false };
    let (before, group, after) =
        (&parts[..open], &parts[open..][..length], &parts[open + length..]);
    let is_fixed = |parts: &[Part]| parts.iter().all(|part| *part == Part::One);
    if let ([Part::Start, before @ ..], [after @ .., Part::End]) = (before, after)
        && is_fixed(before)
        && is_fixed(after)
    {
        return true;
    }
    let is_greedy = |parts: &[Part]| {
        parts.iter().all(|part| matches!(part, Part::One | Part::Repeat | Part::Start | Part::End))
    };
    // With `$`, the whole match is as long as can be, whichever way the rest chooses.
    let is_closed = after.last() == Some(&Part::End) && !has_outer_choice(after);
    is_greedy(before)
        && is_greedy(&group[1..length - 1])
        && after.first() != Some(&Part::Repeat)
        && (is_greedy(after) || is_closed && !after.contains(&Part::Lazy))
}

/// The number of parts of the group with which they begin.
fn group_length(parts: &[Part]) -> Option<usize> {
    depths(parts).position(|(depth, _)| depth == 0).map(|last| last + 1)
}

fn has_outer_choice(parts: &[Part]) -> bool {
    depths(parts).any(|(depth, part)| depth == 0 && part == Part::Or)
}

/// Each part, with the number of groups that are open after it.
fn depths(parts: &[Part]) -> impl Iterator<Item = (i32, Part)> {
    parts.iter().scan(0, |depth, part| {
        *depth += i32::from(matches!(part, Part::Open(_))) - i32::from(*part == Part::Close);
        Some((*depth, *part))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_expressions_carry_over_and_doubtful_ones_do_not() {
        let usual = [
            r"^(.*)@example\.com$",
            "^CN=([^,]+),",
            "^(ann|bob)$",
            r"^(\w{2,8})@(a|b)\.org$",
            "^([[:alpha:]_-]+)[0-9]*",
        ];
        usual.iter().for_each(|text| assert!(carried(text, true).is_ok(), "{text}"));
        for only_matching in ["^(a|ab).*$", "^(.*?)@", "^(a)?b$", "^(a*)b|c$", "(?:a|ab)(.*)", "a"]
        {
            assert!(carried(only_matching, false).is_ok(), "{only_matching}");
            assert!(carried(only_matching, true).is_err(), "{only_matching}");
        }
        for other in
            [r"\bann", r"ann\y", r"(a)\1", "(?=a)", "(?i)a", "***=a", "[[.a.]]", "a{x}", r"\<a"]
        {
            assert!(carried(other, false).is_err(), "{other}");
        }
    }

    #[test]
    fn a_name_matches_only_itself() {
        let only = regex(&of_name("a*.(b)")).unwrap();
        assert!(only.is_match("a*.(b)") && !only.is_match("aa.b") && !only.is_match("a*.(b)c"));
    }
}
