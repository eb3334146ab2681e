//! The accounts of a thread: created at a login, dropped when unused for long.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use quorate_core::gateway::Gateway;

use crate::limits;
use crate::pool::account::Account;
use crate::pool::pause::Paused;
use crate::pool::retired_accounts::Census;
use crate::pool::thread_share::Share;

/// The database and the role.
pub(crate) type AccountName = (Box<str>, Box<str>);

/// All accounts of a thread, in the order in which the console shows them.
#[derive(Default)]
pub(crate) struct Accounts {
    known: BTreeMap<AccountName, Kept>,
    paused: Paused,
    share: Share,
    /// Shared by all threads.
    census: Arc<Census>,
}

struct Kept {
    account: Rc<Account>,
    /// Since when nobody uses it, in milliseconds of the worker's clock.
    unused: Option<u64>,
}

impl Accounts {
    pub(crate) fn new(share: Share, census: Arc<Census>) -> Self {
        Self { share, census, ..Self::default() }
    }

    pub(crate) fn get(&mut self, database: &str, user: &str, wanted: &Gateway) -> Rc<Account> {
        let make = || {
            let catalog = self.census.catalogs.of(database);
            let account = Account::new(database, user, wanted, self.share, catalog);
            account.share_pools(self.census.add((database.into(), user.into())));
            account.paused.set(self.paused.holds(database));
            Kept { account, unused: None }
        };
        let kept = self.known.entry((database.into(), user.into())).or_insert_with(make);
        kept.unused = None;
        Rc::clone(&kept.account)
    }

    pub(crate) fn find(&self, database: &str, user: &str) -> Option<Rc<Account>> {
        self.known.get(&(database.into(), user.into())).map(|kept| Rc::clone(&kept.account))
    }

    pub(crate) fn all(&self) -> Vec<Rc<Account>> {
        self.known.values().map(|kept| Rc::clone(&kept.account)).collect()
    }

    /// Whether a client has logged in as this role.
    pub(crate) fn have_served(&self, user: &str) -> bool {
        let logins = |kept: &Kept| kept.account.counters.logins.get();
        self.known.values().any(|kept| &*kept.account.user == user && logins(kept) > 0)
    }

    /// Pauses or resumes one database, or all of them.
    pub(crate) fn pause(&mut self, database: Option<&str>, paused: bool) {
        self.paused.set(database, paused);
        for Kept { account, .. } in self.known.values() {
            account.paused.set(self.paused.holds(&account.database));
        }
    }

    /// Drops an account after a rejected login, unless it has served a client. Otherwise, logins
    /// with invented names could fill the memory.
    pub(crate) fn refused(&mut self, account: Rc<Account>) {
        let name = (account.database.clone(), account.user.clone());
        drop(account);
        let never_used =
            |kept: &Kept| kept.account.counters.logins.get() == 0 && is_unused(&kept.account);
        let removes = |kept: &Kept| never_used(kept) && self.census.remove(&kept.account);
        if self.known.get(&name).is_some_and(removes) {
            self.known.remove(&name);
        }
    }

    /// Drops accounts that were unused for long, or all unused ones if there are very many.
    pub(crate) fn sweep(&mut self, now: u64) {
        let keep_ms = match self.known.len() > limits::ACCOUNTS_KEPT {
            true => 0,
            false => limits::ACCOUNT_KEPT_MS,
        };
        self.known.retain(|_, kept| {
            if !is_unused(&kept.account) {
                kept.unused = None;
                return true;
            }
            now < kept.unused.get_or_insert(now).saturating_add(keep_ms)
                || !self.census.remove(&kept.account)
        });
    }
}

/// Whether an account has neither clients nor connections.
fn is_unused(account: &Rc<Account>) -> bool {
    Rc::strong_count(account) == 1 && account.pools().iter().all(|pool| pool.counts().1 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::counters::count;

    fn names(accounts: &Accounts) -> Vec<String> {
        accounts.all().iter().map(|a| a.database.to_string()).collect()
    }

    #[test]
    fn drops_accounts_unused_for_long() {
        let (mut accounts, wanted) = (Accounts::default(), Gateway::default());
        let used = accounts.get("used", "u", &wanted);
        drop(accounts.get("left", "u", &wanted));
        accounts.sweep(5);
        accounts.sweep(4 + limits::ACCOUNT_KEPT_MS);
        assert_eq!(names(&accounts), ["left", "used"]);
        // A new login restarts the time.
        drop(accounts.get("left", "u", &wanted));
        accounts.sweep(5 + limits::ACCOUNT_KEPT_MS);
        assert_eq!(names(&accounts), ["left", "used"]);
        accounts.sweep(5 + 2 * limits::ACCOUNT_KEPT_MS);
        assert_eq!(names(&accounts), ["used"]);
        drop(used);
    }

    #[test]
    fn keeps_counters_while_another_thread_has_the_account() {
        let (census, wanted) = (Arc::<Census>::default(), Gateway::default());
        let threads = [(), ()].map(|()| Accounts::new(Share::default(), Arc::clone(&census)));
        let [mut one, mut other] = threads;
        let counted = || {
            let left = census.read().left();
            left.iter().map(|a| a.counters["transactions"]).collect::<Vec<_>>()
        };
        let used = other.get("d", "u", &wanted);
        for n in 1..3 {
            count(&one.get("d", "u", &wanted).counters.transactions);
            one.sweep(0);
            let reading = census.read();
            one.sweep(limits::ACCOUNT_KEPT_MS);
            assert_eq!(names(&one), ["d"], "kept while counters are being read");
            drop(reading);
            one.sweep(limits::ACCOUNT_KEPT_MS);
            assert!(names(&one).is_empty());
            assert_eq!(counted(), [n]);
        }
        drop(used);
        other.sweep(0);
        other.sweep(limits::ACCOUNT_KEPT_MS);
        assert!(counted().is_empty(), "no thread has the account");
    }

    #[test]
    fn thousands_of_tenants_leave_few_series_and_lose_no_count() {
        let (census, wanted) = (Arc::<Census>::default(), Gateway::default());
        let mut accounts = Accounts::new(Share::default(), Arc::clone(&census));
        let read = |accounts: &Accounts| {
            let mut metrics = crate::Metrics::default();
            let all = accounts.all();
            metrics
                .add(all.iter().map(|it| crate::pool::account_metrics::account(it, 0)).collect());
            census.read().complete(&mut metrics);
            let series = metrics.bounded();
            (series.len(), series.last().unwrap().counters["logins"], metrics.gone.len())
        };
        for tenant in 0..3_000 {
            count(&accounts.get(&tenant.to_string(), "u", &wanted).counters.logins);
        }
        let others = 3_000 - limits::ACCOUNTS_LISTED_MAX as u64;
        assert_eq!(read(&accounts), (limits::ACCOUNTS_LISTED_MAX + 1, others, 0));
        accounts.sweep(1);
        assert_eq!(read(&accounts), (1, others, limits::ACCOUNTS_KEPT + 1));
    }

    #[test]
    fn drops_unused_accounts_at_once_beyond_the_limit() {
        let (mut accounts, wanted) = (Accounts::default(), Gateway::default());
        let used = accounts.get("used", "u", &wanted);
        for i in 0..limits::ACCOUNTS_KEPT {
            accounts.get(&i.to_string(), "u", &wanted);
        }
        accounts.sweep(1);
        assert_eq!(names(&accounts), ["used"]);
        drop(used);
    }

    #[test]
    fn a_rejected_login_keeps_an_account_in_use() {
        let (mut accounts, wanted) = (Accounts::default(), Gateway::default());
        let (other, refused) = (accounts.get("d", "u", &wanted), accounts.get("d", "u", &wanted));
        accounts.refused(refused);
        assert_eq!(names(&accounts), ["d"]);
        accounts.refused(other);
        assert!(names(&accounts).is_empty());
    }
}
