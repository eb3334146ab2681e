//! Records how long each transaction took, and logs slow ones.
//!
//! Reads the clock twice for a transaction whose answer comes in one piece: at its first request,
//! and at the answer.

use crate::client::Client;
use crate::client::message_group::first_text;
use crate::client::planned_work::LastTransaction;
use crate::limits;
use crate::metrics::counters::count;
use crate::net::address::Shown;
use crate::pool::server::Server;
use crate::worker::thread::Micros;

/// Notes that a transaction begins, and keeps its text if that may be logged.
#[inline]
pub(crate) fn begins(client: &mut Client, now: Micros) {
    client.handle.began.set(Some(now));
    let spec = client.account.spec();
    client.recent.logged_text = None;
    if spec.log_statements && spec.slow_ms > 0 {
        let text = first_text(client).map(|(text, _)| text);
        client.recent.logged_text = text.map(|mut text| {
            text.truncate(limits::TOLD_MAX);
            text.into()
        });
    }
}

/// Records a finished transaction: `first` is when its answer began, `last` when it ended.
pub(crate) fn ends(client: &mut Client, server: &Server, first: Option<Micros>, last: Micros) {
    let Some(began) = client.handle.began.take() else { return };
    // The next transaction of a pinned client has another text.
    let told = client.recent.logged_text.take();
    let total = last.saturating_sub(began);
    client.recent.last = LastTransaction { ended: last, took: total };
    let first = first.map_or(total, |first| first.saturating_sub(began));
    let times = client.account.times.of(client.routing.route.get());
    times.transaction.note(total);
    times.first_byte.note(first);
    let spec = client.account.spec();
    if spec.slow_ms > 0 && total >= spec.slow_ms.saturating_mul(1000) {
        slow(client, server, (first, total), told.as_deref());
    }
}

#[cold]
fn slow(client: &Client, server: &Server, (first, total): (Micros, Micros), told: Option<&[u8]>) {
    count(&client.account.counters.slow);
    let (part, because) = client.routing.route.get().labels();
    let pinned = client.handle.pin.get().map(|pin| pin.label()).unwrap_or_default();
    tracing::info!(
        user = %client.account.user, database = %client.account.database,
        client = %Shown(client.handle.address), node = %server.node, part, because, pinned,
        ms = total / 1000, first_byte_ms = first / 1000,
        statement = told.map(String::from_utf8_lossy).as_deref(),
        "a slow transaction"
    );
}
