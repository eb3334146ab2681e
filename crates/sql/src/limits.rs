//! The limits of this crate.

use std::time::Duration;

/// Longest time to connect and log in.
pub const CONNECT_WAIT: Duration = Duration::from_secs(10);
/// Time after which a connection to a silent host fails.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Waits for a table's lock, in milliseconds, for one attempt each. Applications queue behind them.
/// Only the last ones exceed `deadlock_timeout`, after which autovacuum gives way.
pub const LOCK_WAITS_MS: [u64; 8] = [100, 100, 200, 200, 400, 800, 1500, 1500];
/// Pause between two such attempts, in which applications have the table.
pub const LOCK_PAUSE: Duration = Duration::from_millis(250);
/// Largest message before the server has accepted the login. Anybody may be at the other end.
pub const LOGIN_MESSAGE_MAX: usize = 64 * 1024;
