//! Tables that are being filled from a backup.
//!
//! Such a table has its name at once, so that no application creates an empty one in its place. It
//! gets copies only when an attempt begins, because a new cluster may still lack data nodes. Each
//! attempt gives the table a new id, so nothing that an earlier attempt writes can reach it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Sets, Table, Tables};
use crate::backup_id::BackupId;
use crate::because::list;
use crate::limits::TABLES_MAX;
use crate::{Because, NodeId};

/// The source and the state of a table's restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The archive's place, with the cluster's folder.
    pub archive: String,
    /// The file with the archive's secret key, unless the node's `archive.env` names it.
    pub key_file: Option<String>,
    /// The backup.
    pub backup: BackupId,
    /// The table's id in the backup.
    pub table: u32,
    /// The table's items in the backup.
    pub items: u64,
    /// The node that reads the backup.
    pub node: NodeId,
    /// Why the last attempt failed.
    pub problem: Option<String>,
}

impl Tables {
    pub(super) fn request_restores(
        &mut self,
        at: u64,
        tables: &BTreeMap<String, Table>,
    ) -> Result<Vec<Because>, String> {
        let is_taken = |name: &&String| self.tables.get(*name).is_some_and(|t| t.restore.is_none());
        let taken: Vec<_> = tables.keys().filter(is_taken).collect();
        if !taken.is_empty() {
            return Err(format!(
                "the cluster already has {}, and a restore overwrites nothing. Name only missing \
                 tables, or restore one under another name with --as",
                list(taken)
            ));
        }
        for (name, table) in tables {
            if let Some(unfinished) = self.tables.get(name) {
                self.drop_table(name, unfinished.id)?;
            }
            self.last_table += 1;
            self.tables
                .insert(name.clone(), Table { id: self.last_table, created: at, ..table.clone() });
        }
        if self.tables.len() > TABLES_MAX {
            return Err(format!("a cluster has at most {TABLES_MAX} quorum tables: delete some"));
        }
        let sentence = format!("an operator restores quorum tables: {}", list(tables.keys()));
        Ok(vec![Because::new("op-tables", sentence)])
    }

    pub(super) fn begin_restore(
        &mut self,
        (id, node): (u32, NodeId),
        layout: u64,
        sets: &Sets,
    ) -> Result<(), String> {
        let table = self.tables.values_mut().find(|table| table.id == id).ok_or(REPLACED)?;
        let restore = table.restore.as_mut().ok_or(REPLACED)?;
        (restore.node, restore.problem) = (node, None);
        self.last_table += 1;
        table.id = self.last_table;
        if self.layout.rings.contains_key(&table.n) {
            return Ok(());
        }
        self.layout.add_ring(layout, table.n, sets)
    }

    pub(super) fn end_restore(
        &mut self,
        id: u32,
        problem: Option<&String>,
    ) -> Result<Vec<Because>, String> {
        let (name, table) = self.tables.iter_mut().find(|(_, t)| t.id == id).ok_or(REPLACED)?;
        let restore = table.restore.as_mut().ok_or(REPLACED)?;
        if problem.is_some() {
            restore.problem = problem.cloned();
            return Ok(Vec::new());
        }
        let Restore { node, backup, .. } = **restore;
        table.restore = None;
        let sentence = format!("{node} restored the quorum table {name} from backup {backup}");
        Ok(vec![Because::new("tables-restore", sentence)])
    }
}

const REPLACED: &str = "the restore of the quorum table has ended or begun again meanwhile";
