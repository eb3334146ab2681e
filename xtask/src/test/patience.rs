//! Decides which end-to-end tests run a second time.
//!
//! On a busy machine, a test with real servers can time out while it waits for a condition. Only
//! such tests run again, one at a time. A test that saw wrong behaviour never does.

use super::jobs::Ended;

/// If more tests than this time out, the machine's load is not the reason.
const SECOND_TRIES_MAX: usize = 3;

/// How the error message of a timed-out test begins, and what follows in it.
const IN_VAIN: [(&str, &str); 2] =
    [("waited ", " in vain until "), ("no write was acknowledged for ", "")];

/// The failed tests, if all of them timed out and there are few.
pub fn waited_in_vain(ended: &[Ended]) -> Option<Vec<String>> {
    let mut all = Vec::new();
    for one in ended.iter().filter(|one| !one.passed) {
        let failed = failed(&one.output);
        // If no test failed, the test program itself crashed.
        if failed.is_empty() || !failed.iter().all(|name| waited(&one.output, name)) {
            return None;
        }
        all.extend(failed.into_iter().map(str::to_owned));
    }
    (1..=SECOND_TRIES_MAX).contains(&all.len()).then_some(all)
}

/// The names of failed tests, from lines like `test a::b ... FAILED <1.200s>`.
pub fn failed(output: &str) -> Vec<&str> {
    let lines = output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... "));
    lines.filter(|(_, how)| how.starts_with("FAILED")).map(|(name, _)| name).collect()
}

/// Whether the output of a failed test shows a timeout as the reason.
fn waited(output: &str, name: &str) -> bool {
    let title = format!("---- {name} stdout ----");
    let lines = output.lines().skip_while(|line| *line != title).skip(1);
    lines.take_while(|line| !line.starts_with("---- ")).any(is_reason)
}

/// Whether a line reports a timeout, as an error of its own or as one of an error's numbered
/// causes.
fn is_reason(line: &str) -> bool {
    let numbered = |c: char| c.is_ascii_digit() || c == ':' || c == ' ';
    let reason = line.trim_start_matches("Error: ").trim_start_matches(numbered);
    IN_VAIN.iter().any(|(begin, then)| reason.starts_with(begin) && reason.contains(then))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test::jobs::Job;

    fn ended(failed: &[(&str, &str)]) -> Ended {
        let mut output = "test a::fine ... ok <0.100s>\n".to_owned();
        for (name, _) in failed {
            output += &format!("test {name} ... FAILED <61.000s>\n");
        }
        output += "\nfailures:\n\n";
        for (name, story) in failed {
            output += &format!("---- {name} stdout ----\nscenario: it waits\n{story}\n\n");
        }
        output += "failures:\n    names\n";
        let job = Job::new("e2e", "it".into(), "/".into(), &[]);
        Ended { job, passed: false, took: Duration::ZERO, output }
    }

    const WAITED: &str =
        "Error: \n--- n1 (up)\n\nCaused by:\n    waited 60s in vain until n1 serves";
    const STARVED: &str = "Caused by:\n    0: later\n    1: no write was acknowledged for 60s; \
                           failed logins: 0";
    const LOST: &str = "Error: 5 acked, 0 unknown, 4 rows; 1 acknowledged rows missing: [3]";

    #[test]
    fn a_few_timed_out_tests_run_again() {
        let all = [ended(&[("one", WAITED)]), ended(&[("two", STARVED)])];
        assert_eq!(waited_in_vain(&all), Some(vec!["one".to_owned(), "two".to_owned()]));
    }

    #[test]
    fn tests_that_saw_lost_rows_do_not_run_again() {
        assert_eq!(waited_in_vain(&[ended(&[("one", LOST)])]), None);
        assert_eq!(waited_in_vain(&[ended(&[("one", WAITED), ("two", LOST)])]), None);
        assert_eq!(waited_in_vain(&[ended(&[("one", WAITED)]), ended(&[("two", LOST)])]), None);
    }

    #[test]
    fn many_timed_out_tests_do_not_run_again() {
        let many = ["a", "b", "c", "d"].map(|name| (name, WAITED));
        assert_eq!(waited_in_vain(&[ended(&many)]), None);
    }

    #[test]
    fn a_crashed_program_does_not_run_again() {
        assert_eq!(waited_in_vain(&[ended(&[])]), None);
    }
}
