//! Recognizes that a server process has ended, and that nothing which it sent before is missing.
//!
//! A closed stream from another node shows neither, because the gate there drops bytes.

use quorate_wire::backend::{ERROR, Fields, NOTICE};
use quorate_wire::frame::{HEADER, body_len};

use super::{Exchange, POSITION, is_fatal};

/// A node's report of that: an empty position, which older gateways drop.
pub(crate) const PROCESS_ENDED: [u8; HEADER] = [POSITION, 0, 0, 0, 4];

/// Whether these bytes begin with the last message of their process.
pub(crate) fn is_last_message(bytes: &[u8]) -> bool {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER>() else { return false };
    let Some(body) = body_len(header).ok().and_then(|len| rest.get(..len)) else { return false };
    match header[0] {
        ERROR => Fields::parse(body).is_ok_and(|fields| is_fatal(&fields)),
        NOTICE => is_crash_warning(body),
        _ => false,
    }
}

/// The warning of each process that the postmaster ends after a crash, or in an immediate shutdown.
pub(super) fn is_crash_warning(body: &[u8]) -> bool {
    Fields::parse(body).is_ok_and(|fields| fields.get(b'R') == Some(b"quickdie"))
}

impl Exchange {
    /// Looks at the server's next bytes, which the gate does not let pass.
    #[cold]
    pub(crate) fn withheld(&mut self, input: &[u8]) {
        self.seen.process_ended |= self.left == 0 && is_last_message(input);
    }
}
