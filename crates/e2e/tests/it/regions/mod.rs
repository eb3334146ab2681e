//! Clusters as regions that all write.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Builder, Cluster, postgres};

mod access;
mod faults;
mod frozen;
mod keys;
mod latest;
mod lost;
mod monitoring;
mod owners;
mod parked;
mod refusals;
mod residency;
mod rules;
mod schema;
mod tap;
mod types;
mod upgraded;
mod versions;
mod whole;

/// Two regions of one node each. `eu` runs the newest PostgreSQL that the tests have.
fn pair(schema: &str, rules: &str) -> Result<Regions> {
    Regions::start(schema, rules, vec![("us", Cluster::of(1)), ("eu", newest(1)?)])
}

/// The rule `latest` for these tables.
pub(crate) fn latest_for(tables: &str) -> String {
    let rule =
        |table| format!("'public.{table}' = {{ writes = 'anywhere', conflict = 'latest' }}\n");
    tables.split_whitespace().map(rule).collect()
}

/// A cluster with PostgreSQL 16 or newer, so that regions differ in their versions. Without one, it
/// has the usual version, and the runner reports that.
fn newest(nodes: usize) -> Result<Builder> {
    let bin = postgres::decoding_bin_dir().or_else(|_| postgres::bin_dir())?;
    let with_bin = |builder: Builder, n| builder.postgres_bin(&format!("n{n}"), &bin);
    Ok((1..=nodes).fold(Cluster::of(nodes), with_bin))
}

/// Runs `work` while each of these regions runs the statements for 1, 2, 3, …. All statements must
/// succeed. Returns their numbers.
fn under_load(
    regions: &[&Region],
    statement: impl Fn(&str, u64) -> String + Sync,
    work: impl FnOnce() -> Result<()>,
) -> Result<Vec<u64>> {
    let is_over = AtomicBool::new(false);
    let write = |region: &Region| -> Result<u64> {
        let (mut session, mut count) = (region.session()?, 0);
        while !is_over.load(Ordering::Relaxed) {
            count += 1;
            for one in statement(&region.name, count).split(';') {
                session.simple(one)?.ok()?;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        Ok(count)
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> = regions.iter().map(|region| scope.spawn(|| write(region))).collect();
        let worked = work();
        is_over.store(true, Ordering::Relaxed);
        let counts: Result<Vec<_>> =
            writers.into_iter().map(|w| w.join().expect("a writer panicked")).collect();
        worked.and(counts)
    })
}
