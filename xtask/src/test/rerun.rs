//! Decides which failed tests run a second time.
//!
//! On a busy machine, a test's servers can be slow to start. Only such tests run again. Any other
//! timeout may be a failover that did not happen, so it fails the run.

use super::jobs::Ended;

/// If more tests of one step than this start slowly, the machine's load is not the reason.
const RERUNS_MAX: usize = 3;

/// How the errors begin that allow a second run.
const SLOW_STARTS: [&str; 2] =
    ["the standbys of a new cluster did not join in time", "SeaweedFS does not start"];

/// Whether the failed tests run again: they are few, and each has only started slowly.
pub fn is_allowed(ended: &[Ended]) -> bool {
    let failures: usize = ended.iter().map(|one| one.failed().len()).sum();
    let is_slow = |one: &Ended| one.failed().iter().all(|test| started_slowly(&one.output, test));
    failures <= RERUNS_MAX && ended.iter().all(is_slow)
}

/// Only the test's own error counts, not its causes or the logs that it quotes.
fn started_slowly(output: &str, test: &str) -> bool {
    let title = format!("---- {test} stdout ----");
    let lines = output.lines().skip_while(|line| *line != title).skip(1);
    let mut lines = lines.take_while(|line| !line.starts_with("---- "));
    let error = lines.find_map(|line| line.strip_prefix("Error: "));
    error.is_some_and(|error| SLOW_STARTS.iter().any(|slow| error.starts_with(slow)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test::jobs::Job;

    const SLOW: &str = SLOW_STARTS[0];

    fn ended(failed: &[(&str, &str)]) -> Ended {
        let mut output = "test fine ... ok <0.100s>\n".to_owned();
        let mut tests = vec!["fine"];
        for (name, error) in failed {
            output += &format!("---- {name} stdout ----\nscenario: it waits\nError: {error}\n\n");
            tests.push(name);
        }
        let job = Job::new("e2e", "it".into(), "/".into(), &tests);
        Ended { job, passed: false, took: Duration::ZERO, output }
    }

    #[test]
    fn a_few_slow_starts_run_again() {
        assert!(is_allowed(&[ended(&[("one", SLOW)]), ended(&[("two", SLOW)])]));
        assert!(!is_allowed(&[ended(&["a", "b", "c", "d"].map(|name| (name, SLOW)))]));
    }

    #[test]
    fn a_failover_or_a_lost_row_is_never_forgiven() {
        for error in [
            "no write was acknowledged for 60s; failed logins: 0",
            "\n--- n1 (up)\n\nCaused by:\n    waited 60s in vain until a writer serves",
            "waited 60s in vain until a writer other than n1 serves",
            "waited 60s in vain until the cluster is healthy",
            "5 acked, 0 unknown, 4 rows; 1 acknowledged rows missing: [3]",
            &format!("no writer serves\nError: {SLOW}"),
        ] {
            assert!(!is_allowed(&[ended(&[("one", error)])]), "{error}");
            assert!(!is_allowed(&[ended(&[("one", error), ("two", SLOW)])]), "{error}");
            assert!(!is_allowed(&[ended(&[("one", SLOW)]), ended(&[("two", error)])]), "{error}");
        }
    }

    #[test]
    fn a_crashed_program_does_not_run_again() {
        assert!(!is_allowed(&[ended(&[])]));
    }

    #[test]
    fn the_harness_reports_these_errors() {
        let harness = crate::setup::root().unwrap().join("crates/e2e");
        for (file, error) in ["src/cluster/build.rs", "src/seaweed.rs"].iter().zip(SLOW_STARTS) {
            assert!(std::fs::read_to_string(harness.join(file)).unwrap().contains(error), "{file}");
        }
    }
}
