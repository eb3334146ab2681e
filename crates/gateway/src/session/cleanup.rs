//! After each transaction: what it left in the server's session, and whether another client may get
//! the connection.

use std::rc::Rc;

use bytes::{BufMut, BytesMut};
use quorate_core::gateway::{PoolMode, SynchronousCommit};

use crate::catalog::Reach;
use crate::client::{Client, history, sequences};
use crate::limits;
use crate::pool::sequence_values::Drawn;
use crate::pool::server::{Answer, Gone, Part, Server, Unnamed};
use crate::protocol::commit_floor;
use crate::protocol::settings::{Settings, TOKEN, put_literal};
use crate::routing::{monotonic_reads, read_only};
use crate::session::catalog_changes;
use crate::session::inspection::{self, fitting, put_len};
use crate::transaction::{
    ChangedSettings, Cleanup, Outcome, Pin, Residue, SettingsToRead, TransactionState, Unlisted,
};
use crate::worker::application_name;
use crate::worker::thread::Worker;

/// The use of the server connection after cleanup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Any client may get it.
    Release,
    /// It stays with the client.
    Keep,
}

/// Cleans up after a transaction. Rare futures are boxed, because every waiting client has memory
/// for the others.
pub(crate) async fn tidy(
    worker: &Rc<Worker>,
    client: &mut Client,
    server: &mut Server,
) -> Result<Next, Gone> {
    let is_judged = catalog_changes::judge(worker, client, server).await?;
    let has_long = has_long_statement(client, server);
    let pin = client.handle.pin.get();
    let cleanup = client.transaction.at_end(Outcome {
        on_replica: server.part == Part::Replica,
        keeps_sight: client.options.reads.consistency.keeps_sight(),
        pinned: pin.filter(|_| !has_long).map(|_| client.handle.unlisted.get()),
        listed: client.handle.listed.get(),
    });
    let next = tidy_up(worker, client, server, cleanup, is_judged).await;
    match next {
        Ok(_) => client.transaction = TransactionState::default(),
        // The client's error is built from its transaction and its pin.
        Err(_) if client.transaction.is_discarded() => {}
        Err(_) => client.handle.pin.set(client.handle.pin.get().or(pin)),
    }
    next
}

/// Whether a statement that only the server has pins the client. When the last one is gone, the
/// session is inspected.
fn has_long_statement(client: &mut Client, server: &Server) -> bool {
    let Some(pin) = client.handle.pin.get() else { return false };
    let has_long = matches!(server.unnamed, Some(Unnamed::Long)) || client.statements.has_long();
    if client.handle.unlisted.get() == Unlisted::Nothing {
        if has_long {
            client.handle.pin.set(Some(Pin::Long));
        } else if pin == Pin::Long {
            client.transaction.after_long_statement();
        }
    }
    has_long
}

async fn tidy_up(
    worker: &Rc<Worker>,
    client: &mut Client,
    server: &mut Server,
    mut cleanup: Cleanup,
    is_judged: bool,
) -> Result<Next, Gone> {
    let pin = client.handle.pin.get();
    match server.part {
        _ if !cleanup.notes_position => {}
        Part::Writer(_) => monotonic_reads::moves(worker, client, server),
        Part::Replica => {
            match Box::pin(monotonic_reads::shown(server)).await? {
                Some(shown) => client.history.saw(&shown, server, &worker.view()),
                None => client.history.saw_unreported(server.node),
            }
            // For the next transaction, in case the client keeps this connection.
            client.history.served_by(server.node, &worker.view());
        }
    }
    if cleanup.is_discarded {
        discarded(client, server);
        // As in PostgreSQL, the client has lost those.
        server.origin.by_trigger().for_each(|name| cleanup.settings.changed.suspect(name));
    }
    // The pin itself stays until the inspection has its answer.
    let had_unlisted = cleanup.unpins && client.handle.unlisted.take() != Unlisted::Nothing;
    if cleanup.deallocates {
        Box::pin(deallocate_all(server)).await?;
    }
    if cleanup.settings.changed.resets_all() {
        server.lasting |= !server.origin.is_restorable();
    }
    if inspection::lists_settings(&cleanup) || cleanup.settings.changed.resets_all() {
        all_settings(client, server, &mut cleanup.settings.changed);
    }
    if !cleanup.settings.changed.is_empty() {
        Box::pin(learn(worker, client, server, &cleanup.settings)).await?;
    }
    if pin.is_some() {
        remember_names(client, &mut cleanup);
    }
    if !cleanup.inspects.is_empty() {
        Box::pin(inspection::run(worker, client, server, &cleanup, pin)).await?;
    }
    let is_unlistable = cleanup.residue == Residue::Unlistable;
    let floor = client.account.spec().floor;
    if server.applied.get(commit_floor::NAME).is_some_and(|v| commit_floor::is_below(v, floor)) {
        Box::pin(keep_floor(client, server, floor)).await?;
    }
    if client.account.spec().mode == PoolMode::Session && client.options.only_reads.is_none() {
        client.pin(Pin::Session);
    } else if client.handle.pin.get() == Some(Pin::Session) {
        client.unpin();
    }
    if client.is_pinned() {
        if is_unlistable {
            client.handle.unlisted.set(Unlisted::Anything);
        }
        if cleanup.resets {
            client.handle.listed.set(Reach::LISTED);
        }
        // The gateway's own query would drop a long unnamed statement, which may be the reason for
        // the pin.
        let can_ask = !matches!(server.unnamed, Some(Unnamed::Long));
        if can_ask && server.part != Part::Replica && sequences::has_foreign_values(client, server)
        {
            // From now on the client may ask for sequence values, and must only get its own.
            Box::pin(sequences::forget(server)).await?;
        }
        match (&mut server.place, client.account.spec().mode) {
            (Some(place), PoolMode::Transaction | PoolMode::Direct) => place.pin(worker.now()),
            // There, the size limits the clients.
            (Some(place), PoolMode::Session) => place.unpin(),
            (None, _) => {}
        }
        return Ok(Next::Keep);
    }
    if pin.is_some() && monotonic_reads::skips_copies(client) {
        // On its own connection, the client could read everything that it wrote.
        client.history.wrote_unreported();
    }
    if pin.is_some() {
        client.recent.named_settings.clear();
    }
    // The client's own `RESET ALL` may have been bound, but never executed.
    if had_unlisted || is_judged && cleanup.resets || is_unlistable {
        Box::pin(reset(client, server)).await?;
    }
    if (pin.is_some() || cleanup.has_written) && server.part != Part::Replica {
        sequences::note_values(worker, client, server);
    }
    Ok(if is_judged { Next::Release } else { Next::Keep })
}

/// Deallocates what SQL has prepared on a replica, because clients are not pinned there.
async fn deallocate_all(server: &mut Server) -> Result<(), Gone> {
    server.forget_statements();
    match server.insist(b"DEALLOCATE ALL").await?.failed() {
        Some(why) => Err(Gone::Lost(format!("DEALLOCATE ALL failed: {why}"))),
        None => Ok(()),
    }
}

/// Keeps the names of custom settings that a pinned client's statements mention, and lets the inspection
/// ask for all of them.
fn remember_names(client: &mut Client, cleanup: &mut Cleanup) {
    let named = &mut client.recent.named_settings;
    let changed = cleanup.settings.changed.names().filter(|name| name.contains(&b'.'));
    let room = limits::SETTINGS_IN_CODE_MAX.saturating_sub(named.len());
    let all = changed.chain(cleanup.settings_in_code.iter().map(|name| &name[..]));
    let new: Vec<_> = all.filter(|name| !named.contains(*name)).take(room).map(Box::from).collect();
    named.extend(new);
    if cleanup.inspects.contains(Reach::SETTING) {
        cleanup.settings_in_code.extend(named.iter().cloned());
    }
}

/// Resets settings that code may have made unnoticed, before another client gets the session. The same
/// query restores this client's, because it is the most likely next one.
async fn reset(client: &Client, server: &mut Server) -> Result<(), Gone> {
    if !server.origin.is_restorable() || server.lasting {
        server.lasting = true;
        return Ok(());
    }
    let target = server.origin.target(&client.settings, &client.login.settings);
    // A connection that cannot be reset is closed, which takes nothing from its client.
    server.lasting = server.insist(&server.reset_query(&target)).await?.error.is_some();
    server.applied = target;
    Ok(())
}

/// After DISCARD ALL, the client and the server's session begin anew. Prepared statements were
/// forgotten before.
fn discarded(client: &mut Client, server: &mut Server) {
    client.settings = Rc::clone(&client.login.settings);
    client.read_settings();
    server.after_reset();
    server.drawn = Drawn::Nobody;
    sequences::moves_on(client);
    client.unpin();
}

/// Marks all known settings as possibly changed: after RESET ALL, and after unknown code.
pub(crate) fn all_settings(client: &Client, server: &Server, changed: &mut ChangedSettings) {
    let known = [&server.applied, &client.settings, &client.login.settings];
    // While the writer's disk is almost full, the gateway makes this setting, not the client.
    let own = |name: &[u8]| {
        !server.forced || name != read_only::SETTING || client.settings.get(name).is_some()
    };
    let known = known.into_iter().flat_map(|settings| settings.iter());
    known.filter(|(name, _)| own(name)).for_each(|(name, _)| changed.suspect(name));
}

/// `default_transaction_read_only`, if the session set it.
const READ_ONLY_SET: &[u8] = b"(SELECT setting FROM pg_catalog.pg_show_all_settings() \
WHERE name OPERATOR(pg_catalog.=) 'default_transaction_read_only' \
AND source OPERATOR(pg_catalog.=) 'session')";

/// Reads the settings that the transaction may have changed. Only the server knows what was rolled
/// back.
pub(crate) async fn learn(
    worker: &Worker,
    client: &mut Client,
    server: &mut Server,
    to_read: &SettingsToRead,
) -> Result<(), Gone> {
    let SettingsToRead { changed, took_effect, was_block, only_set } = to_read;
    let stays = |(name, value): (&[u8], &[u8])| !value.is_ascii() && !changed.has(name);
    let encoding = client.settings.iter().any(stays).then(|| client.encoding());
    let names: Vec<&[u8]> = changed.names().collect();
    let startup = Rc::clone(&client.login.settings);
    // A RESET returns to what the client asked for when it connected. PostgreSQL does that itself for the
    // parameters of its startup packet.
    let back = changed.names().filter(|name| changed.was_reset(name));
    let back: Vec<_> =
        back.filter(|n| *took_effect && client.lacks_login_value(server, n)).collect();
    let others = changed.names().filter(|name| *name != TOKEN && !changed.was_reset(name));
    let others: Vec<_> = others.filter(|name| client.lacks_login_value(server, name)).collect();
    let before = Rc::clone(&client.settings);
    let has_reported = std::mem::take(&mut server.exchange.has_reported);
    let mut made_again = Vec::new();
    for some in names.chunks(limits::SETTINGS_MAX) {
        let answer = ask(server, some, &back).await?;
        let origin = Rc::clone(&server.origin.startup);
        let value = |i: usize, name: &[u8]| answer.column(0, i).or_else(|| origin.get(name));
        let learnt = some.iter().enumerate().map(|(i, name)| (*name, value(i, name)));
        let made = answer.column(0, some.len()).unwrap_or_default();
        made_again.extend(made.split(|b| *b == b',').map(<[u8]>::to_vec));
        let learnt = fitting(client, server, learnt);
        // A token is also empty if the SET that brought one was rolled back, or was for its
        // transaction alone. And the value may be the session's own token, which the gateway had
        // set.
        let shown = server.applied.get(TOKEN);
        let is_meant = |(name, value): &&(&[u8], Option<&[u8]>)| {
            *name != TOKEN || *value != shown && (*only_set || *value != Some(b""))
        };
        client.settings = client.settings.with(learnt.iter().filter(is_meant).copied());
        server.applied = server.applied.with(learnt);
    }
    if *took_effect {
        let begun = client.account.spec();
        // PostgreSQL does not list some settings. Their value decides: at its default, a setting
        // was not made again.
        let is_made_again = |name: &[u8]| {
            let value = server.applied.get(name);
            let is_default = matches!(value, None | Some(b"" | b"none"))
                || [&begun.set, &server.origin.startup].iter().any(|it| value == it.get(name));
            made_again.iter().any(|made| match made.strip_prefix(b"?") {
                Some(hidden) => {
                    hidden == name && (!is_default || changed.was_set_since_reset(name))
                }
                None => **made == *name,
            })
        };
        let back: Vec<_> = back.into_iter().filter(|name| !is_made_again(name)).collect();
        let values = back.iter().map(|name| (*name, startup.get(name)));
        client.settings = client.settings.with(values);
        if *was_block || has_reported {
            let told = reset_parameters(client, server, &back);
            client.end.out.extend(told);
        }
    }
    Box::pin(undo_resets_by_code(client, server, others, changed, &before)).await?;
    if encoding.is_some_and(|before| before != client.encoding()) {
        // The other settings are known in the old encoding.
        client.pin(Pin::Setting);
    }
    client.read_settings();
    take_token(worker, client);
    application_name::after_set(&client.handle, &mut client.settings);
    if let Some(name) = client.settings.get(b"application_name") {
        *client.handle.application.borrow_mut() = name.into();
    }
    Ok(())
}

/// Brings back the login's values of those settings that code has reset. They stay out of the startup
/// packet, so PostgreSQL then shows no value.
async fn undo_resets_by_code(
    client: &mut Client,
    server: &mut Server,
    mut names: Vec<&[u8]>,
    changed: &ChangedSettings,
    before: &Settings,
) -> Result<(), Gone> {
    let is_blank =
        |settings: &Settings, name: &[u8]| settings.get(name).is_none_or(<[u8]>::is_empty);
    names.retain(|name| is_blank(&client.settings, name));
    if names.is_empty() {
        return Ok(());
    }
    let answer = ask(server, &[b"application_name"], &names).await?;
    let made = answer.column(0, 1).unwrap_or_default();
    // The client may itself have chosen the empty value.
    let is_chosen = |name: &[u8], made: &[u8]| match made.strip_prefix(b"?") {
        Some(hidden) => hidden == name && !changed.is_only_suspected(name),
        None => made == name,
    };
    names.retain(|name| !made.split(|b| *b == b',').any(|made| is_chosen(name, made)));
    names.retain(|name| !name.contains(&b'.') || !is_blank(before, name));
    let values = names.iter().map(|name| (*name, client.login.settings.get(name)));
    client.settings = client.settings.with(values);
    let told = reset_parameters(client, server, &names);
    client.end.out.extend(told);
    Ok(())
}

/// The ParameterStatus messages for login settings that a block or code has reset. Until now the client has
/// got the server's values reported.
fn reset_parameters(client: &Client, server: &Server, back: &[&[u8]]) -> Vec<u8> {
    let greeted = &client.login.greeting;
    let reset = greeted.reported.iter().filter(|(name, value)| {
        let was_reset = back.iter().any(|back| back.eq_ignore_ascii_case(name));
        was_reset && server.reported.get(*name) != Some(value)
    });
    reset.filter_map(|(name, _)| greeted.login_parameter(name)).flatten().collect()
}

/// Reads settings, and of a long value only as much as shows that it is too long. The last column
/// has those of `reset` that were made again.
async fn ask(server: &mut Server, names: &[&[u8]], reset: &[&[u8]]) -> Result<Answer, Gone> {
    let mut sql = BytesMut::from(&b"SELECT "[..]);
    for (i, name) in names.iter().enumerate() {
        if i > 0 {
            sql.put_u8(b',');
        }
        if server.part == Part::Replica && *name == b"default_transaction_read_only" {
            // On replicas the gateway sets another default.
            sql.put_slice(READ_ONLY_SET);
            continue;
        }
        sql.put_slice(b"pg_catalog.left(pg_catalog.current_setting(");
        put_literal(&mut sql, name);
        put_len(&mut sql);
    }
    if !reset.is_empty() {
        put_made_again(&mut sql, reset);
    }
    // Not `ask_at_leisure`: it would change a setting that may be read here.
    let answer = server.insist(&sql).await?;
    match answer.failed() {
        Some(why) => Err(Gone::Lost(format!("cannot read the session's settings: {why}"))),
        None => Ok(answer),
    }
}

/// Adds a column with those of these settings that the session has made. Names that PostgreSQL does
/// not list have a `?` before them.
fn put_made_again(sql: &mut BytesMut, names: &[&[u8]]) {
    sql.put_slice(
        b",(SELECT pg_catalog.string_agg(pg_catalog.concat( \
        CASE WHEN s.name IS NULL THEN '?' END, of.name), ',') FROM pg_catalog.unnest(ARRAY[",
    );
    for (i, name) in names.iter().enumerate() {
        sql.put_slice(if i > 0 { b"," } else { b"" });
        put_literal(sql, name);
    }
    sql.put_slice(
        b"]::pg_catalog.text[]) AS of(name) \
        LEFT JOIN pg_catalog.pg_show_all_settings() s ON pg_catalog.lower(s.name) OPERATOR(pg_catalog.=) of.name \
        WHERE s.name IS NULL OR s.source OPERATOR(pg_catalog.=) 'session')",
    );
}

/// Takes over the token that the client has set in its session.
pub(crate) fn take_token(worker: &Worker, client: &mut Client) {
    if let Some(text) = client.settings.get(TOKEN) {
        let text = std::str::from_utf8(text).unwrap_or_default();
        let view = worker.view();
        let taken = history::token_from(text, &view.cluster);
        if taken.is_none() {
            client.history.reset();
        }
        client.history.add_token(&view, taken);
        // From here on the gateway keeps it for the session.
        client.settings = client.settings.with([(TOKEN, None)]);
    }
}

/// Raises `synchronous_commit` again after code that the gateway could not read has lowered it.
async fn keep_floor(
    client: &mut Client,
    server: &mut Server,
    floor: SynchronousCommit,
) -> Result<(), Gone> {
    let value = server.applied.get(commit_floor::NAME).unwrap_or_default();
    tracing::debug!(
        user = %client.account.user, database = %client.account.database,
        "a client's code set synchronous_commit to {}, below gateway.synchronous_commit_floor; \
         the gateway raises the setting to that floor", String::from_utf8_lossy(value)
    );
    let to = floor.as_str();
    let sql = format!("SELECT pg_catalog.set_config('synchronous_commit', '{to}', false)");
    server.ask(sql.as_bytes()).await?;
    server.applied = commit_floor::raised(&server.applied, floor);
    client.settings = commit_floor::raised(&client.settings, floor);
    Ok(())
}
