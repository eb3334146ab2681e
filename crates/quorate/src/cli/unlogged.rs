//! The warning before planned work empties unlogged tables.

use std::time::Duration;

use quorate_api::unlogged::Unlogged;
use quorate_core::visible;
use tokio::time::timeout;

use super::{Global, api_client};

/// Longest delay of the work. It exceeds the node's own limit for the search.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// Names the tables that `work` will empty. Never fails, because the work may be the remedy for a
/// writer that does not answer, and older nodes lack the route.
pub(super) async fn warn(global: &Global, work: &str) {
    let tables = match timeout(ANSWER_WAIT, api_client::call::<Unlogged>(global, ())).await {
        Ok(Ok(tables)) => tables.describe(),
        Ok(Err(_)) | Err(_) => Some("any unlogged tables, which Quorate could not list".to_owned()),
    };
    if let Some(tables) = tables {
        eprintln!("warning: {work} empties {}", visible::line(&tables));
    }
}
