//! What the loop remembers about the local server: its data directory, and a requested restart.

use quorate_core::Moment;
use quorate_core::authority::Authority;
use quorate_core::node::intake::{self, DataOrigin};
use quorate_core::node::{Data, Job, Server};
use quorate_core::state::State;
use quorate_link::clock;
use tokio::sync::oneshot;

use super::jobs::Jobs;
use crate::node::Node;
use crate::shared::limits::START_ASKS;

/// The data directory, as the loop has seen it last.
pub(super) struct Directory {
    /// Its state, for decisions.
    pub data: Data,
    /// The version of the cluster document whose settings it has.
    pub document: u64,
    /// What `data` was compared with.
    origin: DataOrigin,
    /// Since when a starting server waits for WAL that no node sends.
    start_asks: Option<Moment>,
}

impl Directory {
    pub(super) fn new(node: &Node) -> Self {
        Self { data: data_of(node), document: 0, origin: DataOrigin::default(), start_asks: None }
    }

    /// Examines it after a job was cancelled.
    pub(super) fn examine(&mut self, node: &Node) {
        self.data = data_of(node);
    }

    /// Examines it after a job has ended. Another cluster's data stays refused.
    pub(super) fn examine_after_job(&mut self, node: &Node) {
        self.data = match (&self.data, data_of(node)) {
            (Data::Refused(why), Data::Ready) => Data::Refused(why.clone()),
            (_, found) => found,
        };
    }

    /// Examines it if it may have changed without a job.
    pub(super) fn examine_if_due(&mut self, node: &Node, authority: &Authority, job: Option<Job>) {
        if intake::examines_data(authority, job, &self.data, self.origin) {
            self.origin = DataOrigin::of(authority);
            self.examine(node);
        }
    }

    /// Writes the settings of a new cluster document.
    pub(super) fn apply_document(&mut self, node: &Node, state: &State, job: Option<Job>) {
        if let Some(database) = &node.parts.database
            && intake::applies_document(state, node.parts.me, job, &self.data, self.document)
        {
            let settings = database.config.settings(state, node.parts.me, database.config.part());
            database.config.change_settings(|now| *now = settings);
            self.document = state.document_version();
        }
    }

    /// Stops a starting server that waits for WAL, if another step can help it. Marks its data as
    /// incomplete, so that the next start gets WAL from the writer.
    ///
    /// PostgreSQL accepts no connections before its data is consistent. It reads each segment from
    /// the newest timeline's file, of which this standby may have only the beginning. It also waits
    /// while it cannot tell which transactions were running, such as one with very many
    /// subtransactions.
    pub(super) fn start_with_log(
        &mut self,
        node: &Node,
        authority: &Authority,
        jobs: &mut Jobs,
        open: bool,
    ) {
        let Some(database) = &node.parts.database else { return };
        let helps =
            intake::may_interrupt_start(authority, node.parts.me, jobs.running(), &self.data, open);
        let silent = database.relays.feed.holds() && database.probes.fact() == Server::Starting;
        let asks = helps && silent;
        let now = clock::now();
        self.start_asks = asks.then(|| self.start_asks.unwrap_or(now));
        if self.start_asks.is_none_or(|at| now.since(at) < START_ASKS) {
            return;
        }
        self.start_asks = None;
        if let Err(e) = database.directory.lacks_log() {
            tracing::error!(error = %e, "cannot mark the data directory as incomplete");
            return;
        }
        tracing::warn!("PostgreSQL needs more WAL before it accepts connections: Quorate stops it");
        self.data = Data::Incomplete;
        jobs.cancel();
    }
}

fn data_of(node: &Node) -> Data {
    node.parts.database.as_ref().map_or(Data::Missing, |it| it.directory.data())
}

/// An operator's restart of the server.
#[derive(Default)]
pub(super) struct Restart {
    answer: Option<oneshot::Sender<Result<(), String>>>,
    has_stopped: bool,
}

impl Restart {
    pub(super) fn request(&mut self, answer: oneshot::Sender<Result<(), String>>) {
        self.answer = Some(answer);
    }

    /// Whether the server has yet to stop for it.
    pub(super) fn is_due(&self) -> bool {
        self.answer.is_some() && !self.has_stopped
    }

    pub(super) fn note_stop(&mut self) {
        self.has_stopped = self.answer.is_some();
    }

    /// Answers the operator.
    pub(super) fn note_start(&mut self) {
        self.has_stopped = false;
        if let Some(answer) = self.answer.take() {
            let _ = answer.send(Ok(()));
        }
    }
}
