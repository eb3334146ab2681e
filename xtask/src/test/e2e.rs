//! Selects, orders and groups the end-to-end tests.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::jobs::Job;
use super::suites::Suite;

/// The tests of every run, by the beginning of their names: each feature's main case, each kind of
/// fault, and three removed safety mechanisms. `--soak` runs all tests.
const SHORT: &[&str] = &[
    "attack::a_mixed_round_",
    "backups::a_restore_to_any_moment_",
    "certificates::",
    "contracts::a_delayed_copy_still_has_",
    "contracts::a_late_replica_",
    "contracts::alerts_tell_their_receivers",
    "crashes::a_server_that_cannot_answer_",
    "crashes::host_gone",
    "crashes::postmaster_killed",
    "crashes::quorate_killed",
    "cut_off::",
    "data_directory::a_node_that_runs_",
    "documents::a_setting_with_which_",
    "drills::a_lost_host_",
    "gateway::frames::a_pipeline_",
    "gateway::jepsen::its_indirection",
    "gateway::reads::a_read_only_transaction_may_use_",
    "gateway::reads::a_transaction_reads_then_writes",
    "gateway::reads::locks_",
    "gateway::reads::replicas_serve_",
    "gateway::replication::",
    "gateway::session::cancel_",
    "gateway::session::copy_",
    "gateway::session::locks_",
    "gateway::session::notifications_",
    "gateway::session::statements_",
    "gateway::writes::",
    "hangs::disk_stalled",
    "hangs::quorate_stopped",
    "joining::a_wrong_address_",
    "leaving::",
    "moves::a_commit_behind_another_",
    "moves::an_answer_of_a_dying_server_",
    "network::minority_writer_",
    "network::one_bad_link_",
    "operations::config_change_",
    "operations::rolling_restart",
    "operations::switchover_there_and_back",
    "reads::a_new_cluster_",
    "regions::latest::two_regions_",
    "rejoin::a_timeline_that_came_to_nothing_",
    "rejoin::diverged_tail_",
    "sabotage::a_writer_that_serves_too_early_",
    "sabotage::an_id_that_was_used_again_",
    "sabotage::what_a_dead_postmasters_",
    "slots::a_logical_slot_",
    "slots::writes_stop_",
    "standbys::both_standbys_",
    "tables::nodes::a_killed_node_",
    "timings::async_",
    "timings::semi_sync_",
    "tokens::",
    "told::",
    "two_nodes::writer_partitioned_",
    "validation::",
    "web::",
];

/// The tests that need the package `faketime`.
pub const FAKE_CLOCKS: [&str; 2] = [
    "regions::faults::three_regions_end_equal_after_faults",
    "tables::histories::strict_quorums_keep_their_promises_and_sloppy_ones_do_not",
];

/// The tests that need clients and other servers for DynamoDB's protocol.
pub const USE_AWS_CLIENTS: &str = "tables::clients::";

/// The longest jobs, which start first so that no job runs alone at the end.
const FIRST: [&str; 9] = [
    SHARING,
    "contracts::log_that_nobody_archives_is_told",
    "reads::every_level_keeps_its_promise_while_a_replica_lags",
    "crashes::a_writer_that_lacks_a_copy_gets_one_that_cannot_answer",
    "attack::a_mixed_round_keeps_every_promise",
    "backups::a_restore_to_any_moment_has_exactly_the_commits_before_it",
    "sabotage::a_response_that_nobody_asked_the_gate_for_is_caught",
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
    for name in SHORT {
        let any = names.iter().any(|n| n.starts_with(name));
        ensure!(any, "the constant SHORT names {name}, but no test has this name");
    }
    let wanted = |name: &&String| match only {
        Some(word) => name.contains(word),
        None => soak || SHORT.iter().any(|short| name.starts_with(short)),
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

    const LONG: &str = "random::faults";

    fn planned(soak: bool, only: Option<&str>) -> Vec<String> {
        let names: Vec<_> = SHORT.iter().chain(&[LONG]).map(|&name| name.to_owned()).collect();
        let suite = Suite { name: "e2e::it".into(), program: "it".into(), dir: "/".into() };
        let jobs = jobs(&suite, &names, soak, only).unwrap();
        jobs.into_iter().map(|job| job.name).collect()
    }

    #[test]
    fn tests_of_the_gateway_share_a_cluster() {
        assert_eq!(planned(false, Some("gateway")), ["gateway"]);
    }

    #[test]
    fn long_tests_run_only_on_request() {
        let has_long = |soak| planned(soak, None).contains(&LONG.to_owned());
        assert_eq!([false, true].map(has_long), [false, true]);
        assert_eq!(planned(false, Some(LONG)), [LONG]);
    }
}
