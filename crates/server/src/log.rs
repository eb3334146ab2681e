//! The log of a running node. Only one thread writes to standard error, so a collector that stops
//! reading, or has gone, costs lines and nothing else.

mod file;
mod lines;
mod outline;
mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

pub(crate) use self::file::{Record, keep_in, keep_last_error};
use self::lines::Lines;
use self::queue::Queue;

/// Set in a process that runs a node.
static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Sends all records and panics through the queue from now on.
pub(crate) fn start() -> Result<()> {
    let report = |lines| {
        tracing::warn!(
            lines,
            "dropped lines of this log, because standard error did not take them"
        );
    };
    let queue = Queue::start(io::stderr(), report).context("cannot start the log's thread")?;
    let queue = QUEUE.get_or_init(|| queue);
    std::panic::set_hook(Box::new(log_panic));
    let filter = tracing_subscriber::EnvFilter::try_from_env("QUORATE_LOG")
        .unwrap_or_else(|_| "info,object_store=warn,openraft=off,tokio_postgres=error".into());
    let builder = tracing_subscriber::fmt()
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(move || Lines(queue));
    let done = if std::env::var("QUORATE_LOG_FORMAT").is_ok_and(|format| format == "json") {
        builder.json().finish().with(file::ToFile).try_init()
    } else {
        builder.with_ansi(false).with_target(false).finish().with(file::ToFile).try_init()
    };
    if let Err(error) = done {
        print(&format!("quorate: logging is not available: {error}"));
    }
    Ok(())
}

/// Like `eprintln!`, but never panics. In a node it never waits, and needs a [`flush`] before the exit.
pub fn print(text: &str) {
    let line = format!("{text}\n");
    match QUEUE.get() {
        Some(queue) => queue.push(line.as_bytes()),
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Waits a moment for the last lines to be written.
pub fn flush() {
    file::flush();
    if let Some(queue) = QUEUE.get() {
        Queue::flush(queue);
    }
}

/// Does not wait, because the death of a task fences the node only after this hook.
fn log_panic(info: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    print(&format!("thread '{name}' {info}"));
    file::keep_panic(info);
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print(&backtrace.to_string());
    }
    // The process ends with this thread.
    if name == "main" {
        flush();
    }
}
