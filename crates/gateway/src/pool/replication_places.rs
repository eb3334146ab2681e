//! Limits an account's replication connections, which belong to no pool.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::limits;
use crate::pool::account::Account;
use crate::pool::accounts::AccountName;

/// The database of physical connections, in access rules and in the console.
pub(crate) const DATABASE: &str = "replication";

/// Replication connections by account, of all threads of a gateway.
#[derive(Debug, Default)]
pub(crate) struct Places(Mutex<HashMap<AccountName, usize>>);

/// A place among an account's replication connections.
pub(crate) struct Place<'a>(&'a Places, AccountName);

impl Places {
    /// `None` when all of them are taken.
    pub(crate) fn take(&self, account: &Account) -> Option<Place<'_>> {
        let name = (account.database.clone(), account.user.clone());
        let mut taken = self.taken();
        let taken = taken.entry(name.clone()).or_default();
        if *taken >= limits::REPLICATION_ACCOUNT_MAX {
            return None;
        }
        *taken += 1;
        Some(Place(self, name))
    }

    pub(crate) fn taken(&self) -> MutexGuard<'_, HashMap<AccountName, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Self(places, name) = self;
        let mut all = places.taken();
        if let Some(taken) = all.get_mut(name) {
            *taken -= 1;
            if *taken == 0 {
                all.remove(name);
            }
        }
    }
}
