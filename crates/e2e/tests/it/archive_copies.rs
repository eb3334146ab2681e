//! Copies of a cluster, which have their original's ID and reach its archive.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::{Cluster, Scenario, limits, local};
use serde_json::Value;

use crate::backups::{PRECIOUS, ROWS, archive, restore, write};
use crate::common::{ask, wait_alert};

/// A copy of the only node of a cluster, on other ports.
struct Copy {
    binary: Binary,
    dir: PathBuf,
    process: Option<Child>,
}

impl Copy {
    /// Takes a snapshot of the running node.
    fn of(cluster: &Cluster, binary: Binary) -> Result<Self> {
        let dir = cluster.dir().join("copy");
        cluster.pause_host("n1")?;
        let copied = Command::new("cp").arg("-a").arg(cluster.node("n1")?.dir()).arg(&dir).status();
        cluster.resume_host("n1")?;
        ensure!(copied?.success(), "cp failed");
        // On another host, no process would have the IDs in these files.
        for name in ["pg/data/postmaster.pid", "pg/run/.s.PGSQL.5432.lock"] {
            std::fs::remove_file(dir.join(name))?;
        }
        let file = dir.join("quorate.toml");
        let mut config: toml::Table = std::fs::read_to_string(&file)?.parse()?;
        for port in ["gateway", "link", "web"] {
            let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
            config["listen"][port] = free.to_string().into();
        }
        let original = cluster.node("n1")?.dir().display().to_string();
        std::fs::write(file, config.to_string().replace(&original, &dir.display().to_string()))?;
        Ok(Self { binary, dir, process: None })
    }

    /// Starts the copy, and changes its rows.
    fn start(&mut self, cluster: &Cluster) -> Result<()> {
        self.process = Some(self.binary.run(&self.dir, &self.dir.with_extension("log"), &[])?);
        cluster.wait_until(limits::START, "the copy writes", || {
            local::query(&self.dir.join("pg/run"), "UPDATE precious SET answer = 7").ok()
        })?;
        Ok(())
    }

    fn command(&self, args: &[&str]) -> Result<Value> {
        self.binary.json(&self.dir, args)
    }

    fn wait_conflict(&self, cluster: &Cluster, fires: bool) -> Result<String> {
        cluster.wait_until(limits::REJOIN, "the copy's alert changes", || {
            let alerts = self.command(&["alerts"]).ok()?.to_string();
            (alerts.contains("archive-conflict") == fires).then_some(alerts)
        })
    }

    /// The rows that the copy's own archive restores, once it has a backup.
    fn restored(&self, cluster: &Cluster, archive: &str) -> Result<String> {
        cluster.wait_until(limits::REJOIN, "the copy has a backup", || {
            self.command(&["backup", "list"]).ok().filter(|l| l["backups"][0]["restorable"] == true)
        })?;
        let (_, socket) = restore(cluster, "n1", "of-copy", &["--archive", archive])?;
        local::one(&socket, ROWS)
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// A cluster of one node with a backup, and its folder.
fn original(more: &str) -> Result<(Cluster, PathBuf)> {
    let cluster = Cluster::of(1).start()?;
    let dir = archive(&cluster, more)?;
    write(&cluster, &format!("{PRECIOUS}; GRANT UPDATE ON precious TO PUBLIC"))?;
    cluster.command("n1", &["backup"]).or_else(|e| cluster.explain(e))?;
    let folder = dir.read_dir()?.next().context("the archive is empty")??.path();
    Ok((cluster, folder))
}

/// The folder's timelines and backups.
fn contents(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for part in ["wal", "backup"] {
        all.extend(folder.join(part).read_dir()?.flatten().map(|entry| entry.path()));
    }
    all.extend(
        folder.join("timelines").read_dir().into_iter().flatten().flatten().map(|e| e.path()),
    );
    all.sort();
    Ok(all)
}

fn rows(cluster: &Cluster) -> Result<String> {
    local::one(&restore(cluster, "n1", "of-original", &[])?.1, ROWS)
}

#[test]
#[ignore = "long"]
fn a_copy_of_a_busy_cluster_stays_out_of_the_folder_until_it_has_its_own() -> Result<()> {
    let scenario = Scenario::new(
        "a snapshot starts while its original goes on: the copy changes nothing in the folder, alerts, \
         and gets a folder of its own by one command",
    );
    let (cluster, folder) = original("")?;
    let mut copy = Copy::of(&cluster, Binary::find()?)?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    cluster.command("n1", &["backup", "point", "after-the-snapshot"])?;
    let before = contents(&folder)?;
    copy.start(&cluster)?;
    let alerts = copy.wait_conflict(&cluster, true)?;
    ensure!(alerts.contains("continues there up to"), "{alerts}");
    scenario.step(format!("the copy alerts: {alerts}"));
    let id = cluster.command("n1", &["backup", "list"])?["backups"][0]["record"]["id"].take();
    let keep = ["backup", "keep", id.as_str().context("no backup")?, "--because", "a test"];
    for args in [&["backup"][..], &["backup", "expire"], &["backup", "list"], &keep] {
        let refused = format!("{:#}", copy.command(args).err().context("the copy was let in")?);
        ensure!(refused.contains("quorate backup new-folder"), "{args:?}: {refused}");
    }
    let moved = copy.command(&["backup", "new-folder"])?;
    ensure!(copy.restored(&cluster, moved["archive"].as_str().context("no folder")?)? == "7");
    ensure!(contents(&folder)? == before && rows(&cluster)? == "42,43");
    ensure!(!cluster.command("n1", &["alerts"])?.to_string().contains("archive-conflict"));
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn a_copy_of_an_idle_cluster_stays_out_of_the_folder() -> Result<()> {
    let _scenario = Scenario::new(
        "a snapshot starts while its original writes nothing: head.json shows that the original lives, \
         and the original continues its folder after a crash without a wait",
    );
    let (mut cluster, folder) = original("")?;
    // With this interval, the original's background records stay out of the archive.
    cluster.command("n1", &["config", "set", "archive.every_ms", "3600000"])?;
    cluster.wait_until(limits::RECOVER, "the archiver pauses", || {
        write(&cluster, "UPDATE precious SET answer = 42").ok()?;
        let lag = ask(&cluster, "n1", "/api/status")?["backups"]["archived"]["since_ms"].as_u64();
        lag.filter(|ms| *ms > 2000)
    })?;
    let mut copy = Copy::of(&cluster, Binary::find()?)?;
    let before = contents(&folder)?;
    copy.start(&cluster)?;
    let alerts = copy.wait_conflict(&cluster, true)?;
    ensure!(alerts.contains("still archives timeline") && contents(&folder)? == before, "{alerts}");
    let term = cluster.term();
    cluster.kill_quorate("n1")?;
    cluster.restart("n1")?;
    cluster.wait_writer_after(term)?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    ensure!(rows(&cluster)? == "42,43" && !cluster.node("n1")?.log().contains("waits up to"));
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn a_recovered_copy_archives_into_a_folder_of_its_own() -> Result<()> {
    let _scenario = Scenario::new(
        "a snapshot becomes a staging server by `recover`: it archives into a new folder, and its \
         archive_command is off",
    );
    let (cluster, folder) =
        original("[postgresql]\narchive_mode = 'on'\narchive_command = 'true'\n")?;
    let mut copy = Copy::of(&cluster, Binary::find()?)?;
    let before = contents(&folder)?;
    let recovered = copy.command(&["recover", "--force-new-epoch", "--yes"])?;
    ensure!(recovered["former_archive"].as_str() == folder.to_str(), "{recovered}");
    copy.start(&cluster)?;
    ensure!(local::one(&copy.dir.join("pg/run"), "SHOW archive_mode")? == "off");
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    ensure!(copy.restored(&cluster, recovered["archive"].as_str().context("no folder")?)? == "7");
    ensure!(contents(&folder)? == before && rows(&cluster)? == "42,43");
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn the_original_alerts_and_goes_on_beside_a_foreign_writer() -> Result<()> {
    let scenario = Scenario::new(
        "an operator wrongly lets a copy keep the folder: the original alerts, archives its own \
         timelines, and takes backups",
    );
    let (mut cluster, _) = original("")?;
    let mut copy = Copy::of(&cluster, Binary::find()?)?;
    copy.command(&["recover", "--force-new-epoch", "--keep-archive", "--yes"])?;
    copy.start(&cluster)?;
    let taken = || copy.command(&["backup"]).ok();
    let theirs =
        cluster.wait_until(limits::RECOVER, "the copy has a backup", taken)?["backup"].take();
    wait_alert(&cluster, "n1", "archive-conflict/", true)?;
    scenario.step(format!("the original alerts: {}", cluster.command("n1", &["alerts"])?));
    // Its next timeline is one that the copy has skipped.
    let term = cluster.term();
    cluster.kill_quorate("n1")?;
    cluster.restart("n1")?;
    cluster.wait_writer_after(term)?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let ours = cluster.command("n1", &["backup"]).or_else(|e| cluster.explain(e))?["backup"].take();
    let listed = cluster.command("n1", &["backup", "list"])?;
    let backups = listed["backups"].as_array().context("no backups")?;
    ensure!(backups.len() == 2 && backups.iter().all(|b| b["restorable"] == true), "{listed}");
    ensure!(backups[0]["record"]["id"] == ours && ours != theirs, "{listed}");
    cluster.wait_until(limits::RECOVER, "the summary has both backups", || {
        ask(&cluster, "n1", "/api/status").filter(|s| s["backups"]["coverage"]["backups"] == 2)
    })?;
    cluster.check_logs()
}
