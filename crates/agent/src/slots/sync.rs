//! Carried slots: a standby's copies of the writer's logical slots, so that their consumers can
//! continue after a failover.
//!
//! The loop gathers facts, gets a plan from [`quorate_core::slots`], and performs its steps.
//!
//! Invariant: before this node creates a slot, and only if none has that name, it saves a note. It
//! deletes all notes before its data is rewound or copied. A slot without a note counts as a
//! leftover of an earlier term.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use notes::Notes;
use quorate_api::slots::Carriers;
use quorate_core::because::Because;
use quorate_core::document::Document;
use quorate_core::node::Server as ServerFact;
use quorate_core::slots::{
    Carried, CarryNote, CarryStage, CarryStep, CarryView, DiskLevel, Origin, Slot, SlotRecord,
    SlotsSummary, carries_nothing, plan,
};
use quorate_core::state::{Change, State};
use quorate_core::{Lsn, Moment, NodeId, Term};
use quorate_link::clock;
use quorate_postgres::{Decoder, Slots};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::database::Database;
use crate::limits::{
    CARRY_EVERY, CARRY_HEARD, CARRY_HELP_WAIT, CARRY_REST, CARRY_RETRY, SLOT_END_WAIT,
};
use crate::node::Node;

mod notes;

/// The slots that this node carries.
#[derive(Debug, Default)]
pub struct Carry {
    saved: Mutex<SavedNotes>,
    /// The state of each synchronized slot, for heartbeats.
    reported: Mutex<BTreeMap<String, Carried>>,
    /// The notes that say ready. Not in `saved`, because a hung disk can keep that locked.
    ready: AtomicU64,
}

#[derive(Debug, Default)]
struct SavedNotes {
    file: Option<PathBuf>,
    cluster: String,
    notes: Notes,
}

impl Carry {
    /// Reads the notes from disk.
    pub(crate) fn load(&self, node: &Node, database: &Database) {
        let mut saved = lock(&self.saved);
        let file = database.options.data_dir.with_extension("carried");
        // The replicated state is still empty on a node that has just joined.
        saved.cluster = node.parts.links.cluster_id();
        saved.notes = notes::read(&file, &saved.cluster);
        saved.file = Some(file);
        self.count_ready(&saved.notes);
    }

    /// The notes on slots that this node created.
    pub fn notes(&self) -> Notes {
        lock(&self.saved).notes.clone()
    }

    /// The state of each synchronized slot, as heartbeats report it.
    pub fn reported(&self) -> BTreeMap<String, Carried> {
        lock(&self.reported).clone()
    }

    /// How many slots were ready when this node last followed a writer.
    pub(crate) fn ready_slots(&self) -> u64 {
        self.ready.load(Ordering::Relaxed)
    }

    /// Deletes all notes. Call this before the data is rewound or copied: slots do not match it
    /// then.
    pub fn forget_all(&self) -> io::Result<()> {
        if lock(&self.saved).notes.is_empty() {
            return Ok(());
        }
        self.change(BTreeMap::clear)
    }

    fn change(&self, change: impl FnOnce(&mut Notes)) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        saved.change(change)?;
        self.count_ready(&saved.notes);
        Ok(())
    }

    fn count_ready(&self, notes: &Notes) {
        let ready = notes.values().filter(|note| note.ready).count();
        self.ready.store(ready as u64, Ordering::Relaxed);
    }
}

impl SavedNotes {
    fn change(&mut self, change: impl FnOnce(&mut Notes)) -> io::Result<()> {
        let mut notes = self.notes.clone();
        change(&mut notes);
        if let Some(file) = &self.file {
            notes::write(file, &self.cluster, &notes)?;
        }
        self.notes = notes;
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The writer's adopted slots, and the nodes that carry them.
pub fn carriers(node: &Node, document: &Document) -> BTreeMap<String, Carriers> {
    let state = node.parts.consensus.state();
    let writer_slots = match state.authority.writer == Some(node.parts.me) {
        true => node.slots.summary(state.authority.term),
        false => writer_slots(node, &state).unwrap_or_default(),
    };
    let mut all: BTreeMap<String, Carriers> = BTreeMap::new();
    for (name, peer) in heard(node) {
        for (slot, carried) in
            peer.filter(|_| Some(name) != state.authority.writer).into_iter().flatten()
        {
            if document.slots.contains_key(&slot) {
                let of = all.entry(slot.clone()).or_default();
                of.consumer = writer_slots.confirmed.get(&slot).copied();
                of.nodes.insert(name, carried);
            }
        }
    }
    all
}

/// The slots that each node carries, `None` if the node was not heard lately.
fn heard(node: &Node) -> impl Iterator<Item = (NodeId, Option<BTreeMap<String, Carried>>)> {
    let now = clock::now();
    node.parts.health.peers().into_iter().map(move |(name, peer)| {
        let lately = peer.heard.is_some_and(|at| now.since(at) < CARRY_HEARD);
        (name, peer.status.filter(|_| lately).map(|s| s.carries))
    })
}

/// On a writer that hands the lead over, and lets no consumer read any more: turns its slots into
/// carried ones. They are complete, so this node can be the writer again without new ones.
pub(crate) async fn keep_own_slots(
    node: &Node,
    database: &Database,
    state: &State,
) -> Result<(), String> {
    if state.slots.is_empty() {
        return Ok(());
    }
    let mut slots = database.admin.all_slots().await.map_err(|e| e.to_string())?.slots;
    slots.retain(|it| state.slots.get(&it.name).is_some_and(SlotRecord::is_whole));
    let term = state.authority.term;
    let note = |it: &Slot| {
        Some((it.name.clone(), CarryNote { term, origin: Origin::of(it)?, ready: true }))
    };
    let confirmed = slots.iter().filter_map(|it| Some((it.name.clone(), it.confirmed?))).collect();
    node.slots.remember_word(term, &SlotsSummary { confirmed, ..SlotsSummary::default() });
    let saved = node.carry.change(|notes| notes.extend(slots.iter().filter_map(note)));
    saved.map_err(|error| format!("cannot save the state of its slots: {error}"))
}

/// The writer's last summary of its slots. A summary from another term is ignored.
fn writer_slots(node: &Node, state: &State) -> Option<SlotsSummary> {
    if !state.lead.leads() {
        return node.following.leaders_slots(state);
    }
    let writer = state.authority.writer?;
    let status = node.parts.health.status_of(writer)?.writer?;
    (status.term == state.authority.term).then_some(status.slots)
}

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>, database: Arc<Database>) {
    let mut carrier = Carrier {
        node,
        database,
        making: None,
        failed: BTreeMap::new(),
        rests: BTreeMap::new(),
        decoders: BTreeMap::new(),
    };
    loop {
        carrier.tick().await;
        tokio::time::sleep(CARRY_EVERY).await;
    }
}

/// A slot that is being created.
struct Making {
    name: String,
    task: JoinHandle<Result<Lsn, quorate_postgres::Error>>,
}

impl Drop for Making {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The state of the loop.
struct Carrier {
    node: Arc<Node>,
    database: Arc<Database>,
    making: Option<Making>,
    /// Slots that could not be created: when to try again, and why it failed.
    failed: BTreeMap<String, (Moment, String)>,
    /// When to advance each slot again.
    rests: BTreeMap<String, Moment>,
    /// By database. Empty unless this node follows the writer.
    decoders: BTreeMap<String, Decoder>,
}

impl Carrier {
    async fn tick(&mut self) {
        let state = self.node.parts.consensus.state();
        let writes = match self.database.fact() {
            ServerFact::Standby => false,
            ServerFact::Writer(_) => true,
            ServerFact::Down | ServerFact::Starting | ServerFact::Hung => {
                return self.stop_following();
            }
        };
        let follows = !writes && *self.node.follows.borrow() == Some(state.authority.term);
        if !follows {
            self.stop_following();
        }
        if !writes && !follows {
            return;
        }
        if follows {
            // Before the slots are read below: a new one is among them.
            self.take_made().await;
        } else {
            self.help(&state).await;
        }
        let Ok(seen) = self.database.admin.all_slots().await else { return };
        let (steps, carried) = self.plan(&state, &seen, follows);
        if self
            .making
            .as_ref()
            .is_some_and(|m| carried.get(&m.name).is_none_or(|c| c.stage != CarryStage::Making))
        {
            self.making = None;
        }
        *lock(&self.node.carry.reported) = carried;
        for step in steps {
            self.perform(&state, step).await;
        }
    }

    /// Ends the work that only a standby of the writer does.
    fn stop_following(&mut self) {
        self.making = None;
        self.decoders.clear();
        lock(&self.node.carry.reported).clear();
    }

    fn plan(
        &mut self,
        state: &State,
        seen: &Slots,
        follows: bool,
    ) -> (Vec<CarryStep>, BTreeMap<String, Carried>) {
        let now = clock::now();
        self.failed.retain(|_, (until, _)| *until > now);
        let failed = self.failed.iter().map(|(name, (_, why))| (name.clone(), why.clone()));
        let document = state.document();
        let me = self.node.parts.me;
        let writer_slots = writer_slots(&self.node, state).filter(|_| follows);
        if let Some(word) = &writer_slots {
            // After a failover, a slot beyond the remembered position would count as a gap.
            self.node.slots.remember_word(state.authority.term, word);
        }
        let disk = self.node.slots.disk().map_or(DiskLevel::Fine, |d| d.level);
        plan(&CarryView {
            me,
            authority: &state.authority,
            specs: &document.slots,
            records: &state.slots,
            word: writer_slots.as_ref(),
            slots: &seen.slots,
            notes: &self.node.carry.notes(),
            making: self.making.as_ref().map(|m| m.name.as_str()),
            failed: &failed.collect(),
            refusal: carries_nothing(&document, me, self.database.options.install.major()),
            full: disk == DiskLevel::Full,
            replayed: seen.end,
        })
    }

    async fn perform(&mut self, state: &State, step: CarryStep) {
        match step {
            CarryStep::Make { name, origin } => self.make(state.authority.term, name, origin),
            CarryStep::Ready { name } => {
                if self.note_ready(&name, true) {
                    tracing::info!(
                        slot = name,
                        "a synchronized slot on this standby is ready for a failover"
                    );
                }
            }
            CarryStep::Unready { name } => {
                tracing::info!(
                    slot = name,
                    "a synchronized slot on this standby is no longer ready for a failover"
                );
                self.note_ready(&name, false);
            }
            CarryStep::Advance { name, database, to } => {
                self.advance(state.authority.term, (&name, &database), to).await;
            }
            CarryStep::Drop { name, anew, because } => self.end(name, anew, because).await,
            CarryStep::Forget { name } => {
                self.note(|notes| notes.remove(&name));
            }
        }
    }

    fn note_ready(&self, name: &str, ready: bool) -> bool {
        self.note(|notes| {
            if let Some(note) = notes.get_mut(name) {
                note.ready = ready;
            }
        })
    }

    fn note<T>(&self, change: impl FnOnce(&mut Notes) -> T) -> bool {
        let done = self.node.carry.change(|notes| drop(change(notes)));
        if let Err(e) = &done {
            tracing::warn!(
                error = %e,
                "cannot save the state of this standby's synchronized slots"
            );
        }
        done.is_ok()
    }

    fn make(&mut self, term: Term, name: String, origin: Origin) {
        let note = CarryNote { term, origin: origin.clone(), ready: false };
        if !self.note(|notes| notes.insert(name.clone(), note)) {
            return;
        }
        let decoder = self.database.admin.decoder(&origin.database);
        let slot = name.clone();
        let task = tokio::spawn(async move { decoder.make(&slot, &origin).await });
        let carried = Carried { stage: CarryStage::Making, at: None, why: String::new() };
        lock(&self.node.carry.reported).insert(name.clone(), carried);
        self.making = Some(Making { name, task });
    }

    /// Handles the result once a slot has been created.
    async fn take_made(&mut self) {
        let Some(mut making) = self.making.take() else { return };
        if !making.task.is_finished() {
            self.making = Some(making);
            return;
        }
        match (&mut making.task).await {
            Ok(Ok(from)) => tracing::info!(slot = making.name, %from, "created a logical slot"),
            Ok(Err(e)) => self.fail(&making.name, &e),
            Err(_) => {}
        }
    }

    fn fail(&mut self, name: &str, error: &quorate_postgres::Error) {
        let mut why = error.to_string();
        let mut source = std::error::Error::source(error);
        while let Some(cause) = source {
            why += &format!(": {cause}");
            source = cause.source();
        }
        tracing::info!(slot = name, why, "cannot synchronize a slot on this standby, trying again");
        self.failed.insert(name.to_owned(), (clock::now() + CARRY_RETRY, why));
    }

    async fn advance(&mut self, term: Term, (name, database): (&str, &str), to: Lsn) {
        let began = clock::now();
        if self.rests.get(name).is_some_and(|until| began < *until) {
            return;
        }
        let admin = &self.database.admin;
        let decoder =
            self.decoders.entry(database.to_owned()).or_insert_with(|| admin.decoder(database));
        let mut follows = self.node.follows.subscribe();
        tokio::select! {
            // After a failover, the slot must be free for its consumer.
            _ = follows.wait_for(|now| *now != Some(term)) => {}
            moved = decoder.advance(name, to) => if let Err(e) = moved {
                tracing::debug!(slot = name, error = %e, "cannot advance a synchronized slot");
            },
        }
        // Each time, PostgreSQL reads all WAL since the start of the oldest transaction. The pause
        // limits this load.
        let took = clock::now().since(began);
        self.rests.insert(name.to_owned(), clock::now() + took * CARRY_REST);
    }

    async fn end(&mut self, name: String, anew: bool, because: Because) {
        let ended = timeout(SLOT_END_WAIT, self.database.admin.end_slot(&name)).await;
        match ended {
            Ok(Ok(_)) => {}
            Ok(Err(e)) => return self.fail(&name, &e),
            Err(_) => {
                return tracing::info!(slot = name, "dropping a slot takes too long, trying again");
            }
        }
        tracing::info!(rule = because.rule, "{}", because.sentence);
        let carried = self.node.carry.notes().contains_key(&name);
        self.note(|notes| notes.remove(&name));
        if anew {
            if carried {
                // The same cause could invalidate a new slot at once.
                let until = clock::now() + CARRY_RETRY;
                self.failed.insert(name, (until, because.sentence.clone()));
            }
            let me = self.node.parts.me;
            let text = format!("{me}: {}", because.sentence);
            let because = Because::new(&because.rule, text);
            let kind = "slot-anew".to_owned();
            if let Err(e) = self.node.propose(Change::Note { kind, because }).await {
                tracing::debug!(error = %e, "cannot record an event about a slot");
            }
        }
    }

    /// On the writer: while a standby creates a slot, writes the list of running transactions to
    /// the WAL. The standby waits for this record.
    async fn help(&self, state: &State) {
        if self.node.parts.gate.term() != Some(state.authority.term) {
            return;
        }
        let makes = |carried: BTreeMap<String, Carried>| {
            carried.values().any(|c| c.stage == CarryStage::Making)
        };
        let me = self.node.parts.me;
        let wanted = heard(&self.node)
            .any(|(name, carried)| name != me && carried.is_some_and(makes))
            || self.node.following.is_making_slots(state);
        if wanted
            && let Ok(Err(e)) = timeout(CARRY_HELP_WAIT, self.database.admin.log_running()).await
        {
            tracing::debug!(error = %e, "cannot write the running transactions to the WAL");
        }
    }
}
