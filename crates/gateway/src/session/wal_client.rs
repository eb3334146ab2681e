//! Replication connections of clients. Each has a connection of its own to the writer, from login
//! to end. Physical ones receive the WAL as it is, logical ones the decoded changes of a database.
//! The writer's node decides what may leave, and when ([`crate::replication::wal_sender`]).

use std::rc::Rc;
use std::task::Poll;

use bytes::BytesMut;
use quorate_wire::backend::{ERROR, Fields, KEY_DATA, READY, Report};
use quorate_wire::frame::{self, put};
use quorate_wire::{CancelKey, Event, Splitter, Startup};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::net::address::Shown;
use crate::net::buffered_socket::End;
use crate::nodes::stream_header;
use crate::pool::account::Account;
use crate::pool::logins;
use crate::pool::server::{ConnectionControl, Linked, Part};
use crate::protocol::settings::Parameter;
use crate::replication::wal_sender;
use crate::session::attempt::CUT;
use crate::stream::BoxStream;
use crate::transaction::Pin;
use crate::worker::cut_off::{self, last_word};
use crate::worker::handle::{Handle, State};
use crate::worker::shared::Shared;
use crate::worker::thread::Worker;
use crate::world::Writer;
use crate::{error, limits};

/// The kinds of replication connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Receives the WAL as it is.
    Physical,
    /// Receives the decoded changes of one database.
    Logical,
}

/// The kind that a startup packet asks for; `None` for an ordinary connection.
pub(crate) fn asked(startup: &Startup) -> Result<Option<Kind>, Report> {
    let mut all = startup.all("replication");
    let (Some(value), None) = (all.next(), all.next()) else {
        return match startup.get("replication") {
            None => Ok(None),
            Some(_) => Err(wrong("the client sent the parameter more than once")),
        };
    };
    let word = String::from_utf8_lossy(value).to_ascii_lowercase();
    match (value, &word[..]) {
        (b"database", _) => Ok(Some(Kind::Logical)),
        _ if is_false(value) => Ok(None),
        (_, "t" | "tr" | "tru" | "true" | "y" | "ye" | "yes" | "on" | "1") => {
            Ok(Some(Kind::Physical))
        }
        _ => Err(wrong("the value is neither a boolean nor \"database\"")),
    }
}

fn wrong(why: &str) -> Report {
    Report::fatal("22023", format!("invalid value for parameter \"replication\": {why}"))
        .hint("Valid values are: \"false\", 0, \"true\", 1, \"database\".")
}

/// The startup packet for the server.
pub(crate) fn packet(
    account: &Account,
    kind: Kind,
    parameters: &[Parameter],
) -> Result<BytesMut, Report> {
    // Always sent, so that it goes before `ALTER ROLE ... SET`.
    let mut startup = Startup::new(&[("application_name", "")]);
    for (name, value) in parameters {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        startup.set(&text(name), &text(value));
    }
    // These come last and replace what the client sent: they were checked.
    startup.remove("options");
    startup.set("user", &account.user);
    match kind {
        Kind::Physical => {
            startup.remove("database");
            startup.set("replication", "true");
        }
        Kind::Logical => {
            logins::check_floor(account, parameters)?;
            startup.set("database", &account.database);
            startup.set("replication", "database");
        }
    }
    let name = startup.get("application_name").unwrap_or_default();
    if name.trim_ascii().eq_ignore_ascii_case(wal_sender::OWN_STANDBY.as_bytes()) {
        return Err(Report::fatal("42501", "the cluster reserves the name quorate")
            .hint("Choose another application_name."));
    }
    Ok(startup.encode())
}

/// Rejects replication connections of read-only clients, and those to the console.
pub(crate) fn allowed(account: &Account, reads_only: bool) -> Result<(), Report> {
    if reads_only {
        let message = "read-only clients cannot use replication connections";
        return Err(Report::fatal("0A000", message)
            .hint("Use the gateway's port for applications, and a role without only_reads."));
    }
    if account.database.as_ref() == limits::CONSOLE_DATABASE {
        let message = "the gateway's console has no WAL";
        return Err(Report::fatal("0A000", message).hint("Connect to a database of your own."));
    }
    Ok(())
}

/// Serves a client that has logged in, to its end. Returns the last message for the client, if any.
pub(crate) async fn serve(
    (worker, shared): (&Rc<Worker>, &Shared),
    end: &mut End,
    handle: &Rc<Handle>,
    (packet, key): (&[u8], &CancelKey),
) -> Option<Report> {
    let account = &handle.account;
    let Some(_place) = shared.replicating.take(account) else {
        let max = limits::REPLICATION_ACCOUNT_MAX;
        let message = "too many replication connections for this role";
        let hint = format!(
            "Each gateway allows {max} replication connections for a role and database. Close an \
             unused connection."
        );
        return Some(Report::fatal("53300", message).hint(hint));
    };
    handle.state.set(State::Waiting);
    let logged_in = tokio::select! {
        biased;
        logged_in = log_in(worker, packet, key) => logged_in,
        () = left(end) => return None,
    };
    let LoggedIn { server, writer, control, greeting } = match logged_in {
        Ok(logged_in) => logged_in,
        Err(report) => return Some(report),
    };
    end.out.extend_from_slice(&greeting.said);
    end.drain().await.ok()?;
    let server_key = greeting.key?;
    let linked = Rc::new(Linked {
        control,
        key: server_key,
        node: writer.node,
        here: writer.here,
        part: Part::Writer(writer.term),
        opened: worker.now(),
    });
    *handle.linked.borrow_mut() = Some(Rc::clone(&linked));
    handle.state.set(State::Replicating);
    handle.pin.set(Some(Pin::Replication));
    // Before the client had a server connection, there was nothing to cut.
    if let Some(why) = ended(worker, handle) {
        return Some(why);
    }
    tracing::info!(
        user = %account.user, database = %account.database, client = %Shown(handle.address),
        node = %writer.node, "a replication client connected"
    );
    let said = splice(end, server, greeting.rest, &linked.control).await;
    tracing::info!(
        user = %account.user, database = %account.database, client = %Shown(handle.address),
        "a replication client disconnected"
    );
    said.map(|said| ended(worker, handle).unwrap_or(said))
}

/// Why a client was disconnected, if it was: by itself, or because an operator has disabled its
/// account.
fn ended(worker: &Worker, handle: &Handle) -> Option<Report> {
    let stopped = handle.account.refusal().map(error::fatal);
    stopped.or_else(|| handle.killed.get().then(|| last_word(worker, handle)))
}

fn gone(why: &str) -> Report {
    Report::fatal("57P01", format!("the replication connection ended: {why}"))
        .detail("Replication connections go to the writer, and a slot belongs to one server.")
        .hint("Reconnect. Recreate your slot if a new writer lacks it.")
}

/// A server connection after a successful login.
struct LoggedIn {
    server: BoxStream,
    writer: Writer,
    control: Rc<ConnectionControl>,
    greeting: Greeting,
}

/// Logs in to the writer, up to `hold_ms` after the start. Waits for another writer if this one
/// does not serve any more.
async fn log_in(worker: &Rc<Worker>, packet: &[u8], key: &CancelKey) -> Result<LoggedIn, Report> {
    let since = worker.now();
    let mut tries = 0;
    loop {
        let writer = writer(worker, since).await?;
        let last = match attempt(worker, writer, packet, key).await {
            Ok(logged_in) if !logged_in.greeting.is_temporary => return Ok(logged_in),
            other => other,
        };
        if worker.now() >= since + worker.view().wanted.hold_ms {
            return last;
        }
        tries += 1;
        worker.changed(worker.pause(tries)).await;
    }
}

async fn attempt(
    worker: &Rc<Worker>,
    writer: Writer,
    packet: &[u8],
    key: &CancelKey,
) -> Result<LoggedIn, Report> {
    let control = Rc::<ConnectionControl>::default();
    worker.track(&control, Part::Writer(writer.term), (writer.node, writer.here));
    let again = |why: String| Report::fatal("57P03", why).hint("Try again in a moment.");
    let mut server = stream(worker, writer).await.map_err(again)?;
    let lost = |_: std::io::Error| gone("the gateway lost the server");
    server.write_all(packet).await.map_err(lost)?;
    server.flush().await.map_err(lost)?;
    let greeted = timeout(limits::REPLICATION_LOGIN_WAIT, greeting(&mut server, key)).await;
    let late = |_| again("no standby holds the writer's latest WAL".to_owned());
    let greeting = greeted.map_err(late)?.map_err(lost)?;
    Ok(LoggedIn { server, writer, control, greeting })
}

/// Waits until a waiting client has disconnected. Keeps what it sends meanwhile.
pub(crate) async fn left(end: &mut End) {
    while end.stash.len() < limits::PENDING_MAX {
        if !end.fill().await.is_ok_and(|n| n > 0) {
            return;
        }
    }
    // A client that has sent this much is not read from before its turn.
    std::future::pending().await
}

/// The writer; waits while there is none.
pub(crate) async fn writer(worker: &Worker, since: u64) -> Result<Writer, Report> {
    loop {
        let view = worker.view();
        if let Some(writer) = view.writer {
            return Ok(writer);
        }
        if let Some(refusal) = cut_off::refusal(&view) {
            return Err(refusal);
        }
        if let Some(hint) = view.follows.as_deref() {
            return Err(Report::fatal("57P03", "this cluster does not lead").hint(hint));
        }
        let held = worker.hold(view.wanted.held_max as usize);
        if held.is_none() || worker.now() >= since + view.wanted.hold_ms {
            return Err(Report::fatal("57P03", "the cluster has no writer now")
                .detail(view.because.clone())
                .hint("Try again in a moment; quorate status shows the reason."));
        }
        worker.changed(limits::LOOK_AGAIN).await;
    }
}

/// A stream to the writer's node, which expects a startup packet on it.
async fn stream(worker: &Rc<Worker>, writer: Writer) -> Result<BoxStream, String> {
    if !writer.here {
        let mut far = worker.world.dial(writer.node).await?;
        let sent = far.write_all(&stream_header::replication()).await;
        return sent.map(|()| far).map_err(|e| e.to_string());
    }
    let (ours, mut theirs) = tokio::io::duplex(limits::CHUNK);
    let world = std::sync::Arc::clone(&worker.world);
    tokio::task::spawn_local(async move {
        let Some(local) = world.local() else { return };
        let Ok(packet) = stream_header::packet(&mut theirs).await else { return };
        let never = std::future::pending();
        if let Err(error) = wal_sender::serve(&*world, &local, theirs, &packet, never).await {
            tracing::debug!(%error, "a replication connection ended");
        }
    });
    Ok(Box::new(ours))
}

/// A server's answer to a login.
struct Greeting {
    /// The messages for the client, with the client's own cancel key in place of the server's.
    said: BytesMut,
    /// Bytes that came behind them.
    rest: BytesMut,
    /// The server's cancel key; `None` when the login was rejected.
    key: Option<CancelKey>,
    /// The login was rejected by a server that is starting, is stopping, or does not serve.
    is_temporary: bool,
}

async fn greeting(server: &mut BoxStream, key: &CancelKey) -> std::io::Result<Greeting> {
    let mut rest = BytesMut::new();
    let mut said = BytesMut::new();
    let mut server_key = CancelKey { pid: 0, secret: bytes::Bytes::new() };
    loop {
        let taken = frame::take(&mut rest, limits::GREETING_MAX).map_err(std::io::Error::other)?;
        let Some(message) = taken else {
            if server.read_buf(&mut rest).await? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            continue;
        };
        match message.tag {
            KEY_DATA => {
                server_key = CancelKey::parse(&message.body).map_err(std::io::Error::other)?;
                put(&mut said, KEY_DATA, |out| {
                    out.extend_from_slice(&key.pid.to_be_bytes());
                    out.extend_from_slice(&key.secret);
                });
            }
            tag => put(&mut said, tag, |out| out.extend_from_slice(&message.body)),
        }
        match message.tag {
            ERROR => {
                let fields = Fields::parse(&message.body);
                let is_temporary = fields.is_ok_and(|f| f.code().starts_with("57P"));
                return Ok(Greeting { said, rest, key: None, is_temporary });
            }
            READY => {
                return Ok(Greeting { said, rest, key: Some(server_key), is_temporary: false });
            }
            _ => {}
        }
    }
}

/// Passes bytes in both directions. Returns the last message for the client, if it can still get
/// one.
async fn splice(
    end: &mut End,
    server: BoxStream,
    early: BytesMut,
    control: &ConnectionControl,
) -> Option<Report> {
    let stash = std::mem::take(&mut end.stash);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let (mut from_client, mut to_client) = tokio::io::split(&mut end.io);
    let mut whole = Whole::default();
    let down = async {
        let mut chunk = early;
        loop {
            // Until all of the chunk is written.
            whole.broken = true;
            if whole.note(&chunk).is_err()
                || to_client.write_all(&chunk).await.is_err()
                || to_client.flush().await.is_err()
            {
                return;
            }
            whole.broken = false;
            chunk.clear();
            chunk.reserve(limits::CHUNK);
            if !from_server.read_buf(&mut chunk).await.is_ok_and(|n| n > 0) {
                return;
            }
        }
    };
    let up = async {
        let mut chunk = stash;
        loop {
            if to_server.write_all(&chunk).await.is_err() || to_server.flush().await.is_err() {
                // The server's last messages are still to be passed on.
                std::future::pending::<()>().await;
            }
            chunk.clear();
            chunk.reserve(limits::CHUNK);
            if !from_client.read_buf(&mut chunk).await.is_ok_and(|n| n > 0) {
                return;
            }
        }
    };
    let cut = std::future::poll_fn(|cx| {
        control.follow(cx.waker());
        if control.is_cut() { Poll::Ready(()) } else { Poll::Pending }
    });
    let why = tokio::select! {
        biased;
        () = down => "the gateway lost the server, or the writer changed",
        () = up => return None,
        () = cut => CUT,
    };
    let tell = whole.splitter.at_boundary() && !whole.broken && !whole.erred;
    tell.then(|| gone(why))
}

/// Whether the client has got whole messages only, so that another one may follow.
#[derive(Default)]
struct Whole {
    splitter: Splitter,
    /// The last message was an error.
    erred: bool,
    /// A write to the client has failed or is incomplete, or the server violated the protocol.
    broken: bool,
}

impl Whole {
    fn note(&mut self, mut bytes: &[u8]) -> Result<(), quorate_wire::Error> {
        loop {
            let step = self.splitter.step(bytes, |_| 0)?;
            bytes = &bytes[step.used..];
            match step.event {
                None => return Ok(()),
                Some(Event::Head(part)) => self.erred = part.tag == ERROR,
                Some(Event::End(_)) => {}
            }
        }
    }
}

/// Whether PostgreSQL reads this value of `replication` as false.
fn is_false(value: &[u8]) -> bool {
    let is_prefix_of = |word: &str, least: usize| {
        value.len() >= least
            && word.as_bytes().get(..value.len()).is_some_and(|w| w.eq_ignore_ascii_case(value))
    };
    value == b"0" || is_prefix_of("false", 1) || is_prefix_of("no", 1) || is_prefix_of("off", 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(values: &[&str]) -> Result<Option<Kind>, &'static str> {
        let pairs: Vec<_> = values.iter().map(|v| ("replication", *v)).collect();
        asked(&Startup::new(&pairs)).map_err(|r| r.code)
    }

    #[test]
    fn every_spelling_of_replication_is_understood() {
        for value in ["true", "on", "1", "yes", "t", "TRUE"] {
            assert_eq!(of(&[value]), Ok(Some(Kind::Physical)), "{value}");
        }
        for value in ["false", "off", "no", "0", "F"] {
            assert_eq!(of(&[value]), Ok(None), "{value}");
        }
        assert_eq!(of(&["database"]), Ok(Some(Kind::Logical)));
        assert_eq!(of(&[]), Ok(None));
        for values in [&["DATABASE"][..], &[""], &["o"], &["true", "database"], &["false", "on"]] {
            assert_eq!(of(values), Err("22023"), "{values:?}");
        }
    }
}
