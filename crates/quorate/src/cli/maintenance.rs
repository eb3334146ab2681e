//! `quorate maintenance`.

use anyhow::Result;
use clap::Subcommand;
use quorate_api::documents::ResumeMaintenance;

use super::{Global, api_client};

/// `quorate maintenance …`.
#[derive(Debug, Clone, Copy, Subcommand)]
pub enum MaintenanceCommand {
    /// Undrain the node whose maintenance has failed, and let the other nodes use the window again.
    Resume,
}

pub(super) async fn maintenance(global: &Global, command: MaintenanceCommand) -> Result<()> {
    let MaintenanceCommand::Resume = command;
    let done = |_| "maintenance continues once all nodes are healthy".to_owned();
    api_client::print::<ResumeMaintenance>(global, (), done).await
}
