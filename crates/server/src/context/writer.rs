//! Any node takes a request. This finds the writer's node, and does the work there.

use quorate_agent::Database;
use quorate_api::Endpoint;
use quorate_core::{NodeId, Term, observed};

use super::{Api, Reply, no_writer, send};
use crate::web::problem::{Problem, refused, unavailable};

const NO_WRITER: &str = "there is no writer now: try again";

/// Where the writer is.
pub(crate) enum Writer<'a> {
    Here(LocalWriter<'a>),
    There(NodeId),
}

/// This node as the writer. It may be holding its clients.
#[derive(Clone, Copy)]
pub(crate) struct LocalWriter<'a> {
    pub term: Term,
    pub database: &'a Database,
}

/// The node that `quorate status` shows as the writer.
pub(crate) fn writer_name(api: &Api) -> Result<NodeId, Problem> {
    let has_leader = api.node.parts.consensus.status().leader.is_some();
    let writer = api.node.with_view(|view| observed::writer(view, has_leader));
    writer.ok_or_else(|| no_writer(api, NO_WRITER))
}

/// Fails while this node is still being promoted.
pub(crate) fn find_writer(api: &Api) -> Result<Writer<'_>, Problem> {
    let parts = &api.node.parts;
    let name = writer_name(api)?;
    if name != parts.me {
        return Ok(Writer::There(name));
    }
    let term = parts.consensus.state().authority.term;
    let reigns = api.node.reigning.borrow().as_ref().is_some_and(|it| it.term == term);
    let database = parts.database.as_deref().filter(|_| reigns);
    let database = database.ok_or_else(|| unavailable(NO_WRITER))?;
    Ok(Writer::Here(LocalWriter { term, database }))
}

/// Does the work if this node is the writer, and otherwise sends the request to that one.
pub(crate) async fn on_writer<'a, E: Endpoint, F: Future<Output = Reply<E>>>(
    api: &'a Api,
    ask: &E::Request,
    work: impl FnOnce(LocalWriter<'a>) -> F,
) -> Reply<E> {
    match find_writer(api)? {
        Writer::Here(writer) => Box::pin(work(writer)).await,
        Writer::There(node) => send::<E>(api, node, ask).await,
    }
}

impl From<quorate_sql::Error> for Problem {
    fn from(error: quorate_sql::Error) -> Self {
        refused(error.to_string())
    }
}
