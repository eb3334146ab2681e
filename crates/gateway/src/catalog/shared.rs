//! One catalog for each database, shared by all roles and threads of a gateway, and how far it is up
//! to date.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use quorate_core::Term;
use quorate_core::gateway::Gateway;
use quorate_replication::{DefinitionChange, Journal};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Catalog;
use super::graph::Graph;
use crate::world::Token;

/// The catalogs by the names of their databases. Each lives as long as an account uses it.
#[derive(Default)]
pub(crate) struct Catalogs(Mutex<HashMap<Box<str>, Weak<SharedCatalog>>>);

#[derive(Default)]
pub(crate) struct SharedCatalog {
    state: Mutex<State>,
    /// Counts the calls of [`SharedCatalog::change`], so that threads need no lock to notice one.
    changes: AtomicU64,
    pub(crate) news: Notify,
    /// The one read that is under way holds this.
    pub(crate) graph: Arc<tokio::sync::Mutex<Graph>>,
    /// A client has set `temp_buffers`.
    pub(crate) sets_temp_buffers: AtomicBool,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) catalog: Arc<Catalog>,
    /// Counts changes of the catalog, and of the columns of relations.
    pub(crate) generation: u64,
    pub(crate) last: Option<LastRead>,
    /// The database's OID, by the newest connection to the writer.
    pub(crate) database: Option<u32>,
    /// Reads have numbers: the last that has begun, and the last that has succeeded.
    pub(crate) begun: u64,
    pub(crate) finished: u64,
    /// The first read that sees all DDL of this gateway's clients which no journal shows.
    pub(crate) needed: u64,
    /// When the last read began, and whether it is a long one.
    pub(crate) began: Option<(Instant, bool)>,
    /// Only a client that waits causes a read before this time.
    pub(crate) pauses_until: Option<Instant>,
    /// When the last read failed, if it did, and when the server last refused a connection for one.
    pub(crate) failed: Option<Instant>,
    pub(crate) refused: Option<Instant>,
    /// The login for a read is blocked, and another one would be, too.
    pub(crate) is_login_blocked: bool,
}

/// What the last read has covered.
#[derive(Clone)]
pub(crate) struct LastRead {
    pub(crate) at: Instant,
    /// The same for all objects.
    pub(crate) scanned: Instant,
    pub(crate) database: u32,
    /// It has all changes up to this position of the journal.
    pub(crate) complete: Option<Token>,
    /// It has none beyond this one.
    pub(crate) ceiling: Option<Token>,
    /// The oldest transaction whose changes it may lack.
    pub(crate) xmin: u64,
    /// `None` if a replica has answered.
    pub(crate) term: Option<Term>,
    /// The last term after which OIDs and transaction IDs may repeat.
    pub(crate) last_loss: Option<Term>,
    pub(crate) wanted: Arc<Gateway>,
}

impl Catalogs {
    pub(crate) fn of(&self, database: &str) -> Arc<SharedCatalog> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = all.get(database).and_then(Weak::upgrade) {
            return known;
        }
        all.retain(|_, catalog| catalog.strong_count() > 0);
        let new = Arc::default();
        all.insert(database.into(), Arc::downgrade(&new));
        new
    }
}

impl SharedCatalog {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a change that all threads must notice.
    pub(crate) fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        self.changes.fetch_add(1, Ordering::Release);
        drop(state);
        self.news.notify_waiters();
    }

    #[inline]
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Makes the catalog outdated until another read has begun and succeeded.
    pub(crate) fn outdate(&self) {
        self.change(|state| state.needed = state.begun + 1);
    }

    /// When the read that is under way began, and whether it is a long one.
    pub(crate) fn reading(&self) -> Option<(Instant, bool)> {
        // Its guard has the second reference.
        self.state().began.filter(|_| Arc::strong_count(&self.graph) > 1)
    }
}

impl State {
    /// The last read, unless another database has got the name since.
    pub(crate) fn last(&mut self) -> Option<&mut LastRead> {
        self.last.as_mut().filter(|last| self.database.is_none_or(|oid| oid == last.database))
    }

    /// Whether the catalog has all changes up to this position of the journal. Without a position, only
    /// DDL through this gateway counts.
    pub(super) fn has(&mut self, position: Option<Token>, journal: Option<&Journal>) -> bool {
        let lacks_own_ddl = self.finished < self.needed;
        let Some(last) = self.last().filter(|_| !lacks_own_ddl) else { return false };
        if let Some((complete, journal)) = last.complete.as_mut().zip(journal)
            && complete.term == journal.term()
            && let (begin, changes) = journal.since(complete.lsn)
            && begin == complete.lsn
        {
            let elsewhere = changes.iter().take_while(|it| !is_of(it, last.database));
            complete.lsn = elsewhere.last().map_or(begin, |change| change.end);
        }
        position <= last.complete || crate::is_sabotaged("reach-ddl")
    }
}

/// Whether a change may belong to this database.
pub(crate) fn is_of(change: &DefinitionChange, database: u32) -> bool {
    change.database == database || change.database == 0
}
