//! Commits for which PostgreSQL may not wait for standbys at all. The gateway waits in its place,
//! until a commit quorum holds all WAL of the writer.
//!
//! - What the gateway cannot read may have lowered `synchronous_commit`.
//! - `nextval` logs 32 values ahead. A transaction that draws one of those and writes nothing has no
//!   WAL of its own, and relies on that of another transaction, which may still be open.

use quorate_wire::backend::Status;
use quorate_wire::sql::{Leaves, Script, Verb, Why};

use crate::client::Client;
use crate::failover::server_lost::has_begun_block;
use crate::pool::function_catalog::Catalog;
use crate::pool::server::{Part, Server};
use crate::protocol::commit_floor;
use crate::routing::monotonic_reads::skips_copies;
use crate::transaction::statements::contains;
use crate::transaction::{Ending, hidden_warnings};
use crate::worker::thread::Worker;

/// Holds a server's answers back while they may report such a commit.
pub(crate) struct QuorumWait {
    reasons: Reasons,
    /// The number of stashed bytes of the server that have waited, and may leave.
    cleared: usize,
}

/// The reasons for such a wait.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Reasons {
    lowered: Lowered,
    uses_sequence: bool,
    /// See [`hidden_warnings`].
    hides_warnings: bool,
}

/// Where `synchronous_commit` may be lowered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lowered {
    #[default]
    Nowhere,
    InTransaction,
    /// By a statement that only the server has, which can run for as long as its client is pinned.
    WhilePinned,
}

impl QuorumWait {
    pub(crate) fn new(server: &Server) -> Self {
        let reasons = Reasons { hides_warnings: server.hides_warnings(), ..Reasons::default() };
        Self { reasons, cleared: 0 }
    }

    /// How many of the server's next bytes need no further check.
    pub(crate) fn take_cleared(&mut self) -> usize {
        std::mem::take(&mut self.cleared)
    }

    /// Keeps the reasons that outlast a transaction.
    pub(crate) fn next_transaction(&mut self, server: &Server) {
        let lowered = match self.reasons.lowered {
            Lowered::WhilePinned => Lowered::WhilePinned,
            Lowered::Nowhere | Lowered::InTransaction => Lowered::Nowhere,
        };
        self.reasons = Reasons { lowered, ..Self::new(server).reasons };
    }

    pub(crate) fn may_be(&mut self, lowered: Lowered) {
        self.reasons.lowered = self.reasons.lowered.max(lowered);
    }

    /// Records a statement that is sent.
    pub(crate) fn after(
        &mut self,
        script: &Script,
        sql: &[u8],
        catalog: &Catalog,
        server: &Server,
    ) {
        let runs_code = script.leaves.has(Leaves::UNKNOWN);
        let is_single = script.statements == 1;
        let may_fire_triggers =
            !is_single || script.first != Verb::Select && script.because != Why::Transaction;
        if script.sets_unseen
            || script.configures && contains(sql, commit_floor::NAME)
            || catalog.lowers_commits && (runs_code || may_fire_triggers || catalog.hidden_writes)
        {
            self.may_be(Lowered::InTransaction);
        }
        if script.leaves.has(Leaves::PREPARED) && (script.configures || script.sets_unseen) {
            self.may_be(Lowered::WhilePinned);
        }
        // These return only values that they have written to a row.
        let stores = is_single && matches!(script.first, Verb::Insert | Verb::Update | Verb::Merge);
        let draws = script.leaves.has(Leaves::SEQUENCE) || script.because == Why::View;
        self.reasons.uses_sequence |= draws && !stores;
        self.reasons.hides_warnings |= hidden_warnings::may_hide(script, sql, server.quiet)
            || runs_code && catalog.hides_warnings;
    }

    /// Whether these bytes of the server must wait for a quorum.
    #[inline]
    pub(crate) fn is_needed(
        &self,
        worker: &Worker,
        client: &Client,
        server: &Server,
        answer: &[u8],
    ) -> bool {
        self.reasons != Reasons::default()
            && self.may_commit_alone(worker, client, server)
            && server.exchange.reports_success(answer)
    }

    #[cold]
    fn may_commit_alone(&self, worker: &Worker, client: &Client, server: &Server) -> bool {
        let (transaction, exchange) = (&client.transaction, &server.exchange);
        let ending = transaction.progress().ending();
        let is_in_block = exchange.status != Status::Idle && !exchange.is_implicit()
            || has_begun_block(server, transaction);
        let may_commit = !is_in_block || ending.is_some();
        if !may_commit || !transaction.may_change_data() || server.part == Part::Replica {
            return false;
        }
        // Before a lone COMMIT, the gateway has asked whether the transaction has written. Only a yes
        // is final: the commit itself runs the query of a cursor `WITH HOLD`.
        let has_written = transaction.id().is_some() && ending == Some(Ending::Commit);
        let Reasons { lowered, uses_sequence, hides_warnings } = self.reasons;
        let is_lowered = lowered != Lowered::Nowhere && !skips_copies(client);
        is_lowered || uses_sequence && !has_written || hides_warnings && worker.view().older_writer
    }

    /// Waits until the stashed bytes of the server may leave. False if they never may.
    pub(crate) async fn hold(&mut self, worker: &Worker, client: &Client, server: &Server) -> bool {
        let world = &*worker.world;
        let is_held = match server.part {
            Part::Writer(term) if self.is_needed(worker, client, server, &server.end.stash) => {
                match server.here {
                    true => world.replicate_wal().await,
                    false => worker.wal_waits.wait(world, server.node, term).await,
                }
            }
            Part::Writer(_) | Part::Replica => true,
        };
        self.cleared = server.end.stash.len();
        match &server.fence {
            Some(fence) => is_held && fence.passed().await,
            None => is_held,
        }
    }
}
