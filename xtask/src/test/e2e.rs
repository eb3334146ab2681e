//! Selects, orders and groups the end-to-end tests.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::jobs::Job;
use super::suites::Suite;

/// Long tests, by name or module, which only `--soak` runs. Shorter tests or the simulator cover
/// their common cases, except for object stores.
const SOAK: [&str; 29] = [
    "random::random_faults_in_a_row",
    "scenarios::",
    "backup_stores::",
    "archive_outages::",
    "restore_drill::a_tier_takes_a_backup_and_the_drill_runs_by_itself",
    "attack::a_round_in_which_rows_vanish_is_caught",
    "backups::old_backups_are_removed",
    "carried::a_slot_that_is_invalidated_is_made_anew_and_a_planned_move_takes_it_along",
    "carried::a_stream_goes_on_when_the_writer_is_lost",
    "contracts::log_that_nobody_archives_is_told",
    "contracts::the_alerts_of_a_cluster_fire_and_are_over",
    "crashes::a_writer_that_lacks_a_copy_gets_one_that_cannot_answer",
    "documents::no_history_is_too_long_to_be_looked_at",
    "gateway::reads::a_session_sees_what_it_wrote",
    "moves::a_failover_under_pgbench_",
    "moves::a_switchover_under_pgbench_",
    "network::flapping_standby",
    FAKE_CLOCKS[0],
    "regions::latest::both_streams_continue_after_a_failover",
    "regions::latest::repairs_replace_a_lost_slot_and_undo_damage",
    "regions::lost::",
    "regions::monitoring::",
    "regions::refusals::",
    "regions::residency::",
    "regions::schema::",
    FAKE_CLOCKS[1],
    USE_AWS_CLIENTS,
    "tables::nodes::copies_follow_the_nodes_",
    "timings::a_zone_is_lost",
];

/// The tests that need the package `faketime`.
pub const FAKE_CLOCKS: [&str; 2] = [
    "regions::faults::three_regions_end_equal_after_faults",
    "tables::histories::strict_quorums_keep_their_promises_and_sloppy_ones_do_not",
];

/// The tests that need clients and other servers for DynamoDB's protocol.
pub const USE_AWS_CLIENTS: &str = "tables::clients::";

/// The longest jobs, which start first so that no job runs alone at the end.
const FIRST: [&str; 7] = [
    SHARING,
    "contracts::log_that_nobody_archives_is_told",
    "reads::every_level_keeps_its_promise_while_a_replica_lags",
    "crashes::a_writer_that_lacks_a_copy_gets_one_that_cannot_answer",
    "attack::a_mixed_round_keeps_every_promise",
    "carried::a_slot_that_is_invalidated_is_made_anew_and_a_planned_move_takes_it_along",
    "sabotage::a_node_whose_clock_certificate_and_version_are_wrong_is_told_of",
];

/// The tests of this module share one cluster, so one process runs them, two at a time.
const SHARING: &str = "gateway";

/// The names of the tests in a test program.
pub fn names(suite: &Suite) -> Result<Vec<String>> {
    let list = Command::new(&suite.program).args(["--list", "--format", "terse"]).output()?;
    ensure!(list.status.success(), "{} --list failed", suite.program.display());
    let text = String::from_utf8(list.stdout).context("the names of tests are not UTF-8")?;
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// Returns the jobs that run these tests. `only` selects tests by a part of their names.
pub fn jobs(suite: &Suite, names: &[String], soak: bool, only: Option<&str>) -> Result<Vec<Job>> {
    for name in SOAK {
        let any = names.iter().any(|n| n.starts_with(name));
        ensure!(any, "the constant SOAK names {name}, but no test has this name");
    }
    let wanted = |name: &&String| match only {
        Some(word) => name.contains(word),
        None => soak || !SOAK.iter().any(|long| name.starts_with(long)),
    };
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in names.iter().filter(wanted) {
        groups.entry(group(name)).or_default().push(name);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    let place = |name: &str| FIRST.iter().position(|first| *first == name).unwrap_or(FIRST.len());
    groups.sort_by_key(|(name, _)| place(name));
    let job = |(place, (name, tests)): (usize, (&str, Vec<&str>))| {
        let job = Job::new(name, suite.program.clone(), suite.dir.clone());
        job.args(&["--test-threads", "2", "--exact"])
            .args(&tests)
            .env(&[("QUORATE_E2E_PLACE", &place.to_string())])
    };
    Ok(groups.into_iter().enumerate().map(job).collect())
}

/// The job that a test belongs to: its own, or the one of all tests that share a cluster.
fn group(name: &str) -> &str {
    if name.split("::").next() == Some(SHARING) { SHARING } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(soak: bool, only: Option<&str>) -> Vec<String> {
        let names = ["gateway::reads::a", "gateway::session::b", "moves::c"];
        let names: Vec<_> = names.iter().chain(&SOAK).map(|&name| name.to_owned()).collect();
        let suite = Suite { name: "e2e::it".into(), program: "it".into(), dir: "/".into() };
        let jobs = jobs(&suite, &names, soak, only).unwrap();
        jobs.into_iter().map(|job| job.name).collect()
    }

    #[test]
    fn tests_of_the_gateway_share_a_cluster() {
        assert_eq!(planned(false, None), ["gateway", "moves::c"]);
    }

    #[test]
    fn long_tests_run_only_on_request() {
        assert!(planned(true, None).contains(&SOAK[0].to_owned()));
        assert_eq!(planned(false, Some(SOAK[0])), SOAK[..1]);
    }
}
