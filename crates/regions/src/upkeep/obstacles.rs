//! Stops the applier while it would run the code of an untrusted role. See
//! `schema/sql/rights/code.sql`.
//!
//! Event triggers reject the schema changes that would lead there. This task finds the rest: changes
//! of roles, and `REASSIGN OWNED`.

use tokio::time::{Instant, sleep};

use crate::limits::TICK;
use crate::region::rest;
use crate::{Error, Region};

pub(super) const TASK: &str = "apply changes";

/// Runs until the database fails.
pub(super) async fn run(region: &Region) -> Result<!, Error> {
    let admin = region.home.admin().await?;
    let mut is_stopped = false;
    loop {
        let begun = Instant::now();
        let mut problem: Option<String> =
            admin.json("SELECT to_json(quorate.record_obstacles())", &[]).await?;
        if problem.is_some() && !is_stopped {
            // New sessions find the record, and end by themselves.
            is_stopped = admin.end_applier_sessions().await?;
        }
        if is_stopped {
            match admin.json("SELECT to_json(quorate.forget_obstacles())", &[]).await {
                Err(Error::Busy) => {}
                remaining => problem = remaining?,
            }
            is_stopped = problem.is_some();
        }
        region.note(TASK, problem.map(Error::Refused).as_ref());
        // Waiting for sessions or locks is no work, and must not delay the restart of the streams.
        if is_stopped { sleep(TICK).await } else { rest(begun, TICK).await }
    }
}
