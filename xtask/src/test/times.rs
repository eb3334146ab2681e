//! Records the durations of steps and tests, and the groups of tests that were left out.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::setup::target;

/// The durations measured so far.
#[derive(Debug, Default)]
pub struct Times {
    steps: Vec<(String, Duration)>,
    tests: Vec<(String, Duration)>,
    /// With their expected durations.
    left_out: Vec<(String, Duration)>,
}

impl Times {
    /// The file's path.
    pub fn file() -> Result<PathBuf> {
        Ok(target()?.join("test-times.txt"))
    }

    /// Runs a step and records its duration, even if it fails.
    pub fn step<T>(&mut self, name: &str, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        println!("== {name}");
        let begun = Instant::now();
        let done = work(self);
        self.steps.push((name.to_owned(), begun.elapsed()));
        self.write()?;
        done
    }

    pub fn test(&mut self, name: String, took: Duration) {
        self.tests.push((name, took));
    }

    /// Records the time that commands before this one have used.
    pub fn earlier(&mut self, took: Duration) {
        self.steps.push(("earlier commands".to_owned(), took));
    }

    pub fn leave_out(&mut self, group: &str, expected: Duration) {
        self.left_out.push((group.to_owned(), expected));
    }

    /// The duration of all steps so far.
    pub fn used(&self) -> Duration {
        self.steps.iter().map(|(_, took)| *took).sum()
    }

    /// The steps in their order, and the groups that were left out.
    pub fn summary(&self) -> String {
        let row = |(name, took): &(String, Duration)| {
            format!("{:5}:{:02}  {name}\n", took.as_secs() / 60, took.as_secs() % 60)
        };
        let mut text = "durations, in minutes and seconds:\n".to_owned();
        text.extend(self.steps.iter().chain([&("in all".to_owned(), self.used())]).map(row));
        if !self.left_out.is_empty() {
            text +=
                "LEFT OUT for lack of time, with expected durations (`--soak AREA` runs them):\n";
            text.extend(self.left_out.iter().map(row));
        }
        text
    }

    fn write(&self) -> Result<()> {
        let file = Self::file()?;
        std::fs::write(&file, self.text()).with_context(|| file.display().to_string())
    }

    /// The file's text: steps and tests, the longest first.
    fn text(&self) -> String {
        let mut text = String::new();
        let sum = self.used().as_secs_f64();
        for (title, rows) in [("steps", &self.steps), ("tests", &self.tests)] {
            let mut rows: Vec<_> = rows.iter().collect();
            rows.sort_by_key(|(name, took)| (std::cmp::Reverse(*took), name));
            let _ = writeln!(text, "{title}, in seconds");
            for (name, took) in rows {
                let _ = writeln!(text, "{:8.1}  {name}", took.as_secs_f64());
            }
            text.push('\n');
        }
        let _ = writeln!(text, "{sum:8.1}  all steps");
        text
    }
}

/// The tests of a suite and their durations, from lines like `test a::b ... ok <0.120s>`.
pub fn of_suite(output: &str) -> impl Iterator<Item = (&str, Duration)> {
    output.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("test ")?.split_once(" ... ")?;
        let seconds = rest.split_once('<')?.1.strip_suffix("s>")?.parse().ok()?;
        Some((name, Duration::try_from_secs_f64(seconds).ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_from_the_output() {
        let output = "running 2 tests\ntest a::b ... ok <0.250s>\ntest c ... FAILED <2.000s>\n\
                      test result: FAILED. 1 passed; 1 failed; finished in 2.10s\n";
        let found: Vec<_> = of_suite(output).collect();
        let seconds = Duration::from_secs;
        assert_eq!(found, [("a::b", Duration::from_millis(250)), ("c", seconds(2))]);
    }

    #[test]
    fn the_summary_counts_earlier_commands_and_names_what_was_left_out() {
        let mut times = Times::default();
        times.earlier(Duration::from_secs(245));
        assert!(times.summary().ends_with("    4:05  earlier commands\n    4:05  in all\n"));
        times.leave_out("gateway: drivers", Duration::from_secs(300));
        assert!(times.summary().ends_with("runs them):\n    5:00  gateway: drivers\n"));
        assert_eq!(times.used(), Duration::from_secs(245));
    }

    #[test]
    fn the_slowest_comes_first() {
        let mut times = Times::default();
        times.test("quick".to_owned(), Duration::from_millis(100));
        times.test("slow".to_owned(), Duration::from_secs(9));
        let text = times.text();
        assert!(text.find("slow").unwrap() < text.find("quick").unwrap(), "{text}");
    }
}
