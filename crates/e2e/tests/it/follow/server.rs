//! A database moves from a PostgreSQL that Quorate does not run.

use std::time::Instant;

use anyhow::{Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits, needs, postgres};

use super::{
    SEIZE, follows, init, invitation, lead, refused, run, sql, start_follower, status, workload,
};
use crate::common::{flows, settle};
use crate::take_over::patroni::{NAMES, Patroni};

#[test]
#[ignore = "long, alone, patroni, 1 min"]
fn patronis_database_moves_to_new_hosts_under_load() -> Result<()> {
    let program = needs::patroni()?;
    let scenario =
        Scenario::new("`lead` refuses until the primary has shut down cleanly, and loses nothing");
    let (old, mut new) = (Cluster::of(3).without_nodes()?, Cluster::of(3).without_nodes()?);
    let mut patroni = Patroni::new(&old, program)?;
    patroni.start("n1")?;
    patroni.wait(&old, 0)?;
    NAMES[1..].iter().try_for_each(|name| patroni.start(name))?;
    patroni.wait(&old, 2)?;
    quorate_e2e::workload::prepare(old.login(), old.node("n1")?.gateway())?;
    let workload = workload([&old, &new]);
    let hosts: Vec<String> = old.nodes().iter().map(|node| node.gateway().to_string()).collect();
    let source = format!("postgresql://repl@{}", hosts.join(","));
    refused(
        init(&mut new, &["--follow", &source], ("PGPASSWORD", "wrong")),
        "password authentication failed",
    )?;
    start_follower(&mut new, &source, ("PGPASSWORD", "repl"))?;
    refused(run(&new, &["lead", "--wait", "0"]), "still takes writes")?;
    refused(run(&new, &SEIZE), "still takes writes")?;
    let set_password = |to| {
        sql_through(
            old.login(),
            old.node("n1")?.gateway(),
            &format!("ALTER ROLE repl PASSWORD '{to}'"),
        )
    };
    for password in ["next", "repl"] {
        set_password(password)?;
        refused(run(&new, &SEIZE), "runs, but rejects this cluster")?;
        new.binary()
            .with_env("PGPASSWORD", password)
            .json(new.node("n1")?.dir(), &["follow", &source, "--wait", "60"])?;
    }

    let stranger = Cluster::of(1).start()?;
    let (token, link) = invitation(&stranger)?;
    let with_token = new.binary().with_env("QUORATE_TOKEN", &token);
    refused(
        with_token.json(new.node("n1")?.dir(), &["follow", &link, "--yes"]),
        "another database",
    )?;
    ensure!(status(&stranger)["follow"].is_null());
    drop(stranger);

    patroni.control(&["switchover", "--leader", "n1", "--candidate", "n2", "--force"])?;
    new.wait_until(limits::REJOIN, "all of Patroni's members work again", || {
        (patroni.control(&["list"]).ok()?.matches("streaming").count() == 2).then_some(())
    })?;
    follows(&new)?;
    patroni.control(&["pause", "--wait"])?;
    let pg_ctl = |args: &[&str]| {
        let mut command = postgres::program("pg_ctl")?;
        ensure!(command.args(args).arg("-D").arg(patroni.home.join("n2")).status()?.success());
        Ok(())
    };
    pg_ctl(&["stop", "-m", "immediate"])?;
    refused(run(&new, &["lead", "--wait", "5"]), "does not end with the primary's shutdown")?;
    pg_ctl(&["start", "-l", "/dev/null"])?;
    let (primary, streams) = (
        old.node("n2")?.gateway(),
        "SELECT FROM pg_stat_replication WHERE application_name = 'quorate-follower' AND state = 'streaming'",
    );
    new.wait_until(limits::REJOIN, "all nodes stream from the primary again", || {
        sql_through(old.login(), primary, streams).ok().filter(|rows| rows.len() == 3)
    })?;
    flows(&new, &workload)?;

    let began = Instant::now();
    pg_ctl(&["stop", "-m", "fast"])?;
    scenario.step(lead(&new)?.to_string());
    flows(&new, &workload)?;
    scenario.step(format!(
        "writes paused for {:?}",
        workload.snapshot().longest_gap(began, Instant::now())
    ));
    ensure!(sql(&new, "SHOW work_mem")? == "7MB");
    settle(&scenario, &new, workload)
}

#[test]
#[ignore = "long"]
fn a_servers_certificate_is_checked_against_the_named_ca() -> Result<()> {
    let _scenario =
        Scenario::new("a follower with sslmode=verify-full logs in only at the right server");
    let server = Cluster::of(1).start()?;
    let mut follower = Cluster::of(1).without_nodes()?;
    let port = server.node("n1")?.gateway().port();
    let ca_file = server.dir().join("roots.pem");
    let source = format!(
        "host=127.0.0.1 port={port} user={} sslmode=verify-full sslrootcert={}",
        server.login().user,
        ca_file.display()
    );
    let password = ("PGPASSWORD", server.login().password.as_str());
    let stranger = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(&ca_file, stranger.cert.pem())?;
    refused(init(&mut follower, &["--follow", &source], password), "not trusted")?;
    let printed = std::process::Command::new(server.binary().path())
        .args(["ca", "--dir"])
        .arg(server.node("n1")?.dir())
        .output()?;
    std::fs::write(&ca_file, printed.stdout)?;
    start_follower(&mut follower, &source, password)
}
