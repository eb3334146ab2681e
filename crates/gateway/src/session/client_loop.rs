//! A client's session after its login: wait for a request, find a server, relay, clean up, repeat.

use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_core::NodeId;
use quorate_core::gateway::ReadFrom;
use quorate_wire::Error;
use quorate_wire::backend::Report;
use quorate_wire::sql::Access;

use crate::client::outcome::{After, End};
use crate::client::{Client, local_answers, planned_work, transaction_times};
use crate::failover::no_server::turn_away;
use crate::failover::{repeated_read, server_lost};
use crate::floors::Source;
use crate::metrics::counters::count;
use crate::metrics::route::Because;
use crate::net::buffered_socket::consume;
use crate::pool::server::{Part, Server};
use crate::protocol::flow::Pipelining;
use crate::protocol::group::{Group, Messages};
use crate::protocol::holdback::Holds;
use crate::read_options::Directive;
use crate::relay::{Event, Relay, retry};
use crate::routing::{disk_full, fresh};
use crate::session::abandoned::{finish, leave};
use crate::session::checkout::{self, Unset, settings};
use crate::session::fast_path::{self, Begun, Brief};
use crate::session::lost_transactions::after_loss;
use crate::session::next_group::next;
use crate::session::{cleanup, deferred_block, move_to_writer};
use crate::transaction::TransactionState;
use crate::worker::cut_off::last_word;
use crate::worker::handle::State;
use crate::worker::thread::Worker;
use crate::{error, limits};

/// Serves a client until it leaves.
pub(crate) async fn serve(worker: &Rc<Worker>, client: &mut Client) -> End {
    loop {
        client.handle.state.set(State::Idle);
        let mut group = match next(worker, client).await {
            Ok(Some(group)) => group,
            Ok(None) => return End::Left,
            Err(error) => return End::Error(Box::new(protocol(&error))),
        };
        if client.handle.killed.get() || planned_work::must_leave(worker, client) {
            return End::Error(Box::new(last_word(worker, &client.handle)));
        }
        let served = if client.lost.is_some() {
            Box::pin(after_loss(worker, client, &group)).await
        } else {
            let is_concerned = group.block.begins || client.deferred.is_some();
            match is_concerned.then(|| deferred_block::serve(worker, client, &group)) {
                None => {}
                Some(Ok(None)) => continue,
                Some(Ok(Some(routed))) => group = routed,
                Some(Err(error)) => return End::Error(Box::new(protocol(&error))),
            }
            transaction_times::begins(client, worker.micros());
            client.replica_read.fallback.set(None);
            match fast_path::serve(worker, client, &group).await {
                Brief::Answered => continue,
                Brief::GoesOn(begun) => transaction(worker, client, &group, Ok(begun)).await,
                Brief::Failed(after) => transaction(worker, client, &group, Err(after)).await,
            }
        };
        if let Err(end) = served {
            return end;
        }
    }
}

pub(crate) fn protocol(error: &Error) -> Report {
    Report::fatal("08P01", format!("the client violated the PostgreSQL protocol: {error}"))
        .hint("Check that the driver speaks the PostgreSQL protocol, version 3.")
}

/// Serves one transaction, or one statement outside of a block. `first` is what the fast path has
/// begun, or why it failed.
async fn transaction(
    worker: &Rc<Worker>,
    client: &mut Client,
    group: &Group,
    mut first: Result<Option<Begun>, After>,
) -> Result<(), End> {
    let spec = client.account.spec();
    if !client.is_up_to_date(&spec) {
        client.follow(spec);
    }
    if let Some(directive) = group.directive {
        client.asks(directive);
    }
    let mut group = *group;
    let mut asks = group.directive.is_some();
    let mut retries = 0;
    // A replica rejected the group: it may write, although it looks like a read.
    let mut refused = false;
    // Replicas on which the group failed.
    let mut failed = Vec::new();
    let result = loop {
        let after = match std::mem::replace(&mut first, Ok(None)) {
            Ok(begun) => once(worker, client, &group, begun, (retries, &failed), refused).await,
            Err(after) => Ok(after),
        };
        match after {
            Ok(After::Done) => break Ok(()),
            Ok(After::OnWriter) => (group.access, refused) = (Access::Write, true),
            Ok(After::ReadOnWriter) => {
                client.reads.read_from = ReadFrom::Writer;
                (asks, refused) = (true, true);
            }
            Ok(After::Elsewhere(node)) => failed.push(node),
            Ok(After::Again) => {}
            // Not counted as a retry: a pool has only so many dead connections.
            Ok(After::Stale) => continue,
            Ok(After::Left) => break Err(End::Left),
            Err(end) => break Err(end),
        }
        retries += 1;
        count(&client.account.counters.repeated);
    };
    client.repeats_read = false;
    if asks {
        // Back to what the settings ask for, which the transaction may have changed.
        client.read_settings();
    }
    result
}

async fn once(
    worker: &Rc<Worker>,
    client: &mut Client,
    group: &Group,
    begun: Option<Begun>,
    (retries, failed): (u32, &[NodeId]),
    refused: bool,
) -> Result<After, End> {
    if client.handle.killed.get() {
        return Err(End::Error(Box::new(last_word(worker, &client.handle))));
    }
    if let Some(report) = group.directive.and_then(Directive::trouble) {
        turn_away(worker, client, group, report);
        return Ok(After::Done);
    }
    if group.messages == Messages::KnownParses {
        let statements = &mut worker.statements.borrow_mut();
        let done = local_answers::prepared(client, statements, group);
        return done.map(|()| After::Done).map_err(|e| End::Error(Box::new(protocol(&e))));
    }
    let mut begun = match begun {
        Some(begun) if !begun.ahead.is_empty() => begun,
        begun => {
            let at_hand = begun.map(|begun| begun.server);
            match checkout::server(worker, client, group, at_hand, (retries, failed)).await {
                Ok(server) => Begun::from(server),
                Err(after) => return Ok(after),
            }
        }
    };
    let opens = client.deferred.is_some() && fresh::witness(client, &begun.server).is_none();
    if opens {
        let opening = deferred_block::open(worker, client, (group, retries), &mut begun.server);
        if let Err(after) = Box::pin(opening).await {
            return Ok(after);
        }
    }
    link(client, &begun.server);
    let refused = refused || client.account.was_refused(group.fingerprint);
    let wrote = client.only_reads.is_none() && refused;
    client.transaction = TransactionState::new(wrote, group.only.uses_setting && !opens);
    let opened = client.deferred.take_if(|_| opens);
    if opens {
        client.transaction.after_deferred_begin();
    }
    // No other server can repeat a group that runs within a block.
    let group = Group { whole: group.whole && !opens, ..*group };
    let after = linked(worker, client, begun, &group, retries).await;
    if opens && after != Ok(After::Done) {
        // The connection ended before the group was sent.
        client.deferred = opened;
    }
    unlink(client);
    after
}

/// The next step when a server is lost before anything was sent to it.
pub(crate) fn unused(server: &Server) -> After {
    if server.pooled { After::Stale } else { After::Again }
}

pub(crate) fn link(client: &Client, server: &Server) {
    client.handle.state.set(State::Active);
    *client.handle.linked.borrow_mut() = Some(Rc::clone(&server.linked));
}

/// Must follow each relay, before the client gets another connection.
pub(crate) fn unlink(client: &mut Client) {
    *client.handle.linked.borrow_mut() = None;
    client.statements.commit();
}

/// Relays until the transaction is over, or longer if the client is pinned. Rare futures are boxed,
/// as in [`cleanup`], because every waiting client has memory for the others.
pub(crate) async fn linked(
    worker: &Rc<Worker>,
    client: &mut Client,
    Begun { mut server, ahead }: Begun,
    group: &Group,
    retries: u32,
) -> Result<After, End> {
    let on_writer = matches!(server.part, Part::Writer(_));
    let alone = client.end.stash.len() == group.len;
    let reads_only = client.only_reads.is_some();
    // Such a group has no lasting effect, so it may run twice.
    let repeatable = group.access == Access::Read || group.only.begins || reads_only && !on_writer;
    let guarded = group.whole
        // No other server may answer for a named replica.
        && (on_writer || group.node().is_none())
        && retries < limits::RETRIES_MAX
        && (!on_writer || alone)
        && group.len <= limits::REPLAY_MAX
        && (repeatable || group.is_extended() && group.plain);
    let witness = fresh::witness(client, &server);
    if witness.is_some() && !guarded {
        // Too many attempts have failed to allow for one more.
        client.account.put(server);
        return Ok(fall_back(client, Because::NotVisible));
    }
    let mut request = BytesMut::new();
    if guarded {
        request = worker.spare();
        request.extend_from_slice(&client.end.stash[..group.len]);
    }
    let holds = match witness {
        Some(_) => Holds::All,
        None if !guarded => Holds::Nothing,
        None if group.many => Holds::Beginning(limits::HELD_MAX),
        None => Holds::Beginning(limits::HELD_READ_MAX),
    };
    client.holdback.begin(holds, request);
    // A replica may still cancel what it has begun to answer.
    server.exchange.to_the_end = guarded && (group.many || !on_writer);
    let spec = client.account.spec();
    server.exchange.cap = spec.cap();
    // A result is only known to be too large once it is there, so nothing may be sent behind it.
    // And a comment is for its own group, not for the groups behind it.
    let one_at_a_time = !on_writer
        || server.exchange.cap.is_some()
        || reads_only
        || group.directive.is_some()
        || client.repeats_read;
    server.exchange.only_reads = client.only_reads.clone();
    server.exchange.full = match client.repeats_read {
        true => Some(repeated_read::unknown().encode().freeze()),
        false => disk_full::refusal(worker, server.forced),
    };
    let pipelining = if one_at_a_time { Pipelining::OneAtATime } else { Pipelining::Allowed };
    let mut relay = Relay::new(client, &mut server, worker, pipelining, ahead);
    loop {
        let event = relay.run().await;
        match event {
            Event::Hold => {
                if !Box::pin(relay.hold()).await {
                    relay.server.control.cut();
                }
            }
            Event::Quiet => {
                if let Some(source) = &witness
                    && let Err(because) = Box::pin(confirm(&mut relay, group, source)).await
                {
                    Box::pin(finish(client, server)).await;
                    return Ok(fall_back(client, because));
                }
                relay.end_transaction();
                match cleanup::tidy(worker, relay.client, relay.server).await {
                    Ok(cleanup::Next::Release) => {
                        release(worker, client, server);
                        return Ok(After::Done);
                    }
                    Ok(cleanup::Next::Keep) if !on_writer || reads_only => {
                        drop(server);
                        return Err(End::Error(Box::new(move_to_writer::stays(client))));
                    }
                    Ok(cleanup::Next::Keep) => {
                        // Settings that were reset return to this client's login values.
                        match Box::pin(settings(relay.client, relay.server)).await {
                            Ok(()) => {}
                            Err(Unset::Wrong(why)) => {
                                tracing::info!("cannot restore a client's settings: {why}");
                                Unset::Wrong(why).told(relay.client);
                            }
                            Err(Unset::Gone(gone)) => {
                                let why = gone.sentence();
                                return Box::pin(server_lost::lost(worker, client, server, &why))
                                    .await;
                            }
                        }
                        if group.directive.is_some() {
                            relay.client.read_settings();
                        }
                        relay.next_transaction();
                        relay.client.repeats_read = false;
                        relay.client.transaction = TransactionState::new(false, true);
                        relay.client.handle.state.set(State::Idle);
                        if relay.client.pacing.is_due() && relay.client.end.out.is_empty() {
                            Box::pin(relay.client.pacing.wait(worker)).await;
                            // It has given up waiting, and may repeat its request elsewhere.
                            if relay.client.end.io.is_left() {
                                Box::pin(leave(worker, client, server)).await;
                                return Err(End::Left);
                            }
                        }
                    }
                    Err(gone) => {
                        let why = gone.sentence();
                        return Box::pin(server_lost::lost(worker, client, server, &why)).await;
                    }
                }
            }
            Event::Prelude => Box::pin(relay.run_prelude()).await,
            Event::Signalled => Box::pin(relay.pass_signals_on()).await.map_err(End::Error)?,
            Event::CancelledWait(len) => {
                tracing::info!(
                    "PostgreSQL cancelled a commit's wait for standbys: the gateway answers the \
                     client once a commit quorum holds the commit"
                );
                if !worker.world.settled().await {
                    return Box::pin(server_lost::lost(worker, client, server, CUT)).await;
                }
                let stash = &mut relay.server.end.stash;
                consume(stash, len);
            }
            Event::Stopped => {
                let report = client.account.refusal();
                let report = report.map_or_else(|| last_word(worker, &client.handle), error::fatal);
                Box::pin(leave(worker, client, server)).await;
                return Err(End::Error(Box::new(report)));
            }
            Event::Elsewhere(needs) => {
                return Box::pin(move_to_writer::goes_on(worker, client, server, needs)).await;
            }
            Event::Refused(code) => match retry::refused(&mut relay, code, group) {
                Some(after) => {
                    relay.rewind();
                    Box::pin(finish(client, server)).await;
                    return Ok(after);
                }
                None if repeated_read::is_unknown(relay.client, &code) => {
                    relay.rewind();
                    Box::pin(finish(client, server)).await;
                    turn_away(worker, client, group, repeated_read::unknown());
                    return Ok(After::Done);
                }
                None if witness.is_some() => relay.client.holdback.accept_error(),
                None => relay.stop_holding(),
            },
            Event::Oversized => {
                // The connection ends, so that the replica stops its work.
                relay.rewind();
                client.account.remember_heavy(group.fingerprint);
                return Ok(fall_back(client, Because::LargeOrSlow));
            }
            Event::ClientLeft => {
                Box::pin(leave(worker, client, server)).await;
                return Err(End::Left);
            }
            Event::ClientBroken(error) => {
                drop(server);
                return Err(End::Error(Box::new(protocol(&error))));
            }
            Event::ServerLost(_) | Event::Terminated(_) | Event::Cut
                if relay.client.handle.terminated.get() && !relay.server.exchange.is_inside() =>
            {
                return Err(End::Error(Box::new(last_word(worker, &client.handle))));
            }
            Event::ServerLost(_) | Event::Terminated(_) | Event::Cut => {
                if relay.server.pooled && !matches!(event, Event::Cut) {
                    // Other idle connections may have died with this one, which shows only when
                    // they are used. A client that tries again would meet one after the other.
                    relay.client.account.pool(relay.server.node).retire(|_| false);
                }
                if relay.has_sent_nothing() {
                    relay.rewind();
                    return Ok(unused(&server));
                }
                // On a writer, a statement classified as a read may still have written.
                let wrote = on_writer && relay.client.transaction.may_write();
                if relay.client.holdback.is_active() && repeatable && !wrote {
                    // A new request may have met a connection that had ended before.
                    let began = relay.client.handle.began.get();
                    let age = began.map_or(0, |began| worker.micros().saturating_sub(began));
                    let age = Duration::from_micros(age);
                    let dismissed =
                        matches!(event, Event::Terminated(_)) && age >= limits::DISMISSED_AFTER;
                    relay.rewind();
                    client.repeats_read |=
                        on_writer && repeated_read::may_have_committed(client, group);
                    if dismissed && Box::pin(server_lost::is_up(worker, client, &server)).await {
                        turn_away(worker, client, group, server_lost::dismissed());
                        return Ok(After::Done);
                    }
                    return Ok(After::Again);
                }
                let why = match &event {
                    Event::ServerLost(why) | Event::Terminated(why) => why,
                    _ => CUT,
                };
                return Box::pin(server_lost::lost(worker, client, server, why)).await;
            }
        }
    }
}

/// Sends a replica's answer to a fresh read once the writer shows the same commits. Otherwise takes
/// the attempt back.
async fn confirm(relay: &mut Relay<'_>, group: &Group, source: &Source) -> Result<(), Because> {
    let confirmed = fresh::confirm(relay.worker, relay.client, relay.server, source).await;
    let adopt =
        |()| deferred_block::adopt_held(relay.client).then_some(()).ok_or(Because::NotOneQuery);
    let confirmed = confirmed.and_then(adopt);
    if confirmed.is_err() {
        relay.rewind();
        return confirmed;
    }
    let now = relay.release().await;
    let took = relay.client.handle.began.get().map_or(0, |began| now.saturating_sub(began));
    fresh::note_duration(relay.client, relay.server, group, took);
    Ok(())
}

/// Lets the writer repeat a fresh read.
fn fall_back(client: &Client, because: Because) -> After {
    client.replica_read.fallback.set(Some(because));
    After::Again
}

/// Puts a connection back after it has served a transaction.
pub(crate) fn release(worker: &Worker, client: &Client, mut server: Box<Server>) {
    server.used = worker.now();
    client.account.put(server);
}

/// The reason that clients get when the gateway has cut their server connection.
pub(crate) const CUT: &str = "the writer changed, or the server is unreachable";
