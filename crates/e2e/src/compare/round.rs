//! Plays a round: concurrent sessions, and one fault that strikes them all.
//!
//! ```text
//! sessions   first steps ─┤         ├─ further steps, some after a pause ────────────┤
//! round                    (stall)      fault      (witnesses look)   (stall ends)     read rows
//! ```
//!
//! The waits here only decide what a round covers. An answer counts as given during the stall only
//! if the stall still held after it had arrived, so a slow host can hide a violation but not make one.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{Scope, ScopedJoinHandle, scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::client::Client;
use super::judge::Sighting;
use super::plan::{Fault, Plan, TIMEOUT};
use super::rig::{ADMIN, APP, Rig, rows_of, select_rows};
use super::route::Route;
use super::sequence::Step;
use super::stall::Stall;
use super::transcript::{Exchange, Phase};
use super::witness::Witness;
use crate::limits;
use crate::wire::Session;

/// Time for sessions to reach their commits, or for a signal to arrive.
const SETTLE: Duration = Duration::from_millis(40);
/// How long a stall goes on for witnesses. A correct gateway often holds their answers until its end.
const WITNESS_TIME: Duration = Duration::from_millis(200);

/// What one session got, and left behind.
pub(super) struct History {
    pub(super) exchanges: Vec<Exchange>,
    pub(super) ids: Vec<u32>,
    pub(super) sightings: Vec<Sighting>,
}

/// Returns a history for each of the plan's scripts.
pub(super) fn play(rig: &mut Rig, plan: &Plan) -> Result<Vec<History>> {
    let first_owner = rig.new_owners(plan.scripts.len());
    let round = Round {
        rig,
        plan,
        first_owner,
        is_stalled: AtomicBool::new(plan.stalls),
        has_struck: OnceLock::new(),
        steps_answered: AtomicUsize::new(0),
    };
    let (clients, before): (_, Vec<_>) = round.before_fault()?.into_iter().unzip();
    let (after, sightings) = scope(|scope| round.under_fault(scope, clients))?;
    if plan.fault.causes_election() {
        rig.cluster.wait_writer_after(rig.term)?;
    }
    rig.follow_writer()?;
    let rows = rig.gateway(ADMIN, Route::SHORTEST)?.simple(&select_rows("items", first_owner))?;
    let rows = rows_of(&rows.ok().context("cannot read the rows after the fault")?);
    let histories = before.into_iter().zip(after).zip(first_owner..);
    let histories = histories.map(|((before, after), owner)| History {
        exchanges: [before, after].concat(),
        ids: rows.iter().filter(|row| row.0 == owner).map(|row| row.1).collect(),
        sightings: sightings.iter().filter(|it| it.owner == owner).cloned().collect(),
    });
    Ok(histories.collect())
}

struct Round<'a> {
    rig: &'a Rig,
    plan: &'a Plan,
    first_owner: u32,
    is_stalled: AtomicBool,
    has_struck: OnceLock<()>,
    steps_answered: AtomicUsize,
}

/// A cancel request or a signal through a gateway, which a stall may hold.
type Request = Box<dyn FnOnce() -> Result<()> + Send>;

impl Round<'_> {
    fn before_fault(&self) -> Result<Vec<(Client, Vec<Exchange>)>> {
        scope(|scope| {
            let sessions =
                self.plan.scripts.iter().zip(self.first_owner..).map(|(script, owner)| {
                    scope.spawn(move || {
                        let startup = script.startup.with(&self.plan.options());
                        let session = self.rig.client(script.route, &startup)?;
                        let mut client = Client::new(session, owner);
                        let exchanges =
                            self.run(&mut client, &script.before, None, || Phase::Before);
                        Ok((client, exchanges))
                    })
                });
            join(sessions.collect()).into_iter().collect()
        })
    }

    fn under_fault<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        clients: Vec<Client>,
    ) -> Result<(Vec<Vec<Exchange>>, Vec<Sighting>)> {
        let mut writer = self.rig.direct(&self.rig.writer)?;
        let requests = self.requests(&clients)?;
        let mut witnesses = Vec::new();
        if self.plan.stalls {
            witnesses = Witness::connect_all(self.rig)?;
            // After `setval`, every further value depends on new WAL.
            writer.value("SELECT setval('numbers', 1)")?;
        }
        let stall = self.plan.stalls.then(|| Stall::begin(self.rig)).transpose()?;
        let sessions = clients.into_iter().zip(&self.plan.scripts).map(|(mut client, script)| {
            scope.spawn(move || self.run(&mut client, &script.after, script.pause, || self.phase()))
        });
        let sessions = sessions.collect();
        let struck = self.strike(scope, &mut writer, requests);
        self.has_struck.get_or_init(|| ());
        struck?;
        let witnesses = self.send_witnesses(scope, &mut writer, witnesses);
        self.is_stalled.store(false, Ordering::SeqCst);
        let has_held = stall.as_ref().is_some_and(Stall::holds);
        drop(stall);
        let mut transcripts = join(sessions);
        let mut sightings = join(witnesses).concat();
        if !has_held {
            transcripts.iter_mut().flatten().for_each(|exchange| exchange.phase = Phase::After);
            sightings.clear();
        }
        Ok((transcripts, sightings))
    }

    fn run(
        &self,
        client: &mut Client,
        steps: &[Step],
        mut pause: Option<usize>,
        phase: impl Fn() -> Phase,
    ) -> Vec<Exchange> {
        let mut exchanges = Vec::new();
        for step in steps {
            if !client.is_connected() {
                break;
            }
            let step = &client.adapt(step);
            let (early, late) = step.split_at(pause.unwrap_or(0).min(step.len()));
            if pause.take().is_some() {
                client.send(early);
                self.has_struck.wait();
            }
            client.send(late);
            exchanges.extend(client.receive(step, &phase));
            self.steps_answered.fetch_add(1, Ordering::Relaxed);
        }
        exchanges
    }

    fn phase(&self) -> Phase {
        if self.is_stalled.load(Ordering::SeqCst) { Phase::Stalled } else { Phase::After }
    }

    fn requests(&self, clients: &[Client]) -> Result<Vec<Request>> {
        let mut requests: Vec<Request> = Vec::new();
        for Client { session, .. } in clients {
            let function = match self.plan.fault {
                Fault::CancelClient => "pg_cancel_backend",
                Fault::TerminateClient => "pg_terminate_backend",
                Fault::CancelRequest => {
                    requests.push(Box::new(session.canceller()));
                    continue;
                }
                _ => break,
            };
            let id = session.process_id().context("the gateway announced no process ID")?;
            let mut admin = self.rig.gateway(ADMIN, Route::SHORTEST)?;
            let sql = format!("SELECT {function}({id})");
            requests.push(Box::new(move || admin.simple(&sql).map(drop)));
        }
        Ok(requests)
    }

    fn strike<'s>(
        &self,
        scope: &'s Scope<'s, '_>,
        writer: &mut Session,
        requests: Vec<Request>,
    ) -> Result<()> {
        let Rig { cluster, writer: name, .. } = self.rig;
        sleep(self.plan.delay);
        if self.plan.stalls {
            self.wait_for_commits(writer)?;
        }
        match self.plan.fault {
            Fault::None => {}
            Fault::TerminateBackend => self.signal_backends(writer, "pg_terminate_backend")?,
            Fault::CancelBackend => self.signal_backends(writer, "pg_cancel_backend")?,
            Fault::TerminateClient | Fault::CancelClient | Fault::CancelRequest => {
                for request in requests {
                    scope.spawn(request);
                }
                sleep(SETTLE);
            }
            Fault::StatementTimeout | Fault::IdleInTransactionTimeout => sleep(TIMEOUT + SETTLE),
            Fault::KillPostgres => {
                cluster.kill_postmaster(name)?;
                let has_ended = || writer.simple("SELECT").err().map(drop);
                cluster.wait_until(limits::RECOVER, "the server's processes end", has_ended)?;
            }
            Fault::Switchover => drop(cluster.command_until_done(name, &["switchover"])?),
        }
        Ok(())
    }

    /// Waits until the sessions get no further answers, and no further commits wait for standbys.
    fn wait_for_commits(&self, writer: &mut Session) -> Result<()> {
        let count = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        let mut last = None;
        loop {
            sleep(SETTLE);
            let waiting: usize = writer.value(count)?.parse()?;
            let progress = Some((self.steps_answered.load(Ordering::Relaxed), waiting));
            if progress <= last {
                return Ok(());
            }
            last = progress;
        }
    }

    fn signal_backends(&self, writer: &mut Session, function: &str) -> Result<()> {
        let sql = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE usename = '{APP}'");
        writer.simple(&sql)?.ok()?;
        for standby in self.rig.standbys() {
            self.rig.direct(&standby)?.simple(&sql)?.ok()?;
        }
        Ok(())
    }

    fn send_witnesses<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        writer: &mut Session,
        witnesses: Vec<Witness>,
    ) -> Vec<ScopedJoinHandle<'s, Vec<Sighting>>> {
        if witnesses.is_empty() {
            return Vec::new();
        }
        sleep(SETTLE);
        // A killed server shows no keys.
        let keys = writer.simple(&select_rows("keys", self.first_owner)).unwrap_or_default();
        let looking = witnesses.into_iter().map(|witness| {
            let keys = rows_of(&keys);
            scope.spawn(move || {
                let sightings = witness.look(self.first_owner, &keys);
                if self.phase() == Phase::Stalled { sightings } else { Vec::new() }
            })
        });
        let looking: Vec<_> = looking.collect();
        let deadline = Instant::now() + WITNESS_TIME;
        while Instant::now() < deadline && !looking.iter().all(ScopedJoinHandle::is_finished) {
            sleep(SETTLE);
        }
        looking
    }
}

fn join<T>(threads: Vec<ScopedJoinHandle<'_, T>>) -> Vec<T> {
    let results = threads.into_iter().map(ScopedJoinHandle::join);
    results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
}
