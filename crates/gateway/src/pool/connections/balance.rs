//! Moves a pool's size to the threads whose clients wait, as [`Quotas`] decides.
//!
//! A connection belongs to its thread, so one thread closes an idle connection and the other opens
//! a new one. While no client waits, nothing here runs or takes a lock.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::NodeId;
use tokio::sync::Notify;

use super::Pool;
use crate::limits;
use crate::pool::account::Spec;
use crate::pool::quota::Quotas;
use crate::pool::sequence_values::Kept;
use crate::pool::server::Server;
use crate::pool::thread_share::Share;

/// An account's pools, as all threads see them.
#[derive(Default)]
pub(crate) struct SharedPools(Mutex<BTreeMap<NodeId, Arc<SharedPool>>>);

struct SharedPool {
    quotas: Mutex<Quotas>,
    /// Wakes the pool's task on each thread.
    wakeups: Mutex<BTreeMap<usize, Arc<Notify>>>,
}

/// One thread's part in a pool.
pub(super) struct Member {
    shared: Arc<SharedPool>,
    thread: usize,
    wakeup: Arc<Notify>,
    /// The size of the whole pool.
    total: Cell<usize>,
    /// [`Quotas::must_yield`] held at the last look.
    may_yield: Cell<bool>,
}

impl SharedPools {
    /// A thread's pool for a server. It has no size until it is resized.
    pub(crate) fn join(&self, node: NodeId, Share { index, threads }: Share) -> Rc<Pool> {
        let new = || {
            let quotas = Mutex::new(Quotas::new(threads as usize));
            Arc::new(SharedPool { quotas, wakeups: Mutex::default() })
        };
        let member = Member {
            shared: Arc::clone(lock(&self.0).entry(node).or_insert_with(new)),
            thread: index as usize,
            wakeup: Arc::default(),
            total: Cell::new(0),
            may_yield: Cell::new(false),
        };
        let wakeup = Arc::clone(&member.wakeup);
        lock(&member.shared.wakeups).insert(member.thread, Arc::clone(&wakeup));
        let pool = Rc::new(Pool { node, member: Some(member), ..Pool::default() });
        tokio::task::spawn_local(run(Rc::downgrade(&pool), wakeup));
        pool
    }
}

/// Balances a pool while clients of any thread wait for it. Ends with the pool.
async fn run(pool: Weak<Pool>, wakeup: Arc<Notify>) {
    let mut last_use = None;
    loop {
        let Some(is_awaited) = pool.upgrade().map(|pool| pool.balance(last_use)) else { return };
        if is_awaited {
            last_use = pool.upgrade().and_then(|pool| pool.last_use());
            tokio::time::sleep(limits::BALANCE_INTERVAL).await;
        } else {
            last_use = None;
            wakeup.notified().await;
        }
    }
}

impl Member {
    /// Begins to balance, because a client waits.
    pub(super) fn wake(&self) {
        self.wakeup.notify_one();
    }

    /// The thread's new size, if these settings change that of the whole pool.
    pub(super) fn resize(&self, spec: &Spec) -> Option<usize> {
        (self.total.replace(spec.total) != spec.total)
            .then(|| self.quotas().reset(self.thread, spec.size, spec.total))
    }

    fn quotas(&self) -> MutexGuard<'_, Quotas> {
        lock(&self.shared.quotas)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.quotas().reset(self.thread, 0, self.total.get());
        self.wake();
    }
}

impl Pool {
    /// Reports the thread's demand, and applies its new quota. Idle connections without a use after
    /// `last_use` may close. Returns whether clients of any thread wait.
    fn balance(&self, last_use: Option<u64>) -> bool {
        let Some(member) = &self.member else { return false };
        let is_spare = |server: &Server| {
            Some(server.used) <= last_use && !matches!(server.kept, Kept::Held(_))
        };
        let spare = self.idle.borrow().iter().filter(|server| is_spare(server)).count();
        // A larger quota does not help if the server is full.
        let waiting = if self.full_until.get().is_none() { self.counts().2 } else { 0 };
        let demand = self.counted().saturating_sub(spare) + waiting;

        let mut quotas = member.quotas();
        let had_shortfall = quotas.has_shortfall();
        let size = quotas.update(member.thread, demand, member.total.get());
        member.may_yield.set(quotas.must_yield(member.thread, member.total.get()));
        let has_shortfall = quotas.has_shortfall();
        drop(quotas);

        if has_shortfall && !had_shortfall {
            lock(&member.shared.wakeups).values().for_each(|wakeup| wakeup.notify_one());
        }
        for _ in self.size.replace(size)..size {
            self.next(None);
        }
        self.retire_surplus(is_spare);
        has_shortfall || self.is_awaited()
    }

    /// When the newest idle connection was used.
    fn last_use(&self) -> Option<u64> {
        self.idle.borrow().iter().map(|server| server.used).max()
    }

    /// Whether the next free connection must close for another thread.
    #[inline]
    pub(super) fn must_yield(&self) -> bool {
        let member = self.member.as_ref().filter(|member| member.may_yield.get());
        member.is_some_and(|member| member.quotas().must_yield(member.thread, member.total.get()))
    }

    /// Gives the place of a closed connection to such a thread.
    pub(super) fn yield_place(&self) {
        if let Some(member) = &self.member
            && self.counted() < self.size.get()
            && self.must_yield()
        {
            member.may_yield.set(false);
            self.size.set(member.quotas().after_yield(member.thread));
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
