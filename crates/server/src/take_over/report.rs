//! What a take-over would change, and what stands in its way. Pure.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

/// The weight of a line, the lightest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Something carries over.
    Ok,
    /// Something works differently afterwards.
    Differs,
    /// Something needs attention afterwards.
    Warning,
    /// A loss that the operator has accepted.
    Accepted,
    /// The take-over cannot begin.
    Obstacle,
}

/// One result of the check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Line {
    /// Its weight.
    pub kind: Kind,
    /// The word for `--accept`, if the operator may accept the loss.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accept: Option<String>,
    /// The result, with the remedy of an obstacle.
    pub text: String,
}

/// All results of the check.
#[derive(Debug, Default)]
pub struct Report {
    accepted: BTreeSet<String>,
    lines: Vec<Line>,
}

impl Report {
    pub(super) fn new(accepted: &[String]) -> Self {
        Self { accepted: accepted.iter().cloned().collect(), lines: Vec::new() }
    }

    pub(super) fn add(&mut self, kind: Kind, text: impl Into<String>) {
        self.lines.push(Line { kind, accept: None, text: text.into() });
    }

    pub(super) fn obstacle(&mut self, text: impl Into<String>) {
        self.add(Kind::Obstacle, text);
    }

    /// An obstacle, unless the operator has accepted it by this word.
    pub(super) fn loss(&mut self, word: &str, text: impl Into<String>) {
        let kind = if self.accepted.contains(word) { Kind::Accepted } else { Kind::Obstacle };
        self.lines.push(Line { kind, accept: Some(word.to_owned()), text: text.into() });
    }

    /// The lines, with the obstacles last.
    pub fn lines(&self) -> Vec<&Line> {
        let mut lines: Vec<&Line> = self.lines.iter().collect();
        lines.sort_by_key(|line| line.kind);
        lines
    }

    /// The number of obstacles.
    pub fn obstacles(&self) -> usize {
        self.lines.iter().filter(|line| line.kind == Kind::Obstacle).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Line { kind, accept, text } in self.lines() {
            let word = match kind {
                Kind::Ok => "ok",
                Kind::Differs => "differs",
                Kind::Warning => "warning",
                Kind::Accepted => "accepted",
                Kind::Obstacle => "OBSTACLE",
            };
            let accept = accept.as_ref().filter(|_| *kind == Kind::Obstacle);
            let accept = accept.map(|word| format!(". Or add --accept {word}")).unwrap_or_default();
            writeln!(f, "{word:9} {}{accept}", quorate_core::visible::line(text))?;
        }
        Ok(())
    }
}

/// The first few names, and the number of the others.
pub(super) fn some<T: fmt::Display>(names: impl IntoIterator<Item = T>) -> String {
    const NAMED_MAX: usize = 8;
    let mut names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    if names.len() > NAMED_MAX {
        let more = format!("{} more", names.len() - NAMED_MAX);
        names.splice(NAMED_MAX.., [more]);
    }
    quorate_core::because::list(names)
}
