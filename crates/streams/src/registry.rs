//! The streams of this node: runs them while it is the writer, and reports their state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::features::slots::Slots;
use quorate_agent::node::records::{Job, RecordWork, keep_running};
use quorate_agent::{Database, Node};
use quorate_api::slots::SlotsReport;
use quorate_api::streams::{StreamReport, StreamState};
use quorate_core::Term;
use quorate_core::streams::{Stage, Stream, Table};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::limits::{LOOK, OPEN_WAIT, PROBLEM_GRACE, SEAT_WAIT};
use crate::{Error, Feed, keeper};

/// The feeds of this node, by their streams' names.
pub struct Feeds {
    node: Arc<Node>,
    slots: Arc<Slots>,
    running: watch::Sender<BTreeMap<String, Arc<Feed>>>,
}

impl Feeds {
    /// None runs yet.
    pub fn new(node: Arc<Node>, slots: Arc<Slots>) -> Arc<Self> {
        Arc::new(Self { node, slots, running: watch::Sender::default() })
    }

    /// Runs until the process ends. `deliver` runs beside each feed, for its webhook.
    pub async fn run<F: Future<Output = ()> + Send + 'static>(
        self: Arc<Self>,
        deliver: fn(Arc<Feed>) -> F,
    ) {
        let Some(database) = self.node.parts.database.clone() else { return };
        let node = Arc::clone(&self.node);
        quorate_tasks::spawn(
            "stream-slots",
            sweep(Arc::clone(&node), Arc::clone(&self.slots), Arc::clone(&database)),
        );
        keep_running(node, FeedWork { feeds: self, database, deliver }, Arc::default()).await;
    }

    /// The feed of a stream's present generation.
    ///
    /// # Errors
    /// [`Error::Unknown`], or [`Error::Unavailable`] if this node is not the writer.
    pub async fn get(&self, name: &str) -> Result<Arc<Feed>, Error> {
        if !self.node.parts.consensus.state().streams.contains_key(name) {
            return Err(Error::Unknown(name.to_owned()));
        }
        let mut running = self.running.subscribe();
        let found = running.wait_for(|all| all.get(name).is_some_and(|it| it.record().is_ok()));
        let found = timeout(SEAT_WAIT, found).await.ok().and_then(Result::ok);
        found.and_then(|all| all.get(name).cloned()).ok_or_else(Error::no_writer)
    }

    /// The state of each stream. None unless this node is the writer.
    pub fn reports(&self) -> Vec<StreamReport> {
        let state = self.node.parts.consensus.state();
        if state.streams.is_empty() || state.authority.writer != Some(self.node.parts.me) {
            return Vec::new();
        }
        let slots = self.slots.report();
        let running = self.running.borrow().clone();
        let each = state.streams.values().map(|stream| {
            let mut report = of_record(stream, &slots);
            if let Some(feed) = running.get(&stream.name) {
                add_work(&mut report, feed);
            }
            report
        });
        each.collect()
    }
}

struct FeedWork<F> {
    feeds: Arc<Feeds>,
    database: Arc<Database>,
    deliver: fn(Arc<Feed>) -> F,
}

/// Shows a feed to consumers until it is dropped.
struct Listed<'a>(&'a Feeds, &'a str);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.running.send_modify(|all| drop(all.remove(self.1)));
    }
}

impl<F: Future<Output = ()> + Send + 'static> RecordWork for FeedWork<F> {
    type Key = String;
    /// A feed ends by itself with its stream's generation.
    type Plan = Term;
    type Memory = ();
    const RETRY: Duration = LOOK;

    fn plans(&self) -> BTreeMap<String, Term> {
        let node = &self.feeds.node;
        let state = node.parts.consensus.state();
        let Some(term) = node.serves(&state) else { return BTreeMap::new() };
        state.streams.keys().map(|name| (name.clone(), term)).collect()
    }

    async fn attempt(
        &self,
        name: &String,
        term: &Term,
        _: &Job<()>,
    ) -> Result<(), quorate_sql::Error> {
        let node = Arc::clone(&self.feeds.node);
        let Some(stream) = node.parts.consensus.state().streams.get(name).cloned() else {
            return Ok(());
        };
        let slots = Arc::clone(&self.feeds.slots);
        let feed = Arc::new(Feed::new(node, slots, Arc::clone(&self.database), *term, stream));
        self.feeds.running.send_modify(|all| drop(all.insert(name.clone(), Arc::clone(&feed))));
        let _listed = Listed(&self.feeds, name);
        let delivery = Box::pin((self.deliver)(Arc::clone(&feed)));
        let work = async {
            tokio::join!(keeper::keep(&feed), keeper::follow_confirmations(&feed), delivery)
        };
        tokio::select! {
            () = feed.over() => {}
            _ = Box::pin(work) => {}
        }
        Ok(())
    }
}

fn of_record(stream: &Stream, slots: &SlotsReport) -> StreamReport {
    let slot = stream.slot();
    let standing = slots.slots.iter().find(|it| it.slot.name == slot && stream.has_slot());
    let budget = standing.and_then(|it| it.spec.as_ref()).unwrap_or(&stream.budget);
    let (state, gap) = match &stream.stage {
        Stage::Preparing(_) => (StreamState::Preparing, None),
        Stage::Open { .. } => (StreamState::Idle, None),
        Stage::Gap(gap) => (StreamState::Gap, Some(gap.clone())),
        Stage::Dropping => (StreamState::Dropping, None),
    };
    StreamReport {
        name: stream.name.clone(),
        database: stream.database.clone(),
        tables: stream.tables.iter().map(Table::label).collect(),
        owner: budget.owner.clone(),
        has_webhook: stream.webhook.is_some(),
        state,
        step: None,
        problem: None,
        gap,
        missing: Vec::new(),
        lag_bytes: standing.and_then(|it| it.slot.confirmed).map(|at| slots.end.bytes_since(at)),
        lag_ms: standing.and_then(|it| it.lag_ms),
        max_bytes: budget.max_bytes,
        continues_on: slots.carried.get(&slot).into_iter().flat_map(|it| it.ready()).collect(),
        slot: stream.has_slot().then_some(slot),
        parked: 0,
    }
}

fn add_work(report: &mut StreamReport, feed: &Feed) {
    let board = feed.board();
    if report.state == StreamState::Idle && board.is_read {
        report.state =
            if board.has_snapshot { StreamState::Snapshot } else { StreamState::Streaming };
    }
    let lasting = board
        .upkeep
        .iter()
        .chain(board.delivery.iter().filter(|_| report.slot.is_some()))
        .find(|(since, _)| since.elapsed() >= PROBLEM_GRACE);
    let unreadable = board.is_unreadable.then(|| Error::Unreadable.to_string());
    let stuck = board.stuck.as_ref().filter(|_| report.slot.is_some());
    let stuck = stuck.map(|(_, error)| error.to_string());
    report.problem = unreadable.or(stuck).or(lasting.map(|(_, text)| text.clone()));
    report.step = board.step.clone();
    report.parked = board.parked;
    report.missing = feed.catalog.missing();
}

/// Drops the slots of ended generations, which a former writer would keep with all their WAL.
async fn sweep(node: Arc<Node>, slots: Arc<Slots>, database: Arc<Database>) {
    loop {
        sleep(LOOK).await;
        let state = node.parts.consensus.state();
        for standing in slots.report().slots {
            let name = &standing.slot.name;
            if state.is_ended_stream_slot(name) {
                let is_dropped = matches!(
                    timeout(OPEN_WAIT, Box::pin(database.admin.end_slot(name))).await,
                    Ok(Ok(_))
                );
                tracing::debug!(slot = name, is_dropped, "a stream no longer needs its slot");
            }
        }
    }
}
