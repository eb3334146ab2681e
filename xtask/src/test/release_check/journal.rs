//! The results so far: one line of JSON for each, which names nothing of the machine.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::cases::Case;

pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Passed,
    /// The machine cannot run the test.
    Skipped,
    /// No run has reached the test, or a download or build for it has failed.
    NotRun,
    Failed,
}

#[derive(Debug, Clone)]
pub struct Entry {
    pub outcome: Outcome,
    pub commit: String,
    /// PostgreSQL's exact version for a test that has passed, and otherwise the reason.
    pub note: String,
}

pub struct Journal {
    /// The commit of new entries.
    pub commit: String,
    file: File,
    entries: BTreeMap<String, Vec<Entry>>,
}

impl Outcome {
    pub fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Skipped => "skipped",
            Self::NotRun => "not run",
            Self::Failed => "failed",
        }
    }
}

impl Journal {
    /// Reads or creates the file. Removes a last line that a kill has left unfinished.
    pub fn open(path: &Path, commit: String) -> Result<Self> {
        let name = path.display();
        let file = File::options().read(true).append(true).create(true).open(path);
        let mut file = file.with_context(|| format!("cannot open {name}"))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let is_journal = bytes.first().is_none_or(|byte| *byte == b'{');
        ensure!(is_journal, "{name} is no journal: name another file");
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let mut entries: BTreeMap<String, Vec<Entry>> = BTreeMap::new();
        for (line, number) in String::from_utf8_lossy(&bytes[..whole]).lines().zip(1..) {
            let (test, entry) = parse(line).with_context(|| {
                format!("line {number} of {name} is no result of {RELEASE}: start a new journal")
            })?;
            entries.entry(test).or_default().push(entry);
        }
        file.set_len(whole as u64)?;
        Ok(Self { commit, file, entries })
    }

    pub fn add(&mut self, case: &Case, outcome: Outcome, note: &str, took: Duration) -> Result<()> {
        let entry = Entry { outcome, commit: self.commit.clone(), note: without_paths(note) };
        let line = json!({
            "commit": entry.commit,
            "note": entry.note,
            "outcome": outcome.word(),
            "release": RELEASE,
            "seconds": took.as_secs(),
            "test": case.to_string(),
        });
        self.file.write_all(format!("{line}\n").as_bytes()).context("cannot write the journal")?;
        self.entries.entry(case.to_string()).or_default().push(entry);
        Ok(())
    }

    /// The last run of a test, so that a machine which skips it cannot hide a failure. If it has
    /// never run, the last reason.
    pub fn result(&self, case: &Case) -> Option<&Entry> {
        let entries = self.entries.get(&case.to_string())?;
        let has_run = |entry: &&Entry| matches!(entry.outcome, Outcome::Passed | Outcome::Failed);
        entries.iter().rfind(has_run).or(entries.last())
    }

    pub fn outcome(&self, case: &Case) -> Outcome {
        self.result(case).map_or(Outcome::NotRun, |entry| entry.outcome)
    }

    pub fn last_failure(&self, case: &Case) -> Option<&Entry> {
        self.entries.get(&case.to_string())?.iter().rfind(|entry| entry.outcome == Outcome::Failed)
    }
}

fn parse(line: &str) -> Option<(String, Entry)> {
    let value: Value = serde_json::from_str(line).ok()?;
    if value["release"] != RELEASE {
        return None;
    }
    let text = |key: &str| value[key].as_str().map(str::to_owned);
    let outcomes = [Outcome::Passed, Outcome::Skipped, Outcome::NotRun, Outcome::Failed];
    let outcome = outcomes.into_iter().find(|outcome| value["outcome"] == outcome.word())?;
    Some((text("test")?, Entry { outcome, commit: text("commit")?, note: text("note")? }))
}

/// One line, in which each path or address is reduced to its last part.
fn without_paths(text: &str) -> String {
    let words = text.split_whitespace().filter_map(|word| word.rsplit('/').next());
    Vec::from_iter(words).join(" ")
}
