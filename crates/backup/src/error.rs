//! This crate's errors, each with a retry policy and a hint.

use std::io;
use std::path::{Path, PathBuf};

use quorate_core::{Lsn, TimelineId};
use quorate_wire::Retry;

/// A failure of the archive's store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// `archive.to` names no store that can be used.
    #[error("cannot use the archive {to}: {problem}")]
    Unusable {
        /// The value of `archive.to`.
        to: String,
        /// The problem with that value.
        problem: String,
    },
    /// The archive's directory is not there.
    #[error("the archive's directory {} does not exist", path.display())]
    Missing {
        /// The directory.
        path: PathBuf,
    },
    /// The archive's folder has no files, although some were written there.
    #[error("{place} is missing or empty, so the archive's file system is not mounted")]
    NotMounted {
        /// The folder.
        place: String,
    },
    /// The archive's folder in a bucket has no objects, although some were written there.
    #[error("{place} is empty, although the cluster has written under this prefix")]
    Empty {
        /// The folder.
        place: String,
    },
    /// This program was built without a cargo feature.
    #[error("{place} needs the feature {feature}, which this build of Quorate lacks")]
    NotBuilt {
        /// The archive or object.
        place: String,
        /// The feature.
        feature: &'static str,
    },
    /// The host's `archive.env` is wrong.
    #[error("cannot use {}: {problem}", path.display())]
    EnvFile {
        /// The file.
        path: PathBuf,
        /// The problem with the file.
        problem: String,
    },
    /// The host's credentials for a bucket are missing or malformed.
    #[error("cannot log in to {to}: {problem}")]
    Credentials {
        /// The bucket.
        to: String,
        /// The problem with the credentials.
        problem: String,
    },
    /// The host has no key for an encrypted object.
    #[error("{place} is encrypted, and {problem}")]
    Key {
        /// The object.
        place: String,
        /// Why there is no key.
        problem: String,
    },
    /// The archive has no such object.
    #[error("the archive has no {place}")]
    NotFound {
        /// The object's location.
        place: String,
    },
    /// An object exists, and has other content.
    #[error("{place} exists already, with other content")]
    Conflict {
        /// The object's location.
        place: String,
    },
    /// Another node's test object is not there.
    #[error("{place} lacks the test file that {node} wrote")]
    NotShared {
        /// The archive's folder.
        place: String,
        /// The other node.
        node: String,
    },
    /// The operating system or the object store rejected something.
    #[error("cannot {action} {place}")]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The object or folder.
        place: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// A failed request to an object store. It travels inside an [`io::Error`], through zstd, age and tar.
#[derive(Debug, thiserror::Error)]
#[error("{words}")]
pub(crate) struct Remote {
    pub(crate) cause: Cause,
    pub(crate) words: String,
}

/// Why a request to an object store failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "cloud"), expect(dead_code))]
pub(crate) enum Cause {
    /// No answer came, or only a part.
    Unreachable,
    /// The store is overloaded or has a fault.
    Failing,
    /// The credentials are wrong, or lack a permission.
    Denied,
    /// Temporary credentials have expired.
    Expired,
    /// The bucket accepts only uploads with a checksum, as under S3's Object Lock.
    NoChecksum,
    /// The bucket's retention policy forbids replacing or deleting the object.
    Locked,
    /// A lifecycle rule has moved the file to a storage class that cannot be read.
    Offline,
    /// The object or the bucket does not exist.
    Absent,
    /// The object exists already.
    Exists,
    /// The store does not accept such a request.
    Rejected,
    /// The object is larger than stores allow.
    TooLarge,
}

/// A failure of this crate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The archive's store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The PostgreSQL server that is copied failed.
    #[error(transparent)]
    Server(#[from] quorate_replication::Error),
    /// The server that is copied has data pages with wrong checksums.
    #[error("{node} has a wrong checksum in {}", quorate_core::because::list(pages))]
    BadPages {
        /// The node.
        node: quorate_core::NodeId,
        /// The first such pages.
        pages: Vec<quorate_core::backup::BadPage>,
    },
    /// The archive is another cluster's.
    #[error("the archive {place} belongs to {theirs}. This node belongs to {ours}")]
    Foreign {
        /// The archive's folder.
        place: String,
        /// The database that the archive belongs to.
        theirs: String,
        /// The database that was to be archived.
        ours: String,
    },
    /// An object of the archive differs from the bytes that PostgreSQL wrote.
    #[error("{place} is damaged: {reason}")]
    Damaged {
        /// The object's location.
        place: String,
        /// The kind of damage.
        reason: String,
    },
    /// Another backup has the name of the one that was to begin.
    #[error("another backup began in the same second, and has the name {id}")]
    NameTaken {
        /// The name.
        id: String,
    },
    /// The archive lacks WAL that a backup needs.
    #[error("the archive has no WAL from {from} on, and the backup needs WAL up to {to}")]
    WalMissing {
        /// The first position that is missing.
        from: Lsn,
        /// The end of the needed WAL.
        to: Lsn,
    },
    /// A backup ends in WAL that the next writer did not have.
    #[error("the backup needs WAL of timeline {timeline} up to {to}, but a failover lost that WAL")]
    Abandoned {
        /// The lost writer's timeline.
        timeline: TimelineId,
        /// The end of the backup.
        to: Lsn,
    },
    /// A server's `pg_wal` lacks a file that must be there.
    #[error("{} has no {what}", dir.display())]
    NoWal {
        /// The directory.
        dir: PathBuf,
        /// The file that was looked for.
        what: String,
    },
    /// The archive lacks a backup that an incremental one builds on.
    #[error("backup {id} is incremental, and the archive lacks a backup that it builds on")]
    ChainBroken {
        /// The backup.
        id: String,
    },
    /// `pg_combinebackup` failed.
    #[error("cannot combine backup {id} with the backups that it builds on: {reason}")]
    Combine {
        /// The last backup of the chain.
        id: String,
        /// The program's error message.
        reason: String,
    },
    /// The place of a restored server is taken.
    #[error("{} is not empty", path.display())]
    Occupied {
        /// The directory.
        path: PathBuf,
    },
    /// The operating system rejected something outside of the archive.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

impl Remote {
    /// The failed request that caused an error.
    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        let inner = error.get_ref()?;
        inner.downcast_ref().or_else(|| Self::of(inner.source()?.downcast_ref()?))
    }

    fn retry(&self) -> Retry {
        match self.cause {
            Cause::Unreachable | Cause::Failing | Cause::Exists => Retry::Backoff,
            Cause::Denied | Cause::Absent | Cause::Rejected | Cause::TooLarge => Retry::Operator,
            Cause::Expired | Cause::NoChecksum | Cause::Locked | Cause::Offline => Retry::Operator,
        }
    }

    fn hint(&self) -> &'static str {
        match self.cause {
            Cause::Unreachable => {
                "Check the network, the endpoint in archive.env and the host's CA certificates, \
                 then try again. Archiving continues by itself."
            }
            Cause::Failing | Cause::Exists => {
                "Try again later; check the archive if errors persist. Archiving continues by \
                 itself."
            }
            Cause::Denied => {
                "Check the host's clock and the credentials in archive.env, which must allow \
                 reading, writing, listing and deleting. Quorate rereads archive.env without a \
                 restart."
            }
            Cause::Offline => {
                "Bring the archive's files back to an online storage class, and remove the \
                 lifecycle rule that has moved them."
            }
            Cause::Expired => {
                "Write new credentials into archive.env before the old ones expire, then try \
                 again. Quorate rereads archive.env without a restart."
            }
            Cause::NoChecksum => {
                "The bucket has Object Lock, which needs checksums: set \
                 AWS_CHECKSUM_ALGORITHM=sha256 in archive.env, then try again."
            }
            Cause::Locked => {
                "The bucket's retention policy forbids replacing and deleting files. Use a bucket \
                 that locks versions instead, then try again."
            }
            Cause::Absent => {
                "Create the bucket, or correct its name or the endpoint in archive.env."
            }
            Cause::Rejected => {
                "Check the cloud region, endpoint and credentials in archive.env, and the \
                 bucket's quota."
            }
            Cause::TooLarge => {
                "Spread the cluster's data over tablespaces, or archive to a directory."
            }
        }
    }
}

impl From<Remote> for io::Error {
    fn from(remote: Remote) -> Self {
        Self::other(remote)
    }
}

impl StoreError {
    fn remote(&self) -> Option<&Remote> {
        let Self::Io { source, .. } = self else { return None };
        Remote::of(source)
    }

    /// When to try again.
    pub fn retry(&self) -> Retry {
        if let Some(remote) = self.remote() {
            return remote.retry();
        }
        match self {
            Self::Unusable { .. }
            | Self::NotShared { .. }
            | Self::Empty { .. }
            | Self::NotBuilt { .. }
            | Self::EnvFile { .. }
            | Self::Credentials { .. }
            | Self::Key { .. } => Retry::Operator,
            Self::Conflict { .. } | Self::NotFound { .. } => Retry::Never,
            // Mounted again, or with room again, it works by itself.
            Self::Missing { .. } | Self::NotMounted { .. } | Self::Io { .. } => Retry::Backoff,
        }
    }

    /// A remedy for the operator.
    pub fn hint(&self) -> &'static str {
        if let Some(remote) = self.remote() {
            return remote.hint();
        }
        match self {
            Self::Unusable { .. } => {
                "Set archive.to to a bucket or directory that all nodes share."
            }
            Self::Empty { .. } => {
                "Give this node the same endpoint and account in archive.env as the other nodes."
            }
            Self::NotBuilt { .. } => "Use a build of Quorate with the default features.",
            Self::EnvFile { .. } => {
                "Use only NAME=value lines. Set the file's mode to 0600 and its owner to Quorate's \
                 user, then try again."
            }
            Self::Credentials { .. } => {
                "Set the credentials in archive.env in the node's directory, or in the environment, \
                 then try again."
            }
            Self::Key { .. } => {
                "Name the secret key's file with --key-file, or with QUORATE_ARCHIVE_KEY_FILE in \
                 archive.env, then try again."
            }
            Self::Missing { .. } => {
                "Mount the shared file system. If it is mounted, create the directory on it."
            }
            Self::NotMounted { .. } => {
                "Mount the file system on the affected node: Quorate then continues by itself."
            }
            Self::NotFound { .. } => "Check the archive's path, and that no files are missing.",
            Self::Conflict { .. } => {
                "Stop any copy of this cluster, such as a cloned virtual machine, that writes to \
                 the same archive."
            }
            Self::NotShared { .. } => {
                "Give every node the same mount or endpoint, then apply the cluster document \
                 again."
            }
            Self::Io { source, .. } if is_full(source) => {
                "Free space in the archive, or lower backup.keep_days: Quorate continues by \
                 itself."
            }
            Self::Io { .. } => {
                "Check that the file system is mounted, and that Quorate's user may write to it."
            }
        }
    }
}

impl Error {
    /// When to try again.
    pub fn retry(&self) -> Retry {
        match self {
            Self::Store(error) => error.retry(),
            Self::Server(error) if is_promoted(error) => Retry::Backoff,
            Self::Server(error) => error.retry(),
            Self::BadPages { .. } => Retry::Operator,
            Self::Foreign { .. } | Self::Occupied { .. } | Self::Combine { .. } => Retry::Operator,
            Self::Damaged { .. } | Self::ChainBroken { .. } => Retry::Never,
            Self::NameTaken { .. }
            | Self::WalMissing { .. }
            | Self::Abandoned { .. }
            | Self::NoWal { .. }
            | Self::Io { .. } => Retry::Backoff,
        }
    }

    /// A remedy for the operator.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Store(error) => error.hint(),
            Self::Server(error) if is_promoted(error) => {
                "Take another backup: a standby's backup ends when that standby becomes the writer."
            }
            Self::Server(quorate_replication::Error::Server { code, .. }) if code == "XX001" => {
                "Find the damaged page in PostgreSQL's log file, then rebuild this node from the \
                 writer."
            }
            Self::Server(error) => error.hint(),
            Self::BadPages { .. } => "Repair that node: `quorate alerts runbook page-damaged`.",
            Self::Foreign { .. } => "Set archive.to to another directory.",
            Self::Damaged { .. } => {
                "Use another backup, take a new full one now, and check the archive's storage."
            }
            Self::NameTaken { .. } => {
                "Try again if `quorate backup list` does not show the backup that you need."
            }
            Self::WalMissing { .. } => {
                "Use another backup or take a new one if the archive does not catch up within \
                 minutes."
            }
            Self::Abandoned { .. } => "Take another backup.",
            Self::NoWal { .. } => "Check that the directory is the running server's pg_wal.",
            Self::ChainBroken { .. } => {
                "Use a backup that `quorate backup list` shows as restorable."
            }
            Self::Combine { .. } => {
                "Check the free space, and that PostgreSQL's programs include pg_combinebackup, then \
                 try again."
            }
            Self::Occupied { .. } => "Name a directory that does not exist yet.",
            Self::Io { source, .. } if is_full(source) => {
                "Free up space on the full disk, or use another disk."
            }
            Self::Io { .. } => "Check the directory's owner and permissions.",
        }
    }

    /// A curried maker for `map_err` around file operations outside of the archive.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }

    /// Classifies a failure while an object was read. Errors of the system or the store are the
    /// store's; any other means damaged content.
    pub(crate) fn reading(place: &str, source: io::Error) -> Self {
        let place = place.to_owned();
        if is_systems(&source) || Remote::of(&source).is_some() {
            return StoreError::Io { action: "read", place, source }.into();
        }
        Self::Damaged { place, reason: source.to_string() }
    }
}

/// Whether the standby that was copied has become the writer.
fn is_promoted(error: &quorate_replication::Error) -> bool {
    matches!(error, quorate_replication::Error::Server { code, .. } if code == "55000")
}

fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Whether the operating system reported the error. Each reader wraps the errors of the reader
/// below it.
fn is_systems(error: &io::Error) -> bool {
    let wrapped = || error.get_ref()?.source()?.downcast_ref::<io::Error>();
    let is_own = error.raw_os_error().is_some() || error.kind() == io::ErrorKind::OutOfMemory;
    is_own || wrapped().is_some_and(is_systems)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_object_is_told_from_a_failing_disk() {
        let cut = io::Error::new(io::ErrorKind::UnexpectedEof, "incomplete frame");
        assert!(matches!(Error::reading("/a/b", cut), Error::Damaged { .. }));
        let disk = io::Error::from_raw_os_error(5);
        let error = Error::reading("/a/b", disk);
        assert_eq!(error.to_string(), "cannot read /a/b");
        assert_eq!(error.retry(), Retry::Backoff);
    }
}
