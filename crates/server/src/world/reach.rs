//! Whether this node's gateway reaches the writer. The rules are in [`quorate_core::gateway`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_agent::Node;
use quorate_agent::features::symptoms::Reported;
use quorate_core::gateway::{CutOffWatch, Obstacle, OwnFacts};
use quorate_core::limits::{CUT_OFF_AFTER, WORD_FRESH};
use quorate_core::{Moment, NodeId};
use quorate_gateway::{BoxStream, View};
use quorate_link::{Kind, clock};

/// Pause before a failed connection to the writer is tried again.
const DIAL_AGAIN: Duration = Duration::from_millis(250);

pub(super) struct Reach {
    node: Arc<Node>,
    symptoms: Arc<Reported>,
    known: Mutex<Known>,
}

struct Known {
    watch: CutOffWatch,
    is_cut_off: bool,
    /// Whether a task tries to connect to the writer again.
    is_dialling: bool,
    /// The writer to which that task has failed to connect, too, and the error.
    failed_dials: Option<(NodeId, String)>,
    /// When a writer could last have answered a client, or else this node's start.
    served: Moment,
}

impl Reach {
    pub(super) fn new(node: Arc<Node>, symptoms: Arc<Reported>) -> Arc<Self> {
        let now = clock::now();
        let known = Known {
            watch: CutOffWatch::new(now),
            is_cut_off: false,
            is_dialling: false,
            failed_dials: None,
            served: now,
        };
        Arc::new(Self { node, symptoms, known: Mutex::new(known) })
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the gateway should send its clients to other nodes, as a sentence.
    pub(super) fn cut_off(&self) -> Option<String> {
        let (node, mut known) = (&self.node, self.known());
        let own = OwnFacts {
            consensus_stopped: node.parts.consensus.status().fault.is_some(),
            failed_dials: known.failed_dials.clone(),
        };
        let obstacle = node.with_view(|view| known.watch.look(view, &own));
        let was_cut_off = std::mem::replace(&mut known.is_cut_off, obstacle.is_some());
        drop(known);
        let why = obstacle.as_ref().map(|obstacle| obstacle.sentence(node.parts.me));
        match (&why, was_cut_off) {
            (Some(why), false) => tracing::warn!("the gateway sends its clients on: {why}"),
            (None, true) => tracing::info!("the gateway accepts clients again"),
            (Some(_), true) | (None, false) => {}
        }
        // A missing majority has a finding of its own.
        let is_own_fault = !matches!(obstacle, Some(Obstacle::NoMajority(_)));
        self.symptoms.set_gateway_closed(why.clone().filter(|_| is_own_fault));
        why.map(|why| format!("{why}."))
    }

    /// Notes whether the view's writer could answer now. Its last report may be old.
    pub(super) fn note(&self, view: &View) {
        let health = &self.node.parts.health;
        let answers = |writer: quorate_gateway::Writer| {
            let is_heard = health.silence_of(writer.node).is_some_and(|time| time < WORD_FRESH);
            let report = health.status_of(writer.node).and_then(|status| status.writer);
            match writer.here {
                true => health.lease_until().is_some_and(|end| end > clock::now()),
                false => is_heard && report.is_some_and(|report| report.leased),
            }
        };
        if view.follows.is_some() || view.writer.is_some_and(answers) {
            self.known().served = clock::now();
        }
    }

    /// Whether no writer has answered for longer than the gateway holds clients.
    pub(super) fn holds_in_vain(&self, view: &View) -> bool {
        let hold = Duration::from_millis(view.wanted.hold_ms).max(CUT_OFF_AFTER);
        clock::now().since(self.known().served) >= hold
    }

    /// Opens a stream to another node's gateway.
    pub(super) async fn dial(
        self: &Arc<Self>,
        to: NodeId,
        runtime: &tokio::runtime::Handle,
    ) -> Result<BoxStream, String> {
        let stream = self.node.parts.links.dial(to, Kind::Sql).await;
        if stream.is_err() {
            self.dial_failed(to, runtime);
        }
        stream.map(|it| Box::new(it) as BoxStream).map_err(|error| error.to_string())
    }

    /// After a failed connection to the writer, keeps trying in the background until one opens.
    /// Clients cannot find that out, once they are sent on.
    pub(super) fn dial_failed(self: &Arc<Self>, to: NodeId, runtime: &tokio::runtime::Handle) {
        if !self.is_writer(to) || std::mem::replace(&mut self.known().is_dialling, true) {
            return;
        }
        let (reach, _entered) = (Arc::clone(self), runtime.enter());
        quorate_tasks::spawn("writer-dial", async move {
            while reach.is_writer(to)
                && let Err(error) = reach.node.parts.links.dial(to, Kind::Sql).await
            {
                reach.known().failed_dials = Some((to, error.to_string()));
                reach.node.parts.health.idle.interrupt();
                tokio::time::sleep(DIAL_AGAIN).await;
            }
            let mut known = reach.known();
            known.failed_dials = None;
            known.is_dialling = false;
        });
    }

    fn is_writer(&self, node: NodeId) -> bool {
        self.node.parts.consensus.state().authority.writer == Some(node)
    }
}
