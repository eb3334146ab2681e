//! Decides whether PostgreSQL alone has done better. Pure. Times count from the day's beginning.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::Chore;

/// A client counts as unanswered if it waits this much longer than any client of the plain server
/// in the same round. Locks and a busy host delay both sides, but not the same statements.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// After a new writer's first commit, the other gateways and their clients have so long to notice.
const SETTLING: Duration = Duration::from_secs(5);
/// PostgreSQL's own errors when chores collide, which hit one side by chance. Each is a list of
/// words that all occur.
const RACES: [&[&str]; 8] = [
    &["deadlock detected"],
    &["tuple concurrently"],
    &["could not open relation with OID"],
    &["cache lookup failed"],
    // A program has listed objects that another chore drops.
    &["pg_dump:", "with OID", "does not exist"],
    &["pg_dump:", "guest_", "does not exist"],
    &["pg_dump:", "note_", "does not exist"],
    &["vacuumdb:", "guest_", "does not exist"],
];

/// Who has met an error or a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Actor {
    Client,
    Chore(Chore),
}

/// An attempt at a chore, or a client's request that has failed or was slow.
#[derive(Debug, Clone)]
pub(super) struct Attempt {
    pub actor: Actor,
    /// The request and its gateway, for the report.
    pub what: String,
    pub round: usize,
    pub time: Range<Duration>,
    pub error: Option<String>,
}

/// What happened on one side.
#[derive(Debug, Clone, Default)]
pub(super) struct Record {
    pub attempts: Vec<Attempt>,
    pub answers: u64,
    /// The IDs of acknowledged writes, with their times.
    pub acknowledged: BTreeMap<u64, Duration>,
    /// The IDs that the table has in the end. `None` if it cannot be read.
    pub stored: Option<BTreeSet<u64>>,
}

/// A writer that was killed.
#[derive(Debug, Clone)]
pub(super) struct Death {
    pub writer: String,
    /// The nodes of which `status` had just said "can take over".
    pub promised: Vec<String>,
    /// Whether another node committed a write while this one was down.
    pub is_replaced: bool,
    /// From the kill until any node served.
    pub outage: Range<Duration>,
}

/// All that the verdict depends on.
#[derive(Debug, Clone, Default)]
pub(super) struct Day {
    pub cluster: Record,
    pub plain: Record,
    pub deaths: Vec<Death>,
    /// When each new term was first seen.
    pub terms: Vec<(Duration, u64)>,
    /// When and why the cluster failed to become healthy, which ends the day.
    pub breakdown: Option<(Duration, String)>,
}

/// The result of a day. It prints as a report.
#[derive(Debug, Clone)]
pub struct Verdict {
    violations: Vec<String>,
    summary: String,
}

type Violation = (Range<Duration>, String);

/// Whether PostgreSQL gives this error by chance.
pub(super) fn is_race(error: &str) -> bool {
    RACES.iter().any(|words| words.iter().all(|word| error.contains(word)))
}

/// A time of the day, as `MM:SS`.
pub(super) fn clock(at: Duration) -> String {
    format!("{:02}:{:02}", at.as_secs() / 60, at.as_secs() % 60)
}

fn overlap(a: &Range<Duration>, b: &Range<Duration>) -> bool {
    a.start <= b.end && b.start <= a.end
}

impl Attempt {
    /// Errors are of one kind if only their numbers differ, such as ports and OIDs.
    fn error_kind(&self) -> Option<(Actor, String)> {
        Some((self.actor, self.error.as_ref()?.replace(|c: char| c.is_ascii_digit(), "")))
    }
}

impl Record {
    fn waits(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|it| it.actor == Actor::Client)
    }

    fn chores(&self, is_wanted: impl Fn(&Attempt) -> bool) -> BTreeSet<Chore> {
        let chore = |attempt: &Attempt| match attempt.actor {
            Actor::Chore(chore) if is_wanted(attempt) => Some(chore),
            Actor::Chore(_) | Actor::Client => None,
        };
        self.attempts.iter().filter_map(chore).collect()
    }

    /// Lost writes, and work that never succeeded: without it, the day would prove nothing.
    fn shortcomings(&self, side: &str) -> Vec<Violation> {
        let mut all = Vec::new();
        let done = self.chores(|it| it.error.is_none());
        for chore in self.chores(|_| true).difference(&done) {
            let last = self.attempts.iter().rfind(|it| it.actor == Actor::Chore(*chore));
            all.extend(last.map(|it| (it.time.clone(), format!("{side} never completed {chore}"))));
        }
        let end = self.acknowledged.values().max().copied().unwrap_or_default();
        match &self.stored {
            None => all.push((end..end, format!("{side} cannot show its writes"))),
            Some(_) if self.acknowledged.is_empty() => {
                all.push((end..end, format!("{side} acknowledged no write")));
            }
            Some(stored) => {
                let mut lost = self.acknowledged.iter().filter(|(id, _)| !stored.contains(id));
                if let Some((id, at)) = lost.next() {
                    let more = lost.count();
                    let text = format!("{side} lost the acknowledged write {id}, and {more} more");
                    all.push((*at..*at, text));
                }
            }
        }
        all
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let errors = || self.attempts.iter().filter_map(|it| it.error.as_deref());
        let is_done = |it: &&Attempt| it.actor != Actor::Client && it.error.is_none();
        write!(
            f,
            "{} answers, {} checked writes, {} chores, {} errors ({} by races)",
            self.answers,
            self.acknowledged.len(),
            self.attempts.iter().filter(is_done).count(),
            errors().count(),
            errors().filter(|it| is_race(it)).count()
        )
    }
}

impl Day {
    pub(super) fn judge(&self) -> Verdict {
        let mut all = [self.errors(), self.unanswered(), self.changes_of_writer()].concat();
        all.extend(self.cluster.shortcomings("the cluster"));
        all.extend(self.plain.shortcomings("the plain server"));
        all.extend(self.breakdown.clone().map(|(at, why)| (at..at, why)));
        all.sort_by_key(|(time, _)| time.start);
        let line = |(time, text): Violation| {
            let chores = self.cluster.chores(|it| overlap(&it.time, &time));
            let names: Vec<_> = chores.iter().map(Chore::to_string).collect();
            let names = if names.is_empty() { "no chore".to_owned() } else { names.join(", ") };
            format!("{} during {names}: {text}", clock(time.start))
        };
        let summary = format!(
            "cluster: {}\nplain:   {}\nwriters: {} killed, {} replaced",
            self.cluster,
            self.plain,
            self.deaths.len(),
            self.deaths.iter().filter(|it| it.is_replaced).count()
        );
        Verdict { violations: all.into_iter().map(line).collect(), summary }
    }

    /// The first error of each kind that only the cluster has.
    fn errors(&self) -> Vec<Violation> {
        let usual: BTreeSet<_> =
            self.plain.attempts.iter().filter_map(Attempt::error_kind).collect();
        let mut kinds = BTreeMap::new();
        for attempt in &self.cluster.attempts {
            let (Some(kind), Some(error)) = (attempt.error_kind(), &attempt.error) else {
                continue;
            };
            if !usual.contains(&kind) && !is_race(error) && self.death_during(attempt).is_none() {
                kinds.entry(kind).or_insert((attempt, error, 0)).2 += 1;
            }
        }
        let describe = |(first, error, count): (&Attempt, &String, usize)| {
            (first.time.clone(), format!("{} failed ({count} of this kind): {error}", first.what))
        };
        kinds.into_values().map(describe).collect()
    }

    fn unanswered(&self) -> Vec<Violation> {
        let late = |attempt: &Attempt| {
            let beside = self.plain.waits().filter(|it| it.round == attempt.round);
            let usual = beside.map(|it| it.time.end.saturating_sub(it.time.start)).max();
            let served = self.death_during(attempt).map_or(Duration::ZERO, |it| it.outage.end);
            let wait = attempt.time.end.saturating_sub(attempt.time.start.max(served));
            let (what, usual) = (&attempt.what, usual.unwrap_or_default());
            let text = format!(
                "{what} had no answer for {} s, and the plain server's clients for {} s",
                wait.as_secs(),
                usual.as_secs()
            );
            (wait > usual + PATIENCE).then(|| (attempt.time.clone(), text))
        };
        self.cluster.waits().filter_map(late).collect()
    }

    fn changes_of_writer(&self) -> Vec<Violation> {
        let has_cause = |at| self.deaths.iter().any(|it| overlap(&it.outage, &(at..at)));
        let elections = self.terms.iter().filter(|(at, _)| !has_cause(*at));
        let elections = elections
            .map(|(at, term)| (*at..*at, format!("an election began term {term} without a fault")));
        let broken = self.deaths.iter().filter(|it| !it.promised.is_empty() && !it.is_replaced);
        let broken = broken.map(|Death { writer, promised, outage, .. }| {
            let promised = promised.join(" and ");
            let text =
                format!("nobody replaced {writer}, but status said {promised} can take over");
            (outage.start..outage.start, text)
        });
        elections.chain(broken).collect()
    }

    fn death_during(&self, attempt: &Attempt) -> Option<&Death> {
        let disturbed = |it: &Death| it.outage.start..it.outage.end + SETTLING;
        self.deaths.iter().find(|it| overlap(&disturbed(it), &attempt.time))
    }
}

impl Verdict {
    /// Whether the cluster did no worse than the plain server.
    pub fn is_good(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in self.violations.iter().chain([&self.summary]) {
            writeln!(f, "{line}")?;
        }
        match self.violations.len() {
            0 => write!(f, "CALM: the cluster did no worse than PostgreSQL alone."),
            count => write!(f, "DISTURBED: {count} violations."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REINDEX: Actor = Actor::Chore(Chore::Reindex);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn attempt(actor: Actor, time: Range<u64>, error: Option<&str>) -> Attempt {
        let (time, error) = (at(time.start)..at(time.end), error.map(str::to_owned));
        Attempt { actor, what: "it".to_owned(), round: 1, time, error }
    }

    /// A good day, with one write and one chore.
    fn calm() -> Day {
        let record = Record {
            attempts: vec![attempt(REINDEX, 60..70, None)],
            answers: 1,
            acknowledged: [(7, at(3))].into(),
            stored: Some([7, 8].into()),
        };
        Day { cluster: record.clone(), plain: record, ..Day::default() }
    }

    fn with_death(promised: &[&str], is_replaced: bool) -> Day {
        let promised = promised.iter().map(ToString::to_string).collect();
        let death =
            Death { writer: "n1".to_owned(), promised, is_replaced, outage: at(10)..at(40) };
        Day { deaths: vec![death], terms: vec![(at(40), 2)], ..calm() }
    }

    #[test]
    fn an_election_needs_a_death() {
        let mut day = with_death(&["n2"], true);
        assert!(day.judge().is_good());
        day.terms.push((at(65), 3));
        let line = "01:05 during reindex: an election began term 3 without a fault";
        assert_eq!(day.judge().violations, [line]);
    }

    #[test]
    fn only_a_promised_successor_must_serve() {
        assert!(with_death(&[], false).judge().is_good());
        assert!(!with_death(&["n2"], false).judge().is_good());
    }

    #[test]
    fn an_error_counts_unless_the_same_actor_has_its_kind_on_the_plain_server() {
        let mut day = calm();
        day.cluster.attempts.extend(vec![attempt(Actor::Client, 1..2, Some("no row 5")); 2]);
        day.plain.attempts.push(attempt(REINDEX, 1..2, Some("no row 5")));
        day.plain.attempts.push(attempt(Actor::Client, 1..2, Some("no table 5")));
        let line = "00:01 during no chore: it failed (2 of this kind): no row 5";
        assert_eq!(day.judge().violations, [line]);
        day.plain.attempts.push(attempt(Actor::Client, 8..9, Some("no row 61")));
        assert!(day.judge().is_good());
    }

    #[test]
    fn a_race_is_excused_unless_its_chore_never_succeeds() {
        let mut day = calm();
        day.cluster.attempts.push(attempt(REINDEX, 1..2, Some("40P01 deadlock detected")));
        assert!(day.judge().is_good());
        day.cluster.attempts.remove(0);
        assert!(!day.judge().is_good());
        assert!(!is_race("login: 3D000 database \"guest_1\" does not exist"));
    }

    #[test]
    fn a_wait_is_compared_with_those_of_its_round() {
        let mut day = calm();
        day.cluster.attempts.push(attempt(Actor::Client, 0..25, None));
        day.plain.attempts.push(Attempt { round: 2, ..attempt(Actor::Client, 30..50, None) });
        assert!(!day.judge().is_good());
        day.plain.attempts.push(attempt(Actor::Client, 2..9, None));
        assert!(day.judge().is_good());
    }

    #[test]
    fn a_death_excuses_only_its_own_time() {
        let cases =
            [(9..11, true), (10..42, true), (8..9, false), (46..47, false), (10..70, false)];
        for (time, is_good) in cases {
            let mut day = with_death(&["n2"], true);
            day.cluster.attempts.push(attempt(Actor::Client, time.clone(), Some("ended")));
            assert_eq!(day.judge().is_good(), is_good, "{time:?}");
        }
    }

    #[test]
    fn writes_must_happen_and_stay_in_a_healthy_cluster() {
        let faults: [fn(&mut Day); 4] = [
            |day| day.cluster.stored = Some([8].into()),
            |day| day.cluster.stored = None,
            |day| day.cluster.acknowledged.clear(),
            |day| day.breakdown = Some((at(1), "n2 does not return".to_owned())),
        ];
        for fault in faults {
            let mut day = calm();
            fault(&mut day);
            assert_eq!(day.judge().violations.len(), 1);
        }
    }
}
