//! The errors of this crate.

use std::io;
use std::path::{Path, PathBuf};

/// Why data has not come back.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The result would not be exact, for these reasons.
    #[error("{}", .0.join("; "))]
    Refused(Vec<String>),
    /// An application does not release a row or a table that an undo must change.
    #[error(
        "another transaction keeps one of those rows locked: find it with `quorate clients`, and try again when it has ended"
    )]
    Locked,
    /// A server has rejected a statement, or cannot be reached.
    #[error(transparent)]
    Sql(#[from] quorate_sql::Error),
    /// The archive cannot be read.
    #[error(transparent)]
    Archive(#[from] quorate_backup::Error),
    /// A file of this host cannot be read or written.
    #[error("cannot use {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// One of PostgreSQL's programs has failed.
    #[error("{program} has failed: {said}")]
    Program {
        /// Its name.
        program: &'static str,
        /// Its first error.
        said: String,
    },
}

impl Error {
    pub(crate) fn refused(why: impl Into<String>) -> Self {
        Self::Refused(vec![why.into()])
    }

    /// Fails with all obstacles at once.
    pub(crate) fn unless_empty(obstacles: Vec<String>) -> Result<(), Self> {
        if obstacles.is_empty() { Ok(()) } else { Err(Self::Refused(obstacles)) }
    }

    pub(crate) fn file(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }
}
