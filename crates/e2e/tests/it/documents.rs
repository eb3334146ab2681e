//! The cluster document can always be shown, changed and rolled back.

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local};

#[test]
fn a_setting_with_which_no_server_starts_is_refused_or_corrected() -> Result<()> {
    let scenario = Scenario::new(
        "settings with which no server would start are rejected; a setting that cannot be checked \
         in advance can be corrected while no server runs",
    );
    let cluster = Cluster::of(1).start()?;
    let document = |line: &str| format!("[postgresql]\n{line}\n");
    for (line, why) in [
        ("shared_buffers = \"900GB\"", "of shared memory, and this host has"),
        ("shared_preload_libraries = \"pg_stat_statments\"", "could not access file"),
        ("max_connections = \"3\"", "must be less than"),
        ("huge_pages = \"on\"\nshared_buffers = \"900GB\"", "in huge pages, and this host has"),
    ] {
        let refused =
            cluster.apply("n1", &document(line)).err().context(format!("{line} is in"))?;
        let said = format!("{refused:#}");
        ensure!(said.contains(why), "{said}");
        scenario.step(said.lines().next_back().unwrap_or_default());
    }
    // PostgreSQL looks up the group only when it creates the socket.
    cluster.apply("n1", &document("unix_socket_group = \"nobody-has-it\""))?;
    cluster.kill_postmaster("n1")?;
    let log = cluster.node("n1")?.dir().join("pg/postgresql.log");
    cluster.wait_until(limits::RECOVER, "no server starts", || {
        std::fs::read_to_string(&log).ok()?.contains("\"nobody-has-it\"").then_some(())
    })?;
    let corrected = document("unix_socket_group = \"\"\nwork_mem = \"9MB\"");
    let answer = cluster.apply("n1", &corrected).or_else(|e| cluster.explain(e))?;
    scenario.step(format!("corrected: {answer}"));
    cluster.wait_writer()?;
    let home = cluster.node("n1")?.socket_dir();
    ensure!(local::one(&home, "SHOW work_mem")? == "9MB");
    Ok(())
}

#[test]
#[ignore = "long"]
fn no_history_is_too_long_to_be_looked_at() -> Result<()> {
    let scenario = Scenario::new(
        "the stored versions of the document are too large for one answer: the document can still \
         be shown, changed and rolled back",
    );
    let cluster = Cluster::of(1).start()?;
    let words = "x".repeat(900_000);
    for change in 1..=20 {
        cluster.apply("n1", &format!("[attested]\nclocks = \"{change} {words}\"\n"))?;
    }
    let show = |words: &[&str]| -> Result<(u64, String)> {
        let shown = cluster.command("n1", &[&["config", "show"], words].concat())?;
        let clocks = shown["document"]["attested"]["clocks"].as_str().unwrap_or_default();
        let first = clocks.split(' ').next().unwrap_or_default().to_owned();
        Ok((shown["version"].as_u64().unwrap_or_default(), first))
    };
    ensure!(show(&[])? == (21, "20".to_owned()));
    ensure!(show(&["--version", "3"])? == (3, "2".to_owned()));
    cluster.command("n1", &["config", "rollback", "3"])?;
    ensure!(show(&[])? == (22, "2".to_owned()));
    let missing = cluster.command("n1", &["config", "show", "--version", "99"]);
    let missing = format!("{:#}", missing.err().context("version 99 is there")?);
    ensure!(missing.contains("has no version 99 of the cluster document"), "{missing}");
    let history = cluster.command("n1", &["config", "history"])?;
    let versions = history.as_array().into_iter().flatten().filter_map(|v| v["version"].as_u64());
    ensure!(versions.eq(1..=22), "some are missing or twice");
    scenario.step("22 versions of 900 kB");
    Ok(())
}
