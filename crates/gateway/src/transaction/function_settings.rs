//! Finds the settings that code may change: functions, and the text of `DO`.
//!
//! PostgreSQL cannot list custom settings (`app.tenant`) or the role of `SET ROLE`, but shows each
//! by name. So the gateway looks for these names in the code.

use std::collections::BTreeSet;

use crate::limits;

/// The settings that code changes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Makes {
    /// Names of custom settings, in lower case.
    pub(crate) names: BTreeSet<Box<[u8]>>,
    /// It also changes settings whose names it computes.
    pub(crate) others: bool,
    /// Settings with computed names may outlive the transaction.
    pub(crate) lasting: bool,
}

impl Makes {
    /// Adds what a text changes. Words in string literals count: such statements may be executed.
    pub(crate) fn read(&mut self, text: &[u8]) {
        let text = text.to_ascii_lowercase();
        let found = text.windows(3).enumerate().filter(|(_, word)| *word == b"set");
        for (at, _) in found {
            let before = at.checked_sub(1).map(|i| text[i]);
            let behind = &text[at + 3..];
            if before.is_some_and(|byte| is_of_name(byte) && byte != b'$') {
                continue;
            }
            match behind.strip_prefix(b"_config") {
                Some(call) => self.read_call(call.trim_ascii_start()),
                None if behind.first().is_some_and(u8::is_ascii_whitespace) => {
                    let begins = matches!(before, Some(b'\'' | b'$'));
                    self.read_set(begins, behind.trim_ascii_start());
                }
                None => {}
            }
        }
    }

    /// Reads a call of `set_config`, from its opening parenthesis on.
    fn read_call(&mut self, call: &[u8]) {
        let call = call.strip_prefix(b"\"").unwrap_or(call).trim_ascii_start();
        let Some(arguments) = call.strip_prefix(b"(") else { return };
        let arguments = &arguments[..arguments.len().min(limits::CALL_READ_MAX)];
        let first = arguments.split(|b| *b == b',').next().unwrap_or_default().trim_ascii();
        // Within a string literal, quotes are doubled.
        let inner = without_quotes(first);
        let (name, rest) = split_name(inner);
        let rest = without_quotes(rest);
        if inner.len() < first.len() && (rest.is_empty() || rest.starts_with(b"::")) {
            return self.add_name(name);
        }
        self.others = true;
        let statement = arguments.split(|b| *b == b';').next().unwrap_or_default();
        let plain: Vec<u8> =
            statement.iter().copied().filter(|b| !b.is_ascii_whitespace()).collect();
        let says = |word: &[u8]| plain.windows(word.len()).any(|w| w == word);
        self.lasting |= !says(b",true)") || says(b",false)");
    }

    /// Reads a `SET` statement, from the name on. `begins`: the statement begins a string literal,
    /// as those put together for `EXECUTE` do.
    fn read_set(&mut self, begins: bool, said: &[u8]) {
        let said = said.strip_prefix(b"session ").unwrap_or(said).trim_ascii_start();
        if said.starts_with(b"local ") {
            return;
        }
        let (name, rest) = split_name(said);
        let is_own = name.contains(&b'.');
        if (begins || is_own) && matches!(rest.first(), Some(b'%' | b'\'')) {
            (self.others, self.lasting) = (true, true);
        } else {
            self.add_name(name);
        }
    }

    /// Adds the name of a custom setting. PostgreSQL lists all others itself.
    fn add_name(&mut self, name: &[u8]) {
        let name: Vec<u8> = name.iter().copied().filter(|b| *b != b'"').collect();
        if name.contains(&b'.') {
            self.names.insert(name.into());
        }
    }
}

fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || !byte.is_ascii()
}

fn without_quotes(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|b| **b == b'\'').count()..]
}

/// Splits off a name, with its dots and quotes.
fn split_name(text: &[u8]) -> (&[u8], &[u8]) {
    let len = text.iter().take_while(|b| is_of_name(**b) || matches!(b, b'.' | b'"')).count();
    text.split_at(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (Vec<String>, bool, bool) {
        let mut makes = Makes::default();
        makes.read(text.as_bytes());
        let names = makes.names.iter().map(|name| String::from_utf8_lossy(name).into_owned());
        (names.collect(), makes.others, makes.lasting)
    }

    #[test]
    fn finds_names_in_any_spelling() {
        for text in [
            "BEGIN SET app.user = 'x'; END",
            "set session \"app\".\"user\" TO 1",
            "PERFORM set_config('App.User', v, false)",
            "SELECT set_config('app.user'::text, 'x'::text, false)",
            "EXECUTE 'SELECT set_config (''app.user'', $1, true)'",
            "EXECUTE 'SET app.user = 1'; SET work_mem = '1MB'",
            "EXECUTE format('SET app.user = %L', v)",
        ] {
            assert_eq!(read(text), (vec!["app.user".to_owned()], false, false), "{text}");
        }
        assert_eq!(read("set_config('a.b', '', true), set_config('c.d', '', true)").0.len(), 2);
    }

    #[test]
    fn notices_computed_names() {
        for text in [
            "PERFORM set_config('app.' || n, v, false)",
            "PERFORM set_config(n, v, is_local)",
            "EXECUTE 'SET app.' || n || ' = 1'",
            "EXECUTE format('SET %I = %L', n, v)",
            "EXECUTE 'SET SESSION ' || n",
            "EXECUTE ' SET app.x_' || n || ' = 1'",
            "EXECUTE format('SET app.%I = %L', n, v)",
            "EXECUTE format($f$SET %I = %L$f$, n, v)",
        ] {
            assert_eq!(read(text), (vec![], true, true), "{text}");
        }
        assert_eq!(read("PERFORM set_config(n, v, true);"), (vec![], true, false));
        // Only the beginning of each call is read, however many there are.
        assert_eq!(read(&"set_config(".repeat(90_000)), (vec![], true, true));
    }

    #[test]
    fn ignores_code_that_changes_no_session_setting() {
        for text in [
            "UPDATE t SET a = 1; UPDATE t SET (a, b) = (1, 2)",
            "EXECUTE 'UPDATE t SET a = ' || a",
            "RESET app.user; SET LOCAL app.user = 'x'; EXECUTE 'SET LOCAL ' || n",
            "offset 1; reset_config(1); SELECT setseed(1); a.set_configs",
            "",
            "set",
        ] {
            assert_eq!(read(text), (vec![], false, false), "{text}");
        }
    }
}
