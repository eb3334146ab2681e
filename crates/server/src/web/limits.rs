//! Limits of the web port.

use std::time::Duration;

/// How long a client may take to send its first byte and to finish the TLS handshake.
pub(super) const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);

/// Handshakes at a time. One more aborts the oldest.
pub(super) const HANDSHAKES_MAX: usize = 64;

/// Connections to the web port. This is half of the file descriptors that the gateway reserves for
/// other uses if the process may have 1024. Links, consensus and servers need the other half.
pub(super) const CONNECTIONS_MAX: usize = 128;

/// Of these, from one address. All clients behind a proxy have the same one.
pub(super) const CONNECTIONS_FROM_ONE_MAX: usize = 64;

/// Interval between two warnings about rejected connections.
pub(super) const REJECTION_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// How long a client may take to send a request: enough for the largest over a slow connection.
pub(super) const REQUEST_WAIT: Duration = Duration::from_secs(30);

/// Largest body of a request: twice the largest cluster document.
pub(super) const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;

/// How long a connection stays open without a request: longer than the interval of monitors.
pub(super) const IDLE_WAIT: Duration = Duration::from_secs(75);

/// How long a client may read nothing of a response.
pub(super) const ANSWER_STALL_WAIT: Duration = Duration::from_secs(30);
