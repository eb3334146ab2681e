//! How the work on a client's request ends.

use quorate_core::NodeId;
use quorate_wire::backend::Report;

/// The next step for a message group after its server answered or was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum After {
    /// Nothing: the client has its answer.
    Done,
    /// Repeat it: it had no effect.
    Again,
    /// Repeat it: the connection had died before anything was sent.
    Stale,
    /// Repeat it on the writer.
    OnWriter,
    /// Repeat it on the writer, as a read.
    ReadOnWriter,
    /// Repeat it, if possible on another replica than this one.
    Elsewhere(NodeId),
    /// Nothing: the client has disconnected.
    Left,
}

/// How a session ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The client left.
    Left,
    /// The client gets this error, and the connection is closed.
    Error(Box<Report>),
    /// The connection is closed without an error, because the client has got half a message.
    Cut,
}
