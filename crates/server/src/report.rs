//! A node's part of a bug report.
//!
//! PostgreSQL quotes statements and rows in many messages, and Quorate's sentences may quote those. So
//! nothing here searches for secrets. Each text is left out, unless a list allows it.

mod fields;
mod postgres_lines;

use std::time::Duration;

use anyhow::Result;
use quorate_api::logs::{LogSource, NodeReport};
use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::human_readable::clock;
use quorate_core::state::{State, WallMillis};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::config::Config;
use crate::random::random_hex;
use crate::{log_reader, offline};

/// Bytes that are read from the end of each log.
const LOG_BYTES: u64 = 4 << 20;
/// Most lines of each log in the report.
const LOG_LINES_MAX: usize = 2000;
/// How long a file may take. The rest of the report is useful without it.
const DISK_WAIT: Duration = Duration::from_secs(6);

pub(crate) async fn of_running(
    config: &Config,
    state: &State,
    status: &ClusterStatus,
) -> NodeReport {
    with_state(of_files(config).await, state, json!(status))
}

/// The report of a node that does not answer, and the members that it knew.
pub async fn of_stopped(config: &Config) -> (NodeReport, Vec<NodeId>) {
    let mut report = of_files(config).await;
    report.missing.push("the status, because the node does not answer".to_owned());
    let Ok(state) = stored_state(config).await else {
        report.missing.push("the consensus store".to_owned());
        return (report, Vec::new());
    };
    let status = json!({ "cluster_id": state.cluster_id, "authority": state.authority });
    (with_state(report, &state, status), state.nodes.keys().copied().collect())
}

/// Reads a copy, because opening the store changes it, and would keep the node from starting. The copy
/// has the CA's key, so it stays in the node's directory.
async fn stored_state(config: &Config) -> Result<State> {
    let dir = config.dir.join(format!("report-{}", random_hex(4)?));
    let (store, copy) = (config.store(), Config { dir: dir.clone(), ..config.clone() });
    let read = tokio::spawn(async move {
        tokio::fs::DirBuilder::new().mode(0o700).create(&copy.dir).await?;
        tokio::fs::copy(store, copy.store()).await?;
        offline::read_state(&copy).await
    });
    let state = timeout(DISK_WAIT, read).await;
    let _ = timeout(DISK_WAIT, tokio::fs::remove_dir_all(dir)).await;
    state??
}

fn with_state(report: NodeReport, state: &State, status: Value) -> NodeReport {
    let nodes: Vec<&str> = state.nodes.keys().map(NodeId::as_str).collect();
    NodeReport {
        status: fields::of_status(status, &nodes),
        events: fields::of_status(json!(state.events), &nodes),
        document: fields::of_document(state.document_copy()),
        ..report
    }
}

async fn of_files(config: &Config) -> NodeReport {
    let read = async |source| (source, timeout(DISK_WAIT, outlines(config, source)).await);
    let logs = tokio::join!(read(LogSource::Quorate), read(LogSource::Postgresql));
    let (mut lines, mut missing) = (Vec::new(), Vec::new());
    for (source, log) in <[_; 2]>::from(logs) {
        let source = source.as_str();
        match log {
            Ok(Ok(log)) => lines.extend(
                log.into_iter().map(|(at, text)| (at, format!("{} {source} {text}", clock(at)))),
            ),
            Ok(Err(_)) | Err(_) => missing.push(format!("{source}.log")),
        }
    }
    lines.sort_by_key(|line| line.0);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    NodeReport {
        missing,
        host: format!("Linux {} on {}", kernel.trim(), std::env::consts::ARCH),
        configuration: fields::of_configuration(&config.file),
        log: lines.into_iter().map(|line| line.1).collect(),
        ..NodeReport::default()
    }
}

async fn outlines(config: &Config, source: LogSource) -> Result<Vec<(WallMillis, String)>> {
    let mut lines = Vec::new();
    for entry in log_reader::tail(config, source, LOG_BYTES).await? {
        let Some(at) = entry.at else { continue };
        match source {
            LogSource::Quorate => lines.push((at, entry.outline)),
            LogSource::Postgresql => lines
                .extend(entry.text.lines().filter_map(postgres_lines::outline).map(|it| (at, it))),
        }
    }
    lines.dedup();
    Ok(lines.split_off(lines.len().saturating_sub(LOG_LINES_MAX)))
}
