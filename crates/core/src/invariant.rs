//! Safety rules, which must always hold. The model checker and the simulator check them, and each
//! node counts the breaches that it sees in its own cluster.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::authority::Authority;
use crate::limits::{REIGNS_MAX, WAL_PAGE_BYTES};
use crate::report::Position;
use crate::status::NodeStatus;
use crate::{Lsn, NodeId, Policy, Term};

/// A promise of the authority protocol.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Invariant {
    /// The WAL of every later writer has each acknowledged commit.
    AcknowledgedKept,
    /// The WAL of every later writer has everything that a read has shown.
    ShownKept,
    /// No two nodes write in one term.
    OneWriterPerTerm,
    /// An old writer answers no client once another one serves.
    OldWriterSilent,
}

impl Invariant {
    /// The name of the invariant.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AcknowledgedKept => "acknowledged-kept",
            Self::ShownKept => "shown-kept",
            Self::OneWriterPerTerm => "one-writer-per-term",
            Self::OldWriterSilent => "old-writer-silent",
        }
    }

    /// The invariant as a sentence.
    pub const fn sentence(self) -> &'static str {
        match self {
            Self::AcknowledgedKept => "an acknowledged commit is never lost",
            Self::ShownKept => "data that a read has shown is never lost",
            Self::OneWriterPerTerm => "no two nodes write in one term",
            Self::OldWriterSilent => "a former writer answers nothing once another writer serves",
        }
    }
}

/// Breaches of one invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Breach {
    /// The invariant.
    pub invariant: Invariant,
    /// Number of breaches since this process began.
    pub times: u64,
    /// The last breach, as text.
    pub seen: String,
}

/// Detects breaches in heartbeats and in the authority record. It can miss a breach, but each one
/// that it counts has happened.
///
/// Reads on standbys are not checked, because standbys may show commits that no commit set holds
/// yet.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// The first node that reported to serve in each term.
    writers: BTreeMap<Term, NodeId>,
    /// The highest position that a commit set held in each term, as its writer reported.
    held: BTreeMap<Term, Lsn>,
    /// The last term whose first position was compared with `held`.
    compared: Term,
    breaches: BTreeMap<Invariant, Breach>,
}

impl Watch {
    /// Checks a node's status. Returns a breach only the first time.
    pub fn hear(&mut self, status: &NodeStatus, authority: &Authority) -> Option<&Breach> {
        let writer = status.writer.as_ref().filter(|w| w.serving)?;
        let (term, node) = (writer.term, status.node);
        let reign = authority.reigns.iter().find(|r| r.term == term);
        // Servers flush whole pages. So a page boundary can be inside a record that was never
        // completed, and no commit ends there. Positions before the fork belong to an earlier term.
        let fork = reign.and_then(|r| r.fork);
        let safe = writer.safe.filter(|safe| !safe.0.is_multiple_of(WAL_PAGE_BYTES));
        let safe = safe.filter(|safe| fork.is_none_or(|fork| *safe > fork));
        if let Some(safe) = safe
            && term == authority.term
            && !may_lose(authority)
        {
            let held = self.held.entry(term).or_default();
            *held = safe.max(*held);
            prune(&mut self.held);
        }
        let granted = reign.map(|r| r.node);
        let first = *self.writers.entry(term).or_insert(node);
        prune(&mut self.writers);
        let other = [Some(first), granted].into_iter().flatten().find(|n| *n != node)?;
        let seen = format!("{node} reports serving in term {term}, whose writer is {other}");
        self.count(Invariant::OneWriterPerTerm, seen)
    }

    /// Checks another node's status while `me` still answers clients in the term `answers`. The
    /// status was true before it arrived, so no clocks are compared. Returns a breach only the
    /// first time.
    pub fn meet(&mut self, status: &NodeStatus, me: NodeId, answers: Term) -> Option<&Breach> {
        let later = status.writer.as_ref().filter(|w| w.serving && w.term > answers)?.term;
        let seen = format!(
            "{me} still answered clients in term {answers} when {} served in term {later}",
            status.node
        );
        self.count(Invariant::OldWriterSilent, seen)
    }

    /// Checks the authority record. Returns a breach only the first time.
    pub fn record(&mut self, authority: &Authority) -> Option<&Breach> {
        let reign = authority.reigns.last().filter(|r| r.term > self.compared)?;
        self.compared = reign.term;
        let kept = |term: Term| !may_lose(authority) && authority.last_loss() <= Some(term);
        let (begun, with) = (reign.elected_at.lsn, reign.elected_at.wal_term);
        let begins = format!(
            "{} began term {} with WAL up to {begun} of term {with}",
            reign.node, reign.term
        );
        // After a switch of versions, one position of the new WAL stands for all earlier terms (R23).
        let version = authority.version.filter(|version| version.term <= reign.term);
        if let Some(version) = version.filter(|version| begun < version.lsn) {
            let seen =
                format!("{begins}, but PostgreSQL {} took over at {}", version.major, version.lsn);
            return self.count(Invariant::AcknowledgedKept, seen);
        }
        let earlier = version.map_or(Term(0), |version| version.term)..reign.term;
        let held = self.held.range(earlier.clone()).next_back().map(|(t, l)| (*t, *l));
        if let Some((term, lsn)) = held
            && reign.elected_at < (Position { wal_term: term, lsn })
            && kept(term)
        {
            let seen = format!("{begins}, but a commit quorum held WAL up to {lsn} of term {term}");
            return self.count(Invariant::AcknowledgedKept, seen);
        }
        // A writer that serves has shown at least its marker, which a commit set holds (R10).
        let (term, node) = self.writers.range(earlier).next_back().map(|(t, n)| (*t, *n))?;
        if with >= term || !kept(term) {
            return None;
        }
        let seen = format!("{begins}, but {node} has served clients in term {term}");
        self.count(Invariant::ShownKept, seen)
    }

    /// All breaches, by invariant.
    pub fn breaches(&self) -> Vec<Breach> {
        self.breaches.values().cloned().collect()
    }

    fn count(&mut self, invariant: Invariant, seen: String) -> Option<&Breach> {
        let never = Breach { invariant, times: 0, seen: String::new() };
        let breach = self.breaches.entry(invariant).or_insert(never);
        if breach.seen == seen {
            return None;
        }
        breach.times += 1;
        breach.seen = seen;
        Some(breach)
    }
}

/// Whether commits may be lost, because the commit rule needs only the writer's copy.
fn may_lose(authority: &Authority) -> bool {
    authority.rules.iter().any(|r| r.policy == Policy::WriterOnly)
}

/// Keeps the newest terms.
fn prune<V>(by_term: &mut BTreeMap<Term, V>) {
    while by_term.len() > REIGNS_MAX {
        by_term.pop_first();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::Reign;
    use crate::status::WriterStatus;
    use crate::{Rule, TimelineId};

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn says(name: &str, term: u64, safe: u64) -> NodeStatus {
        let mut status = NodeStatus::new(node(name));
        status.writer = Some(WriterStatus {
            term: Term(term),
            serving: true,
            rule: 1,
            safe: Some(Lsn(safe)),
            ..WriterStatus::default()
        });
        status
    }

    fn authority(policy: Policy, reigns: &[(u64, &str, u64, u64)]) -> Authority {
        let reign = |(term, name, wal_term, lsn): &(u64, &str, u64, u64)| Reign {
            term: Term(*term),
            node: node(name),
            timeline: TimelineId(*term as u32),
            elected_at: Position { wal_term: Term(*wal_term), lsn: Lsn(*lsn) },
            fork: None,
            next_xid: None,
            lost_bytes: 0,
            lossy: false,
        };
        Authority {
            term: Term(reigns.last().unwrap().0),
            rules: vec![Rule { generation: 1, cohort: [node("a"), node("b")].into(), policy }],
            reigns: reigns.iter().map(reign).collect(),
            ..Authority::default()
        }
    }

    const FIRST: (u64, &str, u64, u64) = (1, "a", 0, 0);

    #[test]
    fn a_second_writer_of_a_term_is_counted() {
        let mut watch = Watch::default();
        let record = authority(Policy::Copies(2), &[FIRST]);
        assert_eq!(watch.hear(&says("a", 1, 9), &record), None);
        let breach = watch.hear(&says("b", 1, 9), &record).unwrap();
        assert_eq!(breach.seen, "b reports serving in term 1, whose writer is a");
        assert_eq!(watch.hear(&says("b", 1, 9), &record), None);
        assert!(watch.hear(&says("c", 1, 9), &record).is_some());
        assert_eq!(watch.breaches()[0].times, 2);
        // The first report is a breach, too, if the term belongs to another node.
        assert!(Watch::default().hear(&says("b", 1, 9), &record).is_some());
        // A node that does not serve breaks nothing.
        let mut quiet = says("b", 1, 9);
        quiet.writer.as_mut().unwrap().serving = false;
        assert_eq!(Watch::default().hear(&quiet, &record), None);
    }

    #[test]
    fn a_term_that_lacks_wal_of_a_commit_set_is_counted_once() {
        let mut watch = Watch::default();
        let first = authority(Policy::Copies(2), &[FIRST]);
        watch.hear(&says("a", 1, 9), &first);
        watch.hear(&says("a", 1, 5), &first);
        assert_eq!(watch.record(&first), None);
        let good = authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 9)]);
        assert_eq!(watch.clone().record(&good), None);
        let short = authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 8)]);
        let breach = watch.record(&short).unwrap();
        assert_eq!(breach.invariant, Invariant::AcknowledgedKept);
        assert_eq!(watch.record(&short), None);
        // Longer WAL of an older term lacks all WAL of the newer one.
        let mut other = Watch::default();
        let second = authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 3)]);
        other.record(&second);
        other.hear(&says("b", 2, 4), &second);
        let older = authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 3), (3, "a", 1, 99)]);
        assert!(other.record(&older).is_some());
    }

    #[test]
    fn the_loss_of_an_incomplete_record_is_no_breach() {
        const PAGE: u64 = WAL_PAGE_BYTES;
        let first = authority(Policy::Copies(2), &[FIRST]);
        let next = authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 2 * PAGE - 100)]);
        for (held, breaks) in [(2 * PAGE, false), (2 * PAGE + 8, true), (2 * PAGE - 92, true)] {
            let mut watch = Watch::default();
            watch.hear(&says("a", 1, held), &first);
            assert_eq!(watch.record(&next).is_some(), breaks, "{held}");
        }
    }

    #[test]
    fn an_allowed_loss_is_no_breach() {
        let mut watch = Watch::default();
        let first = authority(Policy::WriterOnly, &[FIRST]);
        watch.hear(&says("a", 1, 9), &first);
        let next = authority(Policy::WriterOnly, &[FIRST, (2, "b", 1, 8)]);
        assert_eq!(watch.clone().record(&next), None);
        // The commit rule may have changed again before a node learns of the loss.
        let mut watch = Watch::default();
        watch.hear(&says("a", 1, 9), &authority(Policy::Copies(2), &[FIRST]));
        let mut next = authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 8)]);
        assert!(watch.clone().record(&next).is_some());
        next.reigns[1].lossy = true;
        assert_eq!(watch.record(&next), None);
    }

    #[test]
    fn a_loss_that_an_operator_accepted_excuses_no_later_one() {
        let after =
            |reigns| Authority { allow_loss: Some(100), ..authority(Policy::Copies(2), reigns) };
        let mut watch = Watch::default();
        let second = after(&[FIRST, (2, "b", 1, 20)]);
        watch.record(&second);
        watch.hear(&says("b", 2, 99), &second);
        let short = after(&[FIRST, (2, "b", 1, 20), (3, "a", 2, 50)]);
        assert!(watch.record(&short).is_some());
    }

    #[test]
    fn a_new_writer_must_continue_the_wal_of_the_last_one_that_served() {
        let reigns = [FIRST, (2, "b", 1, 20)];
        let second = authority(Policy::Copies(2), &reigns);
        let mut watch = Watch::default();
        watch.record(&second);
        // No standby has reported a position yet, so that no commit set holds anything.
        let mut status = says("b", 2, 0);
        status.writer.as_mut().unwrap().safe = None;
        watch.hear(&status, &second);
        let with = |wal_term, lsn| {
            authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 20), (3, "a", wal_term, lsn)])
        };
        assert_eq!(watch.clone().record(&with(2, 21)), None);
        let over = with(1, 99);
        let breach = watch.clone().record(&over).cloned().unwrap();
        assert_eq!(breach.invariant, Invariant::ShownKept);
        assert_eq!(
            breach.seen,
            "a began term 3 with WAL up to 0/63 of term 1, but b has served clients in term 2"
        );
        // A writer that never served has shown nothing.
        status.writer.as_mut().unwrap().serving = false;
        let mut quiet = Watch::default();
        quiet.hear(&status, &second);
        assert_eq!(quiet.record(&over), None);
        // If commits may be lost, so may reads that showed them.
        let mut lossy = over.clone();
        lossy.reigns[2].lossy = true;
        assert_eq!(watch.record(&lossy), None);
    }

    #[test]
    fn positions_before_a_terms_timeline_do_not_count_for_the_term() {
        let mut second = authority(Policy::Copies(2), &[FIRST, (2, "b", 1, 20)]);
        second.reigns[1].fork = Some(Lsn(20));
        let mut watch = Watch::default();
        watch.hear(&says("b", 2, 20), &second);
        assert_eq!(watch.held, BTreeMap::new());
        watch.hear(&says("b", 2, 21), &second);
        assert_eq!(watch.held, BTreeMap::from([(Term(2), Lsn(21))]));
    }

    #[test]
    fn an_old_writer_that_answers_while_a_later_one_serves_is_counted() {
        let mut watch = Watch::default();
        let (me, next) = (node("a"), says("b", 2, 9));
        assert_eq!(watch.meet(&next, me, Term(2)), None);
        assert_eq!(watch.meet(&next, me, Term(3)), None, "b is the older writer");
        let breach = watch.meet(&next, me, Term(1)).unwrap();
        assert_eq!(breach.invariant, Invariant::OldWriterSilent);
        let seen = "a still answered clients in term 1 when b served in term 2";
        assert_eq!(breach.seen, seen);
        assert_eq!(watch.meet(&next, me, Term(1)), None, "once");
        // b has promoted, and waits for the end of the old writer's lease.
        let mut opening = next.clone();
        opening.writer.as_mut().unwrap().serving = false;
        assert_eq!(Watch::default().meet(&opening, me, Term(1)), None);
    }
}
