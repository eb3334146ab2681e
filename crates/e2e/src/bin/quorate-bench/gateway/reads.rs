//! `cargo xtask bench reads` compares the levels `fresh` and `strong` on three nodes, through the
//! gateway on the writer's node. A read sums 500 rows, so it costs PostgreSQL much more than the
//! gateway.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::cases::Case;
use super::quota::Quota;
use super::rig::{Rig, Route};
use super::{Options, flat, pgbench};
use crate::table::{markdown, middle};

const SCRIPTS: [(&str, &str); 3] = [
    (
        "read.sql",
        "SELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :aid AND :aid + 499;",
    ),
    (
        "block.sql",
        "BEGIN;\nSELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :aid AND :aid + 499;\nCOMMIT;",
    ),
    ("write.sql", "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :aid;"),
];

const READS: &[&str] = &["-M", "prepared", "-f", "read.sql"];
/// pgbench blocks a whole thread while it prepares. If the pool is in blocks of that thread, it hangs.
const BLOCKS: &[&str] = &["-M", "extended", "-f", "block.sql@95", "-f", "write.sql@5"];
const FEW_WRITES: &[&str] = &["-M", "prepared", "-f", "read.sql@95", "-f", "write.sql@5"];
const FEW_READS: &[&str] = &["-M", "prepared", "-f", "read.sql@5", "-f", "write.sql@95"];

const fn case(name: &'static str, args: &'static [&'static str], clients: usize) -> Case {
    Case { name, args, clients, unit: "statement", writes: false }
}

/// Each case, whether the servers have a quota, and the target for `fresh` ÷ `strong`.
const CASES: [(Case, bool, f64); 7] = [
    (case("quota-reads", READS, 24), true, 2.5),
    (case("quota-5%-writes", FEW_WRITES, 24), true, 2.0),
    (case("quota-blocks-5%-writes", BLOCKS, 24), true, 2.0),
    (case("free-reads", READS, 24), false, 0.9),
    (case("free-5%-writes", FEW_WRITES, 24), false, 0.9),
    (case("free-1-client", READS, 1), false, 0.9),
    (case("free-95%-writes", FEW_READS, 24), false, 0.95),
];

/// Measures, and prints a table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let options = &Options { replicas: 2, ..options.clone() };
    let _flat = flat::Group::enter();
    let rig = Rig::start(options)?;
    println!("{}A quota is {} % of a processor.\n", rig.describe(options)?, Quota::percent());
    for (name, statement) in SCRIPTS {
        let (file, last) = (rig.dir().join(name), u64::from(options.scale) * 100_000 - 500);
        std::fs::write(&file, format!("\\set aid random(1, {last})\n{statement}\n"))?;
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o644))?;
    }
    let route = |level| rig.route_with(options, level, format!("gateway.consistency=\"{level}\""));
    let routes = [route("strong")?, route("fresh")?];
    for route in &routes {
        // Under a quota, new server processes would need seconds to fill their caches.
        once(&rig, route, &CASES[1].0, Duration::from_secs(1))?;
    }
    let mut rows = Vec::new();
    for (case, has_quota, target) in CASES.iter().filter(|(case, ..)| options.wants(case.name)) {
        let limited = rig.data_dirs().into_iter().filter(|_| *has_quota);
        let _quotas = limited.map(|data| Quota::on(&data)).collect::<Result<Vec<_>>>()?;
        let mut samples = [Vec::new(), Vec::new()];
        for round in 0..options.reps {
            for at in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
                samples[at].push(once(&rig, &routes[at], case, options.seconds())?);
            }
        }
        let of = |at: usize, figure: fn(&Sample) -> f64| {
            middle(samples[at].iter().map(figure).collect())
        };
        let (strong, fresh) = (of(0, |s| s.tps), of(1, |s| s.tps));
        rows.push(vec![
            case.name.to_owned(),
            format!("{strong:.0}"),
            format!("{fresh:.0}"),
            format!("{:.2}", fresh / strong),
            target.to_string(),
            format!("{:.0} %", of(1, |s| s.on_replicas)),
            format!("{:.1} %", of(1, |s| s.repeated)),
        ]);
    }
    let head = ["case", "strong /s", "fresh /s", "ratio", "target", "on replicas", "repeated"];
    println!("{}", markdown(&head, &rows));
    Ok(())
}

/// One run, with two shares of its statements in per cent.
struct Sample {
    tps: f64,
    on_replicas: f64,
    repeated: f64,
}

fn once(rig: &Rig, route: &Route, case: &Case, time: Duration) -> Result<Sample> {
    rig.select(route)?;
    // This run fills the pools.
    pgbench::run(rig, route, case, Duration::from_secs(1))?;
    let before = rig.counters()?;
    let outcome = pgbench::run(rig, route, case, time)?;
    ensure!(outcome.trouble.is_none(), "{}: {:?}", case.name, outcome.trouble);
    let after = rig.counters()?;
    let percent = |name: &str| 100.0 * (after[name] - before[name]) / outcome.transactions as f64;
    let reasons = after.keys().filter(|name| name.starts_with("to_writer.") && percent(name) > 0.0);
    let reasons: Vec<_> = reasons.map(|name| format!("{name} {:.1} %", percent(name))).collect();
    eprintln!("{}, {}: {:.0} /s; {}", case.name, route.label, outcome.tps, reasons.join(", "));
    Ok(Sample {
        tps: outcome.tps,
        on_replicas: percent("on_replicas"),
        repeated: percent("repeated"),
    })
}
