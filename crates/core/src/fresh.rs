//! The rule of the consistency level `fresh` (R19): a replica answers a read that is never stale.
//!
//! ```text
//!   the writer's WAL   ──c──c───c──c────c───c──▶        c: a commit record
//!                           ▲      ▲        ▲
//!                     visible      floor    end
//! ```
//!
//! - The **floor** is the end of the last commit that was released. The writer shows no later one.
//! - Each commit before **visible** is released, and a snapshot on the writer has shown it.
//!
//! A replica replays up to the floor before it runs a read. Its answer then waits until `visible`
//! has reached the **ceiling**: the end of the WAL that the replica had received when it answered.

use std::collections::VecDeque;

use crate::Lsn;
use crate::limits::UNCONFIRMED_COMMITS_MAX;

/// A commit record in the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commit {
    /// Where it begins.
    pub at: Lsn,
    /// A standby's replay position after it.
    pub end: Lsn,
    /// The ID of its top-level transaction, without the epoch.
    pub xid: u32,
}

/// The transactions that had ended at one moment, as `pg_current_snapshot()` reports them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// No transaction from this ID on had ended.
    xmax: u32,
    /// Earlier ones that still ran, sorted.
    running: Vec<u32>,
}

impl Snapshot {
    /// From 64-bit IDs. The WAL has only their lower halves.
    pub fn new(xmax: u64, running: impl IntoIterator<Item = u64>) -> Self {
        let mut running: Vec<u32> = running.into_iter().map(|xid| xid as u32).collect();
        running.sort_unstable();
        Self { xmax: xmax as u32, running }
    }

    /// From the text `xmin:xmax:running,running`.
    pub fn parse(text: &str) -> Option<Self> {
        let (xmax, running) = text.split_once(':')?.1.split_once(':')?;
        let running = running.split(',').filter(|xid| !xid.is_empty()).map(|xid| xid.parse().ok());
        Some(Self::new(xmax.parse().ok()?, running.collect::<Option<Vec<u64>>>()?))
    }

    /// Whether a transaction that had written its commit was still invisible. It may be of any age.
    pub fn awaits(&self, xid: u32) -> bool {
        /// More transactions than any server runs at once.
        const RUNNING_MAX: u32 = 1 << 24;
        xid.wrapping_sub(self.xmax) < RUNNING_MAX || self.running.binary_search(&xid).is_ok()
    }

    /// Whether a recent transaction had ended. IDs wrap around, and compare as in PostgreSQL.
    fn shows(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.xmax).cast_signed() < 0 && self.running.binary_search(&xid).is_err()
    }
}

/// The commits of one term, from which the floor and `visible` follow.
#[derive(Debug, Clone)]
pub struct Ledger {
    /// Every commit that ends here or earlier was added.
    scanned: Lsn,
    /// The end of the last confirmed commit.
    confirmed: Lsn,
    /// Commits that are not yet known to be released and shown, in the order of the WAL.
    unconfirmed: VecDeque<Commit>,
}

impl Ledger {
    /// For a writer whose own WAL begins at `fork`. It shows all commits before that.
    pub fn new(fork: Lsn) -> Self {
        Self { scanned: fork, confirmed: fork, unconfirmed: VecDeque::new() }
    }

    /// Adds the next commit.
    pub fn add(&mut self, commit: Commit) {
        self.unconfirmed.push_back(commit);
    }

    /// Records that all commits up to this position were added.
    pub fn scanned_to(&mut self, position: Lsn) {
        self.scanned = self.scanned.max(position);
    }

    /// Whether too many commits wait for a snapshot.
    pub fn is_overfull(&self) -> bool {
        self.unconfirmed.len() > UNCONFIRMED_COMMITS_MAX
    }

    /// The floor, if commits up to `released` may be acknowledged. `None` until the WAL is scanned
    /// that far. `released` itself is no floor: it may lie inside a record, where replay never stops.
    pub fn floor(&self, released: Lsn) -> Option<Lsn> {
        let count = self.unconfirmed.partition_point(|commit| commit.end <= released);
        let last = count.checked_sub(1).map(|last| self.unconfirmed[last].end);
        (released <= self.scanned).then(|| self.confirmed.max(last.unwrap_or_default()))
    }

    /// A replica with no WAL beyond this position shows nothing that the writer does not show.
    pub fn visible(&self) -> Lsn {
        self.unconfirmed.front().map_or(self.scanned, |commit| commit.at)
    }

    /// Whether a snapshot may raise `visible`, if a commit quorum holds the WAL up to `durable`.
    pub fn needs_snapshot(&self, durable: Lsn) -> bool {
        self.unconfirmed.front().is_some_and(|commit| commit.end <= durable)
    }

    /// Confirms the commits that the writer shows and a commit quorum holds.
    pub fn confirm(&mut self, snapshot: &Snapshot, durable: Lsn) {
        self.unconfirmed.retain(|commit| {
            let is_confirmed = commit.end <= durable && snapshot.shows(commit.xid);
            if is_confirmed {
                self.confirmed = self.confirmed.max(commit.end);
            }
            !is_confirmed
        });
    }
}

/// The number of the first request for the floor that a read may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ticket(u64);

/// A gateway's requests for the floor. One is under way at a time, and reads that arrive meanwhile
/// share the next: the answer to an earlier one may lack a commit that their client knows of.
#[derive(Debug, Clone, Default)]
pub struct FloorRequests {
    needed: u64,
    sent: u64,
    answered: u64,
    /// The last answer.
    floor: Option<Lsn>,
}

impl FloorRequests {
    /// Registers a read that has arrived.
    pub fn ticket(&mut self) -> Ticket {
        self.needed = self.sent + 1;
        Ticket(self.needed)
    }

    /// Whether to send a request now. It then counts as sent.
    pub fn send(&mut self) -> bool {
        let is_due = !self.is_under_way() && self.needed > self.sent;
        self.sent += u64::from(is_due);
        is_due
    }

    /// Whether a request has no answer yet.
    pub fn is_under_way(&self) -> bool {
        self.answered < self.sent
    }

    /// Records the answer to the request under way. `None`: the writer grants no floor.
    pub fn answer(&mut self, floor: Option<Lsn>) {
        (self.answered, self.floor) = (self.sent, floor);
    }

    /// Whether [`FloorRequests::floor`] holds for the read with this ticket.
    pub fn is_answered(&self, ticket: Ticket) -> bool {
        self.answered >= ticket.0
    }

    /// The last answer.
    pub fn floor(&self) -> Option<Lsn> {
        self.floor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transactions 7, 8 and 9 commit at 110, 210 and 310.
    fn three_commits() -> Ledger {
        let mut ledger = Ledger::new(Lsn(50));
        for (at, xid) in [(100, 7), (200, 8), (300, 9)] {
            ledger.add(Commit { at: Lsn(at), end: Lsn(at + 10), xid });
        }
        ledger.scanned_to(Lsn(400));
        ledger
    }

    #[test]
    fn the_floor_is_the_end_of_the_last_released_commit() {
        let ledger = three_commits();
        let floors = [60, 110, 205, 400, 401].map(|released| ledger.floor(Lsn(released)));
        assert_eq!(floors, [Some(50), Some(110), Some(110), Some(310), None].map(|at| at.map(Lsn)));
    }

    #[test]
    fn visible_stops_at_the_first_commit_that_is_hidden_or_not_durable() {
        let mut ledger = three_commits();
        ledger.confirm(&Snapshot::parse("8:10:8").unwrap(), Lsn(400));
        assert_eq!((ledger.visible(), ledger.floor(Lsn(400))), (Lsn(200), Some(Lsn(310))));
        ledger.confirm(&Snapshot::parse("10:10:").unwrap(), Lsn(209));
        assert_eq!((ledger.visible(), ledger.needs_snapshot(Lsn(209))), (Lsn(200), false));
        ledger.confirm(&Snapshot::parse("10:10:").unwrap(), Lsn(210));
        assert_eq!(ledger.visible(), Lsn(400));
    }

    #[test]
    fn a_snapshot_compares_ids_across_an_epoch() {
        let snapshot = Snapshot::new((1 << 32) + 4, [(1 << 32) - 2]);
        let shown = [u32::MAX - 2, u32::MAX - 1, 3, 4].map(|xid| snapshot.shows(xid));
        assert_eq!(shown, [true, false, true, false]);
    }

    #[test]
    fn a_read_uses_no_request_that_was_sent_before_it_arrived() {
        let mut requests = FloorRequests::default();
        let first = requests.ticket();
        assert!(requests.send());
        let (second, third) = (requests.ticket(), requests.ticket());
        assert!(!requests.send());
        requests.answer(Some(Lsn(1)));
        assert!(requests.is_answered(first) && !requests.is_answered(second));
        assert!(requests.send());
        requests.answer(Some(Lsn(2)));
        assert!(requests.is_answered(second) && requests.is_answered(third) && !requests.send());
    }
}
