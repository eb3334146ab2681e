//! The restore drill, and what `status`, `review`, metrics and alerts report about backups.

use anyhow::{Result, ensure};
use quorate_e2e::status::get_within;
use quorate_e2e::{Cluster, Scenario, limits};
use serde_json::Value;

use crate::backups::{PRECIOUS, age, archive, folder, write};
use crate::common::{ask, wait_alert, wait_pending};

/// The verdict of `quorate review` on an item.
fn verdict(cluster: &Cluster, id: &str) -> Option<Value> {
    let items = ask(cluster, "n2", "/api/review")?;
    Some(items.as_array()?.iter().find(|item| item["id"] == id)?["verdict"].clone())
}

fn wait_verdict(cluster: &Cluster, id: &str, expected: &str) -> Result<()> {
    let is_so = || verdict(cluster, id).filter(|verdict| verdict == expected).map(drop);
    cluster.wait_until(limits::RECOVER, &format!("the review calls {id} {expected}"), is_so)
}

#[test]
#[ignore = "long"]
fn the_drill_proves_a_restore_and_notices_a_damaged_backup() -> Result<()> {
    let scenario = Scenario::new(
        "the review proves backups only after a drill has restored one; a damaged backup fails the next \
         drill, and raises an alert",
    );
    let cluster = Cluster::of(2).start()?;
    write(&cluster, &format!("{PRECIOUS}; CREATE ROLE checker LOGIN"))?;
    let more = "[targets]\nrestore_ms = 600000\narchive_lag_ms = 60000\n[validation.answer]\n\
                database = 'postgres'\nrole = 'checker'\nsql = 'SELECT answer = 42 FROM precious'";
    let archive = archive(&cluster, more)?;
    wait_verdict(&cluster, "backups", "refuted")?;
    wait_pending(&cluster, "backup-missing/", true)?;
    let taken = cluster.command("n1", &["backup"]).or_else(|e| cluster.explain(e))?;
    wait_verdict(&cluster, "backups", "unknown")?;
    wait_pending(&cluster, "backup-missing/", false)?;

    let report = cluster.command_until_done("n1", &["drill", "restore", "--no-html"])?;
    let record = &report["record"];
    ensure!(record["outcome"] == "passed" && record["conductor"] != record["writer"], "{report}");
    ensure!(record["checks"].to_string().contains("validation query answer"), "{report}");
    scenario.step(format!("{}", record["sentence"]));
    wait_verdict(&cluster, "backups", "proved")?;
    wait_verdict(&cluster, "restore-target", "proved")?;
    let metrics = get_within(cluster.node("n2")?.web(), "/metrics", limits::PAGE)?;
    for line in ["quorate_backups 1.0", "quorate_restore_drill_passed 1.0"] {
        ensure!(metrics.lines().any(|l| l == line), "{line} in {metrics}");
    }

    let base = folder(&archive, &taken)?.join("base.tar.zst");
    let mut bytes = std::fs::read(&base)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&base, bytes)?;
    let failed = cluster.command("n1", &["drill", "restore", "--no-html"]).map(drop).unwrap_err();
    ensure!(failed.to_string().contains("base.tar.zst is damaged"), "{failed:#}");
    wait_alert(&cluster, "n2", "restore-failed/", true)?;
    wait_verdict(&cluster, "backups", "refuted")?;
    for node in cluster.nodes() {
        ensure!(!node.data_dir().with_file_name("drill").exists(), "{} keeps files", node.name());
    }
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn a_tier_takes_a_backup_and_the_drill_runs_by_itself() -> Result<()> {
    let scenario = Scenario::new(
        "one word sets the schedule and the targets: a backup is taken, and once it is an hour old, a drill \
         restores it",
    );
    let cluster = Cluster::of(2).start()?;
    let dir = cluster.dir().join("archive");
    std::fs::create_dir(&dir)?;
    let document = format!("tier = 'business-critical'\n[archive]\nto = '{}'\n", dir.display());
    cluster.apply("n1", &document).or_else(|e| cluster.explain(e))?;
    let taken = cluster.wait_until(limits::REJOIN, "a backup is there", || {
        let newest = ask(&cluster, "n1", "/api/status")?["backups"]["coverage"]["newest"].clone();
        (!newest.is_null()).then(|| serde_json::json!({ "backup": newest }))
    })?;
    age(&folder(&dir, &taken)?.join("backup.json"), "2020-01-01T00:00:00.000Z")?;
    // A new writer reads the archive again.
    cluster.command_until_done("n1", &["switchover"])?;
    let record = cluster.wait_until(limits::REJOIN, "a drill has run", || {
        ask(&cluster, "n1", "/api/drills")?["past"].get(0).cloned()
    })?;
    ensure!(record["drill"] == "restore" && record["outcome"] == "passed", "{record}");
    ensure!(record["checks"].to_string().contains("(targets.restore_ms)"), "{record}");
    scenario.step(format!("{}", record["sentence"]));
    cluster.check_logs()
}
