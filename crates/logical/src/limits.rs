//! The limits of this crate.

use std::time::Duration;

/// Longest time to connect to one gateway and log in: eight round trips on a line that is full.
pub const LOGIN_WAIT: Duration = Duration::from_secs(15);
/// Longest silence within the answer to a statement. Creating a slot waits for open transactions.
pub const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// Bytes that one read of the socket asks for.
pub const READ_BYTES: usize = 64 * 1024;
/// Bytes after which a copy sends its rows on.
pub const COPY_BYTES: usize = 64 * 1024;
/// Characters of a property's value that the description of a difference shows.
pub const SHOWN_PROPERTY_CHARS: usize = 120;
