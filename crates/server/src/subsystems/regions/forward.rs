//! Any node takes a request about regions, and forwards it to the writer's node.

use quorate_api::Endpoint;
use quorate_core::NodeId;
use quorate_regions::Error;

use crate::context::{Api, Reply, no_writer, send};
use crate::web::problem::{Problem, refused, unavailable};

fn writer(api: &Api) -> Result<NodeId, Problem> {
    api.node.status().writer.ok_or_else(|| no_writer(api, "there is no writer now: try again"))
}

/// Does the work on the writer's node, or sends the request there.
pub(super) async fn on_writer<E: Endpoint>(
    api: &Api,
    ask: &E::Request,
    work: impl Future<Output = Result<E::Response, Error>>,
) -> Reply<E> {
    let writer = writer(api)?;
    if writer != api.node.parts.me {
        return send::<E>(api, writer, ask).await;
    }
    Box::pin(work).await.map_err(|error| match error.is_final() {
        true => refused(error.to_string()),
        false => unavailable(format!("{error}: try again")),
    })
}
