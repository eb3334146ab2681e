//! When to query a transaction's ID. PostgreSQL assigns one at the first write.
//!
//! ```text
//!   NotAsked ──query──▶ Asked ──a row with an ID──▶ Known
//!      ▲                  │                           │
//!      └──query dropped,──┘◀─── the next transaction ─┘
//!         or a statement
//! ```

/// How the query for the ID is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdQuery {
    /// After the client's messages, as a function call.
    Behind,
    /// Before the client's next query, as a function call.
    Alone,
    /// Together with the simple query after it.
    WithNext,
    /// Together with the client's next messages of the extended protocol.
    WithGroup,
    /// Before the client's next message, and answered before that is executed.
    InPipeline,
    /// Between a write outside of a block and the Sync that commits it.
    BeforeSync,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Id {
    #[default]
    NotAsked,
    /// No answer had an ID so far.
    Asked,
    Known(u64),
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct IdLookup {
    id: Id,
    /// The transaction may have written since the last query.
    is_outdated: bool,
    /// Queries without an answer.
    unanswered: u32,
    /// The last query followed the client's last statement.
    is_behind_last: bool,
}

impl IdLookup {
    pub(super) fn after_write(&mut self) {
        self.is_outdated = true;
    }

    /// Any statement may hide a write, so an earlier answer without an ID no longer counts.
    pub(super) fn after_statement(&mut self) {
        if self.id == Id::Asked {
            self.id = Id::NotAsked;
        }
    }

    pub(super) fn after_query(&mut self, query: IdQuery) {
        self.id = Id::Asked;
        self.is_outdated = false;
        self.unanswered += 1;
        self.is_behind_last |= query == IdQuery::Behind;
    }

    pub(super) fn after_answer(&mut self, id: Option<u64>) {
        self.unanswered = self.unanswered.saturating_sub(1);
        self.id = self.known().or(id).map_or(self.id, Id::Known);
    }

    /// After an error, the server ignores the queries that are under way. Returns whether there were
    /// any.
    pub(super) fn drop_queries(&mut self) -> bool {
        let were_any = std::mem::take(&mut self.unanswered) > 0;
        if were_any && self.id == Id::Asked {
            self.id = Id::NotAsked;
        }
        were_any
    }

    /// Begins again for the next transaction of a block. Its ID is queried only before its end: an
    /// earlier query could be its first, and some statements must precede any query.
    pub(super) fn restart(&mut self) {
        *self = Self { unanswered: self.unanswered, ..Self::default() };
    }

    pub(super) fn known(self) -> Option<u64> {
        match self.id {
            Id::Known(id) => Some(id),
            Id::NotAsked | Id::Asked => None,
        }
    }

    /// Whether a query could find an ID that is not known yet.
    pub(super) fn is_due(self) -> bool {
        self.is_outdated && self.known().is_none()
    }

    /// Whether the transaction surely has no ID.
    pub(super) fn found_none(self) -> bool {
        self.id == Id::Asked && self.unanswered == 0 && !self.is_outdated
    }

    /// Whether the next statement may need a query, or follows one.
    pub(super) fn is_open(self) -> bool {
        self.known().is_none() || self.is_behind_last
    }

    /// Whether the client's next statement is the one after its first write.
    pub(super) fn take_first_write(&mut self) -> bool {
        self.is_outdated || std::mem::take(&mut self.is_behind_last)
    }

    /// The query that must precede a statement which may commit (`ends`), or another one.
    pub(super) fn query_before(self, ends: bool) -> Option<IdQuery> {
        match (self.id, self.is_outdated, ends) {
            (Id::Known(_), ..) => None,
            (_, true, true) => Some(IdQuery::Alone),
            (_, true, false) => Some(IdQuery::WithNext),
            // No write was seen, but a view may hide a function that writes.
            (Id::NotAsked, false, true) => Some(IdQuery::InPipeline),
            (Id::NotAsked | Id::Asked, false, _) => None,
        }
    }
}
