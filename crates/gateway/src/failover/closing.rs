//! Decides which of the gateway's errors end their connection.
//!
//! When PostgreSQL loses a session's work, the connection ends, and programs are written for that.
//! After a mere `ERROR`, `psql` runs the rest of its script, and DBD::Pg may commit the second half of
//! a transaction.

use quorate_wire::backend::{Report, Severity};
use quorate_wire::sql::Access;

use crate::client::Client;
use crate::client::history::HISTORY_LOST;
use crate::client::outcome::End;
use crate::error;
use crate::protocol::group::Group;

/// Whether the connection ends if this error answers this group.
pub(crate) fn is_final(client: &Client, group: &Group, report: &Report) -> bool {
    let is_loss = match report.code {
        "40001" | "08007" | "57P02" | HISTORY_LOST => true,
        // A failover that outlasts `hold_ms` is not hidden either.
        "57P03" => may_use_writer(client, group) && !client.account.paused.get(),
        _ => false,
    };
    report.severity == Severity::Fatal || is_loss && client.account.spec().closes_on_loss
}

fn may_use_writer(client: &Client, group: &Group) -> bool {
    let options = &client.options;
    options.only_reads.is_none()
        && (group.access == Access::Write || !options.reads.spares_writer())
}

/// Ends a session with this error.
pub(crate) fn end(report: Report) -> End {
    let report = match report.code {
        "40001" => report.hint("Reconnect. You can then safely retry the transaction."),
        HISTORY_LOST => report.hint("Nothing ran. Reconnect, and read your data again."),
        _ => report,
    };
    End::Error(Box::new(error::fatal(report)))
}
