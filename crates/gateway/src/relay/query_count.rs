//! Counters of queries, for `SHOW STATS`.

use super::Relay;

impl Relay<'_> {
    /// Counts an answered query.
    #[inline]
    pub(super) fn answered(&mut self) {
        let took = self.since.take().map_or(0, |since| self.now().saturating_sub(since));
        self.client.account.counters.answered(took);
    }
}
