//! The anchor slot on one server. [`quorate_core::slots::anchor`] has the idea and the decisions.
//!
//! | step | server | module |
//! |---|---|---|
//! | save the record | writer | `save` |
//! | put the anchor's files in place | stopped | `state_file` |
//! | fetch older WAL, rebuild mappings | standby, new writer | `backlog` |
//! | check the record, copy the slots | new writer | `restore` |

mod backlog;
mod restore;
mod save;
mod session;
mod state_file;

use std::sync::Arc;

pub use backlog::Backlog;
pub use restore::Inherited;
pub use save::{SavePlan, Saved};
pub use session::{Facts, Session};
pub(crate) use state_file::remove;
pub use state_file::{exists, lay, on_disk};

use crate::base::{Error, ServerOptions};

/// Works on the server's files in a thread of its own.
async fn with_files<T: Send + 'static>(
    options: &Arc<ServerOptions>,
    work: impl FnOnce(&ServerOptions) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let options = Arc::clone(options);
    let done = tokio::task::spawn_blocking(move || work(&options)).await;
    done.map_err(|error| Error::NotRunning(error.to_string()))?
}
