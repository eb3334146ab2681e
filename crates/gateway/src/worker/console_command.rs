//! The console's commands, as they travel to each thread.

use tokio::sync::mpsc;

/// A command that every thread of the gateway answers.
#[derive(Clone)]
pub(crate) struct Ask {
    pub(crate) what: What,
    pub(crate) answers: mpsc::UnboundedSender<Vec<Row>>,
}

pub(crate) type Row = Vec<String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum What {
    Pools,
    Nodes,
    Clients,
    Servers,
    Stats,
    Totals,
    Counters,
    Latency,
    Databases,
    Config,
    Version,
    Lists,
    Help,
    Pause(Option<String>),
    /// Counts the server connections that `PAUSE` waits for.
    InUse(Option<String>),
    Resume(Option<String>),
    Reload,
    Reconnect(Option<String>),
    Kill(String),
}
