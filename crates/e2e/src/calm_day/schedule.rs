//! Which chores run together, and when the writer dies. Pure: the seed decides.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

use crate::random::Random;

/// Chores that overlap.
const CHORES_PER_ROUND: usize = 3;
/// The latest start of a chore in its round. Most chores take about as long.
const START_MS_MAX: u64 = 3000;
/// The latest death in a round.
const DEATH_MS_MAX: u64 = 12_000;

/// Something that happens to a database whose hosts are healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Chore {
    /// Dump the application's database, and restore it into a new one.
    Restore,
    /// Restore the day's first dump of the database `postgres`, with `--clean`.
    RestorePostgres,
    /// Run `vacuumdb --full` beside a dump whose output stalls.
    VacuumFull,
    /// Rebuild the indexes of a schema, of a busy table and of the catalog.
    Reindex,
    /// Change tables and functions that clients use.
    Migration,
    /// Create a tenant's role, schema and database, use them, and drop them.
    Tenant,
    /// Run a long query on a standby.
    Report,
    /// Log in as every tenant, to two databases, at every gateway.
    Logins,
    /// Stop reading the nodes' logs, while somebody mistypes a password.
    BlockedLog,
}

impl Chore {
    /// All of them.
    pub fn all() -> Vec<Self> {
        Self::value_variants().to_vec()
    }
}

impl fmt::Display for Chore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// One chore in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Task {
    pub chore: Chore,
    pub after: Duration,
    /// Chooses its gateway and its tenant.
    pub choice: usize,
}

/// Chores that both sides begin together. The next round waits for both, so they do not drift apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Round {
    pub tasks: Vec<Task>,
    /// When the writer dies, if writers die in this part of the day.
    pub death_after: Duration,
}

/// Rounds in which each chore occurs once.
pub(super) fn deal(chores: &[Chore], random: &mut Random) -> Vec<Round> {
    let mut left = chores.to_vec();
    left.sort_unstable();
    left.dedup();
    let round = |_| Round {
        tasks: Vec::new(),
        death_after: Duration::from_millis(random.between(0, DEATH_MS_MAX)),
    };
    let count = left.len().div_ceil(CHORES_PER_ROUND).max(1);
    let mut rounds: Vec<_> = (0..count).map(round).collect();
    while !left.is_empty() {
        let chore = left.swap_remove(random.below(left.len()));
        let after = Duration::from_millis(random.between(0, START_MS_MAX));
        let choice = random.below(u16::MAX.into());
        rounds[left.len() % count].tasks.push(Task { chore, after, choice });
    }
    rounds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_its_rounds_in_which_each_chore_overlaps_others() {
        let of = |seed| deal(&Chore::all(), &mut Random::new(seed));
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
        assert!(of(1).iter().all(|round| round.tasks.len() > 1));
        let mut all: Vec<_> =
            of(1).into_iter().flat_map(|it| it.tasks).map(|it| it.chore).collect();
        all.sort_unstable();
        assert_eq!(all, Chore::all());
    }
}
