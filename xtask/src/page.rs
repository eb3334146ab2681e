//! `cargo xtask page`: tests the web page in a browser. See tools/page/README.md.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::setup::{build, install_missing, postgresql, root, run, target};

/// Options of `cargo xtask page`.
#[derive(Debug, Args)]
pub struct Page {
    /// Test with a real cluster of three nodes on this machine, during failures and actions.
    #[arg(long)]
    live: bool,
    /// Use this program instead of building one: Quorate with --live, and otherwise the unit tests
    /// of the crate `server`.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Only print durations, without limits. For a busy machine.
    #[arg(long)]
    lenient: bool,
    /// Save screenshots in this directory.
    #[arg(long, value_name = "DIR")]
    shots: Option<String>,
    /// Test nothing, and replace the manual's pictures in docs/img.
    #[arg(long, conflicts_with_all = ["live", "shots"])]
    pictures: bool,
}

/// Requires Node.js, and installs Chromium if it is missing.
pub fn install_browser() -> Result<()> {
    crate::setup::require_nodejs()?;
    install_missing("chromium")
}

/// Installs missing programs, and runs the test script.
pub fn page(options: &Page) -> Result<()> {
    install_browser()?;
    // These build first, so that no build disturbs the measurements.
    let mut words = if options.live { live(options)? } else { simulated(options)? };
    words.extend(options.lenient.then(|| "--lenient".to_owned()));
    if let Some(dir) = &options.shots {
        words.extend(["--shots".to_owned(), dir.clone()]);
    }
    if options.pictures {
        let dir = root()?.join("docs/img").display().to_string();
        words.extend(["--pictures".to_owned(), "--shots".to_owned(), dir]);
    }
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    run(&words, &[])
}

fn script(name: &str) -> Result<Vec<String>> {
    let script = root()?.join("tools/page").join(name);
    Ok(vec!["node".to_owned(), script.display().to_string()])
}

fn simulated(options: &Page) -> Result<Vec<String>> {
    let mut words = script("browse.mjs")?;
    match &options.program {
        Some(program) => words.extend(["--program".to_owned(), program.display().to_string()]),
        None => run(&["cargo", "test", "-q", "-p", "quorate-server", "--lib", "--no-run"], &[])?,
    }
    Ok(words)
}

fn live(options: &Page) -> Result<Vec<String>> {
    postgresql()?;
    let program = match &options.program {
        Some(program) => std::path::absolute(program)?,
        None => build(true)?,
    };
    let mut words = script("live.mjs")?;
    for (option, path) in [("--program", program), ("--dir", target()?.join("page-live"))] {
        words.extend([option.to_owned(), path.display().to_string()]);
    }
    Ok(words)
}
