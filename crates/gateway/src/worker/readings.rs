//! Reads the counters of a thread's accounts, pools and clients.

use crate::metrics::counters::AccountMetrics;
use crate::pool::account_metrics::account;
use crate::worker::handle::State;
use crate::worker::thread::Worker;

/// A thread's counters, by account.
pub(crate) fn of(worker: &Worker) -> Vec<AccountMetrics> {
    let now = worker.now();
    let mut all: Vec<AccountMetrics> = worker.accounts().iter().map(|a| account(a, now)).collect();
    for client in worker.clients.borrow().values() {
        let of = (&*client.account.database, &*client.account.user);
        // Both are sorted by name, and a slower search would delay this thread's queries.
        let Ok(at) = all.binary_search_by(|a| (&*a.database, &*a.user).cmp(&of)) else { continue };
        let account = &mut all[at];
        account.clients += 1;
        account.waiting += u64::from(client.state.get() == State::Waiting);
        if let Some(pin) = client.pin.get() {
            *account.pinned.entry(pin.label()).or_default() += 1;
        }
    }
    all
}
