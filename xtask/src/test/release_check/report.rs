//! Reports the journal's results for today's tests. Tests that no longer exist do not count.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context, Result};

use super::cases::{Case, Server};
use super::journal::{Entry, Journal, Outcome, RELEASE};

/// The lines of a page between which the results stand.
const BEGIN: &str = "<!-- `cargo xtask release-check` writes from here -->\n";
const END: &str = "<!-- to here -->\n";
/// Names for each reason, on the terminal and in TESTS.md.
pub const NAMES_SHOWN: usize = 30;

pub struct Report<'a> {
    pub cases: &'a [Case],
    pub journal: &'a Journal,
}

/// The page with `part` in place of its former results.
pub fn put_into(page: &str, part: &str) -> Result<String> {
    let missing = |line: &str| format!("the page lacks the line {}: add it", line.trim());
    let (before, rest) = page.split_once(BEGIN).with_context(|| missing(BEGIN))?;
    let (_, after) = rest.split_once(END).with_context(|| missing(END))?;
    Ok(format!("{before}{BEGIN}\n{part}\n{END}{after}"))
}

impl Report<'_> {
    /// The commits behind the table, and the tests that did not simply pass. It only counts the tests
    /// that passed after a change. One that failed and passed at one commit had no fix, and is named.
    pub fn details(&self) -> String {
        let open = self.cases.iter().filter(|case| !self.passed_after_change(case));
        self.origin() + &self.by_reason(open, NAMES_SHOWN)
    }

    /// The verdict, and the counts for each version.
    pub fn table(&self) -> String {
        let has = |outcome| self.cases.iter().any(|case| self.journal.outcome(case) == outcome);
        let verdict = match (has(Outcome::NotRun), has(Outcome::Failed)) {
            (true, true) => "**has not ended, and has failures**",
            (true, false) => "**has not ended**",
            (false, true) => "**has failed**",
            (false, false) => "has ended, and each test has passed or was skipped",
        };
        let mut text = format!("The check of {RELEASE} {verdict}.\n\n");
        text += "| tests | passed | failed | skipped | not run |\n|---|---|---|---|---|\n";
        for server in BTreeSet::from_iter(self.cases.iter().map(|case| case.server)) {
            text += &self.row(server);
        }
        text
    }

    /// The tests that did not simply pass, and the commits of those that passed.
    pub fn list(&self, names_max: usize) -> String {
        let mut text = self.by_reason(self.cases.iter(), names_max);
        let passes = self.passes_by_commit();
        let commits = Vec::from_iter(passes.iter().map(|(id, n)| format!("{n} at `{id}`")));
        if !commits.is_empty() {
            let _ = writeln!(text, "\nPassed, by commit: {}.", commits.join(", "));
        }
        text
    }

    /// A paragraph on how far the table describes one commit. Empty if nothing has passed.
    fn origin(&self) -> String {
        let passes = self.passes_by_commit();
        let Some((commit, most)) = passes.iter().max_by_key(|(_, count)| **count) else {
            return String::new();
        };
        let all: usize = passes.values().sum();
        let reruns = self.cases.iter().filter(|case| self.passed_after_change(case)).count();
        format!(
            "Of the {all} passes, {most} came from commit `{commit}`, and {reruns} followed a \
             failure at an earlier commit.\n\n"
        )
    }

    fn passes_by_commit(&self) -> BTreeMap<&str, usize> {
        let mut passes: BTreeMap<&str, usize> = BTreeMap::new();
        for entry in self.cases.iter().filter_map(|case| self.passed(case)) {
            *passes.entry(&entry.commit).or_default() += 1;
        }
        passes
    }

    fn passed_after_change(&self, case: &Case) -> bool {
        let both = self.passed(case).zip(self.journal.last_failure(case));
        both.is_some_and(|(pass, failure)| pass.commit != failure.commit)
    }

    fn by_reason<'c>(&self, cases: impl Iterator<Item = &'c Case>, names_max: usize) -> String {
        let mut by_reason: BTreeMap<String, Vec<&Case>> = BTreeMap::new();
        for case in cases {
            if let Some(reason) = self.reason(case) {
                by_reason.entry(reason).or_default().push(case);
            }
        }
        let mut text = String::new();
        for (reason, cases) in by_reason {
            let _ = writeln!(text, "- {reason}");
            for case in cases.iter().take(names_max) {
                let _ = writeln!(text, "  - `{case}`");
            }
            if cases.len() > names_max {
                let _ = writeln!(text, "  - and {} more", cases.len() - names_max);
            }
        }
        text
    }

    fn reason(&self, case: &Case) -> Option<String> {
        let Some(Entry { outcome, commit, note }) = self.journal.result(case) else {
            return Some("Not run: the time limit or a filter left them out".to_owned());
        };
        Some(match outcome {
            Outcome::Passed => match &self.journal.last_failure(case)?.commit {
                failed if failed == commit => format!("Both failed and passed at `{commit}`"),
                failed => format!("Passed at `{commit}`, after a failure at `{failed}`"),
            },
            Outcome::Failed if note.is_empty() => format!("Failed at `{commit}`"),
            Outcome::Failed => format!("Failed at `{commit}`: {note}"),
            Outcome::Skipped => format!("Skipped, {note}"),
            Outcome::NotRun => format!("Not run, {note}"),
        })
    }

    fn row(&self, server: Server) -> String {
        let cases = || self.cases.iter().filter(|case| case.server == server);
        let versions: BTreeSet<_> =
            cases().filter_map(|it| Some(&*self.passed(it)?.note)).collect();
        let title = match server {
            Server::Major(major) if versions.is_empty() => format!("on PostgreSQL {major}"),
            Server::Major(_) => format!("on PostgreSQL {}", Vec::from_iter(versions).join(" and ")),
            Server::Own => "on versions of their own".to_owned(),
            Server::Other => "units, models and simulators".to_owned(),
        };
        let count = |outcome| cases().filter(|case| self.journal.outcome(case) == outcome).count();
        let [passed, failed, skipped, not_run] =
            [Outcome::Passed, Outcome::Failed, Outcome::Skipped, Outcome::NotRun].map(count);
        format!("| {title} | {passed} | {failed} | {skipped} | {not_run} |\n")
    }

    fn passed(&self, case: &Case) -> Option<&Entry> {
        self.journal.result(case).filter(|entry| entry.outcome == Outcome::Passed)
    }
}
