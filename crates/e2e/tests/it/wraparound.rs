//! Transaction IDs run out, and other statements of Quorate fail.

use std::path::Path;

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local, postgres};

use crate::backups::{PRECIOUS, ROWS, write};
use crate::common::{ask, wait_alert};
use crate::users_objects::as_superuser;

/// The segment of `pg_xact` in which PostgreSQL stops assigning IDs. Each has 2^20 of them.
const LAST_SEGMENT: u32 = 2045;

/// Waits until `quorate status` has a warning with these words.
fn wait_warning(cluster: &Cluster, words: &str) -> Result<()> {
    cluster.wait_until(limits::RECOVER, words, || {
        let status = ask(cluster, "n1", "/api/status")?;
        status["warnings"].to_string().contains(words).then_some(())
    })
}

/// Moves a stopped server's next transaction ID beyond the stop. `pg_resetwal` needs a primary that
/// was shut down cleanly.
pub(crate) fn use_up_ids(data: &Path) -> Result<()> {
    let _ = std::fs::remove_file(data.join("standby.signal"));
    let recover = || -> Result<()> {
        let mut single = postgres::program("postgres")?;
        single.args(["--single", "-D"]).arg(data).arg("template1");
        let output = single.stdin(std::process::Stdio::null()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    recover()?;
    let mut zeros = postgres::as_postgres(Path::new("truncate"))?;
    zeros.args(["-s", "256K"]).arg(data.join(format!("pg_xact/{LAST_SEGMENT:04X}")));
    ensure!(zeros.status()?.success());
    let next = ((LAST_SEGMENT << 20) + 500_000).to_string();
    ensure!(
        postgres::program("pg_resetwal")?.args(["-x", &next]).arg(data).output()?.status.success()
    );
    recover()
}

#[test]
#[ignore = "long"]
fn an_operator_can_repair_the_stop_through_the_gateway() -> Result<()> {
    let scenario = Scenario::new(
        "a forgotten slot holds back freezing until no ID is left, and the node restarts: the alert \
         names the slot, a standby joins and takes over, and the runbook brings writes back",
    );
    let mut cluster = Cluster::of(3).later(2).start()?;
    cluster.apply("n1", "[postgresql]\nautovacuum_naptime = \"1s\"\n")?;
    write(&cluster, PRECIOUS)?;
    let socket = cluster.node("n1")?.socket_dir();
    local::query(&socket, "SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')")?;
    local::query(&socket, "SELECT pg_create_physical_replication_slot('spare')")?;
    local::query(&socket, "CHECKPOINT")?;
    cluster.stop_quorate("n1")?;
    use_up_ids(&cluster.node("n1")?.data_dir())?;
    cluster.restart("n1")?;
    write(&cluster, ROWS)?;
    ensure!(write(&cluster, "INSERT INTO precious VALUES (0)").is_err());
    wait_warning(
        &cluster,
        "no transaction IDs are left. Freezing waits for replication slot forgotten",
    )?;
    wait_alert(&cluster, "n1", "wraparound/", true)?;
    cluster.command("n1", &["slots", "drop", "spare", "--yes"])?;

    for name in ["n2", "n3"] {
        cluster.join(name)?;
    }
    cluster.wait_healthy_within(limits::REJOIN)?;
    let term = cluster.term();
    cluster.kill_postmaster("n1")?;
    let writer = cluster.wait_writer_after(term)?;
    write(&cluster, ROWS)?;
    scenario.step(format!("{writer} serves reads after an election"));

    cluster.wait_healthy_within(limits::REJOIN)?;
    // A slot of another writer may be gone already.
    let _ = cluster.command(&writer, &["slots", "drop", "forgotten", "--yes"]);
    cluster.wait_until(limits::REJOIN, "writes work again", || {
        write(&cluster, "VACUUM").ok()?;
        write(&cluster, "INSERT INTO precious VALUES (43)").ok()
    })?;
    wait_alert(&cluster, &writer, "wraparound/", false)
}

#[test]
fn the_status_shows_why_the_first_commit_of_a_term_fails() -> Result<()> {
    let _scenario = Scenario::new("a superuser has renamed the function that the marker calls");
    let mut cluster = Cluster::of(1).start()?;
    let rename = |cluster: &Cluster, from: &str, to: &str| {
        let sql = format!("UPDATE pg_proc SET proname = '{to}' WHERE proname = '{from}'");
        as_superuser(cluster, "n1", &sql)
    };
    rename(&cluster, "pg_logical_emit_message", "gone")?;
    cluster.stop_quorate("n1")?;
    cluster.restart("n1")?;
    wait_warning(&cluster, "first commit: PostgreSQL reports: function pg_logical_emit_message")?;
    rename(&cluster, "gone", "pg_logical_emit_message")?;
    write(&cluster, PRECIOUS)
}
