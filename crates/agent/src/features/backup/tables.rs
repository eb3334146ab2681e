//! Adds the quorum tables to a backup, and checks them for the restore drill.
//!
//! A table that cannot be read must not cost PostgreSQL its backup. The backup then records the
//! omission, which fails the command and the drill, and becomes a finding.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::Store;
use quorate_backup::tables::{Contents, Row, Saved, Writer, file};
use quorate_core::State;
use quorate_core::backup::{ArchiveId, BackupId, restorable_backups};
use quorate_core::drill::Check;
use quorate_core::tables::Table;
use tokio::time::{sleep, timeout};

use super::{Backups, apart, own_listing, store};
use crate::node::Node;

/// Longest wait for a majority of the voters.
const MAJORITY_WAIT: Duration = Duration::from_secs(30);
/// Pause between two attempts to reach it.
const MAJORITY_LOOK: Duration = Duration::from_millis(250);

/// Some items, and the position of the next ones unless the table ends here.
pub type TablePage = (Vec<Row>, Option<Vec<u8>>);

/// Reads quorum tables for backups.
pub trait QuorumTables: Send + Sync + std::fmt::Debug {
    /// A table's approximate size.
    fn bytes(&self, name: &str) -> u64;

    /// Reads items with all their confirmed writes. The first position is empty.
    fn page(
        &self,
        table: Table,
        from: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Result<TablePage, String>> + Send>>;
}

/// Stores all tables. Returns the files with their sizes, and any omissions.
pub(super) async fn save(
    backups: &Backups,
    store: &Arc<dyn Store>,
    backup: BackupId,
) -> Result<(BTreeMap<String, u64>, Option<String>), String> {
    let node = &backups.node;
    let (state, mut files) = (node.parts.consensus.state(), BTreeMap::new());
    if state.tables.is_unused() {
        return Ok((files, None));
    }
    let state = current(node).await.unwrap_or(state);
    let (serving, default_kind) =
        (state.tables.serving, state.tables.default_kind.unwrap_or_default());
    let mut contents = Contents { serving, default_kind, ..Contents::default() };
    for (name, table) in &state.tables.tables {
        let saved = save_table(backups, store, backup, name, table).await;
        files.extend(saved.as_ref().ok().map(|(_, stored)| (file(table.id), *stored)));
        // Copies discard a deleted table bit by bit, so its file may lack items.
        let now = current(node).await;
        let id = now.map(|now| now.tables.tables.get(name).map(|table| table.id));
        match (saved, id) {
            (_, Ok(None)) => {}
            (Err(why), _) | (_, Err(why)) => drop(contents.omitted.insert(name.clone(), why)),
            (Ok((items, _)), Ok(Some(id))) if id == table.id => {
                contents.tables.insert(name.clone(), Saved { table: table.clone(), items });
            }
            // The table's successor is younger than the backup.
            (Ok(_), Ok(Some(_))) => {}
        }
    }
    let (store, omissions) = (Arc::clone(store), contents.omissions());
    files.extend(apart(move || contents.write(&*store, backup)).await?);
    Ok((files, omissions))
}

/// The state with all committed changes. Waits for an election.
async fn current(node: &Node) -> Result<Arc<State>, String> {
    let read = async {
        loop {
            match node.parts.consensus.read().await {
                Ok(state) => return state,
                Err(_) => sleep(MAJORITY_LOOK).await,
            }
        }
    };
    timeout(MAJORITY_WAIT, read).await.map_err(|_| "no majority of the voters answered".to_owned())
}

/// Returns the table's items, and its bytes in the archive.
async fn save_table(
    backups: &Backups,
    store: &Arc<dyn Store>,
    backup: BackupId,
    name: &str,
    table: &Table,
) -> Result<(u64, u64), String> {
    if table.restore.is_some() {
        return Err("it was still being restored".to_owned());
    }
    let closed = || format!("{} had not opened its store of quorum tables", backups.node.parts.me);
    let source = backups.tables.get().ok_or_else(closed)?;
    let (store, id, bytes) = (Arc::clone(store), table.id, source.bytes(name));
    backups.change(|progress| progress.total = progress.done + bytes);
    let mut writer = apart(move || Writer::new(&*store, backup, id, bytes)).await?;
    let (mut next, mut items) = (Some(Vec::new()), 0);
    while let Some(from) = next {
        let (rows, written);
        (rows, next) = source.page(table.clone(), from).await?;
        if rows.is_empty() {
            continue;
        }
        items += rows.len() as u64;
        (written, writer) = apart(move || Ok((writer.write(&rows)?, writer))).await?;
        backups.change(|progress| progress.done += written);
    }
    Ok((items, apart(move || writer.finish()).await?))
}

/// Reads all items of the newest backup as a restore does. `None` if there is nothing to check.
pub async fn check_tables(
    backups: &Backups,
    id: ArchiveId,
    note: Arc<dyn Fn(String) + Send + Sync>,
) -> Option<Check> {
    if backups.node.parts.consensus.state().tables.is_unused() {
        return None;
    }
    let seen = read_back(backups, id, note).await.transpose()?;
    let claim = "every item of the backup's quorum tables can be read".to_owned();
    Some(Check { claim, held: seen.is_ok(), seen: seen.unwrap_or_else(|why| why) })
}

async fn read_back(
    backups: &Backups,
    id: ArchiveId,
    note: Arc<dyn Fn(String) + Send + Sync>,
) -> Result<Option<String>, String> {
    let store = store(&backups.node, id).await?;
    let newest = restorable_backups(&own_listing(backups.archive(id), &store).await?)
        .into_iter()
        .next_back();
    let backup = newest.ok_or("the archive has no backup")?;
    let read = move || {
        let Some(contents) = Contents::read(&*store, backup)? else {
            note(format!("backup {backup} has no quorum tables: `quorate backup` includes them"));
            return Ok(Ok(None));
        };
        let items = contents
            .verify(&*store, backup, |name| note(format!("reading the quorum table {name}")))?;
        Ok(match contents.omissions() {
            Some(omitted) => Err(format!("backup {backup} lacks {omitted}: take a new backup")),
            None => Ok(Some(format!("tables: {}, items: {items}", contents.tables.len()))),
        })
    };
    apart(read).await?
}
