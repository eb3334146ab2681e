//! The commands that choose how much the gateway does, and what they report about its promises.

use std::process::Command;

use anyhow::{Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::{Cluster, limits};

use crate::ended_waits::session;

#[test]
fn a_weaker_level_is_reported_and_never_replaces_a_chosen_one() -> Result<()> {
    let cluster = Cluster::of(1).start()?;
    let set = |key, value| cluster.says("n1", &["config", "set", key, value]);
    let note = "implies the consistency level read_your_writes instead of strong";
    let explained = || anyhow::Ok(one_line(&cluster.output("n1", &["explain"])?.1));
    ensure!(one_line(&set("gateway.read_from", "replica")?).contains(note));
    ensure!(explained()?.contains(note));
    ensure!(!one_line(&set("gateway.consistency", "strong")?).contains(note));
    ensure!(!one_line(&set("gateway.read_from", "nearest")?).contains(note));
    ensure!(!explained()?.contains(note));
    let said = one_line(&set("gateway.pool.mode", "direct")?);
    ensure!(said.contains("can lower synchronous_commit"), "{said}");
    Ok(())
}

#[test]
fn psql_gets_a_direct_connection_and_review_lists_an_unknown_extension() -> Result<()> {
    let cluster = Cluster::of(1).start()?;
    let lowered = |options: &[&str]| {
        let mut psql = Command::new(cluster.binary().path());
        psql.args(["psql", "--dir"]).arg(cluster.node("n1")?.dir()).args(options);
        psql.args(["-XwqAt", "-c", "SET synchronous_commit = off"]);
        let output = psql.args(["-c", "SHOW synchronous_commit"]).output()?;
        anyhow::Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    };
    ensure!(lowered(&[])? == "on\n");
    ensure!(lowered(&["--direct"])? == "off\n");

    // Only the name tells the gateway's known extensions from others.
    let rename = "CREATE EXTENSION hstore; CREATE EXTENSION seg; \
                  UPDATE pg_extension SET extname = 'stranger' WHERE extname = 'seg'";
    session(&cluster, "n1")?.simple(rename)?.ok()?;
    cluster.wait_until(limits::RECOVER, "review lists only the unknown extension", || {
        let review = one_line(&cluster.output("n1", &["review"]).ok()?.1);
        review.contains("these extensions in C: stranger").then_some(())
    })
}

#[test]
#[ignore = "release 0.6.0"]
fn an_upgraded_cluster_has_a_note_until_reuse_unnamed_is_chosen() -> Result<()> {
    let mut cluster = Cluster::of(1).binary(Binary::find_released()?).start()?;
    cluster.stop_quorate("n1")?;
    cluster.use_binary(Binary::find()?);
    cluster.restart("n1")?;
    cluster.wait_writer()?;
    let key = "gateway.pool.reuse_unnamed";
    let wait_for_note = |is_wanted: bool| {
        cluster.wait_until(limits::RECOVER, "the note comes or goes", || {
            let status = cluster.output("n1", &["status"]).ok()?.1;
            (status.contains("reuse_unnamed") == is_wanted).then_some(())
        })
    };
    wait_for_note(true)?;
    for value in ["true", "false", "true"] {
        cluster.command_until_done("n1", &["config", "set", key, value])?;
        ensure!(cluster.says("n1", &["config", "get", key])?.trim() == value);
        wait_for_note(false)?;
    }
    Ok(())
}

/// Commands wrap their sentences.
fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}
