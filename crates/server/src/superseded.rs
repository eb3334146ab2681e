//! A node whose disk is behind another disk with its identity (rule R18) stays stopped.
//!
//! The peer that could prove it may be down at the next start, and the others may know less. A file
//! in the node's directory therefore keeps the finding.

use std::io::ErrorKind;

use anyhow::{Context, Result, anyhow, bail};
use quorate_agent::shared::durable_file;
use quorate_link::Superseded;

use crate::config::Config;

/// Keeps the finding, and returns the error with which the process ends.
pub(crate) fn keep(config: &Config, Superseded { by, other_at }: Superseded) -> anyhow::Error {
    let name = config.file.name;
    let finding = format!(
        "{by} has seen {name} run at {other_at} with later data than this directory has. This \
         machine is a copy or an old snapshot, or it returned after its copy had run"
    );
    if let Err(error) = durable_file::replace(&config.superseded_file(), finding.as_bytes()) {
        tracing::error!(%error, "cannot write {}", config.superseded_file().display());
    }
    anyhow!(with_advice(config, &finding))
}

/// Fails if a peer has refused this directory before.
pub(crate) fn check(config: &Config) -> Result<()> {
    let file = config.superseded_file();
    match std::fs::read_to_string(&file) {
        Ok(finding) => bail!(with_advice(config, &finding)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e).with_context(|| format!("cannot read {}", file.display())),
    }
}

/// Lets the directory run again, as the only member of a new epoch.
pub(crate) fn lift(config: &Config) -> std::io::Result<()> {
    match std::fs::remove_file(config.superseded_file()) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn with_advice(config: &Config, finding: &str) -> String {
    let name = config.file.name;
    format!(
        "{finding}. It must not run as {name}, because it may lack commits that {name} has \
         confirmed. Starting again does not help. To make this machine a node, join with a new \
         --dir: under another name, or as {name} after `quorate remove {name}`. If the other \
         nodes are lost, see `quorate alerts runbook node-copied`"
    )
}
