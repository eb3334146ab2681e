//! A rule of `cargo xtask check`: no test passes by returning early. It reads lines as rustfmt
//! writes them, and finds the usual forms, not every possible one.

/// The ways to return with nothing done.
const EMPTY_RETURNS: [&str; 5] =
    ["return;", "return,", "return }", "return Ok(())", "return Ok(None)"];
/// Calls that look for a prerequisite.
const PROBES: [&str; 4] = ["env::var", "is_root()", "can_mount(", "is_available()"];
/// A return belongs to a probe if at most this many lines lie between them.
const PROBE_DISTANCE: usize = 1;

/// The numbers of the lines at which a test returns early. In a file of test code, a function that
/// returns after a probe counts, too.
pub fn lines(text: &str, is_test_code: bool) -> Vec<usize> {
    let mut found = Vec::new();
    let mut end_of_test = None;
    let mut last_probe = None;
    for (line, number) in text.lines().zip(1..) {
        let code = line.trim_start();
        if code.starts_with("//") {
            continue;
        }
        let indent = line.len() - code.len();
        if code == "#[test]" || code.starts_with("#[tokio::test") {
            end_of_test = Some(indent);
        } else if end_of_test == Some(indent) && code == "}" {
            end_of_test = None;
        }
        if is_test_code && PROBES.iter().any(|probe| code.contains(probe)) {
            last_probe = Some(number);
        }
        let follows_probe = last_probe.is_some_and(|probe| number - probe <= PROBE_DISTANCE + 1);
        let returns = EMPTY_RETURNS.iter().any(|form| code.contains(form));
        if returns && (end_of_test.is_some() || follows_probe) {
            found.push(number);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_must_not_return_early() {
        let test = "#[test]\nfn a() {\n    let Some(a) = find()? else { return Ok(()) };\n}";
        assert_eq!(lines(test, false), [3]);
        let test = "#[tokio::test]\nasync fn a() {\n    if b {\n    }\n    return;\n}";
        assert_eq!(lines(test, false), [5]);
        let property = "#[test]\nfn a(n in 0..9) {\n    return Ok(());\n}";
        assert_eq!(lines(property, false), [3]);
    }

    #[test]
    fn test_code_must_not_return_after_a_probe() {
        let function = "fn a() {\n    if !is_root() {\n        warn();\n        return;\n    }\n}";
        assert_eq!(lines(function, true), [4]);
        assert!(lines(function, false).is_empty());
    }

    #[test]
    fn other_returns_are_allowed() {
        for text in [
            "#[test]\nfn a() {\n}\nfn b() {\n    return;\n}",
            "#[test]\nfn a() {\n    return Err(error);\n}",
        ] {
            assert!(lines(text, true).is_empty(), "{text}");
        }
    }
}
