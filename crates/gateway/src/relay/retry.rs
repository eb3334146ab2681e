//! Decides where to repeat a request after an error that its client has not seen.

use quorate_wire::backend::Fields;
use quorate_wire::frame::HEADER;
use quorate_wire::sql::Access;

use crate::client::outcome::After;
use crate::metrics::counters::count;
use crate::pool::server::Part;
use crate::protocol::group::Group;
use crate::relay::Relay;
use crate::routing::read_only;

/// How to repeat a group after an error that the client has not seen. `None`: send the error to the
/// client.
pub(crate) fn refused(relay: &mut Relay<'_>, code: [u8; 5], group: &Group) -> Option<After> {
    let account = &relay.client.account;
    if relay.server.part == Part::Replica {
        // A conflict with replay, or a shutdown. Other replicas may have neither.
        let is_interrupted = matches!(&code, b"40001" | b"40P01") || code.starts_with(b"57P");
        if is_interrupted || is_fault_of_host(code) {
            return Some(After::Elsewhere(relay.server.node));
        }
        // A replica keeps a lock until it replays the rollback, which no floor covers.
        if &code == b"55P03" && relay.client.routing.replica.floor_from.borrow().is_some() {
            return Some(After::ReadOnWriter);
        }
        if may_lack_recent_ddl(relay, code)
            && group.access == Access::Read
            && !relay.client.options.reads.spares_writer()
            && read_only::allows_writer(relay.client, group).is_ok()
        {
            return Some(After::ReadOnWriter);
        }
        return match &code {
            // Read-only clients get such errors: the writer would not help them.
            _ if relay.client.options.only_reads.is_some() => None,
            // The statement writes, although it looked like a read.
            b"25006" => {
                account.remember_refused(group.fingerprint);
                count(&account.counters.refused);
                Some(After::OnWriter)
            }
            // A function that needs a writer, or a mode that standbys lack.
            b"55000" | b"0A000" | b"XX000" => Some(After::OnWriter),
            _ => None,
        };
    }
    // Tables may have changed since this statement was prepared. If it fails when prepared again,
    // the error is real. PostgreSQL finds such a change at the Bind, and a later error may follow effects
    // that no rollback undoes.
    let is_outdated = is_stale(code) && !relay.server.exchange.has_begun;
    (is_outdated && relay.preparer.discard_reused(relay.server)).then_some(After::Again)
}

/// Whether an error is about the files of one host: a missing library or dictionary, a failed read
/// from its disk, or corrupt data.
fn is_fault_of_host(code: [u8; 5]) -> bool {
    matches!(&code, [b'5', b'8', ..] | b"F0000" | b"XX001" | b"XX002")
}

/// Whether the error may only mean that the replica has not replayed a recent `CREATE`, `ALTER` or
/// `GRANT`.
///
/// True for errors about names, types and rights. PostgreSQL mostly finds these before it runs a
/// query, so repeating a wrong query costs little. Malformed values are wrong on every server,
/// except those of enums.
fn may_lack_recent_ddl(relay: &Relay<'_>, code: [u8; 5]) -> bool {
    match &code {
        // Syntax errors, and names that are too long or reserved, are the same on every server.
        b"42601" | b"42602" | b"42622" | b"42939" => false,
        b"3D000" | b"3F000" => true,
        b"22P02" => {
            let stash = &relay.server.end.stash;
            let fields = stash.get(HEADER..).and_then(|body| Fields::parse(body).ok());
            fields.is_some_and(|fields| fields.is_about_enum())
        }
        _ => code.starts_with(b"42"),
    }
}

/// Whether a statement that was prepared earlier may fail with this code only because it is
/// outdated.
pub(crate) fn is_stale(code: [u8; 5]) -> bool {
    // A value may not fit the column's new type.
    code.starts_with(b"42")
        || code.starts_with(b"22")
        || matches!(&code, b"0A000" | b"26000" | b"XX000")
}
