//! All hosts are lost, and `quorate init --from-archive` makes a cluster of the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use quorate_e2e::seaweed::{Seaweed, TO};
use quorate_e2e::workload::{Options, sql_through};
use quorate_e2e::{Cluster, Scenario, check, limits, local, postgres};

use crate::backup_stores::emulators::{keygen, write_env};
use crate::backups::{PRECIOUS, ROWS, archive, now, through, write};
use crate::common::{flows, patient, settle};
use crate::restore_targets::{refusal, value};

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("a path of /tmp is text")
}

/// The time of the last change of each file below a directory.
fn files(dir: &Path) -> Result<BTreeMap<PathBuf, SystemTime>> {
    let mut all = BTreeMap::new();
    for entry in dir.read_dir()? {
        let path = entry?.path();
        match path.is_dir() {
            true => all.extend(files(&path)?),
            false => all.extend([(path.clone(), path.metadata()?.modified()?)]),
        }
    }
    Ok(all)
}

#[test]
fn a_directory_becomes_a_cluster_that_leaves_it_alone() -> Result<()> {
    let scenario = Scenario::new(
        "init asks while the former cluster runs; once that is lost, it makes a cluster with its data of an \
         earlier moment, its settings and a new password, which archives into a folder of its own",
    );
    let mut cluster = Cluster::of(2).start()?;
    let dir = archive(&cluster, "[postgresql]\nwork_mem = '17MB'\n")?;
    cluster.command("n1", &["config", "set", "min_copies", "2"])?;
    write(&cluster, PRECIOUS)?;
    cluster.command_until_done("n1", &["switchover"])?;
    cluster.wait_healthy()?;
    cluster.command_until_done("n1", &["backup"])?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let moment = now(&cluster)?;
    write(&cluster, "DROP TABLE precious")?;
    let (bin, binary) = (postgres::bin_dir()?, quorate_e2e::binary::Binary::find()?);
    let from = ["--from-archive", text(&dir)?, "--postgres-bin", text(&bin)?];
    let (guest, init) = (cluster.guest_dir("g1"), [&["init", "--name", "g1"][..], &from].concat());
    scenario.step(refusal(binary.json(&guest, &init), "still runs and archives")?);
    ensure!(!guest.exists(), "the refused command has left files");

    cluster.destroy_hosts()?;
    let former = dir.read_dir()?.next().context("the archive is empty")??.path();
    let before = files(&former)?;
    let listed = cluster.command("n1", &["backup", "list", "--archive", text(&dir)?])?;
    ensure!(listed["backups"][0]["restorable"] == true, "{listed}");
    cluster.command("n1", &["backup", "verify", "--archive", text(&dir)?])?;
    let password = cluster.dir().join("new-password");
    std::fs::write(&password, "it's new\n")?;
    let more = ["--to", &moment, "--yes", "--superuser-password-file", text(&password)?];
    scenario.step(cluster.init_from(&[&from[..], &more].concat())?.to_string());
    cluster.wait_until(limits::START, "n1 has a token for n2", || cluster.token("n1").ok())?;
    cluster.join("n2")?;
    cluster.wait_healthy_within(limits::START)?;
    let mut login = cluster.login().clone();
    login.password = "it's new".to_owned();
    sql_through(&login, cluster.node("n2")?.gateway(), "INSERT INTO precious VALUES (44)")?;
    let socket = cluster.node(&cluster.wait_writer()?)?.socket_dir();
    ensure!(local::one(&socket, ROWS)? == "42,43,44");
    ensure!(value(&socket, "postgres", "SHOW work_mem")? == "17MB");
    cluster.command_until_done("n1", &["backup"])?;
    cluster.command_until_done("n1", &["switchover"])?;
    cluster.wait_healthy()?;
    cluster.command("n1", &["backup", "verify"])?;
    ensure!(files(&former)? == before, "the new cluster has changed the former archive");
    let choices = refusal(binary.json(&guest, &init), "holds several clusters")?;
    ensure!(choices.contains(text(&former)?), "{choices}");
    Ok(())
}

/// The steps are those of "All hosts are lost" in docs/guides/backups.md.
#[test]
#[ignore = "long, alone, seaweedfs, age"]
fn three_lost_nodes_return_from_an_encrypted_bucket() -> Result<()> {
    /// The archive's interval, and time for a busy machine to store a piece.
    const LAG: Duration = Duration::from_secs(3);
    const BALANCED: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = \
                            (SELECT coalesce(sum(delta), 0) FROM pgbench_history)";
    let scenario = Scenario::new(
        "three nodes under pgbench archive into SeaweedFS, and are killed and deleted: three new nodes have \
         every commit that is older than the archive's lag, and pass a restore drill",
    );
    let store = Seaweed::start()?;
    let mut cluster = Cluster::of(3).start()?;
    let key = cluster.dir().join("age.key");
    let document = format!("[archive]\nto = {TO:?}\nencrypt_to = [{:?}]\n", keygen(&key));
    let env = format!("{}QUORATE_ARCHIVE_KEY_FILE={}\n", store.env(), key.display());
    cluster.nodes().iter().for_each(|node| write_env(node.dir(), &env));
    cluster.apply("n1", &document).or_else(|e| cluster.explain(e))?;
    ensure!(through(&cluster, "n1", "pgbench")?.args(["-i", "-q"]).status()?.success());
    write(&cluster, "GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC")?;
    let mut pgbench = through(&cluster, "n2", "pgbench")?;
    let mut pgbench = pgbench.args(["-n", "-c", "2", "-R", "100", "-T", "120"]).spawn()?;
    let workload = cluster.workload(Options { clients: 2, ..patient() }, &[]);
    cluster.command_until_done("n1", &["backup"])?;
    let backed_up = Instant::now();
    let is_long = || (backed_up.elapsed() > 3 * LAG).then_some(());
    cluster.wait_until(limits::RECOVER, "the load has run after the backup", is_long)?;
    flows(&cluster, &workload)?;
    let lost = Instant::now();
    cluster.destroy_hosts()?;
    let ledger = workload.stop();
    pgbench.kill()?;
    pgbench.wait()?;

    cluster.nodes().iter().for_each(|node| write_env(node.dir(), &env));
    let bin = postgres::bin_dir()?;
    cluster.command("n1", &["backup", "list", "--archive", TO])?;
    let told = cluster.init_from(&["--from-archive", TO, "--postgres-bin", text(&bin)?])?;
    cluster.wait_writer_within(limits::START)?;
    scenario.step(format!("n1 serves {:?} after the loss: {told}", lost.elapsed()));
    for node in ["n2", "n3"] {
        cluster.join(node)?;
    }
    cluster.wait_healthy_within(limits::START)?;
    for node in cluster.nodes() {
        let rows: BTreeSet<i64> = check::ids(&node.socket_dir())?.into_iter().collect();
        let missing: Vec<_> = ledger.acked().filter(|row| !rows.contains(&row.id)).collect();
        let age = missing.iter().map(|row| lost.saturating_duration_since(row.ended)).max();
        let (name, count, all) = (node.name(), missing.len(), ledger.acked().count());
        scenario
            .step(format!("{name} lacks {count} of {all} rows, the oldest from {age:?} before"));
        ensure!(age < Some(LAG) && count < all / 2, "{name} lacks older rows");
        ensure!(value(&node.socket_dir(), "postgres", BALANCED)? == "t");
    }
    cluster.command_until_done("n1", &["backup"])?;
    let report = cluster.command_until_done("n1", &["drill", "restore", "--no-html"])?;
    ensure!(report["record"]["outcome"] == "passed", "{report}");
    let shown = cluster.command("n1", &["config", "show"])?.to_string();
    ensure!(shown.contains("age1"), "the new archive is not encrypted: {shown}");
    write(&cluster, &format!("TRUNCATE {}", quorate_e2e::workload::TABLE))?;
    settle(&scenario, &cluster, cluster.workload(patient(), &[]))
}
