//! What a client requires of its reads, by settings and by comments in its statements.

use quorate_core::NodeId;
use quorate_core::gateway::{Consistency, ReadFrom};
use quorate_wire::backend::Report;
use quorate_wire::sql::{Script, Verb};

/// A session's requirements for its reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReadOptions {
    pub(crate) consistency: Consistency,
    pub(crate) read_from: ReadFrom,
    /// For `bounded`.
    pub(crate) max_staleness_ms: u64,
    /// Reads of the same key go to the same replica while it may serve them.
    pub(crate) sticky: Option<u64>,
    /// The session may write although the writer's disk is almost full, usually to make room.
    pub(crate) when_full: bool,
}

impl ReadOptions {
    /// Whether reads are kept off the writer, unless a contract sends them there.
    pub(crate) fn spares_writer(&self) -> bool {
        self.read_from.spares_writer()
    }
}

/// The read options in a comment such as `/* quorate: strong */`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Directive {
    consistency: Option<Consistency>,
    read_from: Option<ReadFrom>,
    max_staleness_ms: Option<u64>,
    /// The only node that may run the statement.
    pub(crate) node: Option<NodeId>,
    /// It has a word that the gateway does not know.
    wrong: bool,
}

impl Directive {
    /// Reads what follows `quorate:`.
    pub(crate) fn parse(text: &[u8]) -> Self {
        let mut found = Self::default();
        let Ok(text) = std::str::from_utf8(text) else { return Self { wrong: true, ..found } };
        for word in text.split(|c: char| c == ',' || c.is_whitespace()).filter(|w| !w.is_empty()) {
            if let Some(level) = consistency(word) {
                found.consistency = Some(level);
            } else if let Some(from) = ReadFrom::from_word(word) {
                found.read_from = Some(from);
            } else if let Some(bound) = word.strip_prefix("max_staleness=").and_then(milliseconds) {
                found.max_staleness_ms = Some(bound);
            } else if let Some(Ok(node)) = word.strip_prefix("node=").map(NodeId::new) {
                found.node = Some(node);
            } else {
                found.wrong = true;
            }
        }
        found
    }

    /// The directive equivalent to a `quorate.` setting. An unknown level or limit, such as
    /// `DEFAULT`, counts as the strictest.
    pub(crate) fn of_setting(name: &[u8], value: &str) -> Self {
        let none = Self::default();
        match name {
            b"quorate.consistency" => {
                let level = consistency(value).unwrap_or(Consistency::Strong);
                Self { consistency: Some(level), ..none }
            }
            b"quorate.read_from" => Self { read_from: ReadFrom::from_word(value), ..none },
            b"quorate.max_staleness" => {
                Self { max_staleness_ms: Some(milliseconds(value).unwrap_or(0)), ..none }
            }
            _ => none,
        }
    }

    /// Combines what two statements ask for that one server must serve.
    pub(crate) fn with(self, other: Self) -> Self {
        let level = |said: Self| (said.consistency, said.max_staleness_ms);
        let read_from = match (self.read_from, other.read_from) {
            (_, Some(ReadFrom::Writer)) => Some(ReadFrom::Writer),
            (first, second) => first.or(second),
        };
        let node = self.node.or(other.node);
        let both = Self { wrong: self.wrong || other.wrong, read_from, node, ..self };
        if level(self) == level(other) { both } else { both.strictest() }
    }

    /// The same at the level `strong`.
    pub(crate) fn strictest(self) -> Self {
        Self { consistency: Some(Consistency::Strong), ..self }
    }

    /// Applies the comment on top of what the session's settings ask for.
    pub(crate) fn over(self, asked: ReadOptions) -> ReadOptions {
        ReadOptions {
            consistency: self.consistency.unwrap_or(asked.consistency),
            read_from: self.read_from.unwrap_or(asked.read_from),
            max_staleness_ms: self.max_staleness_ms.unwrap_or(asked.max_staleness_ms),
            ..asked
        }
    }

    /// Whether it asks for replicas without naming a level.
    pub(crate) fn asks_for_replicas(self) -> bool {
        self.consistency.is_none() && !matches!(self.read_from, None | Some(ReadFrom::Writer))
    }

    /// The error for unknown words: ignoring them could give the client less than it asked for.
    pub(crate) fn trouble(self) -> Option<Report> {
        let message = "unknown option in a comment for the gateway";
        let hint = "Use a consistency level, a destination or a limit (max_staleness=2s) after \
                    \"quorate:\". Consistency levels are strong, fresh, read_your_writes, \
                    monotonic, causal, bounded and eventual. Destinations are writer, replica, \
                    prefer, nearest, node=NAME, and the node roles ha, read, reporting, \
                    analytics and dr.";
        self.wrong.then(|| Report::error("22023", message).hint(hint))
    }
}

/// Whether a text within a block asks for a level at which later reads must include what this block
/// reads.
pub(crate) fn keeps_sight(script: &Script, sql: &[u8]) -> bool {
    let said = match script.directive {
        Some(said) => Some(Directive::parse(said.of(sql))),
        None => assignment(script, sql).map(|(name, value)| Directive::of_setting(&name, value)),
    };
    said.and_then(|said| said.consistency).is_some_and(Consistency::keeps_sight)
}

/// The setting that a text changes, and its new value.
pub(crate) fn assignment<'a>(script: &Script, sql: &'a [u8]) -> Option<(Vec<u8>, &'a str)> {
    let Verb::Set(set) = &script.first else { return None };
    let value = sql.get(set.value.start as usize..set.value.end as usize)?;
    let value = std::str::from_utf8(value).ok()?.trim().trim_matches(['\'', '"']);
    Some((set.name.text(sql).to_ascii_lowercase(), value))
}

pub(crate) fn consistency(name: &str) -> Option<Consistency> {
    Some(match name {
        "strong" => Consistency::Strong,
        "fresh" => Consistency::Fresh,
        "read_your_writes" => Consistency::ReadYourWrites,
        "monotonic" => Consistency::Monotonic,
        "causal" => Consistency::Causal,
        "bounded" => Consistency::Bounded,
        "eventual" => Consistency::Eventual,
        _ => return None,
    })
}

/// `500`, `500ms`, `2s`, `1min`, as PostgreSQL writes times.
pub(crate) fn milliseconds(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let factor = match unit.trim() {
        "" | "ms" => 1,
        "s" => 1000,
        "min" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Lets a session write although the disk is almost full.
pub(crate) const WRITES_WHEN_FULL: &str = "quorate.allow_writes_when_full";

/// Reads a boolean, as PostgreSQL spells it.
pub(crate) fn flag(text: &str) -> Option<bool> {
    Some(match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => true,
        "off" | "false" | "no" | "0" => false,
        _ => return None,
    })
}
