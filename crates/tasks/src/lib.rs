//! Background tasks and threads whose death ends the node.
//!
//! A panic ends only its own task. A node that has lost its coordinator or archiver that way would
//! keep sending heartbeats, and nobody would do that work. So every task that the node depends on
//! runs under supervision, and its panic calls the process's handler, which fences the node.
//!
//! A task that serves one connection or request needs no supervision. Its panic closes that
//! connection, and a client must not be able to end the node.

mod ticks;

use std::sync::OnceLock;

pub use ticks::{tick, until_tick};
use tokio::task::JoinHandle;

type Handler = Box<dyn Fn(&'static str) + Send + Sync>;

static HANDLER: OnceLock<Handler> = OnceLock::new();
static DEAD: OnceLock<&'static str> = OnceLock::new();

/// Sets what this process does when a supervised task panics. Only the first call counts.
///
/// The handler gets the task's name. It runs on the panicking thread, so it must not block or panic.
/// It runs at once if a task has died already, and may run more than once.
pub fn on_death(handler: impl Fn(&'static str) + Send + Sync + 'static) {
    let handler = HANDLER.get_or_init(|| Box::new(handler));
    if let Some(name) = DEAD.get() {
        handler(name);
    }
}

/// Starts a supervised task. Returning and being aborted are no deaths.
pub fn spawn<F>(name: &'static str, work: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(supervised(name, work))
}

/// Supervises a future that the caller starts, for example in a `JoinSet`.
pub fn supervised<F: Future>(name: &'static str, work: F) -> impl Future<Output = F::Output> {
    // An `async fn` would hold the future twice.
    let work = Box::pin(work);
    async move {
        let _supervision = Supervision(name);
        work.await
    }
}

/// Supervises the body of a thread.
pub fn thread<T>(name: &'static str, body: impl FnOnce() -> T) -> impl FnOnce() -> T {
    move || {
        let _supervision = Supervision(name);
        body()
    }
}

struct Supervision(&'static str);

impl Drop for Supervision {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = DEAD.set(self.0);
            if let Some(handler) = HANDLER.get() {
                handler(self.0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_panics_reach_the_handler_also_those_before_it_was_set() {
        let fail = |name| spawn(name, async { panic!("on purpose") });
        fail("early").await.unwrap_err();
        let (report, reported) = std::sync::mpsc::channel();
        on_death(move |name| report.send(name).unwrap());

        spawn("returns", async {}).await.unwrap();
        let aborted = spawn("aborted", std::future::pending::<()>());
        tokio::task::yield_now().await;
        aborted.abort();
        aborted.await.unwrap_err();
        fail("task").await.unwrap_err();
        std::thread::spawn(thread("thread", || panic!("on purpose"))).join().unwrap_err();
        assert_eq!(Vec::from_iter(reported.try_iter()), ["early", "task", "thread"]);
    }
}
