//! Clients that lost their transaction block with its server: which errors they get, and how they
//! end the block.

use std::rc::Rc;

use quorate_wire::Error;
use quorate_wire::backend::{Report, Status};
use quorate_wire::frame::put;
use quorate_wire::sql::{Access, Verb, statements};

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
use crate::transaction::TransactionState;

/// Answers the next group of messages of a client that lost its transaction block with the server.
pub(crate) async fn after_loss(
    worker: &Rc<Worker>,
    client: &mut Client,
    group: &Group,
) -> Result<(), End> {
    let Some(lost) = client.lost.take() else { return Ok(()) };
    let first = first_verb(client);
    let rolls_back = matches!(first, Some(Verb::Rollback { chain: false }));
    match lost {
        // This needs no server.
        lost if group.only_closes => {
            let told = matches!(lost, Lost::ServerDescription);
            closes(client, group, if told { Status::Failed } else { Status::InTransaction });
            client.lost = Some(lost);
            return Ok(());
        }
        Lost::Untold(report) if !rolls_back => {
            let ends = matches!(first, Some(Verb::Commit { .. }));
            if !ends {
                client.lost = Some(Lost::ServerDescription);
            }
            let status = if ends { Status::Idle } else { Status::Failed };
            refuse(client, group, &report, status);
            return Ok(());
        }
        Lost::Untold(_) | Lost::ServerDescription => {}
    }
    let ends = rolls_back || matches!(first, Some(Verb::Commit { chain: false }));
    if ends && group.whole && group.texts == 1 {
        let around = (Status::Failed, Status::Idle);
        let ended = answer(worker, client, group, b"ROLLBACK\0", around);
        if !ended.map_err(|e| End::ServerDescription(Box::new(protocol(&e))))? {
            client.lost = Some(Lost::ServerDescription);
        }
        return Ok(());
    }
    // Statements of a read-only client never reach the writer unchecked.
    if client.only_reads.is_some() || first.is_some_and(|verb| !recovers(&verb)) {
        let report = Report::error(
            "25P02",
            "current transaction is aborted, commands ignored until end of transaction block",
        )
        .hint("End the transaction block with a ROLLBACK on its own.");
        client.lost = Some(Lost::ServerDescription);
        refuse(client, group, &report, Status::Failed);
        return Ok(());
    }
    // A block on the writer that was made to fail answers everything else, as PostgreSQL would.
    let doomed = async {
        let mut server = writer(worker, &client.account, &client.settings).await?;
        let failed = async {
            settings(client, &mut server).await?;
            server.ask(b"BEGIN").await?;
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
            client.handle.began.set(Some(worker.micros()));
            let group = Group { access: Access::Write, whole: false, ..*group };
            let after = linked(worker, client, server.into(), &group, limits::RETRIES_MAX).await;
            *client.handle.linked.borrow_mut() = None;
            if after? != After::Done {
                client.lost = Some(Lost::ServerDescription);
            }
            Ok(())
        }
        Err(report) => {
            client.lost = Some(Lost::ServerDescription);
            refuse(client, group, &report, Status::Failed);
            Ok(())
        }
    }
}

/// Whether PostgreSQL executes a statement in a failed block. One with `AND CHAIN` does not count:
/// the next block would need the modes of the lost one, which nobody knows any more.
fn recovers(verb: &Verb) -> bool {
    use Verb::{Commit, PrepareTransaction, Rollback, RollbackTo};
    matches!(
        verb,
        Commit { chain: false } | PrepareTransaction | Rollback { chain: false } | RollbackTo
    )
}

/// Reports an error for a group that no server takes.
///
/// A BEGIN succeeds all the same, and the client's next statement gets the error: the client may
/// have sent statements behind the BEGIN already, and they must not run outside of a block.
/// Besides, PostgreSQL never rejects a BEGIN, and some drivers would not end a block whose BEGIN
/// has failed.
pub(crate) fn turn_away(worker: &Worker, client: &mut Client, group: &Group, report: Report) {
    let is_in_block = client.deferred.take().is_some();
    if group.only_begins && group.whole && !is_in_block {
        let tag = begin_tag(client);
        let around = (Status::Idle, Status::InTransaction);
        // This cannot fail: the group was parsed before.
        if answer(worker, client, group, tag, around).unwrap_or(true) {
            client.lost = Some(Lost::Untold(report));
        }
    } else if group.opens || is_in_block {
        refuse(client, group, &report, Status::Failed);
        client.lost = Some(Lost::ServerDescription);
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
