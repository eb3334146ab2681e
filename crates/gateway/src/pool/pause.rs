//! `PAUSE` and `RESUME` of the console, which hold and release the transactions of a database.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_wire::backend::Report;
use tokio::time::sleep;

use crate::limits;
use crate::listener::worker::Worker;
use crate::net::buffered_socket::End;
use crate::pool::account::Account;

/// Which databases are paused on a thread, including those without an account yet.
#[derive(Debug, Default)]
pub(crate) struct Paused {
    all: bool,
    /// Databases for which the opposite holds.
    but: BTreeSet<Box<str>>,
}

impl Paused {
    /// PAUSE or RESUME, of one database or of all.
    pub(crate) fn set(&mut self, database: Option<&str>, paused: bool) {
        match database {
            None => *self = Self { all: paused, but: BTreeSet::new() },
            Some(name) if paused == self.all => {
                self.but.remove(name);
            }
            Some(name) => {
                self.but.insert(name.into());
            }
        }
    }

    pub(crate) fn holds(&self, database: &str) -> bool {
        self.all != self.but.contains(database)
    }
}

/// Waits for the end of a pause, up to `hold_ms`.
pub(crate) async fn resumed(worker: &Worker, account: &Account) -> Result<(), Box<Report>> {
    let wanted = worker.view().wanted.clone();
    let until = worker.now() + wanted.hold_ms;
    let Some(_held) = worker.hold(wanted.held_max as usize) else {
        let report = Report::error("53300", "too many transactions are waiting for a pause to end");
        return Err(Box::new(report.hint("Try again in a moment.")));
    };
    while account.paused.get() {
        let left = until.saturating_sub(worker.now());
        if left == 0 {
            let message = format!("database \"{}\" is paused", account.database);
            return Err(Box::new(
                Report::error("57P03", message)
                    .detail("An operator has run PAUSE in the console of this gateway.")
                    .hint("Nothing ran. Try again after the operator has run RESUME."),
            ));
        }
        worker.changed(Duration::from_millis(left)).await;
    }
    Ok(())
}

/// Waits until no server connection of a paused database is in use, or the operator has left.
pub(crate) async fn settled(end: &mut End, in_use: impl AsyncFn() -> usize) {
    let mut looks = 0;
    loop {
        let left = in_use().await;
        if left == 0 {
            return;
        }
        looks += 1;
        if looks == limits::PAUSE_TOLD {
            let message =
                format!("PAUSE waits until no server connection is in use ({left} still in use)");
            let hint = "SHOW CLIENTS lists the clients that use server connections. A pinned \
                        client keeps its server connection until it drops its session state or \
                        disconnects.";
            end.out.extend_from_slice(&Report::warning("01000", message).hint(hint).encode());
            if end.drain().await.is_err() {
                return;
            }
        }
        tokio::select! {
            () = sleep(limits::LOOK_AGAIN) => {}
            read = end.fill(), if end.stash.len() < limits::QUERY_SEEN => {
                if !matches!(read, Ok(1..)) {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_command_counts() {
        let mut paused = Paused::default();
        let now = |paused: &Paused| (paused.holds("a"), paused.holds("b"));
        paused.set(Some("a"), true);
        assert_eq!(now(&paused), (true, false));
        paused.set(None, true);
        assert_eq!(now(&paused), (true, true));
        paused.set(Some("a"), false);
        assert_eq!(now(&paused), (false, true));
        paused.set(Some("a"), true);
        assert_eq!(now(&paused), (true, true));
        paused.set(Some("b"), false);
        paused.set(None, false);
        assert_eq!(now(&paused), (false, false));
    }
}
