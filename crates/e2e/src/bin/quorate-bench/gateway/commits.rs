//! `cargo xtask bench commits` finds out what each part of Quorate costs TPC-B on one node with its
//! data on disk. Each path differs from the one before it in one thing:
//!
//! ```text
//! PgBouncer ── a plain PostgreSQL
//! PgBouncer ── the same with Quorate's settings for WAL and checksums
//! PgBouncer ── Quorate's PostgreSQL, whose commits wait for the virtual standby
//! gateway ──── Quorate's PostgreSQL
//! ```

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::postgres;

use super::cases::CASES;
use super::pgbouncer::PgBouncer;
use super::rig::{Rig, Route, TIDY, USER, Via};
use super::{Options, flat, pgbench};
use crate::table::{markdown, middle};

/// The settings that the benchmark gives every server.
const COMMON: &str = "max_connections,shared_buffers,max_wal_size,checkpoint_timeout,autovacuum";
/// Those in which Quorate may differ from PostgreSQL's defaults, and that matter for commits.
const OURS: &str = "wal_level,wal_log_hints,wal_compression,track_commit_timestamp";

/// A server without Quorate, behind PgBouncer.
struct Peer {
    pgbouncer: PgBouncer,
    server: PlainServer,
}

impl Peer {
    fn start(rig: &Rig, options: &Options, is_like_ours: bool) -> Result<Self> {
        let column = |sql: String| {
            anyhow::Ok(rig.sql(&sql)?.into_iter().flatten().flatten().collect::<Vec<_>>())
        };
        let names = if is_like_ours { format!("{COMMON},{OURS}") } else { COMMON.to_owned() };
        let settings = column(format!(
            "SELECT n || '=' || current_setting(n) FROM unnest('{{{names}}}'::text[]) n"
        ))?;
        let initdb = column(format!(
            "SELECT '--wal-segsize=' || bytes_per_wal_segment / 1048576, \
             CASE WHEN data_page_checksum_version > 0 THEN '-k' END FROM pg_control_init() WHERE {is_like_ours}"
        ))?;
        let bin = options.build.bin_dir.clone().map_or_else(postgres::bin_dir, Ok)?;
        let dir = rig.dir().join(if is_like_ours { "like-ours" } else { "plain" });
        let server = PlainServer::start(&bin, &dir, &initdb, &settings)?;
        server.sql(&[
            &format!("CREATE ROLE {USER} LOGIN"),
            &format!("CREATE DATABASE {USER} OWNER {USER}"),
        ])?;
        let scale = options.scale.to_string();
        let filled =
            server.client("pgbench")?.args(["-i", "-s", &scale, "-U", USER, USER]).status()?;
        ensure!(filled.success(), "pgbench -i ended with {filled}");
        let pgbouncer =
            PgBouncer::start(options.pgbouncer.as_deref(), &dir, &dir, options.pool, 1000)?;
        Ok(Self { pgbouncer, server })
    }
}

/// Measures, and prints a table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let base = options.base.clone().or(Some(std::env::temp_dir()));
    let options = &Options { base, ..options.clone() };
    let _flat = flat::Group::enter();
    let rig = Rig::start(options)?;
    println!("{}", rig.describe(options)?);
    let peers = [Peer::start(&rig, options, false)?, Peer::start(&rig, options, true)?];
    let labels =
        ["PgBouncer, plain PostgreSQL", "+ Quorate's settings", "+ virtual standby", "+ gateway"];
    let routes =
        peers.iter().map(|peer| Route::to("PgBouncer", Via::PgBouncer, peer.pgbouncer.address()));
    let routes: Vec<_> =
        routes.chain(rig.routes().into_iter().filter(|r| r.via != Via::Direct)).collect();
    let tidy = |at: usize| match peers.get(at) {
        Some(peer) => peer.server.sql(&[&[&*format!("\\c {USER}")], &TIDY[..]].concat()).map(drop),
        None => rig.tidy(),
    };
    let mut rows = Vec::new();
    for case in CASES.iter().filter(|case| case.writes && options.wants(case.name)) {
        let mut rates = vec![Vec::new(); routes.len()];
        for round in 0..options.reps {
            for step in 0..routes.len() {
                let at = if round % 2 == 0 { step } else { routes.len() - 1 - step };
                tidy(at).with_context(|| labels[at])?;
                pgbench::run(&rig, &routes[at], case, Duration::from_secs(1))?;
                let outcome = pgbench::run(&rig, &routes[at], case, options.seconds())?;
                let trouble = outcome.trouble.unwrap_or_default();
                eprintln!("{}, {}: {:.0} /s {trouble}", case.name, labels[at], outcome.tps);
                rates[at].push(outcome.tps);
            }
        }
        let rates: Vec<f64> = rates.into_iter().map(middle).collect();
        let cells = rates.iter().map(|rate| format!("{rate:.0} /s, {:.2}", rate / rates[0]));
        rows.push([case.name.to_owned()].into_iter().chain(cells).collect());
    }
    println!("{}", markdown(&[&["case"], &labels[..]].concat(), &rows));
    Ok(())
}
