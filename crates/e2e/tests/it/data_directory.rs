//! A second Quorate process, or another database in a node's directory, must not change anything.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::postgres::program;
use quorate_e2e::workload::{TABLE, sql_through};
use quorate_e2e::{Cluster, Scenario, limits, process};

use crate::common::standbys;

/// Starts Quorate on a node's directory again, and waits until it gives up. Returns its output.
fn run_again(dir: &Path, log: &Path) -> Result<String> {
    let mut child = Binary::find()?.run(dir, log, &[])?;
    let deadline = Instant::now() + limits::RECOVER;
    let ended = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            anyhow::bail!("it runs twice: {}", std::fs::read_to_string(log)?);
        }
        std::thread::sleep(limits::POLL);
    };
    ensure!(!ended.success(), "it ended well");
    Ok(std::fs::read_to_string(log)?)
}

#[test]
fn a_node_that_runs_is_not_started_again() -> Result<()> {
    let scenario = Scenario::new(
        "quorate run on the directory of a running writer, or with its data, is refused: the \
         server keeps running with all its sessions",
    );
    let cluster = Cluster::of(1).start()?;
    let node = cluster.node("n1")?;
    let server = process::postmaster(&node.data_dir())?;
    let said = run_again(node.dir(), &cluster.dir().join("again.log"))?;
    ensure!(said.contains("node n1 is running already"), "{said}");
    scenario.step(said.lines().next_back().unwrap_or_default());

    // The directory of another node, whose data is a link to the first node's data.
    let other = cluster.dir().join("n2");
    std::fs::create_dir_all(&other)?;
    for file in ["quorate.toml", "admin.token", "promise"] {
        std::fs::copy(node.dir().join(file), other.join(file))?;
    }
    let identity = [node.dir().join("identity"), other.join("identity")];
    let copied = std::process::Command::new("cp").arg("-a").args(identity).status()?;
    ensure!(copied.success(), "cp");
    std::fs::create_dir(other.join("pg"))?;
    std::os::unix::fs::symlink(node.data_dir(), other.join("pg/data"))?;
    let said = run_again(&other, &cluster.dir().join("other.log"))?;
    ensure!(said.contains("is in use by another Quorate"), "{said}");
    scenario.step(said.lines().next_back().unwrap_or_default());

    ensure!(process::postmaster(&node.data_dir())? == server, "its server was started anew");
    let write = format!("INSERT INTO {TABLE} (id, client) VALUES (1, 0)");
    sql_through(cluster.login(), node.gateway(), &write)?;
    cluster.check_logs()
}

/// The files that a start by Quorate would change.
fn kept(data: &Path) -> Result<Vec<Vec<u8>>> {
    let files = ["postgresql.conf", "pg_hba.conf", "pg_ident.conf", "global/pg_control"];
    let read = |file| std::fs::read(data.join(file)).with_context(|| format!("{file} is gone"));
    files.into_iter().map(read).collect()
}

#[test]
#[ignore = "long"]
fn data_of_others_is_left_as_it_is() -> Result<()> {
    let scenario = Scenario::new(
        "a standby and a new cluster find the data directory of another PostgreSQL, or of another \
         cluster: Quorate must refuse each without a change, and copy the standby's data again \
         once the directory is gone",
    );
    let mut cluster = Cluster::of(3).start()?;
    let mut stranger = Cluster::of(1).start()?;
    let standby = standbys(&cluster)?.swap_remove(0);
    let data = cluster.node(&standby)?.data_dir();
    cluster.kill_quorate(&standby)?;
    stranger.stop_quorate("n1")?;
    let refused = |cluster: &mut Cluster, why: &str| -> Result<()> {
        let before = kept(&data)?;
        cluster.restart(&standby)?;
        cluster.wait_until(limits::RECOVER, &format!("{standby} refuses its data"), || {
            let status = cluster.command(&standby, &["status"]).ok()?;
            status.to_string().contains(why).then_some(())
        })?;
        ensure!(cluster.status_of(&standby)?.doing(&standby) == "broken");
        ensure!(kept(&data)? == before, "it was changed");
        cluster.kill_quorate(&standby)
    };
    std::fs::rename(&data, data.with_extension("own"))?;
    let mut initdb = program("initdb")?;
    let made = initdb.arg("-D").arg(&data).args(["-A", "trust"]).status()?;
    ensure!(made.success(), "initdb");
    refused(&mut cluster, "that Quorate did not create")?;
    scenario.step("another PostgreSQL's is refused");

    std::fs::remove_dir_all(&data)?;
    std::fs::rename(stranger.node("n1")?.data_dir(), &data)?;
    refused(&mut cluster, "not the cluster's")?;
    scenario.step("another cluster's is refused");

    std::fs::remove_dir_all(&data)?;
    cluster.restart(&standby)?;
    cluster.wait_healthy().map(drop)
}
