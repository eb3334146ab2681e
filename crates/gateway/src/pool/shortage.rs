//! Pools that lack server connections, for the node's findings.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};

use quorate_core::NodeId;

use crate::limits;
use crate::pool::account::Account;

/// A pool that lacks server connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The pool's database.
    pub database: String,
    /// Its role.
    pub user: String,
    /// The node of its server.
    pub node: NodeId,
    /// Whether PostgreSQL has recently rejected a connection. Otherwise the pool's size is the limit.
    pub is_server_full: bool,
    /// Clients that wait for a connection.
    pub waiting: usize,
    /// Connections that pinned clients keep beside the pool's size.
    pub pinned: usize,
}

/// When a pool last ran short, by the worker's clock.
#[derive(Default)]
pub(crate) struct Short {
    /// PostgreSQL had no room for a connection.
    pub(crate) rejected: Cell<Option<u64>>,
    /// A client gave up waiting.
    pub(crate) expired: Cell<Option<u64>>,
}

/// The last report of each thread.
#[derive(Default)]
pub(crate) struct Shortages(Mutex<BTreeMap<u32, Vec<Shortage>>>);

impl Shortages {
    /// Replaces a thread's report.
    pub(crate) fn update(&self, thread: u32, accounts: &[Rc<Account>], now: u64) {
        let is_recent = |at: Option<u64>| at.is_some_and(|at| now < at + limits::SHORTAGE_KEPT_MS);
        let mut found = Vec::new();
        for account in accounts {
            for pool in account.pools() {
                let is_server_full = is_recent(pool.short.rejected.get());
                let waits_long = pool.longest_wait_ms(now) >= limits::SHORTAGE_WAIT_MS;
                if is_server_full || waits_long || is_recent(pool.short.expired.get()) {
                    found.push(Shortage {
                        database: account.database.to_string(),
                        user: account.user.to_string(),
                        node: pool.node,
                        is_server_full,
                        waiting: pool.counts().2,
                        pinned: pool.apart(),
                    });
                }
            }
        }
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(thread, found);
    }

    /// One for each pool, summed over the threads.
    pub(crate) fn all(&self) -> Vec<Shortage> {
        let mut all = BTreeMap::new();
        for one in self.0.lock().unwrap_or_else(PoisonError::into_inner).values().flatten() {
            let add = |sum: &mut Shortage| {
                sum.is_server_full |= one.is_server_full;
                sum.waiting += one.waiting;
                sum.pinned += one.pinned;
            };
            let pool = (one.database.clone(), one.user.clone(), one.node);
            all.entry(pool).and_modify(add).or_insert_with(|| one.clone());
        }
        all.into_values().collect()
    }
}
