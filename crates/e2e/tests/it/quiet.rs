//! An idle node leaves PostgreSQL's log to the clients.

use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_e2e::cluster::Node;
use quorate_e2e::{Cluster, Scenario, limits, local};

use crate::carried;

const LOG_ALL: &str = "[postgresql]
log_statement = 'all'
log_duration = 'on'
log_min_duration_statement = '0'
log_transaction_sample_rate = '1'
log_connections = 'on'
";
/// Longer than the pause of the check of the host, which logs in as a superuser.
const WATCH: Duration = Duration::from_secs(11);
/// 100 MB a day.
const BYTES_PER_SECOND_MAX: u64 = 1157;

fn as_superuser(node: &Node, sql: &str) -> Result<()> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(node.socket_dir()).user("postgres").dbname("postgres");
    local::run(&config, sql, limits::LOCAL_QUERY).map(drop)
}

fn log(node: &Node) -> String {
    std::fs::read_to_string(node.dir().join("pg/postgresql.log")).unwrap_or_default()
}

/// What each node logs in this time.
fn logged_in(cluster: &Cluster, time: Duration) -> Vec<String> {
    let before: Vec<_> = cluster.nodes().iter().map(|node| log(node).len()).collect();
    std::thread::sleep(time);
    cluster.nodes().iter().zip(before).map(|(node, from)| log(node).split_off(from)).collect()
}

fn has_statements(log: &str) -> bool {
    log.contains("statement:") || log.contains("duration:")
}

#[test]
fn only_the_statements_of_clients_are_logged() -> Result<()> {
    let scenario = Scenario::new(
        "with all statements logged, idle nodes log none; an operator can have Quorate's logged, \
         and a role without settings, as older releases made it, gets them",
    );
    let cluster = Cluster::of(2).start()?;
    let writer = cluster.node(&cluster.wait_writer()?)?;
    cluster.apply(writer.name(), LOG_ALL)?;
    // With a slot to carry, each node keeps one more session.
    as_superuser(writer, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;
    carried::adopt(&cluster, writer.name(), "cdc", &[])?;
    carried::wait_stage(&cluster, writer.name(), "cdc", "ready")?;
    as_superuser(writer, "ALTER ROLE quorate SET log_statement = 'all'")?;
    let reconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                     WHERE application_name IN ('quorate agent', 'quorate watch') AND state = 'idle'";
    for node in cluster.nodes() {
        cluster.wait_until(limits::RECOVER, "Quorate's queries are logged", || {
            as_superuser(node, reconnect).ok()?;
            std::thread::sleep(Duration::from_secs(1));
            log(node).contains("quorate_probe").then_some(())
        })?;
        cluster.wait_until(limits::RECOVER, "the samples of sessions are logged", || {
            log(node).contains("EXECUTE sample").then_some(())
        })?;
    }

    scenario.step("the role loses its settings");
    as_superuser(writer, "ALTER ROLE quorate RESET ALL")?;
    cluster.wait_until(limits::REJOIN, "no node logs a statement", || {
        let logs = logged_in(&cluster, Duration::from_secs(1));
        (!logs.iter().any(|log| has_statements(log))).then_some(())
    })?;
    for log in logged_in(&cluster, WATCH) {
        let is_short = (log.len() as u64) < BYTES_PER_SECOND_MAX * WATCH.as_secs();
        ensure!(is_short && !has_statements(&log), "an idle node logged:\n{log}");
    }

    let workload = cluster.workload(crate::common::patient(), &[]);
    cluster.wait_until(limits::RECOVER, "a client's statement is logged", || {
        let is_of_client = |line: &str| line.contains("INSERT") && !line.contains("quorate agent");
        log(writer).lines().any(is_of_client).then_some(())
    })?;
    crate::common::settle(&scenario, &cluster, workload)
}
