//! Holds the clients for a switch of versions, as a switchover does.

use quorate_agent::node::Order;
use quorate_agent::term::drain::hold_when_quiet;
use quorate_core::Term;
use quorate_link::clock;
use quorate_sql::{Error, Session};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::limits::{CALM_POLL, HOLD_WAIT, NEXT_VERSION_WAIT};
use crate::{consumers, subscriptions};

const END_CLIENTS: &str = "
    SELECT count(pg_terminate_backend(pid)) > 0 FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND application_name <> 'quorate agent'";

/// Returns when no client can commit any more.
pub(crate) async fn begin(
    context: &Context<'_>,
    writer: &Session,
    term: Term,
) -> Result<(), Error> {
    let node = context.node;
    subscriptions::pause(context, writer).await?;
    context.progress.step("holding clients, once no long transaction runs");
    *context.held.lock().await = Some((term, clock::now()));
    context.progress.lock().pause_ms = None;
    let hold = |holds| {
        node.parts.gate.drain(holds);
        Ok::<(), Error>(())
    };
    let begun = hold_when_quiet(node, "the switch of versions", hold).await?;
    *context.held.lock().await = Some((term, begun));
    context.progress.step("holding clients");
    let drained = consumers::drain(context, writer).await?;
    node.parts.gate.close();
    let closed = clock::now();
    while writer.value(END_CLIENTS, &[]).await? {
        if clock::now().since(closed) > HOLD_WAIT {
            return Err(Error::Refused(
                "a session on the writer does not end: see pg_stat_activity".to_owned(),
            ));
        }
        sleep(CALM_POLL).await;
    }
    drained.check(writer).await?;
    *context.drained.lock().await = drained;
    Ok(())
}

/// Lets clients continue, or measures their wait for the next term. The request for the switch must
/// have left the replicated state: until then, a proposal of the switch can still take effect.
pub(crate) async fn end(context: &Context<'_>) {
    let node = context.node;
    let mut held = context.held.lock().await;
    let Some((term, since)) = *held else { return };
    let (done, resumed) = oneshot::channel();
    if node.orders.send(Order::Resume(term, done)).await.is_ok() {
        let _ = resumed.await;
    }
    *held = None;
    context.progress.step("waiting for a writer");
    let mut gate = node.parts.gate.changes();
    let is_open = async { gate.wait_for(|_| node.parts.gate.term().is_some()).await.is_ok() };
    let is_open = timeout(NEXT_VERSION_WAIT, is_open).await == Ok(true);
    let mut report = context.progress.lock();
    report.step = None;
    report.pause_ms = is_open.then(|| clock::now().since(since).as_millis() as u64);
}
