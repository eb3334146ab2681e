//! Divides end-to-end tests into processes, and orders these.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::suites::Test;

/// The tests of this module share one cluster, so one process runs them, two at a time.
pub const SHARING: &str = "gateway";

/// The name and the tests of each process. The longest start first, so that none runs alone at the
/// end.
pub fn processes(tests: &[Test]) -> Vec<(&str, Vec<&Test>)> {
    let mut processes: BTreeMap<&str, Vec<&Test>> = BTreeMap::new();
    for test in tests {
        let name = if test.top_module() == SHARING { SHARING } else { &test.name };
        processes.entry(name).or_default().push(test);
    }
    let mut processes = Vec::from_iter(processes);
    processes.sort_by_key(|(name, tests)| (*name != SHARING, Reverse(tests[0].mark.expected)));
    processes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_cluster_and_the_longest_tests_start_first() {
        let tests = [
            ("attack::round", "long"),
            ("gateway::reads::one", "long"),
            ("gateway::writes::two", "long"),
            ("random::faults", "long, 3 min"),
        ];
        let tests = tests.map(|(name, mark)| Test::example("e2e::it", name, Some(mark)));
        let sizes = processes(&tests).into_iter().map(|(name, tests)| (name, tests.len()));
        assert!(sizes.eq([("gateway", 2), ("random::faults", 1), ("attack::round", 1)]));
    }
}
