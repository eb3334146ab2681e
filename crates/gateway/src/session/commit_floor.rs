//! Enforces the floor under `synchronous_commit`: no client can set it so low that its own
//! acknowledged commits could be lost.
//!
//! Each text is checked for all ways to set it: `SET`, `SET LOCAL`, `set_config`, an update of
//! `pg_settings`, the code of `DO` or of a function, and `SET` clauses of `CREATE FUNCTION` and
//! `ALTER ROLE`. A text may hide the setting, for example in a computed name. Then the gateway
//! finds the low value after the transaction, and raises it.
//!
//! This module is pure: it does no IO.

use std::rc::Rc;

use quorate_core::gateway::SynchronousCommit;
use quorate_wire::backend::Report;
use quorate_wire::sql::{Leaves, Script, Verb};

use crate::session::client::Client;
use crate::session::settings::Settings;

/// The name of the setting.
pub(crate) const NAME: &[u8] = b"synchronous_commit";

/// How a text lowers the setting too far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lowers {
    /// To this value.
    To(SynchronousCommit),
    /// To a value that the text does not show.
    Unseen,
}

impl Lowers {
    pub(crate) fn report(self, floor: SynchronousCommit) -> Report {
        let floor = floor.as_str();
        let report = Report::error("42501", "permission denied to lower synchronous_commit");
        match self {
            Lowers::To(value) => report
                .detail(format!(
                    "\"{}\" is below \"{floor}\", the lowest value that this cluster allows.",
                    value.as_str()
                ))
                .hint(
                    "Remove the setting, or ask the operator to lower \
                     gateway.synchronous_commit_floor.",
                ),
            Lowers::Unseen => report
                .detail(format!(
                    "The lowest value that this cluster allows is \"{floor}\". The statement does \
                     not show which value it sets."
                ))
                .hint("Write the value as a plain literal: SET synchronous_commit = on."),
        }
    }
}

/// Whether a text sets a value below the floor.
pub(crate) fn lowers(script: &Script, sql: &[u8], floor: SynchronousCommit) -> Option<Lowers> {
    if floor == SynchronousCommit::Off || !may_set(script) {
        return None;
    }
    let updates = script.leaves.has(Leaves::UNKNOWN_SETTING) && find(sql, b"pg_settings").is_some();
    let mut at = 0;
    while let Some(found) = find(&sql[at..], NAME) {
        let from = at + found;
        at = from + NAME.len();
        let part_of_a_name = from.checked_sub(1).is_some_and(|i| is_word(sql[i]))
            || sql.get(at).is_some_and(|b| is_word(*b));
        if part_of_a_name {
            continue;
        }
        match assigned_value(&sql[at..], script.configures) {
            Assigned::Nothing if updates => return Some(Lowers::Unseen),
            Assigned::Nothing => {}
            Assigned::Unseen => return Some(Lowers::Unseen),
            Assigned::Value(value) if value < floor => return Some(Lowers::To(value)),
            Assigned::Value(_) => {}
        }
    }
    None
}

/// Whether a value bound to a call of `set_config` names the setting.
pub(crate) fn named_by(script: &Script, values: &[u8], floor: SynchronousCommit) -> bool {
    script.configures && floor != SynchronousCommit::Off && find(values, NAME).is_some()
}

/// Whether a client asks for a value below the floor when it connects.
pub(crate) fn asked(value: &[u8], floor: SynchronousCommit) -> Option<Lowers> {
    let value = std::str::from_utf8(value).ok().and_then(SynchronousCommit::from_setting)?;
    (value < floor).then_some(Lowers::To(value))
}

/// Whether a value, as PostgreSQL shows it, is below the floor.
pub(crate) fn is_below(value: &[u8], floor: SynchronousCommit) -> bool {
    let value = std::str::from_utf8(value).ok().and_then(SynchronousCommit::from_setting);
    value.is_some_and(|value| value < floor)
}

/// The same settings, with `synchronous_commit` raised to the floor.
pub(crate) fn raised(settings: &Rc<Settings>, floor: SynchronousCommit) -> Rc<Settings> {
    match settings.get(NAME) {
        Some(value) if is_below(value, floor) => {
            settings.with([(NAME, Some(floor.as_str().as_bytes()))])
        }
        _ => Rc::clone(settings),
    }
}

/// Raises a session's settings after the floor was changed.
pub(crate) fn raise(client: &mut Client) {
    let floor = client.account.spec().floor;
    client.settings = raised(&client.settings, floor);
    client.startup = raised(&client.startup, floor);
}

/// Whether a text can change settings. Most cannot, and need no second reading.
fn may_set(script: &Script) -> bool {
    script.configures
        || script.statements != 1
        || script.leaves.has(Leaves::UNKNOWN.with(Leaves::UNKNOWN_SETTING))
        || !script.first.is_plain()
            && !matches!(
                script.first,
                Verb::Begin(_)
                    | Verb::Commit { .. }
                    | Verb::Rollback { .. }
                    | Verb::Savepoint
                    | Verb::Release
                    | Verb::RollbackTo
                    | Verb::Show(_)
                    | Verb::Reset(_)
                    | Verb::Copy(_)
                    | Verb::Empty
            )
}

/// The value that SQL text assigns after the setting's name.
enum Assigned {
    Nothing,
    Value(SynchronousCommit),
    Unseen,
}

fn assigned_value(rest: &[u8], configures: bool) -> Assigned {
    // Closing quotes after the name. Within a string literal they are doubled.
    let quote = rest.iter().take_while(|b| matches!(b, b'\'' | b'"')).count();
    let rest = skip_blanks(&rest[quote..]);
    let value = match rest {
        [b'=', value @ ..] => skip_blanks(value),
        // PL/pgSQL's assignment.
        [b':', b'=', value @ ..] => skip_blanks(value),
        [t, o, value @ ..]
            if [*t, *o].eq_ignore_ascii_case(b"to")
                && !value.first().is_some_and(|b| is_word(*b)) =>
        {
            skip_blanks(value)
        }
        [b',', value @ ..] if configures || quote > 0 => {
            let value = skip_blanks(value);
            return match first_word(value) {
                Some(word) => setting(word),
                // In a query that lists settings, another name follows.
                None if configures => Assigned::Unseen,
                None => Assigned::Nothing,
            };
        }
        _ => return Assigned::Nothing,
    };
    match first_word(value) {
        Some(word) if word.eq_ignore_ascii_case(b"default") => Assigned::Nothing,
        Some(word) => setting(word),
        None => Assigned::Unseen,
    }
}

fn setting(word: &[u8]) -> Assigned {
    let value = std::str::from_utf8(word).ok().and_then(SynchronousCommit::from_setting);
    // PostgreSQL rejects unknown values, but the value may be spelled with escapes.
    value.map_or(Assigned::Unseen, Assigned::Value)
}

/// The first word, quoted or not.
fn first_word(text: &[u8]) -> Option<&[u8]> {
    let quote = text.iter().take_while(|b| matches!(b, b'\'' | b'"')).count();
    let text = &text[quote..];
    let len = text.iter().take_while(|b| is_word(**b)).count();
    let (word, rest) = text.split_at(len);
    let closed = quote == 0 || matches!(rest.first(), Some(b'\'' | b'"'));
    (len > 0 && closed).then_some(word)
}

/// Skips blanks and comments.
fn skip_blanks(mut text: &[u8]) -> &[u8] {
    loop {
        text = text.trim_ascii_start();
        let end = match text {
            [b'-', b'-', ..] => text.iter().position(|b| *b == b'\n').map(|at| at + 1),
            [b'/', b'*', ..] => comment(text),
            _ => return text,
        };
        text = &text[end.unwrap_or(text.len())..];
    }
}

/// The length of a comment, nested ones included.
fn comment(text: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (0, 0);
    loop {
        match text.get(at..at + 2)? {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
}

fn is_word(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b == b'_' || b >= 0x80
}

/// The position of a word, in upper or lower case.
fn find(text: &[u8], word: &[u8]) -> Option<usize> {
    text.windows(word.len()).position(|w| w.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_wire::sql::{Options, classify};

    fn judged(sql: &str, floor: SynchronousCommit) -> Option<Lowers> {
        lowers(&classify(sql.as_bytes(), &Options::default()), sql.as_bytes(), floor)
    }

    #[test]
    fn finds_every_way_to_lower_it() {
        use SynchronousCommit::{Local, Off, On, RemoteWrite};
        for (sql, value) in [
            ("SET synchronous_commit = off", Off),
            ("set local Synchronous_Commit to 'OFF'", Off),
            ("SET SESSION synchronous_commit TO local;", Local),
            ("SET \"synchronous_commit\"=0", Off),
            ("SET synchronous_commit /* why */ TO -- so\n remote_write", RemoteWrite),
            ("BEGIN; SET LOCAL synchronous_commit = off; COMMIT", Off),
            ("SET synchronous_commit = /* /* */ on */ off", Off),
            ("SET synchronous_commit = /*/ on */ off", Off),
            ("SELECT set_config('synchronous_commit', 'off', true)", Off),
            (
                "INSERT INTO t SELECT pg_catalog.set_config('synchronous_commit','local',false)",
                Local,
            ),
            (
                "WITH a AS (INSERT INTO t VALUES (1)) SELECT set_config('synchronous_commit', 'no', true)",
                Off,
            ),
            ("DO $$ BEGIN SET LOCAL synchronous_commit = off; END $$", Off),
            ("DO $$ BEGIN EXECUTE 'SET synchronous_commit = ''off'''; END $$", Off),
            (
                "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET synchronous_commit = off AS 'SELECT 1'",
                Off,
            ),
            ("ALTER ROLE app SET synchronous_commit TO off", Off),
            ("PREPARE p AS SELECT set_config('synchronous_commit', 'off', true)", Off),
        ] {
            assert_eq!(judged(sql, On), Some(Lowers::To(value)), "{sql}");
            assert_eq!(judged(sql, Off), None, "{sql}");
        }
        for sql in [
            "SELECT set_config('synchronous_commit', $1, true)",
            "SELECT set_config('synchronous_commit', 'o' || 'ff', true)",
            "SET synchronous_commit = U&'\\006fff'",
            "SET synchronous_commit = E'\\157ff'",
            "SET synchronous_commit = $$off$$",
            "UPDATE pg_settings SET setting = 'off' WHERE name = 'synchronous_commit'",
            "WITH a AS (SELECT 1) UPDATE pg_settings SET setting = 'off' \
             WHERE name = 'synchronous_commit'",
        ] {
            assert_eq!(judged(sql, On), Some(Lowers::Unseen), "{sql}");
        }
    }

    #[test]
    fn statements_that_keep_the_floor_pass() {
        for sql in [
            "SET synchronous_commit = on",
            "SET synchronous_commit TO 'remote_apply'",
            "SET LOCAL synchronous_commit = DEFAULT",
            "RESET synchronous_commit",
            "SHOW synchronous_commit",
            "SELECT set_config('synchronous_commit', 'on', false)",
            "SELECT set_config('app.user', 'off', false)",
            "SET my.synchronous_commit_not = off",
            "INSERT INTO words VALUES ('SET synchronous_commit = off')",
            "SELECT name FROM pg_settings WHERE name IN ('synchronous_commit', 'off')",
            "SELECT current_setting('synchronous_commit')",
            "SELECT 1",
        ] {
            assert_eq!(judged(sql, SynchronousCommit::On), None, "{sql}");
        }
        let sql = "SET synchronous_commit = remote_write";
        assert_eq!(judged(sql, SynchronousCommit::RemoteWrite), None);
    }
}
