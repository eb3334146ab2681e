//! Routine work on hosts: new addresses, a disk for WAL, changed permissions, a growing log file.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local};

use crate::backups::{PRECIOUS, ROWS, archive, now, write};
use crate::common::{flows, patient, settle};

/// Changes the `quorate.toml` of a node.
fn configure(cluster: &Cluster, name: &str, change: impl FnOnce(&mut toml::Value)) -> Result<()> {
    let file = cluster.node(name)?.dir().join("quorate.toml");
    let mut settings = toml::Value::Table(std::fs::read_to_string(&file)?.parse()?);
    change(&mut settings);
    Ok(std::fs::write(&file, toml::to_string(&settings)?)?)
}

fn set_postgres(settings: &mut toml::Value, key: &str, value: impl Into<toml::Value>) {
    if let Some(postgres) = settings["postgres"].as_table_mut() {
        postgres.insert(key.to_owned(), value.into());
    }
}

#[test]
fn one_command_brings_back_a_cluster_whose_addresses_all_changed() -> Result<()> {
    let _scenario = Scenario::new("all link ports move to other addresses while the hosts are off");
    let mut cluster = Cluster::of(3).without_cables().start()?;
    write(&cluster, PRECIOUS)?;
    // The node that gets the command has an outdated Raft log, and cannot become the leader.
    let asked = cluster.others(&cluster.wait_writer()?).remove(0);
    cluster.stop_quorate(&asked)?;
    // If that node was the leader, the others must elect a new one first.
    let writer = cluster.wait_writer()?;
    cluster.wait_until(limits::RECOVER, "the Raft log grows", || cluster.token(&writer).ok())?;
    cluster.power_loss()?;
    let mut command = vec!["address".to_owned()];
    for (name, host) in [("n1", "127.0.0.11"), ("n2", "127.0.0.12"), ("n3", "127.0.0.13")] {
        configure(&cluster, name, |settings| {
            let link = settings["listen"]["link"].as_str().unwrap().replace("127.0.0.1", host);
            settings["listen"]["link"] = link.into();
            settings["advertise"] = host.into();
        })?;
        cluster.restart(name)?;
        command.extend([name, host].map(str::to_owned).into_iter().filter(|_| name != asked));
    }
    for name in ["n1", "n2", "n3"] {
        cluster.wait_until(limits::RECOVER, "the node runs", || cluster.status_of(name).ok())?;
    }
    let command: Vec<&str> = command.iter().map(String::as_str).collect();
    cluster.command(&asked, &command).or_else(|e| cluster.explain(e))?;
    cluster.wait_healthy()?;
    write(&cluster, "INSERT INTO precious VALUES (43)")
}

#[test]
#[ignore = "long, alone"]
fn a_writer_that_is_stopped_switches_over_first() -> Result<()> {
    let _scenario = Scenario::new("the writer gets SIGTERM while another node is the coordinator");
    let mut cluster = Cluster::of(3).start()?;
    cluster.wait_healthy()?;
    let status = cluster.wait_until(limits::RECOVER, "a standby's node coordinates", || {
        let status = cluster.command("n1", &["status"]).ok()?;
        (status["leader"].is_string() && status["leader"] != status["writer"]).then_some(status)
    })?;
    let former = status["writer"].as_str().context("no writer")?;
    // The answer to the writer's plan can then arrive before its own state has the plan.
    cluster.slow(former, Duration::from_millis(20));
    cluster.stop_quorate(former)?;
    let writer = cluster.wait_other_writer(former)?;
    let authority = &cluster.command(&writer, &["status"])?["authority"];
    ensure!(authority["planned"] == true, "the writer changed by a failover: {authority}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn wal_stays_on_its_disk_through_rewind_rebuild_and_restore() -> Result<()> {
    let scenario =
        Scenario::new("each node gets a WAL directory, and its data is replaced in three ways");
    let mut cluster = Cluster::of(3).start()?;
    archive(&cluster, "")?;
    write(&cluster, PRECIOUS)?;
    cluster.power_loss()?;
    let disk = |cluster: &Cluster, name: &str| cluster.dir().join(format!("wal-of-{name}"));
    for name in ["n1", "n2", "n3"] {
        let dir = disk(&cluster, name);
        std::fs::create_dir(&dir)?;
        configure(&cluster, name, |s| set_postgres(s, "wal_dir", dir.display().to_string()))?;
        cluster.restart(name)?;
    }
    let check = |cluster: &Cluster, step: &str| -> Result<()> {
        cluster.wait_healthy_within(limits::REJOIN)?;
        for node in cluster.nodes() {
            let wal = node.data_dir().join("pg_wal").canonicalize()?;
            ensure!(wal.starts_with(disk(cluster, node.name())), "{step}: {}", wal.display());
        }
        scenario.step(step);
        Ok(())
    };
    check(&cluster, "moved")?;

    let workload = cluster.workload(patient(), &[]);
    flows(&cluster, &workload)?;
    let old = cluster.wait_writer()?;
    cluster.cut_off(&old);
    let writer = cluster.wait_other_writer(&old)?;
    cluster.heal();
    check(&cluster, "rewound")?;

    let wal_of_old = cluster.node(&old)?.data_dir().join("pg_wal").canonicalize()?;
    cluster.command_until_done(&writer, &["rebuild", &old, "--yes"])?;
    cluster.wait_until(limits::REJOIN, "the former WAL is gone", || {
        (!wal_of_old.exists()).then_some(())
    })?;
    check(&cluster, "rebuilt")?;
    settle(&scenario, &cluster, workload)?;

    cluster.command(&writer, &["backup"]).or_else(|e| cluster.explain(e))?;
    let moment = now(&cluster)?;
    write(&cluster, "DELETE FROM precious")?;
    let told = cluster.command(&old, &["restore", "--replace", "--yes", "--to", &moment]);
    let told = told.or_else(|e| cluster.explain(e))?;
    check(&cluster, "restored")?;
    let former = std::path::Path::new(told["former_data_dir"].as_str().context("no directory")?);
    ensure!(std::fs::read_dir(former.join("pg_wal"))?.count() > 1, "the former data keeps its WAL");
    ensure!(local::one(&cluster.node(&old)?.socket_dir(), ROWS)? == "42");
    Ok(())
}

#[test]
fn a_group_writable_volume_starts_and_the_log_is_rotated() -> Result<()> {
    let _scenario =
        Scenario::new("a volume manager gives the group all rights, and the log is large");
    let mut cluster = Cluster::of(1).start()?;
    write(&cluster, PRECIOUS)?;
    cluster.stop_quorate("n1")?;
    let dir = cluster.node("n1")?.dir().to_owned();
    ensure!(Command::new("chmod").args(["-R", "g+rwX"]).arg(&dir).status()?.success());
    std::fs::write(dir.join("pg/postgresql.log"), "old line\n".repeat(200_000))?;
    configure(&cluster, "n1", |settings| set_postgres(settings, "log_max_mb", 1))?;
    cluster.restart("n1")?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let size = |name| std::fs::metadata(dir.join(name)).map_or(0, |meta| meta.len());
    cluster.wait_until(limits::RECOVER, "the log is rotated", || {
        (size("pg/postgresql.log.1") >= 1_800_000 && size("pg/postgresql.log") < 100_000)
            .then_some(())
    })
}
