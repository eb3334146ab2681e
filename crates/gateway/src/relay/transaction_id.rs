//! Queries the ID of a client's transaction before the client ends it. With the ID, the gateway can
//! look up the outcome of a `COMMIT` whose answer was lost.

use quorate_wire::backend::Status;
use quorate_wire::sql::Script;

use crate::catalog::Reach;
use crate::client::Client;
use crate::pool::server::{Part, Server};
use crate::protocol::flow::Flow;
use crate::relay::own_statements::Before;
use crate::transaction::IdQuery;
use crate::worker::thread::Worker;

/// The name of the prepared query.
const NAME: &[u8] = b"quorate_xid";
const TEXT: &[u8] = b"SELECT pg_catalog.pg_current_xact_id_if_assigned()";
/// The OID of that function. PostgreSQL keeps those of built-in functions from release to release.
const FUNCTION: u32 = 5060;

/// Queries the ID after the client's messages, if these may have written.
///
/// That costs one more answer, which wakes both sides. Where transactions mostly continue, the
/// query is sent together with the next statement instead. It also waits `in_pipeline`, because
/// after an error the server ignores everything up to the client's Sync.
#[inline]
pub(crate) fn after_group(
    worker: &Worker,
    client: &mut Client,
    server: &mut Server,
    flow: &mut Flow,
    in_pipeline: bool,
) {
    let is_later = in_pipeline || client.account.more_follows();
    let is_free = flow.take_turn_behind() && client.input.partial.is_complete();
    if !is_later && is_free && client.transaction.needs_id_now() && may_query_id(worker, server) {
        query_id(client, server, flow, IdQuery::Behind);
    }
}

/// Queries the ID before a simple query is passed on. Returns whether the client's query must
/// wait for the answer.
pub(crate) fn before_query(
    worker: &Worker,
    client: &mut Client,
    server: &mut Server,
    flow: &mut Flow,
    script: &Script,
) -> bool {
    if client.transaction.follows_first_write() {
        client.account.note_continuation(!script.ends);
    }
    let is_free = may_query_id(worker, server) && server.exchange.is_quiet();
    let query = client.transaction.id_query_before(script).filter(|_| is_free);
    let Some(query) = query else { return false };
    query_id(client, server, flow, query);
    // If the query for the ID fails, the server ignores the client's, too: nothing else may
    // follow it.
    if query != IdQuery::Alone {
        flow.barrier_after_group();
    }
    query == IdQuery::Alone
}

/// Queries the ID before a Parse or a Bind of this text, if that is due. Returns whether it was.
#[inline]
pub(crate) fn in_pipeline(
    worker: &Worker,
    client: &mut Client,
    server: &mut Server,
    flow: &mut Flow,
    script: &Script,
) -> bool {
    // Drivers may send Close messages first.
    if !client.transaction.looks_for_id()
        || !may_query_id(worker, server)
        || !server.exchange.owes_only_closes()
    {
        return false;
    }
    if client.transaction.follows_first_write() {
        client.account.note_continuation(!script.ends);
    }
    let is_due = client.transaction.id_query_before(script).is_some();
    if is_due {
        let query = if script.ends { IdQuery::InPipeline } else { IdQuery::WithGroup };
        query_id(client, server, flow, query);
    }
    is_due
}

/// Queries the ID between a write outside of a block and its Sync.
pub(crate) fn before_sync(client: &mut Client, server: &mut Server, flow: &mut Flow) {
    query_id(client, server, flow, IdQuery::BeforeSync);
}

fn may_query_id(worker: &Worker, server: &Server) -> bool {
    server.exchange.status == Status::InTransaction
        && server.exchange.is_in_block()
        && matches!(server.part, Part::Writer(_))
        && worker.resolves()
}

fn query_id(client: &mut Client, server: &mut Server, flow: &mut Flow, query: IdQuery) {
    let transaction = &mut client.transaction;
    transaction.after_id_query(query);
    let before = match query {
        IdQuery::WithNext => Before::Query,
        IdQuery::WithGroup => Before::Messages,
        IdQuery::InPipeline => Before::Commit,
        IdQuery::BeforeSync => Before::Sync,
        IdQuery::Alone | IdQuery::Behind => return server.call_own(FUNCTION, flow),
    };
    // Code that the gateway has not read may have deallocated the query.
    if !server.asks_xid
        || transaction.has_unknown_code()
        || transaction.reach().contains(Reach::HANDLE)
    {
        server.prepare_own(NAME, TEXT);
        server.asks_xid = true;
    }
    server.run_own(NAME, before, flow);
}
