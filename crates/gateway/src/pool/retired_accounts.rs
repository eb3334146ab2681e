//! Counts which threads have an account, and keeps the counters of threads that dropped it. So the
//! sums of an account never go down while any thread has it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::catalog::shared::Catalogs;
use crate::limits;
use crate::metrics::counters::{AccountMetrics, Metrics, OTHERS};
use crate::pool::account::Account;
use crate::pool::account_metrics;
use crate::pool::accounts::AccountName;
use crate::pool::connections::SharedPools;

#[derive(Default)]
pub(crate) struct Census {
    known: Mutex<Known>,
    pub(crate) catalogs: Catalogs,
}

#[derive(Default)]
struct Known {
    accounts: BTreeMap<AccountName, Had>,
    /// Counters of accounts that no thread has any more, by database.
    gone: BTreeMap<Box<str>, AccountMetrics>,
    /// The accounts that have series of their own. Each keeps them for as long as it exists.
    listed: BTreeSet<AccountName>,
    /// The sum of all others that no thread has any more.
    unlisted: Option<AccountMetrics>,
    /// Readers that are adding up the counters of all threads.
    readers: usize,
}

#[derive(Default)]
struct Had {
    threads: usize,
    pools: Arc<SharedPools>,
    /// Counters of threads that dropped the account.
    left: Option<AccountMetrics>,
}

impl Census {
    /// Records that another thread has this account. Returns the pools that these threads share.
    pub(crate) fn add(&self, name: AccountName) -> Arc<SharedPools> {
        let mut known = self.known();
        if !known.accounts.contains_key(&name) && known.listed.len() < limits::ACCOUNTS_LISTED_MAX {
            known.listed.insert(name.clone());
        }
        let had = known.accounts.entry(name).or_default();
        had.threads += 1;
        Arc::clone(&had.pools)
    }

    /// Asks to drop an account from a thread. False while counters are being read: those of this
    /// account would be counted twice or not at all.
    pub(crate) fn remove(&self, account: &Account) -> bool {
        let mut known = self.known();
        if known.readers > 0 {
            return false;
        }
        let name = (account.database.clone(), account.user.clone());
        let Some(had) = known.accounts.get_mut(&name) else { return true };
        had.threads -= 1;
        let mut counted = account_metrics::account(account, 0);
        // The thread no longer pauses it or has pools for it.
        counted.paused = false;
        counted.pools.values_mut().for_each(|pool| pool.size = 0);
        if had.threads > 0 {
            match &mut had.left {
                Some(left) => left.add(counted),
                None => had.left = Some(counted),
            }
            return true;
        }
        let left = known.accounts.remove(&name).and_then(|had| had.left);
        left.into_iter().for_each(|left| counted.add(left));
        if !known.listed.remove(&name) {
            counted.add_to_others(&mut known.unlisted);
        }
        if known.gone.len() >= limits::ACCOUNTS_KEPT && !known.gone.contains_key(&name.0) {
            OTHERS.clone_into(&mut counted.database);
        }
        // Logins that failed do not count: clients could invent any number of databases.
        if counted.counters.get("logins").is_some_and(|n| *n > 0) {
            match known.gone.entry(counted.database.as_str().into()) {
                Entry::Occupied(mut gone) => gone.get_mut().add(counted),
                Entry::Vacant(place) => drop(place.insert(counted)),
            }
        }
        true
    }

    /// Keeps every thread from dropping accounts until the returned value is dropped.
    pub(crate) fn read(&self) -> Reading<'_> {
        self.known().readers += 1;
        Reading(self)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counters of all threads are being read.
pub(crate) struct Reading<'a>(&'a Census);

impl Reading<'_> {
    /// Counters of threads that dropped an account which others still have.
    pub(crate) fn left(&self) -> Vec<AccountMetrics> {
        self.0.known().accounts.values().filter_map(|had| had.left.clone()).collect()
    }

    /// Adds all that the threads do not know.
    pub(crate) fn complete(&self, metrics: &mut Metrics) {
        metrics.add(self.left());
        let known = self.0.known();
        metrics.gone = known.gone.values().cloned().collect();
        metrics.unlisted.clone_from(&known.unlisted);
        for account in &mut metrics.accounts {
            let name = (account.database.as_str().into(), account.user.as_str().into());
            account.is_unlisted = !known.listed.contains(&name);
        }
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.known().readers -= 1;
    }
}
