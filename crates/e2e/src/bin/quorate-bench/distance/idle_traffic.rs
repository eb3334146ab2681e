//! Measures the bytes that idle nodes send each other.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_e2e::{Cluster, sandbox};

use super::Figure;

/// Time for the work that follows a cluster's start.
const SETTLE: Duration = Duration::from_secs(10);
/// Long enough for many heartbeats of each kind.
const WATCH: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Counts whole packets too, if the loopback interface is this process's own.
pub(super) fn measure(cluster: &Cluster) -> Result<Vec<Figure>> {
    std::thread::sleep(SETTLE);
    let began = Instant::now();
    let payload_before = cluster.bytes_between_nodes();
    let packets_before = loopback_bytes()?;
    std::thread::sleep(WATCH);
    let daily = |bytes: u64| bytes as f64 / 1e9 * DAY.div_duration_f64(began.elapsed());
    let payload = daily(cluster.bytes_between_nodes() - payload_before);
    let mut figures = vec![("idle: payload, GB a day".to_owned(), payload)];
    if sandbox::is_entered() {
        // Each packet passes twice: into its cable, and out of it.
        let packets = daily((loopback_bytes()? - packets_before) / 2);
        figures.push(("idle: with the headers of TCP and IP, GB a day".to_owned(), packets));
    }
    Ok(figures)
}

fn loopback_bytes() -> Result<u64> {
    let interfaces = std::fs::read_to_string("/proc/net/dev")?;
    let counters = interfaces.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = counters.and_then(|it| it.split_whitespace().next());
    Ok(received.context("/proc/net/dev has no loopback interface")?.parse()?)
}
