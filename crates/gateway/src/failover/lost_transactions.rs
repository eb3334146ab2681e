//! Clients that lost their transaction block with its server: which errors they get, and how they
//! end the block.
//!
//! On PostgreSQL a lost transaction takes its connection along, so no driver can miss the loss. Here
//! the connection stays, and a driver may ignore any answer. So each statement that would commit a lost
//! block fails, however many errors came before.

use std::rc::Rc;

use quorate_wire::Error;
use quorate_wire::backend::{Report, Status};
use quorate_wire::frame::{HEADER, body_len, put};
use quorate_wire::sql::{Access, Verb, statements};

use crate::failover::repeated_read;
use crate::failover::server_lost::{self, After};
use crate::limits;
use crate::listener::worker::Worker;
use crate::metrics::route::{Because, Route};
use crate::pool::checkout::settings;
use crate::relay::message_group::{self, Group};
use crate::routing::server_connection::writer;
use crate::session::client::{Client, Lost};
use crate::session::client_loop::{End, link, linked, protocol, refuse};
use crate::session::directives::{first_text, first_verb};
use crate::session::settings::Unset;
use crate::transaction::statements::commits;
use crate::transaction::{Abort, TransactionState};

/// Answers the next group of messages of a client that lost its transaction block with the server.
pub(crate) async fn after_loss(
    worker: &Rc<Worker>,
    client: &mut Client,
    group: &Group,
) -> Result<(), End> {
    let Some(lost) = client.lost.take() else { return Ok(()) };
    #[cfg(feature = "sabotage")]
    let lost = match lost {
        Lost::Told(_) if crate::sabotage::is("lost-block") => {
            Lost::Failed { begin: b"BEGIN".into() }
        }
        lost => lost,
    };
    let status =
        if matches!(lost, Lost::Untold(_)) { Status::InTransaction } else { Status::Failed };
    let is_implicit = matches!(lost, Lost::Implicit(_));
    // Drivers expect no error for these. But a Sync would commit an implicit transaction.
    if tags(client, group).all(|tag| matches!(tag, b'C' | b'H') || tag == b'S' && !is_implicit) {
        closes(client, group, status);
        client.lost = Some(lost);
        return Ok(());
    }
    let first = first_verb(client);
    let rolls_back = first == Some(Verb::Rollback { chain: false });
    let ends = rolls_back || first == Some(Verb::Commit { chain: false });
    let only_prepares = tags(client, group).all(|tag| b"CPDSH".contains(&tag));
    let is_harmless = rolls_back || ends && only_prepares;
    let may_commit = first_text(client).is_some_and(|(_, script)| commits(script.first));
    match lost {
        Lost::Implicit(report) => turn_away(worker, client, group, report),
        // After a failed COMMIT the client is outside of any block.
        Lost::Untold(report) | Lost::Told(report) if may_commit && runs_first(client, group) => {
            refuse(client, group, &report, Status::Idle);
        }
        Lost::Untold(report) if !is_harmless => fail_block(client, group, report),
        Lost::Told(report) if may_commit && !is_harmless => fail_block(client, group, report),
        // "No such savepoint" would replace the error for which applications retry.
        Lost::Told(report) if first == Some(Verb::RollbackTo) => fail_block(client, group, report),
        lost if ends && (group.whole || only_prepares) && group.texts == 1 => {
            let ended = answer(worker, client, group, b"ROLLBACK\0", (status, Status::Idle));
            if !ended.map_err(|e| End::ServerDescription(Box::new(protocol(&e))))? {
                client.lost = Some(lost);
            }
        }
        // Statements of a read-only client never reach the writer unchecked.
        lost if client.only_reads.is_some()
            || first.is_some_and(|verb| !needs_server(verb, &lost)) =>
        {
            let report = Report::error(
                "25P02",
                "current transaction is aborted, commands ignored until end of transaction block",
            )
            .hint("End the transaction block with a ROLLBACK on its own.");
            client.lost = Some(lost);
            refuse(client, group, &report, Status::Failed);
        }
        lost => return in_failed_block(worker, client, group, lost).await,
    }
    Ok(())
}

/// The types of a group's messages.
fn tags(client: &Client, group: &Group) -> impl Iterator<Item = u8> {
    let mut rest = &client.end.stash[..group.len.min(client.end.stash.len())];
    std::iter::from_fn(move || {
        let header = rest.first_chunk::<HEADER>()?;
        let behind = rest.get(HEADER + body_len(header).ok()?..);
        rest = behind.unwrap_or_default();
        // A message that has not arrived wholly counts as one of an unknown type.
        Some(behind.map_or(0, |_| header[0]))
    })
}

/// Whether a group runs its first text, and does not only prepare or bind it.
fn runs_first(client: &Client, group: &Group) -> bool {
    let first: Vec<u8> = tags(client, group).filter(|tag| !b"CD".contains(tag)).take(3).collect();
    matches!(first[..], [b'Q', ..] | [b'B', b'E', ..] | [b'P', b'B', b'E'])
}

/// Answers a group with the error by which the client's block is lost.
fn fail_block(client: &mut Client, group: &Group, report: Report) {
    refuse(client, group, &report, Status::Failed);
    client.lost = Some(Lost::Told(report));
}

/// Lets a block on the writer that was made to fail answer a group, as PostgreSQL would. It has none
/// of the client's savepoints.
async fn in_failed_block(
    worker: &Rc<Worker>,
    client: &mut Client,
    group: &Group,
    lost: Lost,
) -> Result<(), End> {
    let begin: &[u8] = if let Lost::Failed { begin } = &lost { begin } else { b"BEGIN" };
    let doomed = async {
        let mut server = writer(worker, &client.account, &client.settings).await?;
        let failed = async {
            settings(client, &mut server).await?;
            server.ask(begin).await?;
            server.ask(b"SELECT 1/0").await.map_err(Unset::Gone)
        };
        match failed.await {
            Ok(_) => Ok(server),
            Err(unset) => Err(Box::new(Unset::told(unset, client))),
        }
    };
    match doomed.await {
        Ok(server) => {
            link(client, &server);
            client.route.set(Route::Writer(Because::Writes));
            client.transaction = TransactionState::default();
            client.transaction.after_deferred_begin();
            if !matches!(lost, Lost::Failed { .. }) {
                client.transaction.abort = Abort::Reported;
            }
            client.handle.began.set(Some(worker.micros()));
            let group = Group { access: Access::Write, whole: false, ..*group };
            let after = linked(worker, client, server.into(), &group, limits::RETRIES_MAX).await;
            *client.handle.linked.borrow_mut() = None;
            if after? != After::Done {
                client.lost = Some(lost);
            }
            Ok(())
        }
        Err(report) => {
            client.lost = Some(lost);
            refuse(client, group, &report, Status::Failed);
            Ok(())
        }
    }
}

/// Whether a server must answer a statement. After the client's own error it answers all, because even
/// a failed block reports syntax errors. A lost block allows no `AND CHAIN`: nobody knows its modes.
fn needs_server(verb: Verb, lost: &Lost) -> bool {
    matches!(lost, Lost::Failed { .. }) || verb == Verb::Rollback { chain: false }
}

/// Reports an error for a group that no server takes.
///
/// A BEGIN succeeds all the same, and the client's next statement gets the error: the client may
/// have sent statements behind the BEGIN already, and they must not run outside of a block.
/// Besides, PostgreSQL never rejects a BEGIN, and some drivers would not end a block whose BEGIN
/// has failed.
pub(crate) fn turn_away(worker: &Worker, client: &mut Client, group: &Group, report: Report) {
    let report = repeated_read::error(client, report);
    let is_in_block = client.deferred.take().is_some();
    if group.only_begins && group.whole && !is_in_block {
        let tag = begin_tag(client);
        let around = (Status::Idle, Status::InTransaction);
        // This cannot fail: the group was parsed before.
        if answer(worker, client, group, tag, around).unwrap_or(true) {
            client.lost = Some(Lost::Untold(report));
        }
    } else if group.opens || is_in_block {
        fail_block(client, group, report);
    } else {
        refuse(client, group, &report, Status::Idle);
    }
}

/// The command tag for the client's next statement, which begins a block.
pub(crate) fn begin_tag(client: &Client) -> &'static [u8] {
    let (text, _) = first_text(client).unzip();
    let text = text.unwrap_or_default();
    let all = statements(&text).unwrap_or_default();
    match all.first().and_then(|one| one.pieces.first()) {
        Some((_, word)) if word.of(&text).eq_ignore_ascii_case(b"start") => b"START TRANSACTION\0",
        Some(_) | None => b"BEGIN\0",
    }
}

/// Answers a group that only closes statements and portals, for a block without a server.
pub(crate) fn closes(client: &mut Client, group: &Group, status: Status) {
    let mut left = client.end.stash.split_to(group.len);
    while let Ok(Some(message)) = quorate_wire::frame::take(&mut left, limits::GROUP_MAX) {
        match message.tag {
            b'C' => {
                client.closes(&message.body);
                put(&mut client.end.out, b'3', |_| {});
            }
            b'S' => server_lost::ready(client, status),
            _ => {}
        }
    }
    client.end.slim();
}

/// Answers the Close messages at the beginning of a group, where drivers put those that they have
/// postponed: PostgreSQL never rejects a Close. Returns the number of bytes.
pub(crate) fn closes_first(client: &mut Client) -> usize {
    let before = client.end.stash.len();
    while client.end.stash.first() == Some(&b'C')
        && let Ok(Some(message)) =
            quorate_wire::frame::take(&mut client.end.stash, limits::GROUP_MAX)
    {
        client.closes(&message.body);
        put(&mut client.end.out, b'3', |_| {});
    }
    before - client.end.stash.len()
}

impl Client {
    /// Removes the statement that a Close message names.
    fn closes(&mut self, body: &[u8]) {
        if let [b'S', name @ .., 0] = body {
            self.statements.remove(name);
        }
    }
}

/// Answers, without a server, a group that only begins or ends a block: with this command tag, and
/// this transaction status before and after. Returns whether the statement was executed, and not
/// only prepared.
pub(crate) fn answer(
    worker: &Worker,
    client: &mut Client,
    group: &Group,
    tag: &[u8],
    (before, after): (Status, Status),
) -> Result<bool, Error> {
    let mut left = client.end.stash.split_to(group.len);
    let mut executed = false;
    while let Some(message) = quorate_wire::frame::take(&mut left, limits::GROUP_MAX)? {
        let out = &mut client.end.out;
        match message.tag {
            b'Q' => {
                executed = true;
                put(out, b'C', |out| out.extend_from_slice(tag));
                client.drops_unnamed();
                server_lost::ready(client, after);
            }
            b'P' => {
                put(out, b'1', |_| {});
                let statements = &mut worker.statements.borrow_mut();
                let (name, statement) = message_group::parse(client, statements, &message.body)?;
                match name {
                    b"" => client.gives_unnamed(&statement),
                    name => client.statements.insert(name.into(), statement),
                }
            }
            b'B' => put(out, b'2', |_| {}),
            b'D' => {
                if message.body.first() == Some(&b'S') {
                    put(out, b't', |out| out.extend_from_slice(&[0, 0]));
                }
                put(out, b'n', |_| {});
            }
            b'E' => {
                executed = true;
                put(out, b'C', |out| out.extend_from_slice(tag));
            }
            b'C' => {
                put(out, b'3', |_| {});
                client.closes(&message.body);
            }
            b'S' => server_lost::ready(client, if executed { after } else { before }),
            _ => {}
        }
    }
    client.end.slim();
    Ok(executed)
}
