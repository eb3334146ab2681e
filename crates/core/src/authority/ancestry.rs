//! Which part of each former writer's WAL is still part of the cluster's history.
//!
//! Each writer continues the WAL that it had at its election. That is usually the WAL of the writer
//! before. But if a writer is lost before any other node has its WAL, the next one continues the
//! WAL of an earlier writer. Everything that the lost writer wrote is then gone: its reign is
//! skipped.

use crate::authority::{Authority, Reign};
use crate::report::Position;
use crate::{Lsn, NodeId, Term};

impl Authority {
    /// The last reign, then the one whose WAL it continued, and so on, as far as they are recorded.
    fn line(&self) -> Vec<&Reign> {
        let reign = |term| self.reigns.iter().find(|r| r.term == term);
        let mut line: Vec<&Reign> = Vec::new();
        let mut next = self.reigns.last();
        while let Some(one) = next {
            line.push(one);
            next = reign(one.elected_at.wal_term).filter(|parent| parent.term < one.term);
        }
        line
    }

    /// The least transaction ID of this term that a later writer could assign again, so that it may
    /// now belong to another transaction. `u64::MAX` if no writer followed, and `None` if unknown.
    pub fn first_reused(&self, term: Term) -> Option<u64> {
        if self.version.is_some_and(|version| term < version.term) {
            return None;
        }
        let own = self.reigns.iter().find(|r| r.term == term)?;
        let line = self.line();
        let later = line.iter().take_while(|r| r.term > term);
        let least = later.map(|r| r.next_xid).try_fold(u64::MAX, |least, id| Some(least.min(id?)));
        let child = line.iter().rfind(|r| r.term > term);
        match child {
            // The reign was skipped: no transaction of it is left.
            Some(child) if child.elected_at.wal_term != term => Some(own.next_xid.unwrap_or(0)),
            _ => least,
        }
    }

    /// For each former term, up to where its WAL is still part of the history.
    pub fn ends(&self) -> Vec<(Term, Lsn)> {
        let line = self.line();
        let Some((_, former)) = self.reigns.split_last() else { return Vec::new() };
        let end = |reign: &Reign| {
            let later = line.iter().take_while(|r| r.term > reign.term);
            let is_skipped = !line.iter().any(|r| r.term == reign.term);
            later.copied().chain(is_skipped.then_some(reign)).map(began_at).min()
        };
        former.iter().filter_map(|r| Some((r.term, end(r)?))).collect()
    }

    /// The last reign whose writer promoted and recorded it. Others have acknowledged no commit.
    fn opened_last(&self) -> Option<&Reign> {
        self.reigns.iter().rfind(|r| r.fork.is_some())
    }

    /// The writer whose WAL the next election may lose.
    pub(crate) fn writer_before(&self) -> Option<NodeId> {
        self.opened_last().map(|r| r.node)
    }

    /// Bytes of that writer's WAL that are lost if the next writer's WAL ends at `best`. `reported`
    /// is the former writer's own position. `None`: nobody knows where its WAL ended.
    pub(crate) fn lost(&self, reported: Option<Position>, best: Position) -> Option<u64> {
        let Some(last) = self.opened_last() else {
            return Some(self.last_seen.unwrap_or_default().bytes_since(best.lsn));
        };
        // Earlier WAL was written by another writer.
        let own = reported.filter(|p| p.wal_term >= last.term).map(|p| self.shared(last, p));
        let end = own.max(self.last_seen)?;
        Some(end.bytes_since(self.shared(last, best)))
    }

    /// Up to where WAL that ends at `end` is the same as that of this reign.
    fn shared(&self, reign: &Reign, end: Position) -> Lsn {
        let before = |p: Position| {
            let reign = self.reigns.iter().find(|r| r.term == p.wal_term)?;
            let (wal_term, lsn) = (reign.elected_at.wal_term, p.lsn.min(began_at(reign)));
            (wal_term < p.wal_term).then_some(Position { wal_term, lsn })
        };
        let (mut one, mut other) = (end, Position { wal_term: reign.term, lsn: Lsn(u64::MAX) });
        while one.wal_term != other.wal_term {
            let later = if one.wal_term > other.wal_term { &mut one } else { &mut other };
            match before(*later) {
                Some(earlier) => *later = earlier,
                None => break,
            }
        }
        one.lsn.min(other.lsn)
    }

    /// The last term that may lack commits which an earlier writer acknowledged.
    pub fn last_loss(&self) -> Option<Term> {
        self.reigns.iter().rfind(|r| r.lossy).map(|r| r.term)
    }
}

/// Where the WAL of a reign begins. If its promotion was never recorded: where its WAL ended at the
/// election.
fn began_at(reign: &Reign) -> Lsn {
    reign.fork.unwrap_or(reign.elected_at.lsn)
}

/// Up to where the WAL of a term is still part of the history. `ends` comes from
/// [`Authority::ends`]. `None`: no loss is recorded.
pub fn end_of(ends: &[(Term, Lsn)], term: Term) -> Option<Lsn> {
    ends.iter().find(|(ended, _)| *ended >= term).map(|(_, end)| *end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TimelineId;

    fn reign(term: u64, on: u64, fork: u64, next_xid: u64) -> Reign {
        Reign {
            term: Term(term),
            node: NodeId::new("n1").unwrap(),
            timeline: TimelineId(term as u32 + 1),
            elected_at: Position { wal_term: Term(on), lsn: Lsn(fork) },
            fork: Some(Lsn(fork)),
            next_xid: Some(next_xid),
            lost_bytes: 0,
            lossy: false,
        }
    }

    fn record(reigns: Vec<Reign>) -> Authority {
        Authority { reigns, ..Authority::default() }
    }

    #[test]
    fn wal_that_a_later_writer_lacks_is_gone() {
        let mut record = record(vec![reign(1, 0, 0, 3), reign(2, 1, 100, 50), reign(3, 2, 90, 45)]);
        assert_eq!(record.first_reused(Term(3)), Some(u64::MAX));
        assert_eq!(record.first_reused(Term(2)), Some(45));
        assert_eq!(record.first_reused(Term(1)), Some(45));
        assert_eq!(record.ends(), [(Term(1), Lsn(90)), (Term(2), Lsn(90))]);
        // No commit rule allowed commits on the writer alone, so no acknowledged commit is gone.
        assert_eq!(record.last_loss(), None);
        record.reigns[1].lossy = true;
        assert_eq!(record.last_loss(), Some(Term(2)));
    }

    #[test]
    fn a_skipped_reign_removes_no_earlier_wal() {
        // The writer of term 2 lacked WAL of term 1, and was lost before any node followed it. Then
        // the writer of term 1 returned with all its WAL.
        let record = record(vec![reign(1, 0, 0, 3), reign(2, 1, 100, 50), reign(3, 1, 130, 52)]);
        assert_eq!(record.first_reused(Term(1)), Some(52), "transaction 51 is still there");
        assert_eq!(record.ends(), [(Term(1), Lsn(130)), (Term(2), Lsn(100))]);
        // The transactions of term 2 are gone, and their IDs belong to term 1.
        assert_eq!(record.first_reused(Term(2)), Some(50));
    }

    #[test]
    fn a_reign_that_was_never_recorded_still_ends_the_wal_that_it_lacked() {
        // The writer of term 2 promoted, wrote, and was lost before it recorded its promotion. Term
        // 3 continues its WAL.
        let mut record =
            record(vec![reign(1, 0, 0, 3), reign(2, 1, 100, 50), reign(3, 2, 130, 52)]);
        record.reigns[1].fork = None;
        record.reigns[1].next_xid = None;
        assert_eq!(record.ends(), [(Term(1), Lsn(100)), (Term(2), Lsn(130))]);
        assert_eq!(record.first_reused(Term(1)), None, "it may have used any id");
    }

    #[test]
    fn terms_without_a_record_are_unknown() {
        let mut record = record(vec![reign(2, 1, 100, 50), reign(3, 2, 130, 52)]);
        assert_eq!(record.first_reused(Term(1)), None);
        record.reigns[1].next_xid = None;
        assert_eq!(record.first_reused(Term(2)), None);
        assert_eq!(record.first_reused(Term(3)), Some(u64::MAX));
        assert_eq!(Authority::default().first_reused(Term(1)), None);
        assert_eq!(Authority::default().ends(), []);
    }
}
