//! How writes scale with the number of workers, when every PostgreSQL has the same CPU quota.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use quorate_e2e::Cluster;
use quorate_e2e::shards::{self, admin, teller};
use quorate_e2e::wire::Session;

use crate::Build;
use crate::gateway::quota::Quota;

const WORKERS_MAX: usize = 3;
/// Clients for each worker.
const CLIENTS: usize = 6;
const WARM_UP_SECONDS: u64 = 4;

const TABLE: &str = "CREATE TABLE events (tenant int, id int, n int DEFAULT 0, PRIMARY KEY (tenant, id)); CREATE INDEX ON events (n)";
const DISTRIBUTE: &str = "SELECT create_distributed_table('events', 'tenant', shard_count => 12, colocate_with => 'none')";
const ROWS: &str =
    "INSERT INTO events SELECT * FROM generate_series(1, 1000) tenant, generate_series(1, 100) id";

/// The transactions, with their headings.
const LOADS: [(&str, &str); 2] = [
    ("one row", "UPDATE events SET n = n + 1 WHERE tenant = :tenant AND id = 1"),
    ("100 rows", "UPDATE events SET n = n + 1 WHERE tenant = :tenant"),
];

/// `cargo xtask bench shards`. `--bin-dir` must name a PostgreSQL that has Citus.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Seconds for each figure.
    #[arg(long, default_value_t = 15)]
    seconds: u64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let bin =
        options.build.bin_dir.as_deref().context("name a PostgreSQL with Citus: --bin-dir")?;
    let binary = options.build.binary()?;
    let mut groups = vec![shards::cluster(&binary, bin, 1)?];
    shards::create(&groups[0])?;
    println!("Updates a second. Each PostgreSQL has {} % of a processor.\n", Quota::percent());
    println!("| workers | {} |\n|---|---|---|", LOADS.map(|(heading, _)| heading).join(" | "));
    for workers in 0..=WORKERS_MAX {
        if workers > 0 {
            groups.push(shards::cluster(&binary, bin, 1)?);
            shards::join(&groups[0], &groups[workers], &format!("w{workers}"))?;
        }
        let mut owner = Session::open(groups[0].node("n1")?.gateway(), &teller())?;
        for sql in [TABLE, if workers > 0 { DISTRIBUTE } else { "" }, ROWS, "VACUUM ANALYZE events"]
        {
            owner.simple(sql)?.ok()?;
        }
        let clients = CLIENTS * workers.max(1);
        // Opens all connections, which would starve a limited server.
        rate(&groups[0], bin, LOADS[0].1, (clients, WARM_UP_SECONDS))?;
        let quotas: Vec<_> =
            groups.iter().map(|it| Quota::on(&it.node("n1")?.data_dir())).collect::<Result<_>>()?;
        let rates: Vec<_> = LOADS
            .iter()
            .map(|(_, sql)| rate(&groups[0], bin, sql, (clients, options.seconds)))
            .collect::<Result<_>>()
            .or_else(|error| groups[0].explain(error))?;
        drop(quotas);
        println!("| {workers} | {} |", rates.join(" | "));
        admin(&groups[0])?.simple("DROP TABLE events")?.ok()?;
    }
    Ok(())
}

fn rate(
    coordinator: &Cluster,
    bin: &Path,
    sql: &str,
    (clients, seconds): (usize, u64),
) -> Result<String> {
    let script = coordinator.dir().join("load.sql");
    std::fs::write(&script, format!("\\set tenant random(1, 1000)\n{sql};\n"))?;
    let mut pgbench = std::process::Command::new(bin.join("pgbench"));
    pgbench.args(["-n", "-Mprepared", &format!("-c{clients}"), "-f"]).arg(script);
    pgbench.arg(format!("postgresql://teller:teller@{}/bank", coordinator.node("n1")?.gateway()));
    let output = pgbench.arg(format!("-T{seconds}")).output()?;
    ensure!(output.status.success(), "pgbench: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    let tps = text.lines().find_map(|line| line.strip_prefix("tps = ")?.split('.').next());
    tps.map(str::to_owned).context("pgbench printed no rate")
}
