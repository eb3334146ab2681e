//! The cluster or the plain server, as clients and chores see it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::verdict::{Actor, Attempt, Record, clock};
use crate::cluster::LogValve;
use crate::wire::Session;
use crate::workload::Login;

/// The lived-in database. It is not `postgres`, which a chore replaces by an older dump.
pub(super) const APP: &str = "app";
/// The superuser.
pub(super) const ADMIN: &str = "postgres";
/// Tenants. With two databases and three gateways, they have more pools than a server has connections.
pub(super) const TENANTS: usize = 20;
/// Nodes of the cluster.
pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// How long anybody waits for an answer or a program.
pub(super) const GIVE_UP: Duration = Duration::from_secs(120);
/// A client's request is recorded if it takes so long.
const SLOW: Duration = Duration::from_secs(1);

pub(super) struct Side {
    pub name: &'static str,
    /// The gateways, or the plain primary.
    pub entrances: Vec<(&'static str, SocketAddr)>,
    /// The plain standby. A cluster's standbys are behind its gateways.
    pub standby: Option<SocketAddr>,
    pub logs: Vec<LogValve>,
    pub password: String,
    pub programs: PathBuf,
    /// A place for dumps.
    pub dir: PathBuf,
    pub began: Instant,
    pub state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub record: Record,
    pub round: usize,
    pub writer: String,
    /// A killed node. New connections avoid it until it is back, as behind a load balancer.
    pub absent: Option<String>,
    /// Whether a killed writer has no successor yet.
    pub is_failing_over: bool,
    /// The last round in which a writer was killed.
    pub round_of_death: Option<usize>,
}

impl Side {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn entrance(&self, choice: usize) -> (&'static str, SocketAddr) {
        let absent = self.state().absent.clone();
        let mut open = self.entrances.clone();
        open.retain(|(name, _)| Some(*name) != absent.as_deref());
        open[choice % open.len()]
    }

    pub(super) fn login(&self, user: &str, database: &str) -> Login {
        Login { user: user.into(), password: self.password.clone(), database: database.into() }
    }

    pub(super) fn session(&self, at: SocketAddr, user: &str, database: &str) -> Result<Session> {
        Session::within(at, &self.login(user, database), &[], GIVE_UP)
    }

    /// Prints a line of progress.
    pub(super) fn note(&self, text: &str) {
        eprintln!("{} {:7} {text}", clock(self.began.elapsed()), self.name);
    }

    /// Does some work, and records how it went.
    pub(super) fn attempt<T>(
        &self,
        actor: Actor,
        what: &str,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let (round, start) = (self.state().round, self.began.elapsed());
        let result = work();
        let time = start..self.began.elapsed();
        let took = time.end.saturating_sub(start);
        let error = result.as_ref().err().map(|error| format!("{error:#}"));
        match &error {
            Some(error) => self.note(&format!("{what} failed after {took:.1?}: {error}")),
            None if actor == Actor::Client => self.state().record.answers += 1,
            None => self.note(&format!("{what} took {took:.1?}")),
        }
        if actor != Actor::Client || error.is_some() || took >= SLOW {
            let attempt = Attempt { actor, what: what.to_owned(), round, time, error };
            self.state().record.attempts.push(attempt);
        }
        result
    }
}

/// Runs statements, each as a request of its own.
pub(super) fn run(session: &mut Session, statements: &[&str]) -> Result<()> {
    statements.iter().try_for_each(|sql| session.simple(sql)?.ok().map(drop))
}
