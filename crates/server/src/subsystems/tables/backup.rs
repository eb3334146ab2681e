//! Lets this node's backups read the quorum tables.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_agent::Agent;
use quorate_agent::features::backup::{QuorumTables, TablePage};
use quorate_api::backups::Step;
use quorate_api::tables::AREA;
use quorate_core::finding::Finding;
use quorate_core::tables::Table;
use tokio::runtime::Handle;

/// The open tables, and the runtime whose threads may wait for their disk.
pub(super) struct Source(Arc<quorate_tables::Node>, Handle);

impl Source {
    pub(super) fn new(tables: &Arc<quorate_tables::Node>) -> Self {
        Self(Arc::clone(tables), Handle::current())
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("quorum tables")
    }
}

impl QuorumTables for Source {
    fn bytes(&self, name: &str) -> u64 {
        self.0.status().tables.get(name).map_or(0, |table| table.bytes)
    }

    fn page(&self, table: Table, from: Vec<u8>) -> BoxFuture<'static, Result<TablePage, String>> {
        let tables = Arc::clone(&self.0);
        let page = self.1.spawn(async move { tables.export(&table, from).await });
        Box::pin(async { page.await.map_err(|error| error.to_string())? })
    }
}

/// The finding about the newest backup, if this node took it and had to omit tables.
pub(super) fn omission(agent: &Agent) -> Option<Finding> {
    let taken = agent.backups.progress().filter(|taken| taken.step == Step::Done)?;
    let sentence = format!("backup {} lacks {}", taken.backup, taken.omitted?);
    let is_newest = agent.status().backups?.coverage?.newest <= Some(taken.backup);
    let remedy = "See `quorate tables status`, then run `quorate backup`";
    is_newest.then(|| Finding::new(AREA, "tables-not-in-backup", sentence).remedy(remedy))
}
