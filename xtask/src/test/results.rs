//! The outcomes of a run's tests, and the summary with which it ends.

use std::collections::BTreeMap;
use std::fmt;

/// Each list has the names of tests, with a reason or the place of a failure's output.
#[derive(Debug, Default)]
pub struct Results {
    pub passed: usize,
    pub failed: Vec<(String, String)>,
    pub skipped: Vec<(String, String)>,
    /// First failures of tests that ran again. The second run counts as passed or failed.
    pub rerun: Vec<(String, String)>,
    /// Long tests that the run did not ask for, or had no time for.
    pub left_out: usize,
    /// Slow tests that it did not ask for, by package.
    pub slow: BTreeMap<String, usize>,
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { passed, failed, skipped, rerun, left_out, slow } = self;
        for (title, tests) in [("SKIPPED", skipped), ("FAILED AT FIRST", rerun), ("FAILED", failed)]
        {
            let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (test, reason) in tests {
                by_reason.entry(reason).or_default().push(test);
            }
            for (reason, tests) in by_reason {
                writeln!(f, "{title}, {reason}\n    {}", tests.join("\n    "))?;
            }
        }
        if !slow.is_empty() {
            let each: Vec<_> = slow.iter().map(|(name, count)| format!("{name} {count}")).collect();
            let (all, each) = (slow.values().sum::<usize>(), each.join(", "));
            writeln!(
                f,
                "{all} slower tests are not part of this run: `--all` runs them\n    {each}"
            )?;
        }
        if *left_out > 0 {
            writeln!(f, "{left_out} long tests are not part of this run: `--soak` runs them")?;
        }
        write!(f, "{passed} passed, {} failed, {} skipped", failed.len(), skipped.len())
    }
}
