//! The small commands that people type without reading the manual.

use std::process::Command;

use anyhow::{Result, ensure};
use quorate_e2e::status::get_within;
use quorate_e2e::{Cluster, limits};

/// What psql prints for a statement. It never asks for a password.
fn psql(cluster: &Cluster, node: &str, password: Option<&str>, sql: &str) -> Result<String> {
    let mut command = Command::new(cluster.binary().path());
    command.args(["psql", "--dir"]).arg(cluster.node(node)?.dir()).args(["-XwAt", "-c", sql]);
    command.env_remove("PGPASSWORD").envs(password.map(|it| ("PGPASSWORD", it)));
    let output = command.env("PGSERVICE", "another").output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[test]
#[ignore = "long"]
fn a_name_settings_a_switchover_and_psql() -> Result<()> {
    let cluster = Cluster::of(3).start()?;
    cluster.apply("n1", "name = 'shop'\n[postgresql]\nrandom_page_cost = 1.1\njit = false")?;
    cluster.refuses("n1", &["config", "set", "name", "a\nb"], &["name: use 1 to 63"])?;
    cluster.command_until_done("n1", &["switchover", "n3"])?;
    ensure!(cluster.wait_writer()? == "n3");
    ensure!(cluster.says("n2", &["config", "get", "name"])? == "shop\n");
    cluster.refuses("n2", &["config", "get", "postgresql.work_mem"], &["SHOW work_mem"])?;
    ensure!(cluster.says("n2", &["status"])?.contains("cluster shop ("));
    let page = get_within(cluster.node("n2")?.web(), "/", limits::PAGE)?;
    ensure!(page.contains("cluster shop (") && page.contains("shop · n2"), "{page}");

    let answer = psql(&cluster, "n1", None, "SELECT pg_is_in_recovery(), current_setting('jit')")?;
    ensure!(answer == "f|off\n", "{answer}");
    let answer = psql(&cluster, "n1", None, r"ALTER ROLE postgres PASSWORD 'a:b\c'")?;
    ensure!(answer == "ALTER ROLE\n", "{answer}");
    ensure!(psql(&cluster, "n2", None, "SHOW random_page_cost")? == "1.1\n");
    // A node of an older release has no socket for its owner.
    for node in [cluster.node("n1")?, cluster.node("n2")?] {
        std::fs::remove_file(node.dir().join(format!(".s.PGSQL.{}", node.gateway().port())))?;
    }
    cluster.wait_until(limits::RECOVER, "the new password works", || {
        psql(&cluster, "n2", Some(r"a:b\c"), "SELECT 1").ok().filter(|it| it == "1\n")
    })?;
    cluster.wait_until(limits::RECOVER, "psql would ask for the new password", || {
        psql(&cluster, "n1", None, "SELECT").ok().filter(|it| it.contains("no password supplied"))
    })?;
    std::fs::write(cluster.node("n1")?.dir().join("superuser.password"), r"a:b\c")?;
    ensure!(psql(&cluster, "n1", None, "SELECT 1")? == "1\n");
    Ok(())
}

#[test]
fn a_plan_chooses_the_consistency_level_of_the_same_name() -> Result<()> {
    let binary = quorate_e2e::binary::Binary::find()?;
    for kind in ["strong", "fresh", "read_your_writes"] {
        let plan = Command::new(binary.path()).args(["plan", "--kind", kind]).output()?;
        let plan = String::from_utf8(plan.stdout)?;
        ensure!(plan.contains(&format!("consistency = \"{kind}\"")), "{plan}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_page_shows_the_slots_of_a_distant_writer() -> Result<()> {
    let cluster = Cluster::of(3).start()?;
    let far = &crate::common::standbys(&cluster)?[0];
    cluster.slow(far, std::time::Duration::from_millis(120));
    let web = cluster.node(far)?.web();
    cluster.wait_until(limits::RECOVER, "the page has the writer's answer", || {
        let page = get_within(web, "/page/slots", limits::PAGE).ok()?;
        (!page.contains("did not answer in time")).then_some(())
    })
}
