//! The cases that are measured with pgbench.

use super::database::{
    INSERT, POSTGIS, SET_CONFIG, SET_CONFIG_BOUND, SET_CONFIG_FUNCTION, TRIGGER,
};
use super::rig::Via;

/// One way to use pgbench.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Case {
    /// Name, for `--only` and the verdicts.
    pub(crate) name: &'static str,
    /// pgbench's own options.
    pub(crate) args: &'static [&'static str],
    /// Clients at once.
    pub(crate) clients: usize,
    /// The unit of work that pgbench counts as one transaction.
    pub(crate) unit: &'static str,
    /// Whether it changes the tables.
    pub(crate) writes: bool,
}

impl Case {
    /// Whether it is measured through this way. The bare relay has a server connection for each client:
    /// that compares with pools as long as there are no more clients than connections.
    pub(crate) fn takes(&self, via: Via) -> bool {
        via != Via::Bare || self.clients == 16 && self.unit != "connection"
    }
}

const fn select(name: &'static str, args: &'static [&'static str], clients: usize) -> Case {
    Case { name, args, clients, unit: "query", writes: false }
}

const fn writes(name: &'static str, args: &'static [&'static str]) -> Case {
    Case { name, args, clients: 16, unit: "transaction", writes: true }
}

const fn request(name: &'static str, args: &'static [&'static str]) -> Case {
    Case { unit: "request", ..select(name, args, 16) }
}

const SIMPLE: &[&str] = &["-S", "-M", "simple"];
const EXTENDED: &[&str] = &["-S", "-M", "extended"];
const PREPARED: &[&str] = &["-S", "-M", "prepared"];

/// With and without a proxy.
pub(crate) const CASES: [Case; 15] = [
    select("simple-1", SIMPLE, 1),
    select("extended-1", EXTENDED, 1),
    select("prepared-1", PREPARED, 1),
    select("simple-16", SIMPLE, 16),
    select("extended-16", EXTENDED, 16),
    select("prepared-16", PREPARED, 16),
    select("simple-64", SIMPLE, 64),
    select("extended-64", EXTENDED, 64),
    select("prepared-64", PREPARED, 64),
    writes("insert-16", INSERT),
    writes("tpcb-simple-16", &["-M", "simple"]),
    writes("tpcb-prepared-16", &["-M", "prepared"]),
    Case { clients: 64, ..writes("tpcb-simple-64", &["-M", "simple"]) },
    Case { clients: 64, ..writes("tpcb-prepared-64", &["-M", "prepared"]) },
    Case { unit: "connection", ..select("connect-16", &["-C", "-S"], 16) },
];

/// The cases that use the lived-in database's own code.
pub(crate) const LIVED_IN_CASES: [Case; 5] = [
    writes("insert-trigger-16", TRIGGER),
    select("postgis-16", POSTGIS, 16),
    request("set-config-16", SET_CONFIG),
    request("set-config-bound-16", SET_CONFIG_BOUND),
    request("set-config-function-16", SET_CONFIG_FUNCTION),
];

/// With standbys: splitting on and off.
pub(crate) const SPLIT_CASES: [Case; 5] = [
    select("split-simple-16", SIMPLE, 16),
    select("split-extended-16", EXTENDED, 16),
    select("split-prepared-16", PREPARED, 16),
    writes("split-mix-simple-16", &["-b", "tpcb-like@1", "-b", "select-only@9", "-M", "simple"]),
    writes(
        "split-mix-prepared-16",
        &["-b", "tpcb-like@1", "-b", "select-only@9", "-M", "prepared"],
    ),
];
