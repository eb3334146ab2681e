//! Ends a session that may have used an unlogged table, before it uses the next writer.
//!
//! Another writer begins with empty unlogged tables. A job that has filled a staging table would otherwise
//! go on, and replace real rows by none. Standbys cannot read such tables, so only writers matter.

use quorate_wire::backend::Report;

use crate::catalog::Reach;
use crate::client::Client;
use crate::metrics::counters::count;
use crate::pool::server::{Part, Server};

/// Whether this server is another writer than the client's last one.
#[inline]
pub(super) fn is_new_writer(client: &Client, server: &Server) -> bool {
    matches!(server.part, Part::Writer(term) if client.recent.writer != Some(term))
}

/// Whether the session may go on with such a server.
pub(super) fn admit(client: &mut Client, server: &Server) -> bool {
    let Part::Writer(term) = server.part else { return true };
    let (account, recent) = (&client.account, &mut client.recent);
    let may_have_used = recent.used_unlogged || recent.is_unjudged;
    if may_have_used && account.spec().closes_on_loss && account.catalog.get().may(Reach::UNLOGGED)
    {
        count(&account.counters.failed_unlogged);
        return false;
    }
    recent.writer = Some(term);
    recent.used_unlogged = false;
    recent.is_unjudged = false;
    true
}

/// Not `40001`, because a retry of the last transaction alone would find the tables empty.
pub(super) fn error() -> Report {
    Report::fatal(
        "57P01",
        "the writer changed or restarted, which may have emptied all unlogged tables",
    )
    .detail("This session may have used one of them.")
    .hint("Reconnect, and check those tables before you repeat the last transaction.")
}
