//! Reports the host's load average to the other nodes, for `quorate review`.

use std::sync::Arc;
use std::time::Duration;

use quorate_agent::features::vitals::Host;

const READ_EVERY: Duration = Duration::from_secs(30);

/// Reads the load until the process ends.
pub(crate) async fn watch(vitals: Arc<Host>) {
    loop {
        let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let five_minutes = text.split(' ').nth(1).and_then(|load| load.parse().ok());
        vitals.set_load(five_minutes);
        tokio::time::sleep(READ_EVERY).await;
    }
}
