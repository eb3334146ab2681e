//! `cargo xtask bench watch`: what watching adds to the processor time of idle nodes.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_e2e::onlookers::Onlooker;
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Cluster, limits, lived_in};

use crate::Build;
use crate::idle::{Used, used_by};
use crate::table::markdown;

/// Prometheus' usual interval.
const SCRAPE_EVERY: Duration = Duration::from_secs(15);
/// Time for an onlooker's first reading of everything, which is not measured.
const SETTLE: Duration = Duration::from_secs(20);
/// Tables that one transaction creates, within the default number of locks.
const BATCH: u32 = 500;

/// The contents of the server, and how long to measure.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Databases with one table each.
    #[arg(long, default_value_t = 300)]
    databases: u32,
    /// Tables with a primary key, in one more database.
    #[arg(long, default_value_t = 0)]
    tables: u32,
    /// Seconds for each row. Autovacuum's cycle has 60.
    #[arg(long, default_value_t = 180)]
    seconds: u64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let cluster = start(options)?;
    let time = Duration::from_secs(options.seconds);
    let measure = |what: &'static str| {
        eprintln!("measuring with {what}");
        sleep(SETTLE);
        let before = used_by(&cluster)?;
        sleep(time);
        let share = |(old, new): (&Used, Used)| {
            (new.quorate + new.postgres)
                .saturating_sub(old.quorate + old.postgres)
                .div_duration_f64(time)
        };
        anyhow::Ok((what, Vec::from_iter(before.iter().zip(used_by(&cluster)?).map(share))))
    };
    let scrapers = cluster.nodes().iter().map(|it| Onlooker::scraper(it.web(), SCRAPE_EVERY));
    let scrapers = Vec::from_iter(scrapers);
    let browser = Onlooker::browser(cluster.node("n1")?.web());
    sleep(SETTLE);
    // What is left of the set-up then counts against watching.
    let both = measure("a scraper, and the writer's page")?;
    ensure!(browser.seen() > 0 && scrapers[0].seen() > 0, "an onlooker saw no tables");
    drop(browser);
    let scraped = measure("a scraper")?;
    drop(scrapers);
    let alone = measure("nobody")?;
    ensure!(cluster.wait_writer()? == "n1", "the writer has changed: repeat this on a quiet host");
    let rows = [&alone, &scraped, &both].map(|(what, shares)| {
        let cell =
            |(share, idle): (&f64, &f64)| format!("{:.2} % ({:.2})", 100.0 * share, share / idle);
        let cells = shares.iter().zip(&alone.1).map(cell);
        [(*what).to_owned()].into_iter().chain(cells).collect()
    });
    println!(
        "{} databases, {} tables. Quorate with its PostgreSQL, of a core:\n",
        options.databases, options.tables
    );
    println!("{}", markdown(&["watched by", "writer", "standby"], &rows));
    Ok(())
}

fn start(options: &Options) -> Result<Cluster> {
    let mut builder = Cluster::of(2).without_cables().binary(options.build.binary()?);
    if let Some(bin) = &options.build.bin_dir {
        builder = builder.postgres_bin("n1", bin).postgres_bin("n2", bin);
    }
    let cluster = builder.start()?;
    lived_in::configure(&cluster)?;
    if cluster.wait_writer()? != "n1" {
        cluster.command_until_done("n1", &["switchover", "--to", "n1"])?;
    }
    let socket = cluster.node("n1")?.socket_dir();
    let run = |database: &str, sql: &str| {
        let login = Login { database: database.to_owned(), ..cluster.login().clone() };
        Session::within(&*socket, &login, &[], limits::COMMAND)?.simple(sql)?.ok()
    };
    run("postgres", "CREATE EXTENSION pg_stat_statements")?;
    eprintln!("creating {} databases and {} tables", options.databases, options.tables);
    for name in (0..options.databases).map(|number| format!("d{number}")) {
        run("postgres", &format!("CREATE DATABASE {name} STRATEGY FILE_COPY"))?;
        run(&name, "CREATE TABLE t (id int PRIMARY KEY)")?;
    }
    for first in (0..options.tables).step_by(BATCH as usize) {
        let numbers = first..options.tables.min(first + BATCH);
        let sql = numbers.map(|number| format!("CREATE TABLE t{number} (id int PRIMARY KEY);"));
        run("postgres", &Vec::from_iter(sql).concat())?;
    }
    for sql in [
        "VACUUM ANALYZE pg_class, pg_attribute, pg_type, pg_depend, pg_index, pg_constraint",
        "CHECKPOINT",
    ] {
        run("postgres", sql)?;
    }
    cluster.wait_healthy()?;
    Ok(cluster)
}
