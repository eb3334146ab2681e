//! The route that runs validation queries. Any node takes the request and forwards it to the
//! writer.

use quorate_agent::features::validation::run_for_person;
use quorate_api::validation::{Validate, ValidateRequest, Validations};

use crate::context::{Api, Reply, Routes, on_writer};
use crate::web::problem::refused;

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default().on::<Validate>(validate)
}

async fn validate(api: Api, ask: ValidateRequest) -> Reply<Validate> {
    let work = |_| async {
        let ran =
            run_for_person(&api.agent.validation, ask.name.as_deref()).await.map_err(refused)?;
        Ok(Validations { node: api.node.parts.me, ran })
    };
    on_writer::<Validate, _>(&api, &ask, work).await
}
