//! `SHOW STATS` and `SHOW STATS_TOTALS`, as exporters for PgBouncer read them: a row for each
//! database, summed over roles and threads. `SHOW COUNTERS` has all other counters.

use std::sync::Arc;

use tokio::time::Instant;

use super::Row;
use crate::limits;
use crate::metrics::stats::{Values, sums};
use crate::worker::answers::SilentThread;
use crate::worker::shared::Shared;

pub(super) async fn rows(shared: &Shared) -> Result<Vec<Row>, SilentThread> {
    let sums = sums(&shared.metrics().await?);
    let averages = shared.periods.averages();
    let row = |(database, values): (String, Values)| {
        let averages = averages.get(&database).copied().unwrap_or_default();
        let values = values.iter().chain(&averages).map(u64::to_string);
        [database.clone()].into_iter().chain(values).collect()
    };
    Ok(sums.into_iter().map(row).collect())
}

pub(super) async fn totals(shared: &Shared) -> Result<Vec<Row>, SilentThread> {
    let row = |(database, values): (String, Values)| {
        [database].into_iter().chain(values.iter().map(u64::to_string)).collect()
    };
    Ok(sums(&shared.metrics().await?).into_iter().map(row).collect())
}

/// Ends a period every [`limits::STATS_PERIOD`]. A silent thread prolongs it.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let mut began = Instant::now();
    loop {
        tokio::time::sleep(limits::STATS_PERIOD).await;
        if let Ok(metrics) = shared.metrics().await {
            shared.periods.end(sums(&metrics), began.elapsed().as_secs());
            began = Instant::now();
        }
    }
}
