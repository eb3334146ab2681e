//! Tells which answers a server still owes.

use super::{Exchange, Expect, Kind};
use crate::limits;

impl Exchange {
    /// Whether only Close messages are unanswered, which never fail.
    pub(crate) fn owes_only_closes(&self) -> bool {
        let closes = |e: &Expect| matches!(e.kind, Kind::Close | Kind::Closed | Kind::CopyEnd);
        self.left == 0 && !self.skipping && self.expect.iter().all(closes)
    }

    /// As [`Self::owes_only_closes`], but also with Parse messages that were left out.
    pub(crate) fn owes_only_sure_answers(&self) -> bool {
        let is_sure =
            |kind| matches!(kind, Kind::Close | Kind::Closed | Kind::Parsed | Kind::CopyEnd);
        self.left == 0 && self.expect.iter().all(|e| is_sure(e.kind))
    }

    /// Whether the client waits for an answer.
    pub(crate) fn owes_client(&self) -> bool {
        self.unsynced || self.left > 0 || self.expect.iter().any(|e| !e.ours)
    }

    /// Whether no further request can be recorded.
    #[inline]
    pub(crate) fn owes_most(&self) -> bool {
        self.expect.len() >= limits::EXPECTED_MAX
    }

    /// The requests that the client waits for, in order.
    pub(crate) fn owed(&self) -> impl Iterator<Item = Kind> + '_ {
        self.expect.iter().filter(|e| !e.ours).map(|e| e.kind)
    }

    /// Whether the end of a group, a Sync or a simple query, is unanswered.
    pub(crate) fn owes_end(&self) -> bool {
        self.expect.iter().any(|e| matches!(e.kind, Kind::Sync | Kind::Query))
    }
}
