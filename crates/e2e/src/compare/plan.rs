//! Plans a round: one fault, and the sessions that it strikes. Pure.

use std::fmt;
use std::time::Duration;

use super::PoolMode;
use super::generator::{random_of, sequence};
use super::route::Route;
use super::sequence::{Message, Statement, Step};
use super::shrink::smaller_sequences;
use super::startup::Startup;
use super::statements::{
    CALL, Effect, INSERT, LOGIN_CHECK, LOWERING, NEXTVAL, SLOW, STABLE_WRITE, WRITES,
};
use crate::random::Random;

/// Sessions in a round. Half of them use each gateway, and must fit its pool of 20 connections.
pub(super) const SESSIONS: usize = 20;
/// One round in so many changes the writer, which takes as long as all the others.
const ROUNDS_PER_ELECTION: u64 = 16;
/// The value of PostgreSQL's timeouts in the rounds that use them.
pub(super) const TIMEOUT: Duration = Duration::from_millis(80);
/// Longest time between the sessions' go-ahead and the fault.
const DELAY_MICROS_MAX: u64 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Only the stall.
    None,
    /// `pg_terminate_backend` for server processes, behind the gateway's back.
    TerminateBackend,
    /// `pg_terminate_backend` through a gateway, with the IDs that clients got at their login.
    TerminateClient,
    CancelBackend,
    CancelClient,
    CancelRequest,
    StatementTimeout,
    IdleInTransactionTimeout,
    KillPostgres,
    Switchover,
}

impl Fault {
    fn cancels(self) -> bool {
        matches!(self, Self::CancelBackend | Self::CancelClient | Self::CancelRequest)
    }

    pub(super) fn causes_election(self) -> bool {
        matches!(self, Self::KillPostgres | Self::Switchover)
    }
}

/// The faults that keep the writer, and whether the standbys stall first. Rounds take them in turn,
/// so that a short run has all.
const CHEAP: [(Fault, bool); 15] = [
    (Fault::TerminateBackend, false),
    (Fault::CancelBackend, true),
    (Fault::TerminateBackend, true),
    (Fault::IdleInTransactionTimeout, false),
    (Fault::StatementTimeout, true),
    (Fault::CancelRequest, false),
    (Fault::CancelRequest, true),
    (Fault::TerminateBackend, false),
    (Fault::None, true),
    (Fault::CancelBackend, false),
    (Fault::TerminateBackend, true),
    (Fault::TerminateClient, false),
    (Fault::CancelClient, true),
    (Fault::TerminateBackend, false),
    (Fault::TerminateClient, true),
];
const ELECTIONS: [(Fault, bool); 3] =
    [(Fault::Switchover, false), (Fault::KillPostgres, false), (Fault::KillPostgres, true)];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) fault: Fault,
    pub(super) stalls: bool,
    /// Holds for all sessions, because the gateway's reaction to one warning could cover the others.
    pub(super) hides_warnings: bool,
    pub(super) delay: Duration,
    pub(super) scripts: Vec<Script>,
}

/// The part of one session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Script {
    pub(super) route: Route,
    pub(super) startup: Startup,
    /// The steps before the stall and the fault.
    pub(super) before: Vec<Step>,
    pub(super) after: Vec<Step>,
    /// The session sends so many messages of its next step, and then waits for the fault. `None`:
    /// it runs on, and the fault strikes wherever the session is by then.
    pub(super) pause: Option<usize>,
}

impl Plan {
    /// The plan of a round. Numbers begin at 1.
    pub(super) fn new(seed: u64, number: u64, pool_mode: PoolMode) -> Self {
        let random = &mut random_of(seed, number);
        let elections = number / ROUNDS_PER_ELECTION;
        let (fault, stalls) = match (number % ROUNDS_PER_ELECTION) as usize {
            0 => ELECTIONS[seed.wrapping_add(elections) as usize % ELECTIONS.len()],
            turn => CHEAP[(turn - 1) % CHEAP.len()],
        };
        let routes = pool_mode.routes().iter().copied().cycle().take(SESSIONS);
        let mut plan = Self {
            fault,
            stalls,
            // Each cheap fault has both values in turn.
            hides_warnings: (seed ^ number ^ elections).is_multiple_of(2),
            delay: Duration::from_micros(random.between(0, DELAY_MICROS_MAX)),
            scripts: routes.map(|route| Script::new(random, route, fault, stalls)).collect(),
        };
        let startups = Startup::choices(random);
        for script in &mut plan.scripts {
            script.startup = random.pick(&startups).clone();
            if random.chance(300) {
                let check = LOGIN_CHECK.iter().map(|template| Statement::new(*template, None));
                script.after.push(vec![Message::Query(check.collect())]);
            }
            if pool_mode == PoolMode::Direct {
                script.expect_only_what_postgresql_does();
            }
        }
        plan
    }

    /// The sessions' startup options.
    pub(super) fn options(&self) -> String {
        let timeout = match self.fault {
            Fault::StatementTimeout => Some("statement_timeout"),
            Fault::IdleInTransactionTimeout => Some("idle_in_transaction_session_timeout"),
            _ => None,
        };
        let timeout = timeout.map(|name| format!(" -c {name}={}", TIMEOUT.as_millis()));
        let messages = if self.hides_warnings { " -c client_min_messages=error" } else { "" };
        timeout.unwrap_or_default() + messages
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stall = if self.stalls { "stall, then " } else { "" };
        write!(f, "{stall}{:?}{}", self.fault, self.options())
    }
}

impl Script {
    fn new(random: &mut Random, route: Route, fault: Fault, stalls: bool) -> Self {
        let startup = Startup::default();
        let extra = match fault {
            // Only within a procedure does the timeout still run during a commit.
            Fault::StatementTimeout => &[CALL],
            Fault::None => *random.pick(&[LOWERING, &[NEXTVAL]]),
            _ if stalls => *random.pick(&[LOWERING, WRITES, &[STABLE_WRITE]]),
            _ if fault.cancels() => SLOW,
            _ => *random.pick(&[SLOW, &[STABLE_WRITE]]),
        };
        // Some sessions meet the fault with a single write, which the gateway might repeat.
        if random.chance(200) {
            let first = *random.pick(&[STABLE_WRITE, STABLE_WRITE, INSERT, CALL]);
            let after = sequence(random, extra, Some(first));
            return Self { route, startup, before: Vec::new(), after, pause: None };
        }
        let mut before = sequence(random, extra, None);
        let after = before.split_off(random.below(before.len()));
        // A stall stops a session at its next commit anyway, and a cancel needs a running statement.
        let pauses = random.chance(if stalls || fault.cancels() { 150 } else { 600 });
        let pause = pauses.then(|| random.below(after[0].len() + 1));
        Self { route, startup, before, after, pause }
    }

    /// PostgreSQL itself waits for no standby if a client lowers `synchronous_commit`, or takes a
    /// value of a sequence that another has logged. Only a gateway's own statements can change that.
    fn expect_only_what_postgresql_does(&mut self) {
        let messages = self.before.iter_mut().chain(&mut self.after).flatten();
        for statement in messages.flat_map(Message::statements_mut) {
            if LOWERING.iter().any(|(sql, _)| statement.sql == *sql) {
                statement.sql = "SET synchronous_commit = on".to_owned();
            }
            if statement.effect == Effect::Nextval {
                statement.effect = Effect::Nothing;
            }
        }
    }

    pub(super) fn smaller(&self) -> Vec<Self> {
        let ends = smaller_sequences(&self.after).into_iter();
        let starts = smaller_sequences(&self.before).into_iter();
        let ends = ends.map(|after| Self { after, ..self.clone() });
        ends.chain(starts.map(|before| Self { before, ..self.clone() })).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64, number: u64) -> Plan {
        Plan::new(seed, number, PoolMode::Transaction)
    }

    #[test]
    fn the_seed_decides_a_round() {
        assert_eq!(plan(1, 5), plan(1, 5));
        assert_ne!(plan(1, 5), plan(2, 5));
    }

    #[test]
    fn the_first_rounds_have_every_fault() {
        let plans = (1..=3 * ROUNDS_PER_ELECTION).map(|number| plan(1, number));
        let faults: Vec<_> = plans.map(|plan| (plan.fault, plan.stalls)).collect();
        assert!(CHEAP.iter().chain(&ELECTIONS).all(|fault| faults.contains(fault)));
    }
}
