//! `pg_recvlogical` reads an adopted slot through failovers.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::ledger::Ledger;
use quorate_e2e::wire::Session;
use quorate_e2e::workload::{Options, TABLE};
use quorate_e2e::{Cluster, Scenario, check, limits, postgres};
use serde_json::Value;

use crate::common::{flows, patient};
use crate::slots::{events, session};

/// Time for all standbys to get their anchors.
pub(crate) const READY: Duration = Duration::from_secs(90);
/// Changes that a consumer may receive twice: those committed this long before it reconnected.
const TWICE: Duration = Duration::from_secs(20);
/// Pause before a consumer reconnects.
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn adopt(cluster: &Cluster, node: &str, name: &str, more: &[&str]) -> Result<Value> {
    let whose = ["--owner", "data team", "--consumer", "the warehouse"];
    let what = ["slots", "adopt", name, "--max-bytes", "4GB"];
    cluster.command(node, &[&what[..], &whose, more].concat())
}

fn make(session: &mut Session, name: &str) -> Result<String> {
    session.value(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')"))
}

/// The state of a slot on the standbys: `n2 ready n3 missing`.
pub(crate) fn stages(
    cluster: &Cluster,
    node: &str,
    slot: &str,
) -> Option<BTreeMap<String, String>> {
    let report = cluster.command(node, &["slots"]).ok()?;
    let nodes = report["carried"][slot]["nodes"].as_object()?;
    let stage =
        |(name, told): (&String, &Value)| Some((name.clone(), told["stage"].as_str()?.to_owned()));
    nodes.iter().filter_map(stage).collect::<BTreeMap<_, _>>().into()
}

/// Waits until a slot has this state on all standbys of a writer.
pub(crate) fn wait_stage(cluster: &Cluster, writer: &str, slot: &str, stage: &str) -> Result<()> {
    let others = cluster.others(writer);
    let done = cluster.wait_until(READY, &format!("{slot} is {stage} on {others:?}"), || {
        let stages = stages(cluster, writer, slot)?;
        others.iter().all(|n| stages.get(n).is_some_and(|s| s == stage)).then_some(())
    });
    done.with_context(|| format!("{:?}", stages(cluster, writer, slot)))
        .or_else(|e| cluster.explain(e))
}

/// `pg_recvlogical`, restarted through the next gateway whenever it ends.
struct Consumer {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
    heard: PathBuf,
    said: PathBuf,
}

impl Consumer {
    fn start(cluster: &Cluster, bin: &Path, slot: &str) -> Result<Self> {
        let (heard, said) = (cluster.dir().join("heard"), cluster.dir().join("said"));
        let stop = Arc::new(AtomicBool::new(false));
        let gateways = cluster.nodes().iter().map(|n| n.gateway().port()).collect();
        let run = Run {
            stop: Arc::clone(&stop),
            program: bin.join("pg_recvlogical"),
            gateways,
            slot: slot.to_owned(),
            heard: OpenOptions::new().create(true).append(true).open(&heard)?,
            said: OpenOptions::new().create(true).append(true).open(&said)?,
        };
        let thread = Some(std::thread::spawn(move || run.again()));
        Ok(Self { stop, thread, heard, said })
    }

    /// How often the consumer received each row. A text column appears as `t`, its length and its
    /// bytes.
    fn rows(&self) -> Result<BTreeMap<i64, u32>> {
        let bytes = std::fs::read(&self.heard)?;
        let mut rows = BTreeMap::new();
        for at in bytes.iter().enumerate().filter(|(_, b)| **b == b't').map(|(at, _)| at) {
            let Some(length) = bytes.get(at + 1..at + 5) else { continue };
            let length = u32::from_be_bytes(length.try_into()?) as usize;
            let text = bytes.get(at + 5..at + 5 + length).filter(|t| (10..20).contains(&t.len()));
            let id = text.and_then(|t| std::str::from_utf8(t).ok()).and_then(|t| t.parse().ok());
            if let Some(id) = id {
                *rows.entry(id).or_default() += 1;
            }
        }
        Ok(rows)
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.said).unwrap_or_default()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Run {
    stop: Arc<AtomicBool>,
    program: PathBuf,
    gateways: Vec<u16>,
    slot: String,
    heard: File,
    said: File,
}

impl Run {
    fn again(&self) -> Result<()> {
        for port in self.gateways.iter().cycle() {
            let mut tool = postgres::as_postgres(&self.program)?;
            tool.env("PGPASSWORD", "end-to-end").env("PGCONNECT_TIMEOUT", "10");
            tool.args(["-h", "127.0.0.1", "-U", "postgres", "-d", "postgres"]);
            tool.args(["-p", &port.to_string(), "-S", &self.slot, "--start", "-n", "-f", "-"]);
            tool.args(["-s", "1", "-o", "proto_version=1", "-o", "publication_names=rows"]);
            tool.stdout(self.heard.try_clone()?).stderr(Stdio::from(self.said.try_clone()?));
            let mut child = tool.spawn()?;
            while child.try_wait()?.is_none() {
                if self.stop.load(Ordering::Relaxed) {
                    child.kill()?;
                    child.wait()?;
                    return Ok(());
                }
                std::thread::sleep(limits::POLL);
            }
            if self.stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }
}

#[test]
#[ignore = "long"]
fn a_stream_goes_on_when_the_writer_is_lost() -> Result<()> {
    let scenario = Scenario::new(
        "a consumer reads a carried slot while writers are killed, until a former one writes \
         again: it must receive every acknowledged row",
    );
    let bin = postgres::bin_dir()?;
    let mut cluster = Cluster::of(3).start()?;
    let mut writer = cluster.wait_writer()?;
    let mut session = session(&cluster, &writer)?;
    session.simple(&format!("CREATE PUBLICATION rows FOR TABLE {TABLE}"))?.ok()?;
    adopt(&cluster, &writer, "cdc", &[])?;
    make(&mut session, "cdc")?;
    drop(session);
    let workload = cluster.workload(Options { clients: 2, ..patient() }, &[]);
    flows(&cluster, &workload)?;
    let consumer = Consumer::start(&cluster, &bin, "cdc")?;
    wait_stage(&cluster, &writer, "cdc", "ready").with_context(|| consumer.said())?;
    let mut wrote = vec![writer.clone()];
    let mut moves = Vec::new();
    loop {
        let begun = Instant::now();
        cluster.kill_quorate(&writer)?;
        let new = cluster.wait_other_writer(&writer)?;
        flows(&cluster, &workload)?;
        moves.push((begun, Instant::now()));
        let carried = cluster.wait_until(limits::RECOVER, "the slot goes on", || {
            let told = events(&cluster, &new, "slot-carried").ok()?;
            (told.len() == moves.len()).then(|| told.last().cloned())?
        });
        let lost = events(&cluster, &new, "slot-lost")?;
        scenario.step(carried.with_context(|| format!("{lost:?}"))?);
        ensure!(lost.is_empty(), "{lost:?}");
        cluster.restart(&writer)?;
        cluster.wait_healthy()?;
        writer = new;
        wait_stage(&cluster, &writer, "cdc", "ready").with_context(|| consumer.said())?;
        if wrote.contains(&writer) {
            break;
        }
        wrote.push(writer.clone());
    }
    let ledger = workload.stop();
    let judgement = check::all(&cluster, &ledger).or_else(|e| cluster.explain(e))?;
    scenario.step(format!("{judgement}; the writers were {wrote:?}, then {writer}"));
    hears_all(&cluster, &consumer, &ledger)?;
    let rows = consumer.rows()?;
    let twice: Vec<_> =
        ledger.acked().filter(|a| rows.get(&a.id).is_some_and(|times| *times > 1)).collect();
    let (acked, more) = (ledger.acked().count(), twice.len());
    scenario.step(format!("{acked} acknowledged rows were heard of, {more} of them twice"));
    let late = |at: Instant| {
        moves.iter().any(|(begun, ended)| at + TWICE >= *begun && at <= *ended + limits::RECOVER)
    };
    ensure!(twice.iter().all(|a| late(a.ended)), "rows of long ago were heard of twice");
    cluster.check_logs()
}

/// Waits until a consumer has received every acknowledged row.
fn hears_all(cluster: &Cluster, consumer: &Consumer, ledger: &Ledger) -> Result<()> {
    let missing = || {
        let rows = consumer.rows().ok()?;
        Some(ledger.acked().map(|a| a.id).filter(|id| !rows.contains_key(id)).collect::<Vec<_>>())
    };
    let heard = cluster.wait_until(limits::RECOVER, "the consumer has heard of every row", || {
        missing()?.is_empty().then_some(())
    });
    heard.with_context(|| {
        let missing = missing().unwrap_or_default();
        let first = missing.iter().take(limits::NAMED_MAX).collect::<Vec<_>>();
        format!("{} rows are missing, such as {first:?}: {}", missing.len(), consumer.said())
    })
}
