//! Keeps the cluster as its files declare it: the cluster document, and that document's roles,
//! databases and passwords.
//!
//! One rule holds for all of them. Quorate applies a declaration when it changes, and once all running
//! nodes have the same files. Any later difference is a finding, which Quorate undoes only on request,
//! because somebody may have caused it to end an outage.

mod differences;
mod file;
mod hashes;
mod objects;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use quorate_api::documents::{Applied, FileHashes, Reapply, Unapplied};
use quorate_api::status::ClusterStatus;
use quorate_core::finding::{Finding, Severity};
use tokio::sync::{Mutex, watch};

use self::objects::Mode;
use crate::context::{Api, Panel, Reply, Routes, Subsystem, Writer, find_writer, send};
use crate::exposition::Out;
use crate::routes::documents::current_state;

/// The area of the findings.
const AREA: &str = "document";

/// Pause between two reads of the files.
const READ_EVERY: Duration = Duration::from_secs(2);
/// Pause between two comparisons with PostgreSQL's catalogs, while no declaration changes.
const COMPARE_EVERY: Duration = Duration::from_secs(30);
/// How long nodes may have different files before that is a warning. A kubelet renews a pod's files
/// within about two minutes.
const ROLLOUT_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Declared {
    of_file: watch::Sender<Vec<Finding>>,
    of_objects: watch::Sender<Vec<Finding>>,
    /// Held during a comparison with the catalogs. Has the time at which the last one began.
    comparing: Mutex<Option<Instant>>,
}

pub(super) fn start(api: &Api) {
    let api = api.clone();
    quorate_tasks::spawn("declared", async move {
        let Ok(declared) = api.subsystem::<Declared>() else { return };
        tokio::join!(Box::pin(declared.follow_file(&api)), Box::pin(declared.follow_objects(&api)));
    });
}

impl Declared {
    async fn follow_file(&self, api: &Api) {
        let Some(file) = &api.document_file else { return };
        let mut follower = file::Follower::new(Arc::clone(file));
        let mut rollout = Rollout::default();
        loop {
            let found = Vec::from_iter(Box::pin(follower.step(api)).await);
            self.of_file.send_replace(rollout.judge(found));
            tokio::time::sleep(READ_EVERY).await;
        }
    }

    async fn follow_objects(&self, api: &Api) {
        let mut compared = None;
        let mut rollout = Rollout::default();
        loop {
            tokio::time::sleep(READ_EVERY).await;
            let state = api.node.parts.consensus.state();
            let Some(term) = api.node.serves(&state).filter(|_| objects::are_declared(&state))
            else {
                self.of_objects.send_replace(Vec::new());
                compared = None;
                continue;
            };
            let inputs =
                (term, state.document_version(), hashes::of_this_node(api).await.passwords);
            let is_current = compared.as_ref().is_some_and(|(known, at): &(_, Instant)| {
                *known == inputs && at.elapsed() < COMPARE_EVERY
            });
            if is_current && rollout.since.is_none() || api.node.parts.gate.is_draining() {
                continue;
            }
            let found = self.compare(api, Mode::Changed).await;
            self.of_objects.send_replace(rollout.judge(found));
            compared = Some((inputs, Instant::now()));
        }
    }

    /// Requests that wait together share one comparison.
    async fn compare(&self, api: &Api, mode: Mode) -> Vec<Finding> {
        let asked = Instant::now();
        let mut began = self.comparing.lock().await;
        if mode == Mode::All || began.is_none_or(|began| began < asked) {
            *began = Some(Instant::now());
            let found = Box::pin(objects::apply(api, mode)).await;
            self.of_objects.send_replace(found);
        }
        self.of_objects.borrow().clone()
    }
}

/// Makes a warning of a wait for other nodes' files that lasts.
#[derive(Default)]
struct Rollout {
    since: Option<Instant>,
}

impl Rollout {
    fn judge(&mut self, mut findings: Vec<Finding>) -> Vec<Finding> {
        let waits = findings.iter().any(|finding| finding.id == hashes::DIFFER);
        self.since = waits.then(|| self.since.unwrap_or_else(Instant::now));
        if self.since.is_some_and(|since| since.elapsed() > ROLLOUT_MAX) {
            for finding in findings.iter_mut().filter(|finding| finding.id == hashes::DIFFER) {
                finding.severity = Severity::Warning;
            }
        }
        findings
    }
}

async fn applied(api: Api, (): ()) -> Reply<Applied> {
    let state = current_state(&api).await;
    let mut findings = Vec::from_iter(Box::pin(file::unapplied(&api, &state)).await);
    if findings.is_empty() && state.lead.leads() && objects::are_declared(&state) {
        findings = match find_writer(&api)? {
            Writer::Here(_) => api.subsystem::<Declared>()?.compare(&api, Mode::Changed).await,
            Writer::There(writer) => send::<Applied>(&api, writer, &()).await?.findings,
        };
    }
    Ok(Unapplied { findings })
}

async fn reapply(api: Api, (): ()) -> Reply<Reapply> {
    let is_leading = api.node.parts.consensus.state().lead.leads();
    if is_leading && let Writer::There(writer) = find_writer(&api)? {
        return send::<Reapply>(&api, writer, &()).await;
    }
    let mut findings = Vec::from_iter(Box::pin(file::apply_again(&api)).await);
    if findings.is_empty() && is_leading {
        findings = api.subsystem::<Declared>()?.compare(&api, Mode::All).await;
    }
    Ok(Unapplied { findings })
}

async fn file_hashes(api: Api, (): ()) -> Reply<FileHashes> {
    Ok(hashes::of_this_node(&api).await)
}

impl Subsystem for Declared {
    fn start(self: Arc<Self>) {}

    fn routes() -> Routes {
        Routes::default()
            .on::<Applied>(applied)
            .on::<Reapply>(reapply)
            .on::<FileHashes>(file_hashes)
    }

    fn findings(&self) -> Vec<Finding> {
        let mut findings = self.of_file.borrow().clone();
        findings.extend_from_slice(&self.of_objects.borrow());
        findings
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }
}
