//! PostgreSQL's messages in another language.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits};

#[test]
#[ignore = "long, translations"]
fn a_russian_log_is_readable_and_explains_failures() -> Result<()> {
    let scenario = Scenario::new("lc_messages is Russian, and the server then fails to start");
    let mut cluster = Cluster::of(1).start()?;
    // The name of a locale chooses the translation.
    let script = "cp -r /usr/lib/locale/C.utf8 ru_RU.utf8 && chmod -R a+rX ru_RU.utf8";
    ensure!(Command::new("sh").args(["-c", script]).current_dir(cluster.dir()).status()?.success());
    let (dir, data) = (cluster.node("n1")?.dir().to_owned(), cluster.node("n1")?.data_dir());
    fs::write(dir.join("postgresql.env"), format!("LOCPATH={}", cluster.dir().display()))?;
    fs::set_permissions(dir.join("postgresql.env"), PermissionsExt::from_mode(0o600))?;
    cluster.stop_quorate("n1")?;
    cluster.restart("n1")?;
    cluster.wait_writer()?;
    cluster.command("n1", &["config", "set", "postgresql.lc_messages", "ru_RU.utf8"])?;
    let absent = ["config", "set", "postgresql.shared_preload_libraries", "absent"];
    cluster.refuses("n1", &absent, &["absent"])?;
    cluster.refuses("n1", &["config", "set", "postgresql.work_mem", "much"], &["invalid value"])?;

    cluster.stop_quorate("n1")?;
    let mut settings = fs::OpenOptions::new().append(true).open(data.join("postgresql.conf"))?;
    writeln!(settings, "shared_preload_libraries = 'absent'")?;
    cluster.restart("n1")?;
    scenario.step(cluster.wait_until(limits::RECOVER, "status has the reason", || {
        let (_, status) = cluster.output("n1", &["status"]).ok()?;
        status.lines().find(|it| it.contains("ВАЖНО") && it.contains("absent")).map(str::to_owned)
    })?);
    let log = fs::read_to_string(dir.join("pg/postgresql.log"))?;
    ensure!(log.contains("postmaster СООБЩЕНИЕ:") && !log.contains("???"), "{log}");
    Ok(())
}
