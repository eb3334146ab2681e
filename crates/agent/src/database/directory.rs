//! The state of the data directory. Marks, small files beside it, record what its content does not
//! show.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use quorate_core::TimelineId;
use quorate_core::node::Data;
use quorate_core::state::State;
use quorate_postgres::{Directory, Error, Mode, Server, ServerOptions, Status, replacement, spare};
use tokio::sync::watch;

use crate::shared::durable_file;

mod origin;
mod unlogged;

/// Marks data that a rewind or a rebuild left in pieces.
pub(super) const SPOILT: &str = "spoilt";
/// Marks incomplete data: its server needs WAL from a writer before it accepts connections. A
/// rewind leaves such data, and a server may ask for WAL at its start. An empty mark means that the
/// control file records where the WAL ends. The other texts are below.
pub(super) const REWOUND: &str = "rewound";
/// The mark's text while the server has replayed all of its own WAL and gets no more. If it is shut
/// down now, its control file records where the WAL ends.
pub(super) const ASKS: &[u8] = b"its server asks for log\n";
/// The mark's text while the server receives WAL: it may have more than it has replayed.
pub(super) const FED: &[u8] = b"its server is fed\n";
/// The mark's text once the server was shut down with all its WAL, before it accepted connections
/// ([`Data::Mute`]).
pub(super) const MUTE: &[u8] = b"its server does not answer\n";

/// The server's data directory: whose data it holds, and whether that is complete.
pub struct DataDirectory {
    options: Arc<ServerOptions>,
    server: Arc<Server>,
    cluster: watch::Receiver<Arc<State>>,
    /// Describes the data if it belongs to another cluster.
    foreign: OnceLock<String>,
}

impl DataDirectory {
    pub(super) fn new(
        options: Arc<ServerOptions>,
        server: Arc<Server>,
        cluster: watch::Receiver<Arc<State>>,
    ) -> Self {
        Self { options, server, cluster, foreign: OnceLock::new() }
    }

    /// The state of the data directory.
    pub fn data(&self) -> Data {
        if let Err(e) = self.may_be_replaced() {
            return Data::Refused(format!("{e}. {}", e.hint()));
        }
        if self.is_other_version() {
            return Data::OtherVersion;
        }
        let restored = self.cluster.borrow().authority.replacement;
        if restored.is_some_and(|r| replacement::is_replaced(&self.options, r.timeline)) {
            return Data::Replaced;
        }
        if self.mark(SPOILT).exists() {
            return Data::Spoilt;
        }
        if self.is_incomplete() && !self.died_with_mark() {
            return if self.says(MUTE) { Data::Mute } else { Data::Incomplete };
        }
        match quorate_postgres::examine(&self.options) {
            Ok(Directory::Empty) => Data::Missing,
            Ok(Directory::Present) => Data::Ready,
            Err(e) => Data::Refused(format!("{e}. {}", e.hint())),
        }
    }

    /// Whether the cluster has switched to a version that this node does not use yet.
    pub fn is_other_version(&self) -> bool {
        let version = self.cluster.borrow().authority.version;
        version.is_some_and(|version| spare::is_other_version(&self.options, version.major))
    }

    /// Marks the data as incomplete: its server needs WAL from a writer before it accepts
    /// connections.
    pub fn lacks_log(&self) -> Result<(), Error> {
        self.put_mark_that_says(REWOUND, ASKS)
    }

    /// Stops the server, and puts the database that was restored to this timeline in its place.
    pub async fn install(&self, timeline: TimelineId) -> Result<(), Error> {
        self.server.stop(Mode::Immediate).await;
        // They describe the former data.
        self.take_mark(REWOUND)?;
        self.take_mark(SPOILT)?;
        replacement::install(&self.options, timeline)
    }

    /// Stops the server, whose data a copy is about to replace.
    pub(crate) async fn before_copy(&self) -> Result<(), Error> {
        self.may_be_replaced()?;
        self.server.stop(Mode::Immediate).await;
        Ok(())
    }

    /// Removes the marks of the data that a copy has replaced.
    pub(crate) fn after_copy(&self) -> Result<(), Error> {
        self.take_mark(REWOUND)?;
        self.take_mark(SPOILT)
    }

    /// The file of a mark, beside the data directory.
    fn mark(&self, what: &str) -> PathBuf {
        self.options.data_dir.with_extension(what)
    }

    /// Marks the data as unusable, so that it is copied anew.
    pub fn spoil(&self) -> Result<(), Error> {
        self.put_mark(SPOILT)
    }

    pub(super) fn put_mark(&self, what: &str) -> Result<(), Error> {
        self.put_mark_that_says(what, b"")
    }

    pub(super) fn put_mark_that_says(&self, what: &str, text: &[u8]) -> Result<(), Error> {
        let path = self.mark(what);
        let failed = |source| Error::Io { action: "make", path: path.clone(), source };
        durable_file::replace(&path, text).map_err(failed)
    }

    /// Whether the server died while it ran on data that lacked WAL. It may have more than its
    /// control file records: a start without a WAL stream finds out how much.
    pub(super) fn died_with_mark(&self) -> bool {
        let runs = matches!(*self.server.status().borrow(), Status::Running { .. });
        !runs && (self.says(ASKS) || self.says(FED))
    }

    /// Whether the mark of incomplete data has this text.
    pub(super) fn says(&self, text: &[u8]) -> bool {
        std::fs::read(self.mark(REWOUND)).is_ok_and(|found| found == text)
    }

    /// Whether the server needs WAL from a writer before it accepts connections.
    pub fn is_incomplete(&self) -> bool {
        self.mark(REWOUND).exists()
    }

    pub(super) fn take_mark(&self, what: &str) -> Result<(), Error> {
        let path = self.mark(what);
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::Io { action: "remove", path, source: e })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
