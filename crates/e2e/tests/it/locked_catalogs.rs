//! Locks on catalogs, as `VACUUM FULL` takes them, depose no writer and stop no election.

use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario};

use crate::backups::write;
use crate::major_version::session;

/// Longer than a silent writer keeps its role.
const LOCKED_FOR: Duration = Duration::from_secs(7);

/// Makes every session read these catalogs again, and then locks them.
const EMPTY_CACHES: &str = "VACUUM FULL pg_authid, pg_proc, pg_type";
const LOCK: &str = "BEGIN; LOCK pg_authid, pg_database, pg_proc, pg_class";
const END_QUORATES: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = 'quorate agent'";

#[test]
#[ignore = "long"]
fn a_writer_whose_probe_waits_for_a_lock_stays() -> Result<()> {
    let scenario = Scenario::new("catalogs are locked, and then Quorate's sessions are ended too");
    let cluster = Cluster::of(3).start()?;
    let (term, mut client) = (cluster.term(), session(&cluster, "n1", "postgres")?);
    client.set_limit(10 * LOCKED_FOR)?;
    for step in ["SELECT", END_QUORATES] {
        scenario.step(step);
        client.simple(EMPTY_CACHES)?.ok()?;
        let sleep = format!("SELECT pg_sleep({})", LOCKED_FOR.as_secs());
        client.simple(&format!("{LOCK}; {step}; {sleep}; COMMIT"))?.ok()?;
        cluster.wait_healthy()?;
        ensure!(cluster.term() == term, "there was an election");
    }
    Ok(())
}

#[test]
#[ignore = "long, 1 min"]
fn a_lock_of_the_lost_writer_stops_no_election() -> Result<()> {
    let scenario = Scenario::new("the standbys hold the locks of a writer that is lost");
    let mut cluster = Cluster::of(3).start()?;
    write(&cluster, "CREATE TABLE kept (round int)")?;
    for (round, ends_sessions) in [(1, false), (2, true)] {
        scenario.step(format!("Quorate's sessions on the standbys end: {ends_sessions}"));
        let writer = cluster.wait_writer()?;
        let mut backends = Vec::new();
        for name in cluster.others(&writer).iter().filter(|_| ends_sessions) {
            let sql = "SELECT pid FROM pg_stat_activity WHERE application_name = 'quorate agent'";
            let rows = quorate_e2e::local::query(&cluster.node(name)?.socket_dir(), sql)?;
            backends.extend(rows.into_iter().flatten().flatten());
        }
        let mut client = session(&cluster, &writer, "postgres")?;
        client.simple(&format!("INSERT INTO kept VALUES ({round})"))?.ok()?;
        client.simple(EMPTY_CACHES)?.ok()?;
        // The switch sends the locks to the standbys.
        client.simple(&format!("{LOCK}; SELECT pg_switch_wal(); SELECT pg_sleep(1)"))?.ok()?;
        for pid in
            backends.iter().filter_map(|pid| rustix::process::Pid::from_raw(pid.parse().ok()?))
        {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
        cluster.host_gone(&writer)?;
        let next =
            cluster.wait_until(quorate_e2e::limits::REJOIN, "another node writes", || {
                cluster.writer().filter(|next| *next != writer)
            })?;
        scenario.step(format!("{next} serves"));
        let rows = session(&cluster, &next, "postgres")?.value("SELECT count(*) FROM kept")?;
        ensure!(rows == round.to_string(), "{rows} rows");
        cluster.heal();
        cluster.restart(&writer)?;
        cluster.wait_healthy_within(quorate_e2e::limits::REJOIN)?;
    }
    Ok(())
}
