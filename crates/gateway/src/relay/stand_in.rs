//! Lets PostgreSQL decide whether one client may cancel or terminate another.
//!
//! The other client may be idle, wait in a queue, or use another server, so it has no process that
//! the caller could signal. A process of the same role stands in for it:
//!
//! ```text
//!   caller ── pg_cancel_backend(stand-in) ──▶ PostgreSQL checks the caller's rights
//!                                                 │ signal
//!   other client ◀── its gateway ◀── this gateway ◀── the stand-in's error
//! ```
//!
//! The caller gets its answer only after the signal has arrived, so the signal hits no later
//! statement.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_wire::backend::{ERROR, Fields, NOTICE, READY, Report};
use quorate_wire::frame::{self, HEADER, Message, body_len, put, put_cstr};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::limits;
use crate::pool::account::Account;
use crate::pool::eviction::Limit;
use crate::pool::server::{Gone, Server};
use crate::worker::handle::Handle;
use crate::worker::setup::Purpose;
use crate::worker::signal::{self, Signal, Target};
use crate::worker::thread::Worker;
use crate::worker::{cancel, evict, former_passwords};

/// A process that waits for a signal. It ends soon after this is dropped.
pub(crate) struct StandIn {
    pub(crate) pid: i32,
    stage: watch::Receiver<Stage>,
    /// For an idle process: dropped when the caller's statement has ended.
    running: Option<oneshot::Sender<()>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Signalled,
    /// Whether every signal that it got has reached the client.
    Over(bool),
}

impl StandIn {
    /// Starts one on the caller's server. It passes on no stronger signal than `most`.
    pub(crate) async fn start(
        worker: &Rc<Worker>,
        (caller, beside): (&Account, &Server),
        target: Target,
        most: Signal,
    ) -> Result<Self, Box<Report>> {
        let turn = timeout(limits::OPEN_WAIT, Arc::clone(&caller.stand_ins).acquire_owned()).await;
        let Ok(Ok(turn)) = turn else {
            return Err(impossible("53300", "too many other signals of this role are under way"));
        };
        let database = target.client.database.as_deref().unwrap_or(&caller.database);
        let account = worker.account(database, &target.client.user);
        let opened = async {
            let pool = account.pool(beside.node);
            let mut server =
                evict::open(worker, &account, &pool, beside.here, beside.part, Purpose::Own)
                    .await?;
            let late = |_| Gone::Lost("the server does not answer".to_owned());
            timeout(limits::OPEN_WAIT, begin(&mut server, target.id)).await.map_err(late)??;
            Ok::<_, Gone>(server)
        };
        let server = opened.await.map_err(|gone| {
            let why = format!("it needs a connection of that client's role: {}", gone.sentence());
            impossible(
                if Limit::reached(&gone, &account).is_some() { "53300" } else { "57P03" },
                &why,
            )
        })?;
        let (report, stage) = watch::channel(Stage::Waiting);
        let stand_in = Self { pid: server.key.pid, stage, running: None };
        tokio::task::spawn_local(pass_on(Rc::clone(worker), server, (target, most), report, turn));
        Ok(stand_in)
    }

    /// Starts the idle processes of [`former_passwords`]. Returns a warning if some may be missing.
    pub(crate) async fn for_former_passwords(
        worker: &Rc<Worker>,
        caller: &Handle,
        beside: &Server,
        stand_ins: &mut Vec<Self>,
    ) -> Option<Report> {
        let mut search = former_passwords::find(worker).await;
        for login in search.logins {
            let Ok(turn) = Arc::clone(&caller.account.stand_ins).try_acquire_owned() else {
                search.gaps.push("Too many roles and databases have such clients.".to_owned());
                break;
            };
            let opening = former_passwords::open(worker, &login, &caller.account.database, beside);
            let mut server = match Box::pin(opening).await {
                Ok(server) => server,
                Err(gone) => {
                    let why = gone.sentence();
                    search
                        .gaps
                        .push(format!("The gateway cannot connect as {}: {why}.", login.user));
                    continue;
                }
            };
            // Whether it was signalled shows only after the statement, so the caller always waits.
            let (report, stage) = watch::channel(Stage::Signalled);
            let (running, ended) = oneshot::channel();
            stand_ins.push(Self { pid: server.key.pid, stage, running: Some(running) });
            let worker = Rc::clone(worker);
            let gateways = search.gateways.clone();
            let caller = caller.id;
            tokio::task::spawn_local(async move {
                let _ = timeout(Duration::from_secs(limits::STAND_IN_SECONDS.into()), ended).await;
                // A process handles a pending signal before its next statement.
                let is_terminated =
                    server.ask(b"SELECT").await.is_err() && !server.control.is_cut();
                drop((server, turn));
                let has_arrived = !is_terminated
                    || former_passwords::terminate(&worker, login, &gateways, caller).await;
                report.send_replace(Stage::Over(has_arrived));
            });
        }
        (!search.gaps.is_empty()).then(|| former_passwords::warning(&search.gaps))
    }

    /// After the caller's statement: waits until its signal has arrived, if it has sent one. False if
    /// that failed.
    pub(crate) async fn is_passed_on(&mut self) -> bool {
        self.running = None;
        let signalled = self.stage.wait_for(|stage| *stage != Stage::Waiting);
        if timeout(limits::SIGNAL_SEEN_WAIT, signalled).await.is_err() {
            return true;
        }
        let over = self.stage.wait_for(|stage| matches!(stage, Stage::Over(_))).await;
        over.is_ok_and(|stage| *stage == Stage::Over(true))
    }
}

/// The error for a statement whose signal the gateway cannot pass on.
pub(crate) fn impossible(code: &'static str, why: &str) -> Box<Report> {
    let report = Report::error(code, format!("the gateway cannot signal this process ID: {why}"));
    Box::new(report.hint(
        "The statement did not run. Try again, send the driver's cancel request, or use \
         KILL_CLIENT in the console of that client's gateway.",
    ))
}

/// The error for a caller whose statement has succeeded without effect.
pub(crate) fn not_passed_on() -> Report {
    Report::fatal("08007", "the signal may not have reached the other client")
        .detail("The statement ran, but that client's gateway or server did not answer.")
        .hint("Reconnect, and repeat the statement.")
}

/// Whether these bytes of an answer report a statement's success. `None`: they show no outcome.
pub(crate) fn has_succeeded(mut answer: &[u8]) -> Option<bool> {
    let mut outcome = None;
    while let Some(header) = answer.first_chunk::<HEADER>() {
        match header[0] {
            ERROR => return Some(false),
            b'D' | b'C' => outcome = Some(true),
            _ => {}
        }
        let len = body_len(header).unwrap_or(answer.len());
        answer = answer.get(HEADER + len..).unwrap_or_default();
    }
    outcome
}

/// Returns once the process runs a statement: an idle one would ignore a cancel.
async fn begin(server: &mut Server, id: u32) -> Result<(), Gone> {
    let set = b"SET statement_timeout = 0; SET client_min_messages = warning";
    if let Some(why) = server.insist(set).await?.failed() {
        return Err(Gone::Lost(why));
    }
    // `COMMIT` outside of a block causes a warning, which PostgreSQL sends at once.
    let seconds = limits::STAND_IN_SECONDS;
    let sql = format!(
        "/* Quorate: receives signals for client {id} */ COMMIT; \
         SELECT pg_catalog.pg_sleep({seconds})"
    );
    put(&mut server.end.out, b'Q', |out| put_cstr(out, sql.as_bytes()));
    server.end.drain().await?;
    let message = next(server).await?;
    if message.tag == NOTICE { Ok(()) } else { Err(Gone::Refused(message.body)) }
}

async fn next(server: &mut Server) -> Result<Message, Gone> {
    loop {
        if let Some(message) = frame::take(&mut server.end.stash, limits::GREETING_MAX)? {
            return Ok(message);
        }
        if server.step().await? {
            return Err(Gone::Lost("the server closed the connection".to_owned()));
        }
    }
}

/// The signal that ends the process's statement, if one does.
async fn received(server: &mut Server) -> Result<Option<Signal>, Gone> {
    loop {
        let message = next(server).await?;
        match message.tag {
            ERROR => {
                return Ok(match Fields::parse(&message.body)?.code() {
                    "57014" => Some(Signal::Cancel),
                    "57P01" => Some(Signal::Terminate),
                    _ => None,
                });
            }
            READY => return Ok(None),
            _ => {}
        }
    }
}

async fn pass_on(
    worker: Rc<Worker>,
    mut server: Box<Server>,
    (target, most): (Target, Signal),
    report: watch::Sender<Stage>,
    _turn: OwnedSemaphorePermit,
) {
    let unneeded = async {
        report.closed().await;
        // The statement may have failed after its signal.
        sleep(limits::SIGNAL_LATE_WAIT).await;
    };
    let received = tokio::select! {
        biased;
        received = received(&mut server) => Some(received),
        () = unneeded => None,
    };
    let Some(received) = received else { return cancel::statement(&worker, &server.linked) };
    drop(server);
    report.send_replace(Stage::Signalled);
    let has_arrived = match received {
        Ok(Some(signal)) => signal <= most && signal::send(&worker, &target, signal).await,
        Ok(None) => true,
        Err(_) => false,
    };
    report.send_replace(Stage::Over(has_arrived));
}
