//! Ends a session that may have used an unlogged table, before it uses the next writer.
//!
//! Each writer begins with empty unlogged tables. A job that has filled a staging table would otherwise
//! go on, and replace real rows by none. Standbys cannot read such tables, so only writers matter.

use quorate_wire::backend::Report;

use crate::client::Client;
use crate::metrics::counters::count;
use crate::pool::server::{Gone, Part, Server};

const NAMES: &[u8] = include_bytes!("unlogged_tables.sql");

/// Whether this server is another writer than the client's last one.
#[inline]
pub(super) fn is_new_writer(client: &Client, server: &Server) -> bool {
    matches!(server.part, Part::Writer(term) if client.recent.writer != Some(term))
}

/// Whether the session may go on with such a server.
pub(super) async fn admit(client: &mut Client, server: &mut Server) -> Result<bool, Gone> {
    let Part::Writer(term) = server.part else { return Ok(true) };
    let account = &client.account;
    if let Some(used) = client.recent.names.as_ref().filter(|_| account.spec().closes_on_loss) {
        if account.unlogged.borrow().0 != Some(term) {
            let names = server.ask_catalog(NAMES).await?;
            if let Some(why) = names.failed() {
                return Err(Gone::Lost(format!("cannot list the unlogged tables: {why}")));
            }
            account.unlogged.replace((Some(term), names));
        }
        let (_, names) = &*account.unlogged.borrow();
        if (0..names.rows.len()).any(|row| used.may_have(names.column(row, 0).unwrap_or_default()))
        {
            count(&account.counters.failed_unlogged);
            return Ok(false);
        }
    }
    client.recent.writer = Some(term);
    client.recent.names = None;
    Ok(true)
}

/// Not `40001`, because a retry of the last transaction alone would find the tables empty.
pub(super) fn error() -> Report {
    Report::fatal("57P01", "the writer changed, which has emptied all unlogged tables")
        .detail("This session may have used one of them.")
        .hint("Reconnect, and fill those tables again before you repeat the last transaction.")
}
