//! What a session has written and seen, as positions in the WAL.

use quorate_core::authority::ancestry::end_of;
use quorate_core::{Lsn, NodeId, Term};
use quorate_wire::backend::Report;

use crate::client::Client;
use crate::world::{Token, View};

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
pub(crate) const HINT_CONTINUES: &str =
    "Nothing ran. The session now continues with the commits that survived the failover.";

/// Whether a position needs WAL after the end of its term. A replica that had replayed exactly up to
/// the end, and received more (see [`shown`]), mostly had only a part of the next record.
pub(crate) fn is_beyond(lsn: Lsn, end: Lsn) -> bool {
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
pub(crate) fn in_present_wal(token: Token, view: &View) -> Token {
    view.wal_began.filter(|began| token.term < began.term).unwrap_or(token)
}

/// [`Client::ahead`], unless it is a transaction ID of a former major version. Call this before the
/// session's token changes.
pub(crate) fn ahead(client: &Client, view: &View) -> Option<Xid> {
    if client.token.is_some_and(|token| in_present_wal(token, view) != token) {
        client.ahead.set(None);
    }
    client.ahead.get()
}

/// The position at which a server has everything that the session wrote and saw.
pub(crate) fn position(client: &Client, view: &View) -> Result<Option<Token>, Report> {
    let token = client.token.map(|token| present(token, view)).transpose()?;
    let reach = client.reach.map(|reach| match (present(reach, view), view.writer) {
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

/// The session's token as text. If the writer may not show everything up to it yet, the text also
/// has the transaction ID.
pub(crate) fn token_text(client: &Client, view: &View) -> String {
    // The session's own writes may end in an incomplete WAL record. That is no lost history.
    let here = position(client, view);
    let token = here.unwrap_or_else(|_| farther(client.token, client.reach, view));
    let Some(token) = token else { return String::new() };
    let text = token.text(&view.cluster);
    match ahead(client, view) {
        Some(below) => format!("{text}.{below:X}"),
        None => text,
    }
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

/// Adds a token to what the session knows itself.
pub(crate) fn takes(client: &mut Client, view: &View, taken: Option<(Token, Option<Xid>)>) {
    let Some((taken, below)) = taken else { return };
    client
        .ahead
        .set(ahead(client, view).max(below.filter(|_| in_present_wal(taken, view) == taken)));
    client.sighting = None;
    client.token = farther(client.token, Some(taken), view);
}

/// The token that requires more. All terms share one WAL, so the position decides. A token of lost
/// history comes first, so that the next read reports the loss.
pub(crate) fn farther(a: Option<Token>, b: Option<Token>, view: &View) -> Option<Token> {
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
