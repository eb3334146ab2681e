//! Errors for requests that no server takes.

use quorate_wire::backend::{Report, Status};

use crate::client::local_answers::{answer, begin_tag, refuse};
use crate::client::{Client, Lost};
use crate::failover::{closing, repeated_read};
use crate::protocol::group::{Group, Only};
use crate::worker::thread::Worker;

/// Reports an error for a group that no server takes.
///
/// A BEGIN succeeds all the same, and the client's next statement gets the error: the client may
/// have sent statements behind the BEGIN already, and they must not run outside of a block.
/// Besides, PostgreSQL never rejects a BEGIN, and some drivers would not end a block whose BEGIN
/// has failed.
pub(crate) fn turn_away(worker: &Worker, client: &mut Client, group: &Group, report: Report) {
    let report = repeated_read::error(client, report);
    if closing::is_final(client, group, &report) {
        client.final_error = Some(Box::new(report));
        return;
    }
    let is_in_block = client.block.take_deferred().is_some();
    if group.only == Only::Begin && group.whole && !is_in_block {
        let tag = begin_tag(client);
        let around = (Status::Idle, Status::InTransaction);
        // This cannot fail: the group was parsed before.
        if answer(worker, client, group, tag, around).unwrap_or(true) {
            client.block.lose(Lost::Unreported(report));
        }
    } else if group.block.stays_open || is_in_block {
        fail_block(client, group, report);
    } else {
        refuse(client, group, &report, Status::Idle);
    }
}

/// Answers a group with the error by which the client's block is lost.
pub(crate) fn fail_block(client: &mut Client, group: &Group, report: Report) {
    refuse(client, group, &report, Status::Failed);
    client.block.lose(Lost::Reported(report));
}
