//! The errors of this crate.

use quorate_logical::{CopyError, Error as Wire};

/// The SQLSTATE of `RAISE`. Quorate's functions raise whole sentences for operators.
const RAISED: &str = "P0001";
/// That SQLSTATE, and those for a removed region and for another region than the schema region.
const REFUSALS: [&str; 3] = [RAISED, "QR021", "QR024"];
const NEEDS_MIGRATION: &str = "QR023";

/// A failure. Its text contains no row values.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operator must change something first. The text has the remedy.
    #[error("{0}")]
    Refused(String),
    /// The local server returned an error.
    #[error("the local PostgreSQL reports: {}", without_values(.code, .message))]
    Sql {
        /// The SQLSTATE.
        code: String,
        /// The server's message, which may quote a value.
        message: String,
    },
    /// The local server returned an error for a change of one table.
    #[error("cannot write table {table}: {source}")]
    Table {
        /// `schema.table`.
        table: String,
        /// The cause.
        source: Box<Error>,
    },
    /// Another region's schema change fails in this one.
    #[error(
        "schema change {number} ({summary}) fails here: {source}. Remove the cause in this region. \
         Or make the change by hand, and run SELECT quorate.skip_change({number})"
    )]
    Change {
        /// The change's number.
        number: u64,
        /// The beginning of its statement, without strings.
        summary: String,
        /// The cause.
        source: Box<Error>,
    },
    /// Only a migration allows the change.
    #[error("{0}")]
    NeedsMigration(String),
    /// The connection to the local server failed. Another attempt may work.
    #[error("the local PostgreSQL failed: {0}")]
    Local(String),
    /// The writer does not serve clients now. Another attempt may work.
    #[error("there is no writer now")]
    NoWriter,
    /// Applications hold a lock, or have changed a key meanwhile. Another attempt may work.
    #[error("applications hold locks that Quorate needs: end their transactions")]
    Busy,
    /// The connection to another region failed. Another attempt may work.
    #[error("{address}: {}", of_peer(.source))]
    Peer {
        /// The gateway.
        address: String,
        /// The cause.
        source: Wire,
    },
    /// A server's answer or stream cannot be read.
    #[error("cannot read {0}: {remedy}", remedy = remedy_of_unreadable(.0))]
    Unreadable(String),
    /// The file for a large transaction failed. Another attempt may work.
    #[error("cannot store a large transaction in the node's directory: {0}")]
    Spool(#[from] std::io::Error),
}

impl Error {
    /// Whether another attempt would end alike.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Refused(_)
            | Self::Sql { .. }
            | Self::Table { .. }
            | Self::Change { .. }
            | Self::NeedsMigration(_)
            | Self::Unreadable(_) => true,
            Self::Peer { source, .. } => source.is_answer(),
            Self::Local(_) | Self::NoWriter | Self::Busy | Self::Spool(_) => false,
        }
    }

    /// Whether the connection to another region has ended or failed.
    pub(crate) fn is_interruption(&self) -> bool {
        match self {
            // Class 57 has the shutdowns, and a session that was ended.
            Self::Peer { source: Wire::Server { code, .. }, .. } => {
                code.starts_with("57") || code.starts_with("08")
            }
            Self::Peer { .. } => true,
            _ => false,
        }
    }

    pub(crate) fn peer(address: &str) -> impl Fn(Wire) -> Self {
        move |source| Self::Peer { address: address.to_owned(), source }
    }

    pub(crate) fn of_copy(address: &str) -> impl Fn(CopyError) -> Self {
        move |error| match error {
            CopyError::Source(error) => Self::peer(address)(error),
            CopyError::Target(error) => error.into(),
        }
    }

    /// Names the table in an error of the local server.
    pub(crate) fn in_table(self, table: &str) -> Self {
        match self {
            Self::Sql { .. } => Self::Table { table: table.to_owned(), source: Box::new(self) },
            other => other,
        }
    }

    fn of_server(code: &str, message: &str) -> Self {
        match code {
            // A lock timeout, and a deadlock.
            "55P03" | "40P01" => Self::Busy,
            _ => Self::Sql { code: code.to_owned(), message: message.to_owned() },
        }
    }
}

impl From<Wire> for Error {
    fn from(error: Wire) -> Self {
        match error {
            Wire::Server { code, message } => Self::of_server(&code, &message),
            other => Self::Local(other.to_string()),
        }
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(raised) if raised.code().code() == NEEDS_MIGRATION => {
                Self::NeedsMigration(raised.message().into())
            }
            Some(raised) if REFUSALS.contains(&raised.code().code()) => {
                Self::Refused(raised.message().into())
            }
            Some(error) => Self::of_server(error.code().code(), error.message()),
            None => Self::Local(error.to_string()),
        }
    }
}

/// Reads a server's JSON. The parser's own message could quote a value.
pub(crate) fn from_json<T: serde::de::DeserializeOwned>(text: Option<&str>) -> Result<T, Error> {
    let read = serde_json::from_str(text.unwrap_or("null"));
    read.map_err(|_| Error::Unreadable(format!("an answer as {}", std::any::type_name::<T>())))
}

/// Data exceptions quote the value, so only their SQLSTATE is shown.
fn without_values(code: &str, message: &str) -> String {
    let message = if code.starts_with("22") { "a value does not fit its column" } else { message };
    format!("{message} ({code})")
}

fn remedy_of_unreadable(what: &str) -> &'static str {
    match what.contains(quorate_logical::pgoutput::NOT_UTF8) {
        true => {
            "a row has damaged text. Correct it in the other region, and drop this region's slot \
             there, so that the tables are copied again"
        }
        false => "check that all regions run the same Quorate version",
    }
}

fn of_peer(error: &Wire) -> String {
    match error {
        Wire::Server { code, message } if code == RAISED => message.clone(),
        Wire::Server { code, message } => without_values(code, message),
        other => other.to_string(),
    }
}
