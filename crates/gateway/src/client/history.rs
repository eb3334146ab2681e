//! What a session has written and seen, as positions in the WAL.

use std::cell::Cell;

use quorate_core::authority::ancestry::end_of;
use quorate_core::{Lsn, NodeId, Term};
use quorate_wire::backend::Report;

use crate::pool::server::Server;
use crate::worker::replay::Sighting;
use crate::world::{Replica, Token, View};

/// The data that a session's later reads must see.
#[derive(Default)]
pub(crate) struct History {
    /// The last WAL position that it saw on replicas, or got as a token.
    token: Option<Token>,
    /// A WAL position at or after all its work on the writer: everything acknowledged at that time,
    /// or, if its server was lost, the end of the writer's WAL.
    reach: Option<Token>,
    /// A replica has shown commits of transactions below this ID. The writer may not show them yet.
    ahead: Cell<Option<Xid>>,
    /// Set if its reads must see more than `token` and `reach`: a server was lost before it
    /// reported how far the session's work went.
    unsure: Option<Unsure>,
    /// The term whose writer the session's last replica was known to follow. The data that the
    /// replica showed belongs to the history of this term.
    replica_term: Cell<Term>,
    /// The replica that showed it the data of `token`.
    sighting: Option<Sighting>,
}

/// The id of a transaction, with its epoch.
pub(crate) type Xid = u64;

/// Upper bounds of the data that a replica has shown at one moment.
pub(crate) struct Shown {
    /// A server that has replayed up to here has all that the replica has shown.
    pub(crate) lsn: Lsn,
    /// The replica's replay position.
    pub(crate) replayed: Lsn,
    /// It has shown no transaction with this ID or a later one.
    pub(crate) below: Xid,
}

/// Why it is not known how far the history of a session goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unsure {
    /// Its server was lost before the end of its writes was known.
    Wrote,
    /// This replica followed the writer of this term, and was lost after it had shown something.
    Saw(Term, NodeId),
}

/// The SQLSTATE for a session whose history is not that of the cluster any more.
pub(crate) const HISTORY_LOST: &str = "QR010";

/// The hint for such a session.
const HINT_CONTINUES: &str =
    "Nothing ran. The session now continues with the commits that survived the failover.";

impl History {
    /// The position at which a server has everything that the session wrote and saw.
    pub(crate) fn position(&self, view: &View) -> Result<Option<Token>, Report> {
        let token = self.token.map(|token| present(token, view)).transpose()?;
        let reach = self.reach.map(|reach| match (present(reach, view), view.writer) {
            // No acknowledged commit was lost here, so the session's own writes go no further than the
            // end of that term.
            (Err(_), Some(writer)) if view.last_loss <= Some(reach.term) => {
                let lsn = end_of(&view.ends, reach.term).unwrap_or(reach.lsn);
                Ok(Token { term: writer.term, lsn })
            }
            (here, _) => here,
        });
        Ok(token.max(reach.transpose()?))
    }

    /// The bound on transactions that the writer may not show yet, unless it is an ID of a former
    /// major version. Call this before the session's token changes.
    pub(crate) fn ahead(&self, view: &View) -> Option<Xid> {
        if self.token.is_some_and(|token| in_present_wal(token, view) != token) {
            self.ahead.set(None);
        }
        self.ahead.get()
    }

    /// The session's token as text. If the writer may not show everything up to it yet, the text also
    /// has the transaction ID.
    pub(crate) fn token_text(&self, view: &View) -> String {
        // The session's own writes may end in an incomplete WAL record. That is no lost history.
        let here = self.position(view);
        let token = here.unwrap_or_else(|_| farther(self.token, self.reach, view));
        let Some(token) = token else { return String::new() };
        let text = token.text(&view.cluster);
        match self.ahead(view) {
            Some(below) => format!("{text}.{below:X}"),
            None => text,
        }
    }

    /// Adds a token to what the session knows itself.
    pub(crate) fn add_token(&mut self, view: &View, taken: Option<(Token, Option<Xid>)>) {
        let Some((taken, below)) = taken else { return };
        self.ahead
            .set(self.ahead(view).max(below.filter(|_| in_present_wal(taken, view) == taken)));
        self.sighting = None;
        self.token = farther(self.token, Some(taken), view);
    }

    /// Records what a replica has shown. The replica may follow another writer by now.
    pub(crate) fn saw(&mut self, shown: &Shown, server: &Server, view: &View) {
        let is_it = |r: &&Replica| r.node == server.node && r.incarnation == server.incarnation;
        let follows = view.replicas.iter().find(is_it).map(|r| r.term);
        let token = Token { term: follows.unwrap_or(self.replica_term.get()), lsn: shown.lsn };
        let had = self.sighting.filter(|had| had.is_of(server.node, server.incarnation));
        let reached = had.map_or(shown.replayed, |had| had.lsn.max(shown.replayed));
        let showed_all = self.token.is_none_or(|before| before.lsn <= reached);
        self.sighting = showed_all.then(|| Sighting::new(server, shown.lsn));
        // Needed even if the token did not move: the writer may not yet show all that is
        // acknowledged.
        self.ahead.set(self.ahead(view).max(Some(shown.below)));
        self.token = farther(self.token, Some(token), view);
    }

    /// Records which term's history a replica shows, if the replica is known to follow a writer.
    pub(crate) fn served_by(&self, node: NodeId, view: &View) {
        if let Some(replica) = view.replicas.iter().find(|r| r.node == node) {
            self.replica_term.set(replica.term);
        }
    }

    pub(crate) fn token(&self) -> Option<Token> {
        self.token
    }

    pub(crate) fn sighting(&self) -> Option<&Sighting> {
        self.sighting.as_ref()
    }

    /// Whether the session may have seen commits that the writer does not show yet.
    pub(crate) fn is_ahead(&self) -> bool {
        self.ahead.get().is_some()
    }

    /// Records that the writer shows all of those.
    pub(crate) fn writer_caught_up(&self) {
        self.ahead.set(None);
    }

    pub(crate) fn wrote_up_to(&mut self, position: Token) {
        self.reach = self.reach.max(Some(position));
    }

    /// Forgets all positions, because the client has reset its token.
    pub(crate) fn reset(&mut self) {
        (self.token, self.reach, self.unsure, self.sighting) = (None, None, None, None);
    }

    /// After a session has got the error that part of its history is lost: continues with the rest.
    pub(crate) fn accept_loss(&mut self, view: &View, error: &Report) {
        let Some(writer) = view.writer.filter(|_| error.code == HISTORY_LOST) else { return };
        let left = |token: Token| {
            let token = in_present_wal(token, view);
            end_of(&view.ends, token.term).filter(|end| is_beyond(token.lsn, *end))
        };
        if let Some(end) = self.token.and_then(left).or_else(|| self.reach.and_then(left)) {
            self.token = Some(Token { term: writer.term, lsn: end });
            (self.reach, self.sighting) = (None, None);
            self.ahead.set(None);
            // Later positions were not noted while the lost one was the furthest.
            self.unsure = Some(Unsure::Wrote);
        }
    }
}

/// Work whose position no server has reported.
impl History {
    pub(crate) fn unsure(&self) -> Option<Unsure> {
        self.unsure
    }

    pub(crate) fn wrote_unreported(&mut self) {
        self.unsure = self.unsure.or(Some(Unsure::Wrote));
    }

    pub(crate) fn saw_unreported(&mut self, replica: NodeId) {
        self.unsure = Some(Unsure::Saw(self.replica_term.get(), replica));
    }

    /// Forgets such work, except what an earlier call of [`Self::unsure`] has returned.
    pub(crate) fn forget_unreported(&mut self, except: Option<Unsure>) {
        self.unsure = except;
    }

    /// Takes the `end` of the writer's WAL for the position of such work. Fails if this writer may lack
    /// what the session saw.
    pub(crate) fn bound_unreported(
        &mut self,
        (writer, term): (NodeId, Term),
        end: &Shown,
        view: &View,
    ) -> Result<(), Box<Report>> {
        let Some(unsure) = self.unsure.take() else { return Ok(()) };
        let here = Some(Token { term, lsn: end.lsn });
        let is_lost = self.position(view).is_err();
        if let Unsure::Saw(history, replica) = unsure {
            let last = view.ends.last().is_some_and(|(last, _)| *last == history);
            // A replica that became the writer has everything that it showed before.
            if history < term && !(last && writer == replica) {
                return Err(Box::new(replica_and_writer_lost()));
            }
            self.ahead.set(self.ahead(view).max(Some(end.below)));
        }
        match unsure {
            _ if is_lost => {}
            Unsure::Wrote => self.reach = self.reach.max(here),
            // A replica may have shown a commit before its acknowledgement. If that is lost, the
            // session gets an error.
            Unsure::Saw(..) => self.token = self.token.max(here),
        }
        Ok(())
    }
}

/// The error for a session that read from a replica, after the loss of this replica and then of the
/// writer: nobody knows whether the data was kept.
fn replica_and_writer_lost() -> Report {
    let message = "history lost: a failover may have lost commits that this session had seen";
    Report::error(HISTORY_LOST, message)
        .detail(
            "The gateway lost the session's replica before learning the replica's WAL position.",
        )
        .hint(HINT_CONTINUES)
}

/// Whether a position needs WAL after the end of its term. A replica that had replayed exactly up to
/// the end, and received more (see [`Shown`]), mostly had only a part of the next record.
fn is_beyond(lsn: Lsn, end: Lsn) -> bool {
    lsn.0.saturating_sub(1) > end.0
}

/// Converts a token to the present term. Fails if the present history lacks its position.
pub(crate) fn present(token: Token, view: &View) -> Result<Token, Report> {
    let token = in_present_wal(token, view);
    let Some(writer) = view.writer else { return Ok(token) };
    if token.term >= writer.term {
        return Ok(token);
    }
    match end_of(&view.ends, token.term) {
        Some(end) if is_beyond(token.lsn, end) => {
            let message = "history lost: a failover lost commits that this session had seen";
            Err(Report::error(HISTORY_LOST, message)
                .detail(format!(
                    "The session had reached WAL position {} in term {}, but that term ended at \
                     {end}.",
                    token.lsn, token.term
                ))
                .hint(HINT_CONTINUES))
        }
        end => Ok(Token { term: writer.term, lsn: token.lsn.min(end.unwrap_or(token.lsn)) }),
    }
}

/// A token of a former major version needs only what the present one began with.
fn in_present_wal(token: Token, view: &View) -> Token {
    view.wal_began.filter(|began| token.term < began.term).unwrap_or(token)
}

/// Parses such a text.
pub(crate) fn token_from(text: &str, cluster: &str) -> Option<(Token, Option<Xid>)> {
    if let Some(token) = Token::from_text(text, cluster) {
        return Some((token, None));
    }
    let (text, below) = text.rsplit_once('.')?;
    let below = Xid::from_str_radix(below, 16).ok()?;
    Some((Token::from_text(text, cluster)?, Some(below)))
}

/// The token that requires more. All terms share one WAL, so the position decides. A token of lost
/// history comes first, so that the next read reports the loss.
fn farther(a: Option<Token>, b: Option<Token>, view: &View) -> Option<Token> {
    let is_lost =
        |token: &Token| end_of(&view.ends, token.term).is_some_and(|end| is_beyond(token.lsn, end));
    a.into_iter()
        .chain(b)
        .map(|token| in_present_wal(token, view))
        .max_by_key(|token| (is_lost(token), token.lsn, token.term))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_writer_cannot_vouch_for_a_lost_replica() {
        let [replica, other] = ["n1", "n2"].map(|name| NodeId::new(name).unwrap());
        let view = View { ends: vec![(Term(1), Lsn(500))], ..View::default() };
        let end = Shown { lsn: Lsn(600), replayed: Lsn(600), below: 7 };
        for (writer, term, is_kept) in [(other, 1, true), (replica, 2, true), (other, 2, false)] {
            let mut history = History { replica_term: Cell::new(Term(1)), ..History::default() };
            history.saw_unreported(replica);
            history.wrote_unreported();
            let bounded = history.bound_unreported((writer, Term(term)), &end, &view);
            assert_eq!([bounded.is_ok(), history.is_ahead()], [is_kept; 2]);
            assert_eq!(history.unsure(), None);
        }
    }

    #[test]
    fn the_position_decides_which_token_is_farther() {
        let token = |term, lsn| Some(Token { term: Term(term), lsn: Lsn(lsn) });
        let view = View { ends: vec![(Term(2), Lsn(500))], ..View::default() };
        assert_eq!(farther(token(3, 100), token(2, 500), &view), token(2, 500));
        assert_eq!(farther(token(2, 400), token(3, 600), &view), token(3, 600));
        assert_eq!(farther(None, token(2, 1), &view), token(2, 1));
        // The history of this token was lost, and the session must get that error.
        assert_eq!(farther(token(2, 508), token(3, 900), &view), token(2, 508));
        // Its replica had only begun to receive a record after the end.
        assert_eq!(farther(token(2, 501), token(3, 900), &view), token(3, 900));
    }

    #[test]
    fn a_token_has_the_transaction_it_may_be_ahead_of() {
        let token = Token { term: Term(3), lsn: Lsn(0x16B_3748) };
        assert_eq!(token_from("c.3.16B3748", "c"), Some((token, None)));
        assert_eq!(token_from("c.3.16B3748.2DA", "c"), Some((token, Some(0x2DA))));
        for wrong in ["", "d.3.16B3748", "c.3", "c.3.16B3748.", "c.3.16B3748.2DA.1", "c.3.X.2DA"] {
            assert_eq!(token_from(wrong, "c"), None, "{wrong}");
        }
    }
}
