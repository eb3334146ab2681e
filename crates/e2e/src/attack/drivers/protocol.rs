//! The lines between the harness and the programs in `drivers/attack`. The harness makes all
//! choices, so a program only calls its driver and reports what the driver returned.
//!
//! A program gets its table as an argument, and its login in libpq's environment variables. It
//! prints `ok` once it has loaded its driver, and then serves requests until its input ends:
//!
//! ```text
//! connect HOST PORT SECONDS    replace the connection; SECONDS is the timeout of its queries
//! ACTION ID MILLISECONDS       write the rows (ID, part); a block thinks after its last insert
//! ```
//!
//! The answer is `ok`, `abandoned` or `error SQLSTATE MESSAGE`, with `-` for a missing SQLSTATE.
//! Before it, the line `committing` marks the moment at which a block asks for its commit.

use anyhow::{Context, Result};
use quorate_history::Outcome;

use crate::attack::client::is_open;

/// The line that precedes a block's commit.
pub(super) const COMMITTING: &str = "committing";
/// Errors after which an application keeps its connection: a lost transaction, an unknown outcome
/// and a cancelled statement. If the gateway has closed it, the next write finds that out.
const SURVIVABLE: [&str; 3] = ["40001", "08007", "57014"];

/// A way to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Parts 1 and 2 in a block.
    Transaction,
    /// A block with part 1, part 2 in a released savepoint, and part 3 in one that is rolled back.
    Nested,
    /// Parts 1 and 2 in a block that the application rolls back.
    Abandon,
    /// Part 1 in autocommit, with a prepared statement.
    Prepared,
    /// Part 1 in autocommit, without parameters.
    Literal,
    /// Part 1 in autocommit, into `TABLE_keyed` with `ON CONFLICT DO NOTHING`. Safe to repeat.
    Keyed,
}

impl Action {
    pub(super) fn name(self) -> &'static str {
        match self {
            Action::Transaction => "transaction",
            Action::Nested => "nested",
            Action::Abandon => "abandon",
            Action::Prepared => "prepared",
            Action::Literal => "literal",
            Action::Keyed => "keyed",
        }
    }

    /// The parts that exist after its success.
    pub(super) fn parts(self) -> &'static [i64] {
        match self {
            Action::Transaction | Action::Nested => &[1, 2],
            Action::Abandon => &[],
            Action::Prepared | Action::Literal | Action::Keyed => &[1],
        }
    }

    fn is_block(self) -> bool {
        matches!(self, Action::Transaction | Action::Nested | Action::Abandon)
    }
}

/// What a driver reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Ok,
    Abandoned,
    Error { sqlstate: Option<String>, message: String, at_commit: bool },
}

impl Answer {
    /// Reads an answer. `at_commit`: whether [`COMMITTING`] preceded it.
    pub(super) fn parse(line: &str, at_commit: bool) -> Result<Self> {
        match line {
            "ok" => Ok(Answer::Ok),
            "abandoned" => Ok(Answer::Abandoned),
            _ => {
                let error = line.strip_prefix("error ").and_then(|rest| rest.split_once(' '));
                let (code, message) = error.with_context(|| format!("{line:?} is no answer"))?;
                let sqlstate = (!["-", ""].contains(&code)).then(|| code.to_owned());
                Ok(Answer::Error { sqlstate, message: message.to_owned(), at_commit })
            }
        }
    }

    /// What an application concludes about its write.
    pub(super) fn outcome(&self, action: Action) -> Outcome {
        match self {
            Answer::Ok => Outcome::Ok,
            Answer::Abandoned => Outcome::Failed,
            Answer::Error { at_commit: false, .. } if action.is_block() => Outcome::Failed,
            Answer::Error { sqlstate: Some(code), .. } if !is_open(code) => Outcome::Failed,
            Answer::Error { .. } => Outcome::Unknown,
        }
    }

    pub(super) fn keeps_connection(&self) -> bool {
        match self {
            Answer::Ok | Answer::Abandoned => true,
            Answer::Error { sqlstate, .. } => {
                sqlstate.as_deref().is_some_and(|code| SURVIVABLE.contains(&code))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_may_have_committed_is_unknown() {
        let cases = [
            (Action::Transaction, "ok", true, Outcome::Ok),
            (Action::Abandon, "abandoned", false, Outcome::Failed),
            (Action::Nested, "error - timeout", false, Outcome::Failed),
            (Action::Nested, "error - timeout", true, Outcome::Unknown),
            (Action::Transaction, "error 40001 rolled back", true, Outcome::Failed),
            (Action::Transaction, "error 08007 unknown", true, Outcome::Unknown),
            (Action::Prepared, "error 57P01 closed", false, Outcome::Unknown),
            (Action::Keyed, "error 57P03 no writer", false, Outcome::Failed),
        ];
        for (action, line, at_commit, outcome) in cases {
            assert_eq!(Answer::parse(line, at_commit).unwrap().outcome(action), outcome, "{line}");
        }
    }

    #[test]
    fn other_output_is_rejected() {
        for line in ["", "error", "Fatal error: out of memory", COMMITTING] {
            assert!(Answer::parse(line, false).is_err(), "{line}");
        }
    }
}
