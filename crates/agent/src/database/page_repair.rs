//! Replaces damaged pages between a standby's stop and its next start, when no server uses the files.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use quorate_core::damage::BadPage;
use quorate_core::{Lsn, Term};
use quorate_postgres::{Error, PageRepair};
use tokio::sync::oneshot;

use super::Database;

type Replaced = Result<Vec<BadPage>, Error>;

/// The pages that the next start replaces.
#[derive(Default)]
pub(super) struct NextRepair(Mutex<Option<Wanted>>);

struct Wanted {
    term: Term,
    redo: Lsn,
    repairs: Vec<PageRepair>,
    saved_in: PathBuf,
    answer: oneshot::Sender<Replaced>,
}

/// A repair that waits for a start. Dropping it withdraws the repair.
pub struct PendingRepair {
    /// The directory that gets the damaged bytes.
    pub saved_in: PathBuf,
    answer: oneshot::Receiver<Replaced>,
}

impl PendingRepair {
    /// The replaced pages. `None`: no start has tried it, or another term has begun before.
    pub fn result(&mut self) -> Option<Replaced> {
        self.answer.try_recv().ok()
    }
}

impl Database {
    /// Replaces these pages before the next start in this term. The good copies have all changes before
    /// `redo`.
    pub fn repair_at_next_start(
        &self,
        term: Term,
        redo: Lsn,
        repairs: Vec<PageRepair>,
    ) -> PendingRepair {
        let saved_in = self.damage.repairs_dir().join(format!("term-{term}-{:016X}", redo.0));
        let (answer, receiver) = oneshot::channel();
        let wanted = Wanted { term, redo, repairs, saved_in: saved_in.clone(), answer };
        *self.next_repair.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(wanted);
        PendingRepair { saved_in, answer: receiver }
    }

    /// Whether the server has started after a crash, a patch or a copy since the last call.
    pub fn take_return(&self) -> bool {
        self.has_returned.swap(false, Ordering::Relaxed)
    }

    /// A failed repair keeps no server from starting. In a later term, the data may have diverged.
    pub(super) async fn repair_pages(&self) {
        let wanted = self.next_repair.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(Wanted { term, redo, repairs, saved_in, answer }) = wanted else { return };
        if answer.is_closed() || self.cluster.borrow().authority.term != term {
            return;
        }
        let replaced = self.transfers.replace_pages(redo, repairs, saved_in).await;
        if let Ok(pages) = &replaced {
            tracing::info!(pages = pages.len(), "replaced damaged pages from a good copy");
            self.damage.remove(pages).await;
        }
        let _ = answer.send(replaced);
    }
}
