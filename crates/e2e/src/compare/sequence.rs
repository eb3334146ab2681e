//! The messages that a client sends, as data, as bytes and as text.

use std::fmt;

use super::statements::{Effect, Template};
use crate::wire::{self, framed, text};

/// Length of `:padding`. The gateway classifies the first 64 kB of a text.
const PADDING_BYTES: usize = 70_000;

/// Messages that a client sends before it reads their answers.
pub(super) type Step = Vec<Message>;

/// A statement, whose text may still have `:owner` and `:padding`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) sql: String,
    pub(super) effect: Effect,
    /// The row that it writes, unless a parameter names that.
    pub(super) id: Option<u32>,
}

/// A message of the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    Query(Vec<Statement>),
    /// `COPY FROM STDIN` as a simple query, with the data of this row.
    CopyIn(u32),
    Parse {
        name: String,
        statement: Statement,
    },
    Bind {
        portal: String,
        name: String,
        id: Option<u32>,
    },
    DescribeStatement(String),
    DescribePortal(String),
    Execute {
        portal: String,
        rows_max: u32,
    },
    CloseStatement(String),
    ClosePortal(String),
    Flush,
    Sync,
}

impl Statement {
    /// Replaces `:id` by a number, or by `$1` if there is none.
    pub(super) fn new((sql, effect): Template, id: Option<u32>) -> Self {
        let value = id.map_or_else(|| "$1".to_owned(), |id| id.to_string());
        Self { sql: sql.replace(":id", &value), effect, id }
    }

    pub(super) fn has_parameter(&self) -> bool {
        self.sql.contains("$1")
    }
}

impl Message {
    /// Whether its answer ends with ReadyForQuery.
    pub(super) fn ends_with_ready(&self) -> bool {
        matches!(self, Self::Query(_) | Self::CopyIn(_) | Self::Sync)
    }

    /// Whether the server sends all pending answers after it, so that it can end a step.
    pub(super) fn flushes(&self) -> bool {
        self.ends_with_ready() || *self == Self::Flush
    }

    pub(super) fn statements_mut(&mut self) -> &mut [Statement] {
        match self {
            Self::Query(statements) => statements,
            Self::Parse { statement, .. } => std::slice::from_mut(statement),
            _ => &mut [],
        }
    }

    pub(super) fn encode(&self, owner: u32) -> Vec<u8> {
        match self {
            Self::Query(statements) => framed(b'Q', &text(&expand(&joined(statements), owner))),
            Self::CopyIn(id) => {
                let query = framed(b'Q', &text("COPY items FROM STDIN"));
                let data = framed(b'd', format!("{owner}\t{id}\n").as_bytes());
                [query, data, framed(b'c', &[])].concat()
            }
            Self::Parse { name, statement } => wire::parse(name, &expand(&statement.sql, owner)),
            Self::Bind { portal, name, id } => {
                let mut body = [text(portal), text(name)].concat();
                body.extend([0, 0, 0, u8::from(id.is_some())]);
                if let Some(value) = id.map(|id| id.to_string()) {
                    body.extend((value.len() as u32).to_be_bytes());
                    body.extend(value.bytes());
                }
                body.extend([0, 0]);
                framed(b'B', &body)
            }
            Self::DescribeStatement(name) => wire::described(name),
            Self::DescribePortal(portal) => framed(b'D', &text(&format!("P{portal}"))),
            Self::Execute { portal, rows_max } => {
                framed(b'E', &[&text(portal)[..], &rows_max.to_be_bytes()].concat())
            }
            Self::CloseStatement(name) => wire::closed(name),
            Self::ClosePortal(portal) => framed(b'C', &text(&format!("P{portal}"))),
            Self::Flush => framed(b'H', &[]),
            Self::Sync => wire::sync(),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Query(statements) => write!(f, "Query {}", joined(statements)),
            Self::CopyIn(id) => write!(f, "Query COPY items FROM STDIN, CopyData {id}, CopyDone"),
            Self::Parse { name, statement } => write!(f, "Parse {name:?} as {}", statement.sql),
            Self::Bind { portal, name, id: None } => write!(f, "Bind {portal:?} to {name:?}"),
            Self::Bind { portal, name, id: Some(id) } => {
                write!(f, "Bind {portal:?} to {name:?} with {id}")
            }
            Self::DescribeStatement(name) => write!(f, "Describe statement {name:?}"),
            Self::DescribePortal(portal) => write!(f, "Describe portal {portal:?}"),
            Self::Execute { portal, rows_max: 0 } => write!(f, "Execute {portal:?}"),
            Self::Execute { portal, rows_max } => write!(f, "Execute {portal:?} limit {rows_max}"),
            Self::CloseStatement(name) => write!(f, "Close statement {name:?}"),
            Self::ClosePortal(portal) => write!(f, "Close portal {portal:?}"),
            Self::Flush => write!(f, "Flush"),
            Self::Sync => write!(f, "Sync"),
        }
    }
}

fn joined(statements: &[Statement]) -> String {
    let texts: Vec<_> = statements.iter().map(|statement| &statement.sql[..]).collect();
    texts.join("; ")
}

fn expand(sql: &str, owner: u32) -> String {
    let padding = format!("/*{}*/", " ".repeat(PADDING_BYTES));
    sql.replace(":owner", &owner.to_string()).replace(":padding", &padding)
}
