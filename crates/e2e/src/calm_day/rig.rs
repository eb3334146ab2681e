//! Starts a cluster and a plain primary with a synchronous standby, with the same databases.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context, Result};

use super::side::{ADMIN, APP, GIVE_UP, NODES, Side, TENANTS, run};
use super::{CalmDay, clients, writers};
use crate::cluster::{Node, free_port};
use crate::lived_in::{self, Contents, LivedIn};
use crate::plain_server::PlainServer;
use crate::wire::{Address, Session};
use crate::workload::Login;
use crate::{Cluster, limits};

/// People also keep tables in the database `postgres`, where Quorate has its own, and publish them.
const IN_POSTGRES: &str = "
    CREATE TABLE notes (id int PRIMARY KEY);
    INSERT INTO notes VALUES (1);
    CREATE PUBLICATION everything FOR ALL TABLES";
/// Five servers may keep their WAL in memory.
const WAL_SIZE: &str = "256MB";

pub(super) struct Rig {
    pub cluster: Side,
    pub plain: Side,
    pub contents: Contents,
    _servers: [PlainServer; 2],
}

/// A new cluster, or only the places for its nodes if it begins with a take-over.
pub(super) fn cluster(day: &CalmDay) -> Result<Cluster> {
    let builder = Cluster::of(NODES.len()).binary(day.binary.clone()).without_cables().piped_logs();
    let builder = NODES.iter().fold(builder, |it, node| it.postgres_bin(node, &day.programs));
    if day.takes_over { builder.without_nodes() } else { builder.start() }
}

impl Rig {
    pub(super) fn start(day: &CalmDay, cluster: &mut Cluster) -> Result<Self> {
        if day.takes_over {
            take_over(day, cluster).context("the take-over failed")?;
        } else {
            cluster.command_until_done(
                "n1",
                &["config", "set", "postgresql.max_wal_size", WAL_SIZE],
            )?;
            lived_in::configure(cluster)?;
            // As after a take-over, no gateway has seen the schema arrive.
            let socket = cluster.node(&cluster.wait_writer()?)?.socket_dir();
            fill(Address::Socket(socket), cluster.login())?;
        }
        let [at, standby_at] =
            [free_port()?, free_port()?].map(|it| (Ipv4Addr::LOCALHOST, it).into());
        let (primary, contents) = plain_primary(day, cluster, "primary", at)?;
        // The plain standby has no slot.
        primary.sql(&[&format!("ALTER SYSTEM SET wal_keep_size = '{WAL_SIZE}'")])?;
        let standby = primary.standby(&cluster.dir().join("standby"), &settings(standby_at))?;
        primary.sql(&[
            "ALTER SYSTEM SET synchronous_standby_names = '*'",
            "SELECT pg_reload_conf()",
        ])?;
        cluster.wait_until(limits::START, "the plain standby is synchronous", || {
            primary
                .sql(&["SELECT sync_state FROM pg_stat_replication"])
                .ok()
                .filter(|it| it == "sync")
        })?;
        writers::wait_healthy(cluster)?;
        let began = Instant::now();
        let side = |name, entrances, standby, logs| -> Result<Side> {
            let dir = cluster.dir().join(format!("dumps-{name}"));
            std::fs::create_dir(&dir)?;
            let (password, programs) = (cluster.login().password.clone(), day.programs.clone());
            let state = Mutex::default();
            Ok(Side { name, entrances, standby, logs, password, programs, dir, began, state })
        };
        let gateways = NODES.into_iter().zip(cluster.nodes().iter().map(Node::gateway)).collect();
        let logs = cluster.nodes().iter().filter_map(Node::log_valve).collect();
        Ok(Self {
            cluster: side("cluster", gateways, None, logs)?,
            plain: side("plain", vec![("primary", at)], Some(standby_at), Vec::new())?,
            contents,
            _servers: [standby, primary],
        })
    }

    pub(super) fn sides(&self) -> [&Side; 2] {
        [&self.cluster, &self.plain]
    }
}

fn take_over(day: &CalmDay, cluster: &mut Cluster) -> Result<()> {
    let (former, _) = plain_primary(day, cluster, "former", cluster.node("n1")?.gateway())?;
    let data = former.leave_running();
    cluster.take_over_with("n1", &data, &["--accept", "unlogged,login-hooks"])?;
    cluster.wait_writer_within(limits::START)?;
    NODES[1..].iter().try_for_each(|node| cluster.join(node))
}

fn plain_primary(
    day: &CalmDay,
    cluster: &Cluster,
    name: &str,
    at: SocketAddr,
) -> Result<(PlainServer, Contents)> {
    let initdb = ["--auth-host=scram-sha-256", "--encoding=UTF8", "--locale=C.UTF-8"];
    let (dir, initdb) = (cluster.dir().join(name), initdb.map(str::to_owned));
    let server = PlainServer::start(&day.programs, &dir, &initdb, &settings(at))?;
    server.sql(&[&format!("ALTER ROLE {ADMIN} PASSWORD '{}'", cluster.login().password)])?;
    Ok((server, fill(at.into(), cluster.login())?))
}

fn settings(at: SocketAddr) -> Vec<String> {
    let (host, port) = (at.ip().to_string(), at.port().to_string());
    let own = [
        ("listen_addresses", host.as_str()),
        ("port", &port),
        ("wal_level", "logical"),
        ("max_wal_size", WAL_SIZE),
    ];
    own.iter().chain(&lived_in::SETTINGS).map(|(name, value)| format!("{name}={value}")).collect()
}

fn fill(at: Address, admin: &Login) -> Result<Contents> {
    let create = format!("CREATE DATABASE {APP}");
    run(&mut Session::within(at.clone(), admin, &[], GIVE_UP)?, &[IN_POSTGRES, &create])?;
    let login = Login { database: APP.to_owned(), ..admin.clone() };
    let contents = LivedIn::new(TENANTS as u32).create(at.clone(), &login)?;
    run(&mut Session::within(at, &login, &[], GIVE_UP)?, &[clients::RECEIPTS])?;
    Ok(contents)
}
