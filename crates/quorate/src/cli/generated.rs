//! Files that follow from the definition of the command line: completions and manual pages.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use clap::CommandFactory;
use clap_complete::Shell;

use super::Cli;

/// `quorate completions`.
pub(crate) fn completions(shell: Shell) -> Result<()> {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
    std::io::stdout().write_all(&script).context("cannot print the script")
}

/// `quorate manual-pages`: writes one page for each command.
pub(crate) fn manual_pages(dir: &Path) -> Result<()> {
    let command = Cli::command().version(env!("CARGO_PKG_VERSION"));
    clap_mangen::generate_to(command, dir)
        .with_context(|| format!("cannot write into {}", dir.display()))
}
