//! The errors of this crate: invalid protocol messages.

/// Bytes that violate the protocol. Their stream cannot be used further.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A message claims an impossible length.
    #[error("a message of type {tag:#04x} claims a length of {length} bytes")]
    Length {
        /// First byte of the message; zero for a startup packet.
        tag: u8,
        /// The length word.
        length: u32,
    },
    /// A message ended before its fields did, or lacks a terminator.
    #[error("{what} is truncated or lacks a terminator")]
    Truncated {
        /// Which message or field.
        what: &'static str,
    },
    /// A message is longer than its receiver accepts.
    #[error("{what} has {length} bytes, more than the limit of {max}")]
    TooLong {
        /// Which message.
        what: &'static str,
        /// Its length in bytes.
        length: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// A field has an invalid value.
    #[error("cannot read {what}")]
    Invalid {
        /// Which field.
        what: &'static str,
    },
}

/// When the operation that failed may be tried again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// Immediately.
    Now,
    /// After a delay that grows.
    Backoff,
    /// After an operator has changed something.
    Operator,
    /// Not with the same input.
    Never,
}

impl Error {
    /// When to try again: never with the same bytes.
    pub fn retry(&self) -> Retry {
        Retry::Never
    }

    /// Advice for the operator.
    pub fn hint(&self) -> &'static str {
        "check that the other side speaks the PostgreSQL protocol, version 3, on this port or socket"
    }
}
