//! Asks a server for the kinds of session state that a transaction may have left.

use bytes::{BufMut, BytesMut};

use crate::catalog::Reach;
use crate::client::Client;
use crate::limits;
use crate::pool::server::{Answer, Gone, Server};
use crate::protocol::commit_floor;
use crate::protocol::settings::put_literal;
use crate::transaction::{Cleanup, Pin, Unlisted};

/// The columns of the query, each with the state for which it is needed. They run under the client's
/// `search_path`, where anybody may have made operators, so they name PostgreSQL's own. They avoid
/// views, which operators often revoke.
const COLUMNS: [(Reach, &str); 6] = [
    (
        Reach::TEMP,
        "EXISTS (SELECT FROM pg_catalog.pg_depend \
         WHERE refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass \
         AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema())",
    ),
    (
        Reach::ADVISORY,
        "EXISTS (SELECT FROM pg_catalog.pg_lock_status() WHERE locktype OPERATOR(pg_catalog.=) 'advisory' \
         AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid())",
    ),
    (Reach::HANDLE, "EXISTS (SELECT FROM pg_catalog.pg_listening_channels())"),
    (Reach::HANDLE, "EXISTS (SELECT FROM pg_catalog.pg_cursor())"),
    (Reach::HANDLE, "EXISTS (SELECT FROM pg_catalog.pg_prepared_statement() WHERE from_sql)"),
    // PostgreSQL lists the modes of a transaction among the session's settings.
    (
        Reach::SETTING,
        "(SELECT pg_catalog.string_agg(pg_catalog.lower(name), ',') FROM pg_catalog.pg_show_all_settings() \
         WHERE source OPERATOR(pg_catalog.=) 'session' AND name OPERATOR(pg_catalog.<>) ALL \
         ('{transaction_isolation,transaction_read_only,transaction_deferrable}'::pg_catalog.text[]))",
    ),
];

/// Looks for state that code may have left; if there is any, the client is pinned. Settings that
/// the code names follow the client.
pub(super) async fn look(
    client: &mut Client,
    server: &mut Server,
    cleanup: &Cleanup,
    before: Option<Pin>,
) -> Result<(), Gone> {
    let mut names = cleanup.settings_in_code.clone();
    if cleanup.inspects.contains(Reach::SETTING) {
        names.insert(b"role"[..].into());
        names.extend(client.account.catalog.get().settings.iter().cloned());
    }
    let columns =
        COLUMNS.map(|(state, sql)| if cleanup.inspects.contains(state) { sql } else { "NULL" });
    let mut sql = BytesMut::from(&b"SELECT "[..]);
    sql.put_slice(columns.join(",").as_bytes());
    sql.put_slice(b",pg_catalog.current_setting('synchronous_commit'),session_user");
    for name in &names {
        // All others are in the list of the session's settings.
        sql.put_slice(
            b",CASE WHEN 'NO_SHOW_ALL' OPERATOR(pg_catalog.=) ANY (\
            pg_catalog.pg_settings_get_flags(",
        );
        put_literal(&mut sql, name);
        sql.put_slice(b")) THEN pg_catalog.left(pg_catalog.current_setting(");
        put_literal(&mut sql, name);
        put_len(&mut sql);
        sql.put_slice(b" END");
    }
    // `ask_at_leisure` sets `statement_timeout`, which the query would list as the session's. That
    // does no harm if this setting is known already.
    let answer = match server.applied.get(b"statement_timeout") {
        Some(_) => server.ask_at_leisure(&sql).await?,
        None => outlast_timeouts(server, &sql).await?,
    };
    if answer.error.is_some() {
        return unlisted(client, server, &answer);
    }
    if cleanup.unpins {
        let has_unlisted = client.handle.unlisted.get() != Unlisted::Nothing;
        client.handle.pin.set(has_unlisted.then_some(Pin::Setting));
    }
    let pins = [Pin::Temporary, Pin::Advisory, Pin::Listen, Pin::Cursor, Pin::Prepared];
    let may_lead = match answer.column(0, 0) == Some(b"t") {
        true => before != Some(Pin::Temporary),
        // There may have been a temporary table if the client was pinned: only the first reason is
        // kept, except that a temporary table replaces the pool's mode.
        false => before.is_some_and(|pin| pin != Pin::Session),
    };
    if may_lead && cleanup.inspects.contains(Reach::TEMP) {
        // Names may now mean temporary tables, or permanent ones again.
        server.prepared.doubt_all();
    }
    for (column, pin) in pins.into_iter().enumerate() {
        if answer.column(0, column) == Some(b"t") {
            client.pin(pin);
        }
    }
    let made = answer.column(0, pins.len()).unwrap_or_default();
    if made.split(|b| *b == b',').any(|name| name == commit_floor::NAME) {
        let value = answer.column(0, pins.len() + 1);
        server.applied = server.applied.with([(commit_floor::NAME, value)]);
        client.settings = client.settings.with([(commit_floor::NAME, value)]);
    }
    let known = |name: &[u8]| server.applied.get(name).is_some();
    let is_other = answer.column(0, pins.len() + 2) != Some(client.account.user.as_bytes());
    if is_other || made.split(|b| *b == b',').any(|name| !name.is_empty() && !known(name)) {
        client.pin(Pin::Setting);
    }
    // Known settings were read before. PostgreSQL shows a setting as empty if it ended with its
    // transaction.
    let values =
        names.iter().enumerate().map(|(i, name)| (&name[..], answer.column(0, pins.len() + 3 + i)));
    let begun = &client.account.spec().set;
    let is_made = |(name, value): &(&[u8], Option<&[u8]>)| {
        let is_default = match begun.get(name) {
            Some(default) => value.is_none_or(|value| value == default),
            None => matches!(value, None | Some(b"" | b"none")),
        };
        !known(name) && !is_default
    };
    let found = fitting(client, server, values.filter(is_made));
    server.applied = server.applied.with(found.iter().copied());
    client.settings = client.settings.with(found);
    Ok(())
}

/// After a failed query. State that the role may not list stays with its client.
fn unlisted(client: &Client, server: &mut Server, answer: &Answer) -> Result<(), Gone> {
    if !answer.has_code("42501") {
        let why = answer.failed().unwrap_or_default();
        return Err(Gone::Lost(format!("cannot check for leftover session state: {why}")));
    }
    server.prepared.doubt_all();
    server.lasting = true;
    client.pin(Pin::Lasting);
    Ok(())
}

/// A role's `statement_timeout` ends each try while a system catalog is locked. The last one then pins
/// the client at worst.
async fn outlast_timeouts(server: &mut Server, sql: &[u8]) -> Result<Answer, Gone> {
    let answer = server.insist(sql).await?;
    if answer.is_cancelled() { server.ask_at_leisure(sql).await } else { Ok(answer) }
}

/// The settings that can follow the client. If some are too long or too many, the client is pinned.
pub(super) fn fitting<'a>(
    client: &Client,
    server: &Server,
    found: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> Vec<(&'a [u8], Option<&'a [u8]>)> {
    let fits = |(name, value): &(&[u8], Option<&[u8]>)| {
        let is_new = server.applied.get(name).is_none() && client.settings.get(name).is_none();
        value.is_none_or(|value| value.len() <= limits::SETTING_LEN_MAX)
            && !(is_new && client.settings.iter().len() >= limits::SETTINGS_MAX)
    };
    let (fitting, others): (Vec<_>, Vec<_>) = found.partition(fits);
    if !others.is_empty() {
        client.pin(Pin::Setting);
    }
    fitting
}

/// The end of a query for a setting: as much of its value as shows that it is too long.
pub(super) fn put_len(sql: &mut BytesMut) {
    sql.put_slice(format!(",true),{})", limits::SETTING_LEN_MAX + 1).as_bytes());
}
