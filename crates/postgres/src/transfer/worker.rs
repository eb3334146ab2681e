//! The thread in which a patch or a copy works on files.
//!
//! It has the rights of PostgreSQL's user. So new files belong to that user, and no link in the data
//! directory can lead root to other files.

use std::io;
use std::path::Path;

use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use tokio::sync::{oneshot, watch};

use super::{OnDamage, Transfers, Turn, doubt};
use crate::base::{Error, ServerOptions, User};

/// What a patch or a copy does now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Something without a measure, in words.
    Waiting(&'static str),
    /// The words after a number of bytes, the bytes that are done, and all bytes.
    Bytes(&'static str, u64, u64),
}

/// What the work can use.
pub(super) struct Worker {
    transfers: Transfers,
    steps: watch::Sender<Option<Step>>,
}

impl Worker {
    pub(super) fn options(&self) -> &ServerOptions {
        &self.transfers.options
    }

    pub(super) fn data(&self) -> &Path {
        &self.options().data_dir
    }

    pub(super) fn on_damage(&self) -> OnDamage {
        self.transfers.on_damage
    }

    /// Reports progress. Fails once the caller was dropped.
    pub(super) fn report(&self, step: Step) -> Result<(), Error> {
        self.steps.send(Some(step)).map_err(|_| self.interrupted())
    }

    pub(super) fn interrupted(&self) -> Error {
        Error::io("go on with", self.data())(io::ErrorKind::Interrupted.into())
    }

    /// Whether a test wants this rule left out, or this step to fail.
    #[cfg(feature = "sabotage")]
    pub(super) fn breaks(&self, what: &str) -> bool {
        (self.transfers.sabotage)(what)
    }

    #[cfg(not(feature = "sabotage"))]
    pub(super) fn breaks(&self, _: &str) -> bool {
        false
    }
}

impl Transfers {
    /// Runs `work`, which must start no thread, because that would inherit its rights.
    pub(super) async fn work<T: Send + 'static>(
        &self,
        turn: Option<Turn>,
        mut progress: impl FnMut(Step),
        work: impl FnOnce(&Worker) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (steps, mut reported) = watch::channel(None);
        let (answer, answered) = oneshot::channel();
        let worker = Worker { transfers: self.clone(), steps };
        let body = move || {
            let became = worker.options().run_as.as_ref().map_or(Ok(()), act_as);
            let became =
                became.map_err(Error::io("take the rights of the owner of", worker.data()));
            let _ = answer.send(became.and_then(|()| work(&worker)).map_err(doubt_if_lasting));
            drop(turn);
        };
        let failed = || Error::io("run a thread for", &self.options.data_dir);
        let thread = std::thread::Builder::new().name("transfer".to_owned());
        thread.spawn(quorate_tasks::thread("transfer", body)).map_err(failed())?;
        while reported.changed().await.is_ok() {
            let step = *reported.borrow_and_update();
            step.into_iter().for_each(&mut progress);
        }
        answered.await.map_err(|error| failed()(io::Error::other(error)))?
    }
}

/// Another try would meet the same file of another user, but a new directory has none.
fn doubt_if_lasting(error: Error) -> Error {
    match &error {
        Error::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
            doubt(format!("PostgreSQL's user {error}: {source}"))
        }
        _ => error,
    }
}

/// On Linux, each thread has its own IDs. The real ones stay, so the user cannot signal the thread.
fn act_as(user: &User) -> io::Result<()> {
    set_thread_groups(&[])?;
    set_thread_res_gid(None, Gid::from_raw(user.gid), None)?;
    Ok(set_thread_res_uid(None, Uid::from_raw(user.uid), None)?)
}
