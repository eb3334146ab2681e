//! Metrics for Prometheus (`/metrics`), with alerting rules and a dashboard for Grafana.
//!
//! Every node reports the whole cluster as it sees it, because Prometheus may not reach all nodes.
//! Each node adds its own gateway, slots, process and PostgreSQL.

mod dashboard;
mod replay;
mod rules;
mod slowness;

use std::fmt;
use std::time::Duration;

pub use dashboard::dashboard;
use quorate_api::status::{ClusterStatus, Stage, writes};
use quorate_core::authority::Phase;
use quorate_core::finding::Finding;
use quorate_core::state::NodeKind;
use quorate_core::{NodeId, Policy};
use quorate_gateway::{AccountMetrics, Latency, Metrics};
pub use rules::rules;

use crate::exposition::{Metric, Out, counter, flag, gauge, histogram, seconds};

/// Content type of the answer.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The gateway's counter that is not in a base unit.
const QUERY_MICROSECONDS: &str = "query_microseconds";

/// Upper bounds of the latency buckets, as powers of two in microseconds: 128 µs to 17 s. The
/// gateway's own buckets have the same bounds.
const LATENCY_POWERS: std::ops::RangeInclusive<u32> = 7..=24;

/// The data for one answer.
#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    /// The cluster as this node sees it.
    pub status: ClusterStatus,
    /// The gateway's counters.
    pub gateway: Metrics,
    /// Number of the newest event.
    pub events: u64,
    /// This node's timeouts in Raft.
    pub raft_timeouts: Vec<(quorate_consensus::Timeout, u64)>,
    /// Resources that this process uses.
    pub process: Process,
}

/// Resources that a process uses.
#[derive(Debug, Clone, Copy, Default)]
pub struct Process {
    /// CPU time since the process started.
    pub cpu: Duration,
    /// Memory in use, in bytes.
    pub memory: u64,
    /// Number of open files and connections.
    pub files: u64,
}

/// The answer of `/metrics`. `subsystems` writes their metrics.
///
/// # Errors
/// None in practice: it is written to memory.
pub(crate) fn exposition(
    snapshot: &Snapshot,
    subsystems: impl Fn(&ClusterStatus, &mut Out<'_>) -> fmt::Result,
) -> Result<String, fmt::Error> {
    let mut text = String::new();
    let mut out = Out(&mut text);
    snapshot.cluster(&mut out)?;
    snapshot.nodes(&mut out)?;
    snapshot.copies(&mut out)?;
    snapshot.replay(&mut out)?;
    snapshot.slowness(&mut out)?;
    subsystems(&snapshot.status, &mut out)?;
    snapshot.findings(&mut out)?;
    snapshot.alerts(&mut out)?;
    snapshot.gateway(&mut out)?;
    snapshot.process(&mut out)?;
    Ok(text)
}

/// The released name of `quorate_gateway_query_seconds_total`. `promtool` objects to its unit, so
/// only scrapers that accept OpenMetrics get it, as Prometheus does.
pub(crate) fn former_names(gateway: &Metrics) -> Result<String, fmt::Error> {
    let mut text = String::new();
    gateway_counter(&mut Out(&mut text), &gateway.bounded(), QUERY_MICROSECONDS)?;
    Ok(text)
}

fn gateway_counter(out: &mut Out<'_>, accounts: &[AccountMetrics], name: &str) -> fmt::Result {
    let whole_name = format!("quorate_gateway_{name}");
    let help = format!("{name} in SHOW COUNTERS of the gateway's console.");
    let metric = counter(&whole_name, &help);
    out.describe(&metric)?;
    for account in accounts {
        let value = account.counters.get(name).copied().unwrap_or_default();
        out.sample(&metric, &account_labels(account), value)?;
    }
    Ok(())
}

impl Snapshot {
    fn cluster(&self, out: &mut Out<'_>) -> fmt::Result {
        let status = &self.status;
        let me = status.me.to_string();
        out.all(
            &gauge("quorate_info", "The answering node, with its cluster and version."),
            [(
                vec![
                    ("cluster", status.cluster_id.as_str()),
                    ("node", me.as_str()),
                    ("version", env!("CARGO_PKG_VERSION")),
                ],
                1.0,
            )],
        )?;
        out.one(&gauge("quorate_term", "The current term."), status.term.0 as f64)?;
        let serves = writes(status).is_some();
        out.one(
            &gauge("quorate_writer_serving", "1 while a writer serves clients."),
            flag(serves),
        )?;
        let electing = flag(status.phase == Phase::Electing && status.led_by_other().is_none());
        out.one(&gauge("quorate_electing", "1 while an election is under way."), electing)?;
        let reigns = status.authority.reigns.last().map_or(0.0, |r| r.term.0 as f64);
        out.one(&gauge("quorate_last_reign_term", "Term of the last writer."), reigns)?;
        let lost = status.authority.reigns.last().map_or(0, |r| r.lost_bytes) as f64;
        out.one(
            &gauge(
                "quorate_last_reign_lost_bytes",
                "Bytes of WAL that the last change of writer lost, as far as Quorate knows.",
            ),
            lost,
        )?;
        out.one(
            &gauge("quorate_automation_paused", "1 while automation is paused."),
            flag(status.paused),
        )?;
        out.one(&gauge("quorate_voters", "Nodes that vote."), status.voters.len() as f64)?;
        out.one(
            &gauge("quorate_consensus_leader_known", "1 while the node knows the coordinator."),
            flag(status.leader.is_some()),
        )?;
        out.one(
            &gauge("quorate_document_version", "Version of the cluster document."),
            status.document_version as f64,
        )?;
        out.one(
            &counter("quorate_events", "Events of the cluster, including those no longer stored."),
            self.events as f64,
        )?;
        let breaches: u64 = status.breaches.iter().map(|b| b.times).sum();
        out.one(
            &counter(
                "quorate_invariant_breaches",
                "Violations of safety rules that this node has seen since Quorate started.",
            ),
            breaches as f64,
        )
    }

    /// Names of all nodes as text, in the order of `status.nodes`.
    fn names(&self) -> Vec<String> {
        self.status.nodes.keys().map(ToString::to_string).collect()
    }

    /// Writes a gauge for every node that has a value.
    fn per_node(
        &self,
        out: &mut Out<'_>,
        metric: &Metric<'_>,
        value: impl Fn(NodeId, &quorate_api::status::Member) -> Option<f64>,
    ) -> fmt::Result {
        let names = self.names();
        let series = self.status.nodes.iter().zip(&names);
        let series = series
            .filter_map(|((n, m), name)| Some((vec![("node", name.as_str())], value(*n, m)?)));
        out.all(metric, series)
    }

    fn nodes(&self, out: &mut Out<'_>) -> fmt::Result {
        let writer = self.status.writer;
        self.per_node(out, &gauge("quorate_node_writer", "1 for the writer."), |n, _| {
            Some(flag(writer == Some(n)))
        })?;
        self.per_node(
            out,
            &gauge("quorate_node_heard_seconds", "Age of the node's last heartbeat."),
            |_, m| m.heard_ms.map(seconds),
        )?;
        self.per_node(
            out,
            &gauge(
                "quorate_node_gone",
                "1 while the node's host answers but Quorate does not run.",
            ),
            |_, m| Some(flag(m.gone)),
        )?;
        let names = self.names();
        let states = self.status.nodes.values().zip(&names).filter_map(|(m, name)| {
            let word = m.status.as_ref()?.doing.as_str();
            Some((vec![("node", name.as_str()), ("state", word)], 1.0))
        });
        out.all(&gauge("quorate_node_state", "The state in the node's last heartbeat."), states)?;
        self.per_node(
            out,
            &gauge("quorate_disk_free_bytes", "Free space on the WAL disk."),
            |_, m| m.status.as_ref()?.disk.as_ref().map(|d| d.disk.free as f64),
        )?;
        self.per_node(out, &gauge("quorate_disk_size_bytes", "Size of the WAL disk."), |_, m| {
            m.status.as_ref()?.disk.as_ref().map(|d| d.disk.total as f64)
        })?;
        self.per_node(
            out,
            &gauge(
                "quorate_disk_write_seconds",
                "Duration of the disk probe, a small synchronous write to the WAL disk.",
            ),
            |_, m| m.status.as_ref()?.disk_ms.map(seconds),
        )?;
        self.per_node(
            out,
            &gauge(
                "quorate_certificate_expiry_timestamp_seconds",
                "Expiry of the node's certificate for other nodes, in seconds since 1970.",
            ),
            |_, m| m.status.as_ref()?.vitals.certificate_until.map(seconds),
        )?;
        self.per_node(
            out,
            &gauge(
                "quorate_front_certificate_expiry_timestamp_seconds",
                "Expiry of the node's certificate for applications, in seconds since 1970.",
            ),
            |_, m| m.status.as_ref()?.vitals.front_until.map(seconds),
        )
    }

    fn copies(&self, out: &mut Out<'_>) -> fmt::Result {
        let names = self.names();
        let lags = self.status.nodes.values().zip(&names).filter_map(|(m, name)| {
            let lag = m.lag?;
            let of = |stage, ms| (vec![("node", name.as_str()), ("stage", stage)], seconds(ms));
            Some([
                of("arrival", lag.arrival_ms),
                of("disk", lag.disk_ms),
                of("replay", lag.replay_ms),
            ])
        });
        out.all(
            &gauge(
                "quorate_lag_seconds",
                "Replication lag: age of the oldest WAL that has not passed the stage (arrival, \
                 disk or replay) on a standby.",
            ),
            lags.flatten(),
        )?;
        self.per_node(
            out,
            &gauge("quorate_lag_bytes", "WAL in bytes that a standby has not replayed."),
            |_, m| m.lag.map(|lag| lag.bytes as f64),
        )?;
        self.per_node(
            out,
            &gauge(
                "quorate_contract_broken",
                "1 while a standby's replication lag violates its contract.",
            ),
            |_, m| m.lag.map(|lag| flag(lag.broken_ms.is_some())),
        )?;
        self.per_node(
            out,
            &gauge("quorate_contract_lag_seconds", "Replication lag that the contract allows."),
            |n, m| {
                let standby = m.node.kind == NodeKind::Data && self.status.writer != Some(n);
                m.contract.max_lag.filter(|_| standby).map(|lag| lag.as_secs_f64())
            },
        )?;
        self.per_node(
            out,
            &gauge("quorate_candidate", "1 for a standby that could become the writer now."),
            |n, _| {
                let candidate = self.status.candidates.iter().find(|c| c.node == n)?;
                Some(flag(candidate.eligible))
            },
        )?;
        let copies = self.status.authority.rule().map_or(0, |rule| match &rule.policy {
            Policy::Copies(n) | Policy::Named { copies: n, .. } => *n,
            Policy::Zones { copies, .. } => *copies,
            Policy::WriterOnly => 1,
        });
        out.one(
            &gauge(
                "quorate_commit_copies",
                "Nodes that must hold a commit before the writer acknowledges it.",
            ),
            f64::from(copies),
        )
    }

    fn findings(&self, out: &mut Out<'_>) -> fmt::Result {
        let series = self.status.findings.iter().map(|finding| {
            let Finding { id, subject, severity, .. } = finding;
            (vec![("id", id.as_str()), ("subject", subject), ("severity", severity.as_str())], 1.0)
        });
        out.all(&gauge("quorate_finding", "1 for each present problem, however new."), series)?;
        let claims = self.status.claims.iter().map(|claim| {
            let is_confirmed = claim.verdict == quorate_core::claim::Verdict::Confirmed;
            (vec![("id", claim.id.as_str())], f64::from(is_confirmed))
        });
        let help = "1 while recent evidence confirms a claim of the headline, otherwise 0.";
        out.all(&gauge("quorate_claim_confirmed", help), claims)
    }

    fn alerts(&self, out: &mut Out<'_>) -> fmt::Result {
        let firing = self.status.alerts.iter().filter(|told| told.stage != Stage::Pending);
        let series = firing.map(|told| {
            let alert = &told.alert;
            let silenced = if told.stage == Stage::Silenced { "true" } else { "false" };
            let labels = vec![
                ("rule", alert.key.rule.as_str()),
                ("subject", alert.key.subject.as_str()),
                ("severity", alert.severity.as_str()),
                ("silenced", silenced),
            ];
            (labels, 1.0)
        });
        out.all(&gauge("quorate_alert", "1 for each firing alert."), series)
    }

    fn gateway(&self, out: &mut Out<'_>) -> fmt::Result {
        let gateway = &self.gateway;
        let accounts = gateway.bounded();
        out.one(
            &gauge("quorate_gateway_clients", "Clients connected to this node's gateway."),
            gateway.clients as f64,
        )?;
        // All accounts have the same counters.
        let names = accounts.first().map(|a| a.counters.keys().copied().collect::<Vec<_>>());
        for name in names.into_iter().flatten().filter(|name| *name != QUERY_MICROSECONDS) {
            gateway_counter(out, &accounts, name)?;
        }
        let query_time = accounts.iter().map(|account| {
            let micros = account.counters.get(QUERY_MICROSECONDS).copied().unwrap_or_default();
            (account_labels(account).to_vec(), micros as f64 / 1e6)
        });
        let help = "Total duration of the answered queries.";
        out.all(&counter("quorate_gateway_query_seconds", help), query_time)?;
        let to_writer = accounts.iter().flat_map(|account| {
            account.to_writer.iter().map(|(because, n)| {
                let [database, user] = account_labels(account);
                (vec![database, user, ("because", *because)], *n as f64)
            })
        });
        out.all(
            &counter(
                "quorate_gateway_to_writer",
                "Transactions that the writer answered, by reason.",
            ),
            to_writer,
        )?;
        let connections = accounts.iter().flat_map(|account| {
            account.pools.iter().flat_map(move |(node, pool)| {
                let busy = pool.busy();
                let counts = [("idle", pool.idle), ("busy", busy), ("waiting", pool.waiting)];
                counts.map(|(state, n)| {
                    let [database, user] = account_labels(account);
                    (vec![database, user, ("server", node.as_str()), ("state", state)], n as f64)
                })
            })
        });
        out.all(
            &gauge(
                "quorate_gateway_connections",
                "Server connections, and clients that wait for one, by state.",
            ),
            connections,
        )?;
        let pinned = accounts.iter().flat_map(|account| {
            account.pools.iter().map(move |(node, pool)| {
                let [database, user] = account_labels(account);
                (vec![database, user, ("server", node.as_str())], pool.pinned as f64)
            })
        });
        let help = "Busy server connections that pinned clients keep beside the pool's size.";
        out.all(&gauge("quorate_gateway_pinned_connections", help), pinned)?;
        let name = "quorate_gateway_transaction_seconds";
        let help = "Duration of transactions, from the first request to the last answer.";
        let metric = histogram(name, help);
        out.describe(&metric)?;
        for account in &accounts {
            for part in ["writer", "replica"] {
                let mut sum = Latency::default();
                let routes = account.routes.iter().filter(|r| r.part == part);
                routes.for_each(|r| sum.add(&r.transaction));
                let [database, user] = account_labels(account);
                let total = (sum.sum_us() as f64 / 1e6, sum.count());
                out.distribution(&metric, &[database, user, ("part", part)], total, buckets(&sum))?;
            }
        }
        Ok(())
    }

    fn process(&self, out: &mut Out<'_>) -> fmt::Result {
        let Process { cpu, memory, files } = self.process;
        out.one(&counter("process_cpu_seconds", "CPU time of this process."), cpu.as_secs_f64())?;
        out.one(&gauge("process_resident_memory_bytes", "Memory of this process."), memory as f64)?;
        out.one(&gauge("process_open_fds", "Open files and connections."), files as f64)
    }
}

fn account_labels(account: &AccountMetrics) -> [(&str, &str); 2] {
    [("database", account.database.as_str()), ("user", account.user.as_str())]
}

/// The bound of each bucket in seconds, and the number of values below it.
fn buckets(latency: &Latency) -> impl Iterator<Item = (f64, u64)> + '_ {
    LATENCY_POWERS.map(|power| {
        let edge = 1_u64 << power;
        let cumulative = latency.cumulative().take_while(|(most, _)| *most < edge).last();
        (edge as f64 / 1e6, cumulative.map_or(0, |(_, n)| n))
    })
}

/// Resources that this process uses, from `/proc`.
pub fn process() -> Process {
    // Fields as numbered in proc(5). The name in brackets may contain spaces, so count after it.
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<u64> = stat
        .rsplit_once(')')
        .map(|(_, rest)| rest.split_whitespace().map(|f| f.parse().unwrap_or_default()).collect())
        .unwrap_or_default();
    let field = |n: usize| fields.get(n - 3).copied().unwrap_or_default();
    let ticks = rustix::param::clock_ticks_per_second().max(1);
    let cpu = Duration::from_secs_f64((field(14) + field(15)) as f64 / ticks as f64);
    let memory = field(24).saturating_mul(rustix::param::page_size() as u64);
    let files = std::fs::read_dir("/proc/self/fd").map_or(0, |dir| dir.count() as u64);
    Process { cpu, memory, files }
}

#[cfg(test)]
mod tests;
