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

impl What {
    pub(crate) fn only_reads(&self) -> bool {
        match self {
            Self::Pools
            | Self::Nodes
            | Self::Clients
            | Self::Servers
            | Self::Stats
            | Self::Totals
            | Self::Counters
            | Self::Latency
            | Self::Databases
            | Self::Config
            | Self::Version
            | Self::Lists
            | Self::Help => true,
            Self::Pause(_)
            | Self::InUse(_)
            | Self::Resume(_)
            | Self::Reload
            | Self::Reconnect(_)
            | Self::Kill(_) => false,
        }
    }
}
