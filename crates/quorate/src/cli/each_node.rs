//! What `logs` and `report` share: they ask each node, and still read the local one if it is stopped.

use std::time::Duration;

use anyhow::{Context, Result};
use quorate_api::cluster::Status;
use quorate_api::logs::{LogQuery, LogSource, Logs};
use quorate_core::NodeId;
use quorate_core::human_readable::seconds;
use quorate_server::config::Config;

use super::Global;
use super::api_client::{self, Failure};

/// How long an answer may take: longer than one node waits for another.
const ANSWER_WAIT: Duration = Duration::from_secs(15);

/// The local node. `None` with --url.
pub(super) fn local(global: &Global) -> Result<Option<Config>> {
    global.url.is_none().then(|| Config::load(global.dir())).transpose()
}

/// The members, if the node that the options name can pass requests on to them.
pub(super) async fn members(global: &Global) -> Result<Vec<NodeId>> {
    let status = in_time(api_client::call::<Status>(global, ())).await?;
    let me = status.me;
    // One request goes first, because many with a wrong token would lock this address out.
    let nothing =
        LogQuery { node: None, source: LogSource::Quorate, since: Some(u64::MAX), after: None };
    if let Err(error) = in_time(api_client::call::<Logs>(global, nothing)).await
        && error.downcast_ref().is_some_and(Failure::is_refusal)
    {
        let own = status.nodes.get(&me).and_then(|it| it.status.as_ref());
        let version = own.map_or("", |it| &it.version);
        return Err(error).context(format!("{me} (Quorate {version}) gives no logs"));
    }
    // A node that is joining does not list itself yet.
    let joining = (!status.nodes.contains_key(&me)).then_some(me);
    Ok(status.nodes.into_keys().chain(joining).collect())
}

/// Gives up on a node or a disk that hangs.
pub(super) async fn in_time<T>(answer: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Failure::Unreachable(format!("no answer within {}", seconds(ANSWER_WAIT)));
    tokio::time::timeout(ANSWER_WAIT, answer).await.map_err(late)?
}
