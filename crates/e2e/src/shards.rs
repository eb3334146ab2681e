//! Clusters that share the database `bank`, set up with the commands of the guide.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::binary::Binary;
use crate::wire::Session;
use crate::workload::Login;
use crate::{Cluster, needs};

/// The programs of a PostgreSQL that has Citus.
pub fn citus_bin() -> Result<PathBuf> {
    needs::path("citus", "QUORATE_E2E_CITUS_BIN")
}

/// A directory that `pg_config` names.
pub fn directory(bin: &Path, option: &str) -> Result<PathBuf> {
    let output = std::process::Command::new(bin.join("pg_config")).arg(option).output()?;
    Ok(String::from_utf8(output.stdout)?.trim().into())
}

/// Starts a cluster with these programs.
pub fn cluster(binary: &Binary, bin: &Path, nodes: usize) -> Result<Cluster> {
    let builder = Cluster::of(nodes).binary(binary.clone());
    (1..=nodes).fold(builder, |it, n| it.postgres_bin(&format!("n{n}"), bin)).start()
}

/// Runs `quorate shards` on a node that is up.
pub fn shards(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    let node = cluster.nodes_up().last().context("no node runs")?.name();
    cluster.command(node, &[&["shards"], args].concat())
}

/// Creates the database with its owner, who is no superuser, and makes the cluster its coordinator.
pub fn create(cluster: &Cluster) -> Result<Value> {
    let mut admin = Session::open(cluster.node("n1")?.gateway(), cluster.login())?;
    admin.simple("CREATE ROLE teller LOGIN PASSWORD 'teller'")?.ok()?;
    admin.simple("CREATE DATABASE bank OWNER teller")?.ok()?;
    shards(cluster, &["create", "--database", "bank", "--yes"]).or_else(|e| cluster.explain(e))
}

/// The login of the database's owner.
pub fn teller() -> Login {
    Login { user: "teller".into(), password: "teller".into(), database: "bank".into() }
}

/// A superuser's session in the database.
pub fn admin(cluster: &Cluster) -> Result<Session> {
    let login = Login { database: "bank".into(), ..cluster.login().clone() };
    Session::open(cluster.node(&cluster.wait_writer()?)?.gateway(), &login)
}

/// Makes a cluster a worker, with a new token.
pub fn join(coordinator: &Cluster, worker: &Cluster, name: &str) -> Result<Value> {
    join_with(&shards(coordinator, &["token"])?, worker, name)
}

/// The same with the answer of a command that makes tokens.
pub fn join_with(made: &Value, worker: &Cluster, name: &str) -> Result<Value> {
    let (token, link) = made["token"].as_str().zip(made["link"].as_str()).context("no token")?;
    let binary = worker.binary().with_env("QUORATE_TOKEN", token);
    binary.json(worker.node("n1")?.dir(), &["shards", "join", link, "--name", name, "--yes"])
}
