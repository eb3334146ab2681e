//! What a running node does for the clusters that lead or follow its own.

use axum::http::StatusCode;
use futures_util::future::BoxFuture;
use quorate_agent::features::follow::Services;
use quorate_api::follow::LeadAnswer;
use quorate_core::document::Document;
use quorate_link::LinkStream;

use super::lead;
use crate::context::{Api, Routes};
use crate::settings_check;
use crate::web::link::serve_stream;

struct OfNode {
    api: Api,
    router: axum::Router,
}

/// Lets other clusters use this node, and of its API only these routes.
pub(crate) fn offer(api: &Api, routes: Routes) {
    let router = routes.into_router().with_state(api.clone());
    api.agent.following.set_services(Box::new(OfNode { api: api.clone(), router }));
}

impl Services for OfNode {
    fn take_lead(&self) -> BoxFuture<'_, Result<LeadAnswer, String>> {
        Box::pin(async {
            lead::attempt(&self.api.agent, Default::default()).await.map_err(|problem| problem.1)
        })
    }

    fn serve_http(&self, stream: LinkStream) -> BoxFuture<'_, ()> {
        Box::pin(serve_stream(self.router.clone(), stream))
    }

    fn objection<'a>(
        &'a self,
        now: &'a Document,
        next: &'a Document,
    ) -> BoxFuture<'a, Result<Option<String>, String>> {
        Box::pin(async {
            match settings_check::check(&self.api, now, next).await {
                Ok(_) => Ok(None),
                Err(problem) if problem.0 == StatusCode::CONFLICT && self.has_database() => {
                    Ok(Some(problem.1))
                }
                Err(problem) => Err(problem.1),
            }
        })
    }
}

impl OfNode {
    fn has_database(&self) -> bool {
        self.api.node.parts.database.is_some()
    }
}
