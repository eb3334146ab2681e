//! A switchover lets the jobs of extensions finish, which pass no gateway.

use std::thread::scope;

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits};

use crate::common::ask;
use crate::slots::session;

/// A job that begins on each new writer, and commits once the table `go` has a row.
const JOB: &str = "
CREATE EXTENSION pg_cron;
CREATE TABLE go ();
CREATE TABLE done (directory text);
SELECT cron.schedule('@reboot', $job$ DO $$ BEGIN
    INSERT INTO done VALUES (current_setting('data_directory'));
    WHILE NOT EXISTS (TABLE go) LOOP PERFORM pg_sleep(0.05); END LOOP;
END $$ $job$)";
const RUNNING: &str = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'";

#[test]
#[ignore = "long, cron"]
fn a_switchover_names_a_job_of_pg_cron_and_waits_for_it() -> Result<()> {
    let _scenario = Scenario::new("a job has written, and not yet committed");
    let cluster = Cluster::of(2).start()?;
    cluster.command("n1", &["config", "set", "postgresql.shared_preload_libraries", "pg_cron"])?;
    cluster.command("n1", &["restart", "--rolling"])?;
    session(&cluster, "n1")?.simple(JOB)?.ok()?;
    cluster.command_until_done("n1", &["switchover", "--to", "n1"])?;
    cluster.wait_healthy()?;
    let mut client = session(&cluster, "n1")?;
    let pid = cluster.wait_until(limits::RECOVER, "the job runs", || client.value(RUNNING).ok())?;
    let name = format!("pid {pid} (postgres on postgres, pg_cron");
    let answer = scope(|scope| {
        let switchover = scope.spawn(|| cluster.command_until_done("n1", &["switchover"]));
        cluster.wait_until(limits::RECOVER, "the switchover names the job", || {
            ask(&cluster, "n1", "/api/status")?.to_string().contains(&name).then_some(())
        })?;
        client.simple("INSERT INTO go DEFAULT VALUES")?.ok()?;
        switchover.join().unwrap()
    })?;
    ensure!(answer["ended"][0].is_null(), "{answer}");
    let commits = client.value("SELECT count(*) FROM done WHERE directory LIKE '%/n1/%'")?;
    ensure!(commits == "1", "the job has committed {commits} times");
    cluster.check_logs()
}
