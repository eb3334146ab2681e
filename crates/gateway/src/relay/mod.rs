//! Passes messages between a client and a server connection: for one transaction, or for longer if
//! the client is pinned.

pub(crate) mod described_types;
pub(crate) mod directives;
pub(crate) mod last_connection;
pub(crate) mod operator_limits;
mod own_answers;
pub(crate) mod own_statements;
mod prelude;
pub(crate) mod prepare;
pub(crate) mod query_count;
pub(crate) mod quorum_wait;
pub(crate) mod retry;
pub(crate) mod stand_in;
mod statement_effects;
pub(crate) mod to_client;
pub(crate) mod to_server;
mod transaction_id;
pub(crate) mod undo;

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use quorate_wire::backend::Status;

use crate::client::Client;
use crate::client::pacing::Write;
use crate::limits;
use crate::metrics::counters::add;
use crate::net::buffered_socket::{Io, Scratch, consume};
use crate::pool::server::Server;
use crate::protocol::exchange::SpareCuts;
use crate::protocol::prepared_statements::{ClientStatement, Statement};
use crate::relay::prelude::Prelude;
use crate::relay::quorum_wait::QuorumWait;
use crate::relay::stand_in::StandIn;
use crate::relay::to_server::{Needs, Up};
use crate::worker::handle::State;
use crate::worker::thread::{Micros, Worker};

/// Why a relay stopped.
#[derive(Debug)]
pub(crate) enum Event {
    /// Everything is answered, and no transaction is open.
    Quiet,
    /// The client left.
    ClientLeft,
    /// The client violated the protocol.
    ClientBroken(quorate_wire::Error),
    /// The server's stream ended or failed.
    ServerLost(String),
    /// The server's role in the cluster has changed since the connection was opened, or its host is
    /// silent.
    Cut,
    /// The account is disabled, or the gateway drains: a pinned client may begin no transaction.
    Stopped,
    /// The answer waits for the gate (R12, R29), or for a [`QuorumWait`].
    Hold,
    /// A commit stopped waiting for copies; PostgreSQL's warning about that has this length.
    CancelledWait(usize),
    /// A replica must not serve what the client sends next.
    Elsewhere(Needs),
    /// The answer begins with an error of this SQLSTATE, which was not passed on.
    Refused([u8; 5]),
    /// The answer to a fresh read is too large to be held back.
    Oversized,
    /// The client's next statement needs a [`Prelude`].
    Prelude,
    /// The answer to a statement that signals other clients is held back.
    Signalled,
}

/// How long a relay holds an answer back while it is `guarded`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holds {
    /// Until it has surely begun, or has more than so many bytes.
    Beginning(usize),
    /// To its end, for a fresh read. An error stops the relay first.
    All,
    /// The same after such an error, which the client is to get.
    AllWithError,
}

/// A client and its present server connection.
pub(crate) struct Relay<'a> {
    pub(crate) client: &'a mut Client,
    pub(crate) server: &'a mut Server,
    pub(crate) worker: &'a Rc<Worker>,
    /// The answer is held back until it has surely begun, so that the request can be repeated
    /// elsewhere.
    pub(crate) guarded: bool,
    pub(crate) holds: Holds,
    /// Each group is answered before the next one is passed on, which may have to go elsewhere.
    pub(crate) one_at_a_time: bool,
    /// The current group was already checked, or a part of it was passed on.
    pub(crate) looked_at: bool,
    /// The end of a group was passed on.
    pub(crate) asked: bool,
    /// The end of a group was passed on, and is not answered yet.
    pausing: bool,
    /// The current group has created a portal.
    pub(crate) binds: bool,
    /// Portals that may read the session's token, and have not run yet.
    pub(crate) token_portals: BTreeSet<Box<[u8]>>,
    /// The server has the session's token for the client's next simple query.
    pub(crate) has_sent_token: bool,
    /// Bytes of the client that were handled.
    pub(crate) consumed: usize,
    /// Those of them that belong to earlier transactions.
    consumed_before: usize,
    /// The current statement may want copy data, so nothing may be sent behind it.
    pub(crate) copies: bool,
    /// The bytes of the first group that the fast path has already sent to the server.
    pub(crate) ahead: BytesMut,
    /// The client's next messages wait for answers, whatever else it sends.
    waits: bool,
    /// The client's next messages wait until everything is answered.
    pub(crate) barrier: bool,
    /// The same holds from the end of the current group on.
    pub(crate) barrier_due: bool,
    /// Statements of the guarded group that the server had prepared for earlier ones.
    pub(crate) reused: Vec<Rc<Statement>>,
    /// When this transaction began, by the clock of the prepared statements.
    pub(crate) since_made: u64,
    /// The client waits for a writer.
    held: bool,
    /// The client's next messages wait until the server has described a statement.
    pub(crate) learns: bool,
    /// The statement of the current Bind is not what the client was told.
    pub(crate) relied_on: bool,
    /// A statement that was prepared here for the current Bind.
    pub(crate) learnt: Option<Rc<Statement>>,
    /// Statement names were given or freed since everything was last answered.
    pub(crate) names_open: bool,
    /// The client's statements before the guarded group, for the names that the group gives or
    /// frees.
    pub(crate) names: Vec<(Box<[u8]>, Option<ClientStatement>)>,
    /// The client's unnamed statement before the guarded group, if the group drops it.
    unnamed: Option<Option<ClientStatement>>,
    /// The statement that was bound last, if running it frees names.
    pub(crate) frees: Option<Rc<Statement>>,
    /// Names of statements whose description here now counts for the client, too.
    pub(crate) taken_over: Vec<Box<[u8]>>,
    /// The current statement is being cancelled.
    cancelling: bool,
    /// An administrator has ended the backend, or is stopping the server.
    pub(crate) dismissed: bool,
    /// When the answer to the current transaction began.
    pub(crate) first: Option<Micros>,
    /// When the current query was passed on.
    since: Option<Micros>,
    /// The time, if it was read since the last poll.
    pub(crate) stamp: Option<Micros>,
    pub(crate) quorum_wait: QuorumWait,
    /// The number of stashed bytes of the server that have waited, and may leave.
    pub(super) cleared: usize,
    /// The work that the client's next message needs.
    pub(super) prelude: Option<Box<Prelude>>,
    /// Processes that receive the signals of unanswered statements.
    pub(super) stand_ins: Vec<StandIn>,
    cuts: SpareCuts,
    room: BytesMut,
    followed: bool,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(
        client: &'a mut Client,
        server: &'a mut Server,
        worker: &'a Rc<Worker>,
        guarded: bool,
        one_at_a_time: bool,
    ) -> Self {
        server.exchange.pids = (server.key.pid, client.handle.id as i32);
        let since_made = server.prepared.now();
        Self {
            since: client.handle.began.get(),
            quorum_wait: QuorumWait::default().next(server),
            cleared: 0,
            client,
            server,
            worker,
            guarded,
            holds: Holds::Beginning(limits::HELD_MAX),
            one_at_a_time,
            looked_at: true,
            asked: false,
            pausing: false,
            binds: false,
            token_portals: BTreeSet::new(),
            has_sent_token: false,
            consumed: 0,
            consumed_before: 0,
            copies: false,
            ahead: BytesMut::new(),
            waits: false,
            barrier: false,
            barrier_due: false,
            reused: Vec::new(),
            held: false,
            since_made,
            learns: false,
            relied_on: false,
            learnt: None,
            names_open: false,
            names: Vec::new(),
            unnamed: None,
            frees: None,
            taken_over: Vec::new(),
            cancelling: false,
            dismissed: false,
            first: None,
            stamp: None,
            prelude: None,
            stand_ins: Vec::new(),
            cuts: SpareCuts::take(),
            room: BytesMut::new(),
            followed: false,
        }
    }

    /// Passes messages until something needs the caller.
    pub(crate) async fn run(&mut self) -> Event {
        self.followed = false;
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if !self.followed {
            self.server.control.follow(cx.waker());
            self.followed = true;
        }
        self.stamp = None;
        if self.client.account.governed.get()
            && let Some(event) = self.governed()
        {
            return Poll::Ready(event);
        }
        let mut scratch = Scratch::take();
        // Requests go first. A local server has sent nothing: that was checked when its connection
        // was taken. After the fast path, the server may have answered already, and its answer can
        // only be understood once the request is noted.
        let mut asks = !self.asked
            && !self.client.end.stash.is_empty()
            && (!self.ahead.is_empty() || matches!(self.server.end.io, Io::Local(_)));
        loop {
            let control = &self.server.control;
            if control.is_cut() || self.guarded && control.is_silent() {
                return Poll::Ready(Event::Cut);
            }
            let down = match std::mem::take(&mut asks) {
                true => true,
                false => match self.down(cx, &mut scratch) {
                    Ok(moved) => moved,
                    Err(event) => return Poll::Ready(event),
                },
            };
            if self.asked_and_quiet() {
                return Poll::Ready(Event::Quiet);
            }
            let up = match self.up(cx, &mut scratch) {
                Ok(moved) => moved,
                Err(event) => return Poll::Ready(event),
            };
            // The bytes just passed on may have been the last of the answer.
            if !self.asked_and_quiet() && (!down && !up || self.is_still(cx)) {
                return Poll::Pending;
            }
        }
    }

    /// Whether the transaction is over and everything is answered.
    fn is_quiet(&self) -> bool {
        self.server.exchange.is_quiet()
            && self.server.exchange.status == Status::Idle
            && self.client.left == 0
            && self.server.end.out.is_empty()
    }

    fn asked_and_quiet(&self) -> bool {
        self.asked && self.is_quiet()
    }

    /// Whether reading from both sides again would surely find nothing. After a whole message that
    /// is usual, and a vain read costs as much as the message.
    fn is_still(&self, cx: &mut Context<'_>) -> bool {
        self.server.end.poll_still(cx) && self.client.end.poll_still(cx)
    }

    /// Whether the client has a server connection and no transaction.
    fn is_between(&self) -> bool {
        !self.asked && self.is_quiet()
    }

    /// Client to server; returns whether anything moved.
    fn up(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) -> Result<bool, Event> {
        let lost = |error: io::Error| Event::ServerLost(error.to_string());
        match self.server.end.poll_drain(cx) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) => return Err(lost(error)),
            Poll::Pending => return Ok(false),
        }
        if self.cancelling {
            // The cancel request must not hit the next statement.
            if self.server.control.cancels.get() > 0 {
                return Ok(false);
            }
            self.cancelling = false;
        }
        // A client that does not read gets no further answers, many of which need no server.
        if self.client.end.out.len() > limits::PENDING_MAX {
            return Ok(false);
        }
        // A message that has begun is passed on to its end: no answer comes before.
        if self.is_barred() && self.client.left == 0
            || self.waits_for_end()
            || self.waits_for_writer()?
        {
            return self.listen(cx, scratch);
        }
        let (mut moved, mut enough) = (false, false);
        if !self.client.end.stash.is_empty() {
            let stash = std::mem::take(&mut self.client.end.stash);
            let up = self.requests(&stash);
            self.client.end.stash = stash;
            let used = up?;
            consume(&mut self.client.end.stash, used);
            let ahead = std::mem::take(&mut self.ahead);
            if !self.server.end.out.starts_with(&ahead) {
                // The server got something else on the fast path, because a statement has changed
                // its meaning.
                return Err(Event::Cut);
            }
            consume(&mut self.server.end.out, ahead.len());
            self.client.end.slim();
            moved = used > 0;
            enough = self.waits && self.client.end.stash.len() >= limits::PENDING_MAX;
        }
        // The gateway's own query goes first: the client's next messages may wait for it.
        if !moved && !enough && self.server.end.out.is_empty() {
            let n = match self.client.end.io.poll_read(cx, scratch) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(0) | Err(_)) => return Err(Event::ClientLeft),
                Poll::Ready(Ok(n)) => n,
            };
            moved = true;
            if self.client.end.stash.is_empty() {
                let up = self.requests(&scratch[..n]);
                let used = if let Err(Event::Elsewhere(_) | Event::Prelude) = up { 0 } else { up? };
                self.client.end.stash.extend_from_slice(&scratch[used..n]);
            } else {
                self.client.end.stash.extend_from_slice(&scratch[..n]);
            }
        }
        match self.server.end.poll_drain(cx) {
            Poll::Ready(Ok(())) | Poll::Pending => {}
            Poll::Ready(Err(error)) => return Err(lost(error)),
        }
        self.server.exchange.virtual_answers(&mut self.cuts);
        if !self.cuts.is_empty() {
            let sent = self.reply(cx, &[]);
            self.cuts.clear();
            sent.map_err(|_| Event::ClientLeft)?;
        }
        Ok(moved)
    }

    /// Notices when a client leaves whose next group has to wait; returns whether it sent something
    /// instead.
    fn listen(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) -> Result<bool, Event> {
        if !self.client.end.stash.is_empty() {
            return Ok(false);
        }
        match self.client.end.io.poll_read(cx, scratch) {
            Poll::Pending => Ok(false),
            Poll::Ready(Ok(0) | Err(_)) => Err(Event::ClientLeft),
            Poll::Ready(Ok(n)) => {
                self.client.end.stash.extend_from_slice(&scratch[..n]);
                Ok(true)
            }
        }
    }

    fn now(&mut self) -> Micros {
        *self.stamp.get_or_insert_with(|| self.worker.micros())
    }

    /// Notes the size of the transaction that has ended, if writes are paced.
    pub(crate) fn record_write(&mut self, ended: Micros) {
        let changed_rows = std::mem::take(&mut self.server.exchange.changed_rows);
        let before = std::mem::replace(&mut self.consumed_before, self.consumed);
        if self.worker.pace().is_on() && self.client.transaction.may_write() {
            let began = self.client.handle.began.get().unwrap_or(ended);
            let request_bytes = self.consumed.saturating_sub(before) as u64;
            self.client.pacing.record(Write { began, ended, changed_rows, request_bytes });
        }
    }

    /// Notes that the end of a group is passed on.
    pub(crate) fn ends_group(&mut self) {
        self.asked = true;
        self.looked_at = false;
        self.pausing = true;
        (self.binds, self.has_sent_token) = (false, false);
        self.barrier |= std::mem::take(&mut self.barrier_due);
    }

    /// Whether the client's next messages wait for answers. Copy data does not: the answers wait
    /// for it.
    pub(crate) fn is_barred(&self) -> bool {
        self.learns || self.barrier && !self.server.exchange.wants_copy_data()
    }

    /// Whether the current group has to be answered before the next one is checked.
    pub(crate) fn pauses(&self) -> bool {
        let account = &self.client.account;
        // An operator could otherwise never hold back a client that always sends ahead.
        let held = account.paused.get() || account.stopped.get() || self.worker.is_draining();
        self.pausing
            && (self.one_at_a_time || self.guarded || held)
            && !self.server.exchange.wants_copy_data()
            // PostgreSQL ignores the Sync of a group whose COPY reads data.
            && self.server.exchange.owes_end()
    }

    /// Whether the next group waits, because it may belong to another server.
    fn waits_for_end(&self) -> bool {
        self.pauses() && self.client.left == 0
    }

    fn requests(&mut self, input: &[u8]) -> Result<usize, Event> {
        let up = self.upstream(input);
        self.waits = matches!(up, Ok((_, Up::Waits)));
        match up {
            Ok((0, Up::Elsewhere(needs))) => Err(Event::Elsewhere(needs)),
            Ok((0, Up::Prelude)) => Err(Event::Prelude),
            // The messages before such a group are handled; the group itself is checked again.
            Ok((used, Up::More | Up::Waits | Up::Elsewhere(_) | Up::Prelude)) => {
                self.consumed += used;
                add(&self.client.account.counters.received, used as u64);
                if used > 0 && self.since.is_none() {
                    self.since = Some(self.now());
                }
                if used > 0 && self.client.handle.began.get().is_none() {
                    // A pinned client begins another transaction.
                    let now = self.now();
                    self.client.handle.began.set(Some(now));
                    self.client.handle.state.set(State::Active);
                }
                Ok(used)
            }
            Ok((_, Up::Left)) => Err(Event::ClientLeft),
            Err(error) => Err(Event::ClientBroken(error)),
        }
    }
}
