//! What real drivers report about their commits stays true through changes of the writer.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_e2e::attack::client::{Clock, Scene};
use quorate_e2e::attack::drivers::{Action, Applications};
use quorate_e2e::attack::{Driver, Nemesis, Plan, Verdict, round};
use quorate_e2e::slowness::Slowness;
use quorate_e2e::{Cluster, Scenario, check};

/// So many that nearly every failover finds one between its last insert and its commit.
const PHP_PROCESSES: usize = 12;
const FAILOVERS: usize = 3;

#[test]
#[ignore = "drivers"]
fn php_loses_nothing_through_failovers() -> Result<()> {
    let scenario = Scenario::new(
        "PHP writes with PDO while the writer dies several times: each commit() that returned true \
         must have its rows",
    );
    let mut cluster = Cluster::of(3).start()?;
    let scene = Scene::of(&cluster, Clock::start());
    let (drivers, mix) = ([Driver::Pdo; PHP_PROCESSES], &[Action::Transaction]);
    let php = Applications::start(&drivers, mix, &scene, &Slowness::default(), 0, 1)?;
    php.wait_for_writes()?;
    for _ in 0..FAILOVERS {
        let old = cluster.wait_writer()?;
        cluster.kill_quorate(&old)?;
        let new = cluster.wait_other_writer(&old)?;
        scenario.step(format!("{old} was killed, and {new} is the writer"));
        cluster.restart(&old)?;
        cluster.wait_healthy()?;
        php.wait_for_writes()?;
    }
    let mut problems = Vec::new();
    for report in php.finish()? {
        scenario.step(format!("{}: {:?}", report.table, report.judgement.tally));
        problems.extend(report.problems);
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    check::copies_equal(&cluster)?;
    cluster.check_logs()
}

#[test]
#[ignore = "long, drivers, 2 min"]
fn every_driver_reports_true_outcomes_under_faults() -> Result<()> {
    let scenario = Scenario::new(
        "all drivers write under kills, pauses, partitions and switchovers: a reported commit must \
         exist once, and a reported rollback must leave nothing",
    );
    let mut cluster = Cluster::of(3).start()?;
    let plan = Plan {
        number: 0,
        seed: 1,
        kinds: Vec::new(),
        drivers: Driver::all(),
        with_data: false,
        slowness: None,
        nemeses: vec![
            Nemesis::KillPostmaster,
            Nemesis::HostGone,
            Nemesis::CutOne,
            Nemesis::PauseHost,
            Nemesis::SwitchoverStorm,
        ],
        length: Duration::from_secs(40),
    };
    let term = cluster.term();
    let outcome = round::run(&mut cluster, plan, Clock::start(), &AtomicBool::new(false))?;
    let mut verdict = Verdict::default();
    verdict.add(&outcome);
    scenario.step(format!("\n{verdict}"));
    ensure!(outcome.is_good(), "{}\n{}", verdict.sentence(), cluster.portrait());
    ensure!(cluster.term() > term, "no fault changed the writer: {:?}", outcome.struck);
    Ok(())
}
