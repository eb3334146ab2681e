//! Any node takes a request about a copy or an upgrade, and forwards it to the writer's node.

use quorate_agent::Database;
use quorate_api::Endpoint;
use quorate_core::authority::Phase;
use quorate_sql::Error;

use crate::context::{Api, Reply, send};
use crate::web::problem::{refused, unavailable};

/// Does the work on the writer's node, also while that holds its clients, or sends the request there.
pub(super) async fn on_writer<'a, E: Endpoint, F: Future<Output = Result<E::Response, Error>>>(
    api: &'a Api,
    ask: &E::Request,
    work: impl FnOnce(&'a Database) -> F,
) -> Reply<E> {
    let (parts, state) = (&api.node.parts, api.node.parts.consensus.state());
    let reigns =
        api.node.reigning.borrow().as_ref().is_some_and(|it| it.term == state.authority.term);
    match (
        state.authority.writer.filter(|_| state.authority.phase == Phase::Serving),
        &parts.database,
    ) {
        (Some(writer), _) if writer != parts.me => send::<E>(api, writer, ask).await,
        (Some(_), Some(database)) if reigns => {
            Box::pin(work(database)).await.map_err(|error| refused(error.to_string()))
        }
        _ => Err(unavailable("there is no writer now: try again")),
    }
}
