//! Keeps calls that may hang away from the runtime.

use std::io;
use std::path::Path;

use tokio::sync::oneshot;

use crate::Error;

/// Runs work that may block as long as the archive does, in a thread of its own. The runtime's
/// blocking threads also write the Raft log and promises: a hanging file system must not use them
/// up.
///
/// # Errors
/// The work's error, or [`Error::Io`] if its thread cannot start or ends early.
pub async fn apart<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (done, result) = oneshot::channel();
    let run = move || drop(done.send(work()));
    let thread = std::thread::Builder::new().name("archive".to_owned()).spawn(run);
    thread.map_err(Error::io("start a thread for", Path::new("the archive")))?;
    let ended = |_| io::Error::other("the worker thread ended");
    result.await.map_err(ended).map_err(Error::io("use", Path::new("the archive")))?
}
