//! Restores need an archive without gaps, or a delayed standby that still has the old data.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits, local, process};
use rustix::process::Signal;

#[test]
#[ignore = "long"]
fn a_skipped_timeline_is_archived_like_the_others() -> Result<()> {
    let scenario = Scenario::new(
        "one node gets a timeline but never writes, and another node writes in the next one: the \
         archive must have the history of each timeline",
    );
    let cluster = Cluster::of(3).start()?;
    ensure!(cluster.wait_healthy()?.serving() == Some("n1"), "n1 does not write");
    let archive = cluster.dir().join("archive");
    std::fs::create_dir(&archive)?;
    std::os::unix::fs::chown(&archive, Some(owner(&cluster)?), None)?;
    let command = format!("test ! -f {0}/%f && cp %p {0}/%f", archive.display());
    let document =
        format!("[postgresql]\narchive_mode = \"on\"\narchive_command = \"{command}\"\n");
    cluster.apply("n1", &document).or_else(|e| cluster.explain(e))?;
    cluster.command_until_done("n1", &["restart", "--rolling"])?;
    let writer = cluster.wait_healthy()?.writer.context("no writer")?;
    let chosen = cluster.others(&writer).swap_remove(0);
    let before = cluster.status().context("no status")?.term;
    // A stopped startup process keeps the server from promoting.
    let below = process::below(&cluster.node(&chosen)?.data_dir());
    let startup = below.into_iter().find(|pid| process::title(*pid).contains("startup"));
    process::signal(startup.context("it replays nothing")?, Signal::STOP);
    let _ = cluster.command(&writer, &["failover", "--to", &chosen, "--wait", "1"]);
    cluster.wait_until(limits::RECOVER, "it is to promote", || {
        (cluster.status()?.writer.as_deref() == Some(&*chosen)).then_some(())
    })?;
    process::signal_all(&process::below(&cluster.node(&chosen)?.data_dir()), Signal::KILL);
    cluster.wait_writer_after(before + 1)?;
    let newest = || -> Option<u32> {
        let files = std::fs::read_dir(&archive).ok()?.flatten();
        let names = files.filter_map(|file| file.file_name().into_string().ok());
        let numbers =
            names.filter_map(|name| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok());
        numbers.max()
    };
    let last = cluster.wait_until(limits::RECOVER, "the newest timeline is archived", || {
        newest().filter(|last| u64::from(*last) > before + 2)
    })?;
    cluster.wait_until(limits::RECOVER, "so are all before", || {
        let there = |number: u32| archive.join(format!("{number:08X}.history")).exists();
        (before as u32 + 2..=last).all(there).then_some(())
    })?;
    scenario.step(format!("the archive has all numbers up to {last}"));
    cluster.wait_healthy()?;
    Ok(())
}

/// The user that runs the servers.
fn owner(cluster: &Cluster) -> Result<u32> {
    use std::os::unix::fs::MetadataExt;
    Ok(std::fs::metadata(cluster.node("n1")?.data_dir())?.uid())
}

#[test]
#[ignore = "long"]
fn a_delayed_copy_shows_what_came_after_a_change_of_writer() -> Result<()> {
    let scenario = Scenario::new(
        "the writer changes, and a delayed copy requests no WAL until its hour is over: data that \
         was written since, and deleted again, can still be recovered from the copy",
    );
    let cluster = Cluster::of(3).start()?;
    ensure!(cluster.wait_healthy()?.serving() == Some("n1"), "n1 does not write");
    let at_n3 = cluster.node("n3")?.socket_dir();
    let through = |node: &str, sql: &str| -> Result<()> {
        sql_through(cluster.login(), cluster.node(node)?.gateway(), sql).map(drop)
    };
    let make = "CREATE TABLE precious AS SELECT 42 AS answer; GRANT SELECT ON precious TO PUBLIC";
    through("n1", make)?;
    cluster.wait_until(limits::RECOVER, "n3 has the table", || {
        local::one(&at_n3, "SELECT answer FROM precious").ok().filter(|a| a == "42")
    })?;
    let document = "[nodes.n3]\nrole = \"delayed\"\ndelay_ms = 3600000\n";
    cluster.apply("n1", document).or_else(|e| cluster.explain(e))?;
    cluster.wait_until(limits::RECOVER, "n3 replays later", || {
        local::one(&at_n3, "SHOW recovery_min_apply_delay").ok().filter(|delay| delay == "1h")
    })?;
    // Replay waits at this commit.
    through("n1", "INSERT INTO precious VALUES (43)")?;
    cluster.command_until_done("n1", &["switchover", "--to", "n2"])?;
    through("n2", "INSERT INTO precious VALUES (44)")?;
    let after = local::one(&cluster.node("n2")?.socket_dir(), "SELECT clock_timestamp()")?;
    through("n2", "DROP TABLE precious")?;
    let fed = local::one(&at_n3, "SELECT count(*) FROM pg_stat_wal_receiver")?;
    ensure!(fed == "0", "n3 receives WAL: this proves nothing");
    let roll = |moment: &str, name: &str| -> Result<(serde_json::Value, PathBuf)> {
        let into = cluster.dir().join(name);
        let into = into.to_str().context("a path of /tmp is text")?;
        let args = ["delayed", "roll-forward", "--to", moment, "--into", into];
        let told = cluster.command("n3", &args).or_else(|e| cluster.explain(e))?;
        ensure!(told["lacks"].is_null(), "{told}");
        let past = PathBuf::from(told["socket_dir"].as_str().context("no socket")?);
        Ok((told, past))
    };
    let (told, past) = roll(&after, "past")?;
    let rows = "SELECT string_agg(answer::text, ',' ORDER BY answer) FROM precious";
    ensure!(local::one(&past, rows)? == "42,43,44", "{told}");
    ensure!(told["whole_log"] == false, "{told}");
    scenario.step(format!("at {after} it had three rows"));
    // Nothing was committed since, so the copy has all data.
    let now = local::one(&cluster.node("n2")?.socket_dir(), "SELECT clock_timestamp()")?;
    let (told, past) = roll(&now, "now")?;
    let there = "SELECT count(*) FROM pg_class WHERE relname = 'precious'";
    ensure!(local::one(&past, there)? == "0", "{told}");
    ensure!(local::one(&at_n3, "SELECT answer FROM precious")? == "42", "the copy has replayed");
    cluster.check_logs()
}
