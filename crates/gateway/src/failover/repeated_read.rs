//! Repeats a read that was cut off on the writer only where it cannot write.
//!
//! `STABLE` is a function's claim, which PostgreSQL does not enforce on the functions that it calls.
//! So a statement that looks like a read may have committed a write. Its repetition runs on a standby
//! or in a read-only transaction. If that fails, the outcome of the first attempt is unknown.

use quorate_wire::backend::Report;

use crate::client::Client;
use crate::failover::server_lost;
use crate::protocol::group::Group;
use crate::protocol::rejected_writes;

/// Whether an interrupted group may have come to a commit.
pub(crate) fn may_have_committed(client: &Client, group: &Group) -> bool {
    #[cfg(feature = "sabotage")]
    if crate::sabotage::is("repeat") {
        return false;
    }
    let stays_in_block = group.block.stays_open && !group.block.ends;
    !stays_in_block && !group.only.uses_setting() && client.options.only_reads.is_none()
}

/// Whether the client's database is known to have code by which a read can write.
pub(crate) fn may_write(client: &Client) -> bool {
    client.account.catalog.get().has_stable_code()
}

/// Whether this error of a repetition leaves the outcome unknown.
pub(crate) fn is_unknown(client: &Client, code: &[u8]) -> bool {
    client.routing.repeats_read && (code == rejected_writes::CODE || may_write(client))
}

pub(crate) fn unknown() -> Report {
    server_lost::unknown("the server was lost during a query whose functions may write")
}

/// The error for a group that no server takes. It must not claim that nothing ran.
pub(crate) fn error(client: &Client, report: Report) -> Report {
    match is_unknown(client, report.code.as_bytes()) {
        true => unknown(),
        false => report,
    }
}
