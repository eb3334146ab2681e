//! Secondary indexes for applications: `Query` and `Scan` with `IndexName`, and `UpdateTable`.

use std::sync::Arc;

use quorate_core::State;
use quorate_core::tables::{self as stored, Table, TableKind};
use quorate_dynamodb::{
    Error, Index, IndexUpdate, Json, Kind, Page, Query, Reading, TableUpdate, check_indexes,
};

use super::{Headers, Service};
use crate::coordinator::Lookup;
use crate::limits;
use crate::model::{self, Entry, IndexId, Key, Window};

/// The part of an index that a request reads.
pub(super) enum Part<'a> {
    Query(&'a Query),
    /// One of a number of segments.
    Segment(u32, u32),
}

impl Service {
    pub(super) async fn read_index(
        &self,
        table: &str,
        part: Part<'_>,
        reading: &Reading,
        headers: &Headers,
    ) -> Result<Json, Error> {
        let name = reading.index.as_deref().unwrap_or_default();
        // Another node may have just reported the index as active.
        let is_active = |state: &Arc<State>| {
            (!state.tables.tables.get(table)?.indexes.get(name)?.backfilling).then_some(())
        };
        self.find(is_active).await;
        let target = self.target(table, headers, reading.consistent).await?;
        let table = &target.table;
        let stored = active(table, name)?;
        let index = model::index(name, stored);
        let mut page = Page::of_index(reading, &target.schema, &index)?;
        let (mut window, only) = match part {
            Part::Segment(part, parts) => (Window::segment(part, parts), None),
            Part::Query(query) => {
                let span = query.whole_span(reading, &index.schema)?;
                let only =
                    (stored.hash == table.hash).then(|| Key::new(table, &span.hash, &[]).range());
                (Window::of(&span), only)
            }
        };
        if let Some(start) = &reading.start {
            let (indexed, key) = index.start(start, &target.schema)?;
            let start = Entry::new(&indexed, &target.key(&key));
            if !window.contains(&start) {
                return Err(Error::validation(
                    "ExclusiveStartKey is outside the key condition or the Segment: use the \
                     LastEvaluatedKey",
                ));
            }
            window = window.split(&start).1;
        }
        let id = IndexId { table: table.id, index: stored.id };
        let limit = reading.limit.unwrap_or(usize::MAX).min(limits::ENTRIES_MAX);
        let mut lookup = Lookup { table, index: id, schema: &index.schema, only, limit };
        let mut rest = Some(window);
        while let Some(window) = rest.filter(|_| !page.is_full()) {
            let items;
            (items, rest) = self.node.read_index(&lookup, window).await?;
            items.into_iter().for_each(|item| page.push(item));
            // Entries of a copy that is behind have left the page short.
            lookup.limit = limits::ENTRIES_MAX.min(2 * lookup.limit);
        }
        Ok(page.finish())
    }
}

fn active<'a>(table: &'a Table, name: &str) -> Result<&'a stored::Index, Error> {
    let problem = match table.indexes.get(name) {
        Some(index) if !index.backfilling => return Ok(index),
        Some(_) => format!("the index {name} is backfilling: wait until its IndexStatus is ACTIVE"),
        None => format!("the table has no index {name}: see DescribeTable"),
    };
    Err(Error::validation(problem))
}

/// The table after an `UpdateTable`.
pub(super) fn updated(table: &Table, update: &TableUpdate) -> Result<Table, Error> {
    let mut table = table.clone();
    let is_provisioned = update.provisioned.unwrap_or(table.throughput.is_some());
    table.throughput = update.throughput.or(table.throughput.filter(|_| is_provisioned));
    if is_provisioned != table.throughput.is_some() {
        return Err(Error::validation(
            "a table needs either BillingMode=PAY_PER_REQUEST or ProvisionedThroughput",
        ));
    }
    for change in &update.indexes {
        match change {
            IndexUpdate::Create(index) => add_index(&mut table, index)?,
            IndexUpdate::Throughput(name, units) => {
                global(&mut table, name)?.throughput = Some(*units)
            }
            IndexUpdate::Delete(name) => {
                global(&mut table, name)?;
                table.indexes.remove(name);
            }
        }
    }
    Ok(table)
}

pub(super) fn add_index(table: &mut Table, index: &Index) -> Result<(), Error> {
    if table.kind == TableKind::KeepAll {
        return Err(Error::validation(
            "a keep-all table has no indexes, because siblings can differ: use another kind",
        ));
    }
    check_indexes(&model::schema(table), &[model::indexes(table), vec![index.clone()]].concat())?;
    let Index { name, schema, local, included, throughput, backfilling } = index.clone();
    table.last_index += 1;
    let (id, (hash, range)) = (table.last_index, model::stored_keys(&schema));
    table
        .indexes
        .insert(name, stored::Index { id, hash, range, local, included, throughput, backfilling });
    Ok(())
}

fn global<'a>(table: &'a mut Table, name: &str) -> Result<&'a mut stored::Index, Error> {
    let missing =
        || Error::new(Kind::ResourceNotFound, format!("the table has no global index {name}"));
    table.indexes.get_mut(name).filter(|index| !index.local).ok_or_else(missing)
}
