//! The program `quorate`: parses the arguments, runs the command and prints errors.

// In a binary, `pub` only means "for the other modules". Free async functions are `pub(crate)`,
// because rustc compiles each `pub` one into the unit tests too, even if no test calls it.
#![allow(unreachable_pub)]

mod cli;

use std::process::ExitCode;

use clap::Parser;
use cli::Cli;
use quorate_core::visible;
use quorate_server::log;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exits quietly if the reader of the output has closed the pipe, as in `quorate events | head`.
/// The standard library would panic.
fn exit_quietly_on_broken_pipe() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let text = info.payload().downcast_ref::<String>();
        if text.is_some_and(|t| t.contains("failed printing to") && t.contains("Broken pipe")) {
            std::process::exit(0);
        }
        usual(info);
    }));
}

fn main() -> ExitCode {
    exit_quietly_on_broken_pipe();
    let cli = Cli::parse();
    // New files must be private by default: the consensus store contains the CA's private key.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(e) => {
            eprintln!("quorate: cannot start: {e}");
            return ExitCode::FAILURE;
        }
    };
    let json = cli.global.json;
    let result = runtime.block_on(Box::pin(cli::dispatch(cli)));
    runtime.shutdown_background();
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            if json {
                log::print(&serde_json::json!({ "error": format!("{e:#}") }).to_string());
            } else {
                log::print(&format!("quorate: {}", visible::lines(&format!("{e:#}"))));
            }
            let code = e.downcast_ref::<cli::api_client::Failure>().map_or(1, |f| f.exit_code());
            ExitCode::from(code)
        }
    };
    log::flush();
    code
}

/// Threads of the async runtime. Heartbeats, the postmaster's supervision and the disk probe have
/// their own threads.
const WORKERS: usize = 4;
