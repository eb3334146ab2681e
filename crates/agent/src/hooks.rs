//! Every call that the loop and the term make into a feature, and how long it can take.
//!
//! The loop and the term wait for a feature nowhere else. These calls can delay a failover:
//!
//! | call | delays |
//! |---|---|
//! | [`Promotion`] | the winner, if the cluster carries logical slots |
//! | [`JobHooks::before_start`] | a restarted standby, which the first commit may need |
//! | [`JobHooks::copy_from_archive`] | a standby without data, likewise |
//! | [`FeatureFacts::may_serve`] | the first clients, if the cluster has a follower |
//!
//! Features also report facts on which `core` decides. The one that a winner may wait for is the
//! check of its host; see [`quorate_core::admission`].
//!
//! A method that returns no future must wait for no disk, server or network. A *stretched* limit
//! grows with the cluster's slowness. `assembly/hooks.rs` has the implementations.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::replay::ReplayReport;
use quorate_core::slots::anchor::Record;
use quorate_core::state::{Partner, Source, State};
use quorate_core::status::{Lag, NodeStatus, WriterStatus};
use quorate_core::{Lsn, NodeId, Term, TimelineId};
use quorate_postgres::transfer::Step;
use quorate_postgres::{Promoted, Settings};
use quorate_replication::{BoxFuture, Quorum, Target};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::database::Database;
use crate::wal::feed::Follow;

/// What features contribute to a node's decision.
pub(crate) struct FeatureFacts {
    /// In a cluster that follows: whether its source can provide a copy now.
    pub source_serves: bool,
    /// Whether a writer here may begin to serve. False while another cluster has a newer claim to
    /// the lead, and for up to 5 s after this process began, until it has asked who leads.
    pub may_serve: bool,
    /// Whether this standby should restart, to get the anchor slot. Never in a term that it has won.
    pub wants_restart: bool,
}

/// The calls of the loop itself. It waits for each, so all return at once.
pub(crate) trait LoopHooks: JobHooks + TermHooks {
    /// Before each decision.
    fn facts(&self, state: &State) -> FeatureFacts;

    /// Fills in the features' fields of the next heartbeat. Only the first call reads files: the
    /// boot's ID, and the inode of the node's directory.
    fn complete_status(&self, status: &mut NodeStatus, state: &State);

    /// The same for a writer's fields. `released` is the WAL that satisfies the commit rule.
    fn complete_writer_status(&self, status: &mut WriterStatus, released: Quorum);

    /// Where a new WAL stream leads: along `local`, or to the source of a cluster that follows.
    fn feed_target(&self, local: Follow, is_source: bool) -> Arc<dyn Target>;

    /// Before a copy, a rewind or an installation replaces the data.
    fn before_new_data(&self);
}

/// Receives a line of progress.
pub(crate) type ProgressLines = Arc<dyn Fn(String) + Send + Sync>;

/// The calls of jobs. The loop runs meanwhile, but begins no other job.
pub(crate) trait JobHooks: Send + Sync {
    /// Gives a stopped standby the anchor slot. Returns at once unless the cluster carries slots.
    ///
    /// Waits up to 4 s (stretched) for the writer, and 5 s for its WAL. An election ends both waits
    /// within 20 ms. Writing the slot's files takes as long as the local disk does.
    fn before_start<'a>(&'a self, database: &'a Database) -> BoxFuture<'a, ()>;

    /// Begins the features' part in a promotion.
    fn promotion(&self, database: &Arc<Database>, state: &State) -> Box<dyn Promotion>;

    /// Where copies and rewinds lead: to this writer, or to that of the cluster that leads.
    fn copy_target(&self, writer: (NodeId, Term)) -> Arc<dyn Target>;

    /// Tries to take the data directory from the archive, and returns whether the node has it now.
    ///
    /// Takes as long as a restore. It gives up if commits wait for this node, or after some minutes
    /// without an answer from the archive. A new term cancels it.
    fn copy_from_archive<'a>(
        &'a self,
        database: &'a Database,
        report: ProgressLines,
    ) -> BoxFuture<'a, bool>;

    /// After a copy that has replaced that attempt.
    fn copied_without_archive(&self);

    /// In a cluster that follows: copies the data directory from its source. Has no time limit, but
    /// a new term cancels it.
    fn copy_from_source<'a>(
        &'a self,
        database: &'a Database,
        from: (&'a Source, &'a Settings),
        progress: Box<dyn FnMut(Step) + Send>,
    ) -> BoxFuture<'a, Result<(), CopyFailure>>;
}

/// Why a copy from a follower's source has failed.
pub(crate) enum CopyFailure {
    /// The local server or its programs have reported this.
    Postgres(quorate_postgres::Error),
    /// Any other reason, as a sentence.
    Other(String),
}

impl From<quorate_postgres::Error> for CopyFailure {
    fn from(error: quorate_postgres::Error) -> Self {
        Self::Postgres(error)
    }
}

impl From<String> for CopyFailure {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

/// The features' part in one promotion, for which all clients wait. Both calls return at once unless
/// the cluster carries logical slots, and neither can fail the promotion.
pub(crate) trait Promotion: Send {
    /// The record whose anchor the server must get by a restart, and the timeline of its WAL.
    ///
    /// Waits for the replay of all WAL, as the promotion would. Then waits up to 1 s for the record,
    /// or 5 s if this node has never read one, and looks at local files.
    fn needs_restart(&mut self) -> BoxFuture<'_, Option<(Record, TimelineId)>>;

    /// After the promotion. Waits up to 1 s (stretched), and copies the slots in the background.
    fn promoted(self: Box<Self>, promoted: Promoted) -> BoxFuture<'static, ()>;
}

/// The calls of a writer. Only a planned switchover waits for one, and the term's end cancels it.
pub(crate) trait TermHooks: Send + Sync {
    /// Starts the task that paces this term's writes.
    fn start_pacing(&self, term: Term) -> (Arc<dyn Pacer>, JoinHandle<()>);

    /// The standbys' present replication lag.
    fn lags(&self, term: Term) -> BTreeMap<NodeId, Lag>;

    /// Warms the next writer's cache for up to 10 s, while clients work.
    fn warm_successor(&self, target: Option<NodeId>) -> BoxFuture<'_, ()>;

    /// Saves the slots' positions within 3 s (stretched), while clients work.
    fn save_slots(&self) -> BoxFuture<'_, ()>;

    /// Everything that rules out a handover to the cluster that follows. Takes a few queries on the
    /// local server, while clients work.
    fn handover_obstacles<'a>(&'a self, to: &'a Partner) -> BoxFuture<'a, Vec<String>>;

    /// Runs `last_commit`, and returns the end of the WAL once the follower has it.
    ///
    /// **Clients are held:** up to 5 s for both, and 1 s more for the archive.
    fn hand_over_wal<'a>(
        &'a self,
        to: &'a Partner,
        last_commit: BoxFuture<'a, Result<(), String>>,
    ) -> BoxFuture<'a, Result<Lsn, String>>;
}

/// The pacing of one term.
pub(crate) trait Pacer: Send + Sync {
    /// The controller's last result.
    fn report(&self) -> ReplayReport;

    /// Slows writes until the backlogs are gone, for as long as the receiver lives. A switchover
    /// waits for that while clients work, and gives up after 20 s without progress.
    fn clear_backlogs(&self) -> watch::Receiver<ReplayReport>;
}
