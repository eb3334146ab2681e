//! The route that runs validation queries. Any node takes the request and forwards it to the
//! writer.

use quorate_agent::validation::run_for_person;
use quorate_api::validation::{Validate, ValidateRequest, Validations};

use crate::context::{Api, Reply, Routes, forward, no_writer};
use crate::web::problem::refused;

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default().on::<Validate>(validate)
}

async fn validate(api: Api, ask: ValidateRequest) -> Reply<Validate> {
    let writer = api.node.status().writer;
    let writer = writer.ok_or_else(|| no_writer(&api, "there is no writer now: try again"))?;
    if let Some(reply) = forward::<Validate>(&api, Some(writer), &ask).await {
        return reply;
    }
    let ran = run_for_person(&api.node, ask.name.as_deref()).await.map_err(refused)?;
    Ok(Validations { node: writer, ran })
}
