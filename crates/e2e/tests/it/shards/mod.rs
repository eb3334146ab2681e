//! `quorate shards`. The tests in `citus` run only where Citus is installed.

use anyhow::{Result, bail, ensure};
use quorate_e2e::{Cluster, limits};

mod citus;
mod stand_in;
mod transfers;

fn refused<T: std::fmt::Debug>(result: Result<T>, words: &[&str]) -> Result<()> {
    let Err(error) = result else { bail!("no error about {words:?}: {result:?}") };
    ensure!(words.iter().all(|it| format!("{error:?}").contains(it)), "no {words:?} in: {error:?}");
    Ok(())
}

/// Gives a cluster an archive with a backup, and returns the archive.
fn back_up(cluster: &Cluster) -> Result<String> {
    let to = cluster.dir().join("archive").display().to_string();
    std::fs::create_dir(&to)?;
    cluster.command("n1", &["config", "set", "archive.to", &to])?;
    cluster.command_until_done("n1", &["backup"]).map(|_| to)
}

fn restore(cluster: &Cluster, point: &str) -> Result<()> {
    cluster
        .command("n1", &["restore", "--to", point, "--replace", "--yes"])
        .or_else(|e| cluster.explain(e))
        .map(drop)
}

/// Waits until `quorate shards status` has a text, such as a finding's ID.
fn shows(cluster: &Cluster, text: &str) -> Result<()> {
    cluster.wait_until(limits::REJOIN, text, || {
        std::thread::sleep(std::time::Duration::from_millis(500));
        quorate_e2e::shards::shards(cluster, &["status"])
            .ok()?
            .to_string()
            .contains(text)
            .then_some(())
    })
}
