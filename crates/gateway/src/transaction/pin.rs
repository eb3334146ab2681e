//! Session state that ties a client to one server connection.

use crate::catalog::Reach;

/// Why a client keeps its server connection between transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pin {
    /// The pool is in session mode.
    Session,
    /// A temporary table.
    Temporary,
    /// A session-level advisory lock.
    Advisory,
    /// LISTEN.
    Listen,
    /// A cursor WITH HOLD.
    Cursor,
    /// A statement that SQL `PREPARE` made.
    Prepared,
    /// State that only the end of the server's session removes: a library, a replication origin, a
    /// backup, a temporary slot, or what an extension keeps.
    Lasting,
    /// A setting that cannot be made again on another server.
    Setting,
    /// Code ran that may have left state which the server cannot list.
    Code,
    /// A statement that is too long to be prepared again on another server.
    Long,
    /// The connection is for replication.
    Replication,
    /// The client has a direct connection.
    Direct,
}

/// Session state whose end the gateway cannot see.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unlisted {
    #[default]
    Nothing,
    /// Settings, which end with `RESET ALL`.
    Settings,
    /// State that ends only with `DISCARD ALL`.
    Anything,
}

impl Pin {
    /// What remains of such state if neither the server nor the gateway lists any.
    pub(crate) fn unlisted(self) -> Unlisted {
        use Pin::{Advisory, Cursor, Listen, Long, Prepared, Temporary};
        match self {
            Temporary | Advisory | Listen | Cursor | Prepared | Long => Unlisted::Nothing,
            Pin::Setting | Pin::Code => Unlisted::Settings,
            Pin::Session | Pin::Lasting | Pin::Replication | Pin::Direct => Unlisted::Anything,
        }
    }

    /// The kinds of state to look for before such a pin ends. Temporary tables, cursors and prepared
    /// statements have code that no catalog shows, and that may have left any state.
    pub(crate) fn listed(self) -> Reach {
        match self {
            Pin::Advisory => Reach::ADVISORY,
            Pin::Listen => Reach::HANDLE,
            _ => Reach::LISTED,
        }
    }

    /// For counters.
    pub(crate) const ALL: [Pin; 12] = [
        Pin::Session,
        Pin::Temporary,
        Pin::Advisory,
        Pin::Listen,
        Pin::Cursor,
        Pin::Prepared,
        Pin::Lasting,
        Pin::Setting,
        Pin::Code,
        Pin::Long,
        Pin::Replication,
        Pin::Direct,
    ];

    /// The metrics label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Pin::Session => "session",
            Pin::Temporary => "temporary_table",
            Pin::Advisory => "advisory_lock",
            Pin::Listen => "listen",
            Pin::Cursor => "cursor",
            Pin::Prepared => "prepare",
            Pin::Lasting => "lasting",
            Pin::Setting => "setting",
            Pin::Code => "code",
            Pin::Long => "long_statement",
            Pin::Replication => "replication",
            Pin::Direct => "direct",
        }
    }

    /// The reason for people, in the console and in errors.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Pin::Session => "the pool is in session mode",
            Pin::Temporary => "the session has a temporary table",
            Pin::Advisory => "the session holds a session-level advisory lock",
            Pin::Listen => "the session uses LISTEN",
            Pin::Cursor => "the session has a cursor WITH HOLD",
            Pin::Prepared => "the session prepared a statement with PREPARE",
            Pin::Lasting => {
                "the session has state that only its end removes, such as a dblink connection, a \
                 library, a backup or a replication origin"
            }
            Pin::Setting => "the session changed a setting that cannot move to another server",
            Pin::Code => "the session ran code that may have left session state",
            Pin::Long => "the session prepared a very long statement",
            Pin::Replication => "the client uses a replication connection",
            Pin::Direct => "the client has a direct connection",
        }
    }
}
