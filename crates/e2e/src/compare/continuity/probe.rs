//! The script of one session in a directed case, and its messages. Pure.
//!
//! A request is a list of statements with `; ` between them. `:seen` stands for the last value that
//! the session has received. In the extended protocol, `\flush` is a Flush, `\suspend` fetches one
//! row of a query, and `\resume` the others.

use crate::compare::sequence::{Message, Statement, Step};
use crate::compare::statements::Effect;

#[derive(Debug, Clone, Copy)]
pub(super) struct Probe {
    pub(super) before: &'static [&'static str],
    /// A request that the fault interrupts.
    pub(super) awaited: Option<&'static str>,
    pub(super) after: &'static [&'static str],
    /// It has a session for each.
    pub(super) forms: &'static [Form],
    pub(super) expect: Expect,
}

/// What must become of a session. If it goes on, its answers must always be PostgreSQL's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expect {
    GoOn,
    /// For harm that the session itself could not see.
    End,
    Either,
    /// Its awaited request gets an error or no answer, and leaves no row.
    Fail,
}

/// A protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Simple,
    Extended,
}

impl Probe {
    pub(super) const fn awaiting(self, request: &'static str) -> Self {
        Self { awaited: Some(request), ..self }
    }

    pub(super) const fn only(self, forms: &'static [Form]) -> Self {
        Self { forms, ..self }
    }

    pub(super) const fn must(self, expect: Expect) -> Self {
        Self { expect, ..self }
    }
}

impl Form {
    pub(super) const ALL: [Self; 2] = [Self::Simple, Self::Extended];

    /// The messages of a request, which may write the row `id`.
    pub(super) fn step(self, request: &str, id: u32) -> Step {
        let parts = request.split("; ");
        match self {
            Self::Simple => {
                let statements = parts.filter(|part| !part.starts_with('\\'));
                vec![Message::Query(statements.map(|sql| statement(sql, id)).collect())]
            }
            Self::Extended => {
                parts.flat_map(|part| extended(part, id)).chain([Message::Sync]).collect()
            }
        }
    }
}

fn extended(part: &str, id: u32) -> Step {
    const SUSPENDED: &str = "p";
    let (sql, portal, rows_max) = match part.split_once(' ').unwrap_or((part, "")) {
        (r"\flush", _) => return vec![Message::Flush],
        (r"\resume", _) => return vec![Message::Execute { portal: SUSPENDED.into(), rows_max: 0 }],
        (r"\suspend", sql) => (sql, SUSPENDED, 1),
        _ => (part, "", 0),
    };
    vec![
        Message::Parse { name: String::new(), statement: statement(sql, id) },
        Message::Bind { portal: portal.into(), name: String::new(), id: None },
        Message::DescribePortal(portal.into()),
        Message::Execute { portal: portal.into(), rows_max },
    ]
}

fn statement(sql: &str, id: u32) -> Statement {
    const EFFECTS: [(&str, Effect); 6] = [
        ("SELECT stable_write", Effect::Write),
        ("INSERT", Effect::Write),
        ("BEGIN", Effect::Begin),
        ("COMMIT", Effect::Commit),
        ("SAVEPOINT", Effect::Savepoint),
        ("ROLLBACK TO", Effect::RollbackTo),
    ];
    let known = EFFECTS.into_iter().find(|(start, _)| sql.starts_with(start));
    let effect = known.map_or(Effect::Nothing, |(_, effect)| effect);
    Statement { sql: sql.replace(":id", &id.to_string()), effect, id: Some(id) }
}
