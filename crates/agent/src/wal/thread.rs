//! The thread that carries a writer's commits: WAL to the standbys, their feedback, and the virtual
//! standby.
//!
//! Each commit makes several of these short tasks ready at once. The node's runtime would wake
//! further threads for them, which costs more than their work. Nothing here may wait for a disk.

use std::io;
use std::sync::OnceLock;

use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

static RUNTIME: OnceLock<Handle> = OnceLock::new();

/// Runs `work` on the thread, until it ends or this future is dropped. Its panic becomes the caller's.
/// A socket from another runtime must be registered anew there.
pub(crate) async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let runtime = RUNTIME.get_or_init(|| {
        start().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot start a thread for WAL: commits are safe, but slower");
            Handle::current()
        })
    });
    let mut task = JoinSet::new();
    task.spawn_on(work, runtime);
    match task.join_next().await {
        Some(Ok(output)) => output,
        Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The process is ending.
        Some(Err(_)) | None => std::future::pending().await,
    }
}

fn start() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    // It lives as long as the process, and async code may not drop it.
    let runtime = &*Box::leak(Box::new(runtime));
    let serve = || runtime.block_on(std::future::pending::<()>());
    std::thread::Builder::new()
        .name("wal".to_owned())
        .spawn(quorate_tasks::thread("wal", serve))?;
    Ok(runtime.handle().clone())
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_ends_with_its_caller_and_hands_back_its_panic() {
        let (started, start) = oneshot::channel();
        let (alive, end) = oneshot::channel::<()>();
        let caller = tokio::spawn(run(async move {
            let _alive = alive;
            started.send(std::thread::current()).unwrap();
            std::future::pending::<()>().await;
        }));
        assert_eq!(start.await.unwrap().name(), Some("wal"));
        caller.abort();
        end.await.unwrap_err();
        let panics = tokio::spawn(run::<()>(async { panic!("on purpose") }));
        assert!(panics.await.unwrap_err().is_panic());
    }
}
