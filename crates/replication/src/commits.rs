//! The writer's side of fresh reads (R19): follows the commits of one term, grants floors, and finds
//! out how far the writer shows its commits. [`quorate_core::fresh`] explains the rule.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::fresh::{Ledger, Snapshot};
use quorate_core::replay::WalOrigins;
use quorate_core::{Lsn, Term};
use quorate_wal::CommitScanner;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{sleep, timeout};

use crate::gate::{Clock, Gate, Verdict};
use crate::{Aggregator, Journal, Level, limits};

/// How long a process's transaction is remembered. Its gateway asks within one round trip.
const RUNNING_KEPT: Duration = Duration::from_secs(2);

/// What the writer shows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shown {
    /// Every commit before this position is released and visible.
    pub visible: Lsn,
    /// Databases with a subscription that commits without waiting for standbys. The floor misses
    /// such commits.
    pub asynchronous: Arc<[String]>,
    /// No commit between this position and `visible` has changed a definition. It may lie
    /// beyond `visible`. `None`: the writer's node is too old to report it.
    pub catalog_changed: Option<Lsn>,
}

impl Shown {
    /// Whether fresh reads of this database need the writer.
    pub fn is_asynchronous(&self, database: &str) -> bool {
        self.asynchronous.iter().any(|name| name == database)
    }
}

/// The commits of one term.
pub struct Commits {
    term: Term,
    aggregator: Arc<Aggregator>,
    lease: (Arc<Gate>, Clock),
    journal: Arc<Journal>,
    /// `None` once a commit may have been missed.
    state: Mutex<Option<State>>,
    changed: Notify,
    /// Wakes [`Commits::confirm`].
    awaited: Notify,
    /// While writes are paced: when a process was last seen with a transaction ID.
    running: Mutex<HashMap<(i32, u32), Instant>>,
}

struct State {
    scanner: CommitScanner,
    ledger: Ledger,
    asynchronous: Arc<[String]>,
    /// Readers wait until `visible` is here.
    wanted: Lsn,
    /// No scanned commit after this position waits for its replay on standbys.
    replay_awaited: Lsn,
}

impl Commits {
    /// For the writer of a term, whose own WAL begins at `fork`.
    pub fn new(
        term: Term,
        (fork, segment_bytes): (Lsn, u64),
        aggregator: Arc<Aggregator>,
        lease: (Arc<Gate>, Clock),
    ) -> Arc<Self> {
        let (scanner, ledger) = (CommitScanner::new(fork, segment_bytes), Ledger::new(fork));
        let asynchronous = Arc::default();
        let state = State { scanner, ledger, asynchronous, wanted: fork, replay_awaited: fork };
        let state = Mutex::new(Some(state));
        let (changed, awaited) = (Notify::new(), Notify::new());
        let journal = Journal::new(term, fork);
        Arc::new(Self {
            term,
            aggregator,
            lease,
            journal,
            state,
            changed,
            awaited,
            running: Mutex::default(),
        })
    }

    /// The term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The commits that have changed definitions.
    pub fn journal(&self) -> Arc<Journal> {
        Arc::clone(&self.journal)
    }

    /// The floor for a read that arrived before this call, if it is known at once.
    pub fn floor_now(&self) -> Option<Lsn> {
        self.grant(self.released(Level::Write)?)
    }

    /// The same, but waits for the scanner: standbys may confirm WAL before it has read that WAL.
    pub async fn floor(&self) -> Option<Lsn> {
        let released = self.released(Level::Write)?;
        loop {
            let changed = self.changed();
            if self.lock().as_ref()?.ledger.floor(released).is_some() {
                return self.grant(released);
            }
            changed.await;
        }
    }

    fn grant(&self, released: Lsn) -> Option<Lsn> {
        let floor = self.lock().as_ref()?.ledger.floor(released)?;
        // The read's ceiling will be at the floor or beyond.
        self.want(floor);
        self.aggregator.hurry();
        // Without the lease, another writer may have acknowledged later commits (R13).
        let (gate, clock) = &self.lease;
        let has_lease = gate.check(self.term, clock()) == Verdict::Pass;
        #[cfg(feature = "sabotage")]
        let has_lease = has_lease || crate::sabotage::is("fresh-lease");
        has_lease.then_some(floor)
    }

    /// What the writer is known to show. `None` if that is unknown for the rest of the term.
    pub fn shown(&self) -> Option<Shown> {
        let state = self.lock();
        let State { ledger, asynchronous, .. } = state.as_ref()?;
        Some(Shown {
            visible: ledger.visible(),
            asynchronous: Arc::clone(asynchronous),
            catalog_changed: self.journal.end(),
        })
    }

    /// The origins of the WAL since the last call. `None` once the scan has ended.
    pub fn take_origins(&self) -> Option<WalOrigins> {
        self.lock().as_mut().map(|state| state.scanner.take_origins())
    }

    /// Notes that these processes run these transactions now.
    pub fn note_running(&self, transactions: &[(i32, u32)]) {
        let now = Instant::now();
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|_, seen| now - *seen < RUNNING_KEPT);
        running.extend(transactions.iter().map(|it| (*it, now)));
    }

    /// The WAL of transaction `xid`, or else of those that a process was seen to run `within` this
    /// time. `None` if there were none, or if the scan has ended.
    pub fn wal_bytes(&self, xid: Option<u32>, pid: i32, within: Duration) -> Option<u64> {
        let mut xids = Vec::from_iter(xid);
        if xids.is_empty() {
            let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
            let own = running.iter().filter(|((of, _), at)| *of == pid && at.elapsed() <= within);
            xids.extend(own.map(|((_, xid), _)| xid));
        }
        let state = self.lock();
        let scanner = &state.as_ref()?.scanner;
        xids.into_iter().map(|xid| scanner.bytes_of(xid)).reduce(u64::saturating_add)
    }

    /// Asks for snapshots until `visible` has reached this position.
    pub fn want(&self, position: Lsn) {
        if let Some(state) = self.lock().as_mut().filter(|state| state.wanted < position) {
            state.wanted = position;
            self.awaited.notify_one();
        }
    }

    /// Resolves at the first change of [`Commits::shown`] after this call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Confirms commits until dropped. `look` returns a snapshot of the writer, and the databases
    /// with asynchronous subscriptions in that same snapshot. So a reader that waits for a
    /// `CREATE SUBSCRIPTION` to be visible also learns of the subscription.
    pub async fn confirm<F>(&self, look: impl Fn() -> F)
    where
        F: Future<Output = Option<(Snapshot, Vec<String>)>>,
    {
        let mut in_vain = 0u32;
        loop {
            let _ = timeout(limits::SNAPSHOT_EVERY, self.is_awaited()).await;
            let Some(before) = self.confirmable(|_| true) else { continue };
            if let Some((snapshot, asynchronous)) = look().await {
                self.take(&snapshot, asynchronous);
            }
            let has_moved = self.shown().is_some_and(|shown| shown.visible > before);
            in_vain = if has_moved { 0 } else { in_vain.saturating_add(1) };
            if let Some(pauses @ 1..) = in_vain.checked_sub(limits::SNAPSHOTS_AT_ONCE - 1) {
                sleep((limits::SNAPSHOT_PAUSE * pauses).min(limits::SNAPSHOT_PAUSE_MAX)).await;
            }
        }
    }

    /// Waits until a snapshot could help a waiting reader.
    async fn is_awaited(&self) {
        let is_wanted = |state: &State| state.ledger.visible() < state.wanted;
        let mut released = self.aggregator.watch();
        loop {
            let changed = self.changed();
            if self.confirmable(is_wanted).is_some() {
                return;
            }
            // Without readers, commits do not wake this task.
            let has_readers = self.lock().as_ref().is_some_and(is_wanted);
            tokio::select! {
                () = self.awaited.notified() => {}
                () = changed, if has_readers => {}
                _ = released.changed(), if has_readers => {}
            }
        }
    }

    /// `visible`, if a snapshot may raise it and `condition` holds.
    fn confirmable(&self, condition: impl Fn(&State) -> bool) -> Option<Lsn> {
        let (durable, state) = (self.released(Level::Flush)?, self.lock());
        let state = state.as_ref().filter(|state| condition(state))?;
        state.ledger.needs_snapshot(durable).then(|| state.ledger.visible())
    }

    fn take(&self, snapshot: &Snapshot, asynchronous: Vec<String>) {
        let Some(durable) = self.released(Level::Flush) else { return };
        if let Some(state) = self.lock().as_mut() {
            state.ledger.confirm(snapshot, durable);
            #[cfg(feature = "sabotage")]
            if crate::sabotage::is("fresh-snapshot") {
                // Between them, these two snapshots show every transaction.
                state.ledger.confirm(&Snapshot::new(0, []), durable);
                state.ledger.confirm(&Snapshot::new(1 << 31, []), durable);
            }
            if *state.asynchronous != asynchronous {
                state.asynchronous = asynchronous.into();
            }
        }
        self.changed.notify_waiters();
    }

    /// Where the virtual standby must begin to stream, so that no commit is missed.
    pub(crate) fn next_position(&self) -> Option<Lsn> {
        self.lock().as_ref().map(|state| state.scanner.position())
    }

    /// Whether a commit at `remote_apply` may wait for a replay position beyond this one.
    pub(crate) fn awaits_replay_after(&self, position: Option<Lsn>) -> bool {
        self.lock().as_ref().is_none_or(|state| position < Some(state.replay_awaited))
    }

    /// Reads the next WAL.
    pub(crate) fn scan(&self, start: Lsn, bytes: &[u8]) {
        let problem = self.lock().as_mut().and_then(|state| {
            let State { scanner, ledger, replay_awaited, .. } = state;
            if let Err(invalid) = scanner.push(start, bytes, |commit| ledger.add(commit)) {
                return Some(invalid.to_string());
            }
            scanner.take_changes().into_iter().for_each(|change| self.journal.add(change));
            ledger.scanned_to(scanner.position());
            if scanner.awaits_replay() {
                *replay_awaited = scanner.position();
                self.aggregator.hurry();
            }
            ledger.is_overfull().then(|| "PostgreSQL has long confirmed no commits".to_owned())
        });
        match problem {
            Some(problem) => self.give_up(&problem),
            None => self.changed.notify_waiters(),
        }
    }

    /// Grants no more floors in this term.
    pub(crate) fn give_up(&self, why: &str) {
        if self.lock().take().is_some() {
            self.journal.close();
            tracing::warn!(
                why,
                "cannot follow the writer's commits: the writer answers all fresh reads until the \
                 next switchover"
            );
        }
        self.changed.notify_waiters();
    }

    fn released(&self, level: Level) -> Option<Lsn> {
        let quorum = self.aggregator.quorum();
        quorum.at(level).filter(|_| quorum.term == self.term)
    }

    fn lock(&self) -> MutexGuard<'_, Option<State>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Commits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Commits").field("term", &self.term).finish_non_exhaustive()
    }
}
