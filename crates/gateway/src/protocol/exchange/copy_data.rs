//! Copy data from the client. The end of this data has no answer of its own.

use super::{Exchange, Kind};

impl Exchange {
    /// Whether the running statement takes copy data.
    pub(crate) fn wants_copy_data(&self) -> bool {
        self.copying
    }

    /// The position of the end of copy data, if that was sent already.
    fn copy_end(&self) -> Option<usize> {
        self.expect.iter().position(|e| e.kind == Kind::CopyEnd)
    }

    /// The server asks for copy data. It ignores a Sync that was sent along with the statement, but
    /// not one after the end of the data.
    pub(super) fn copy_in(&mut self) {
        let end = self.copy_end();
        if self.expect.front().is_none_or(|e| e.kind == Kind::Query) {
            (self.copying, self.copies) = (end.is_none(), true);
            return;
        }
        let mut at = 0;
        let end_at = end.unwrap_or(self.expect.len());
        self.expect.retain(|e| {
            at += 1;
            e.kind != Kind::Sync || at > end_at
        });
        self.copying = end.is_none();
        self.unsynced = !self.expect.iter().any(|e| e.kind == Kind::Sync);
    }

    /// One statement of a simple query has finished its copy. Later statements may copy, too, with
    /// ends of their own.
    pub(super) fn copied(&mut self) {
        self.copies = false;
        if let Some(end) = self.copy_end() {
            self.expect.remove(end);
        }
    }
}
