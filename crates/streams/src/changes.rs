//! Turns the messages of `pgoutput` into events, and keeps track of the consumer's position.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::Lsn;
use quorate_logical::pgoutput::{Message, Relation, Row, Value};
use serde_json::json;
use tokio::time::sleep;

use crate::catalog::UNKNOWN_TYPE;
use crate::enums::Enums;
use crate::events::{Events, Images, Op};
use crate::layout::{Layout, Notice, prints_alike};
use crate::limits::VISIBLE_WAIT;
use crate::rows::Shape;
use crate::token::Token;
use crate::{Error, Feed};

pub(crate) struct Changes {
    feed: Arc<Feed>,
    pub(crate) events: Events,
    /// The position after the last whole transaction.
    pub(crate) token: Token,
    /// The last token in an event.
    pub(crate) told: Option<Token>,
    /// While a transaction is open: the bytes of unsent events before it.
    pub(crate) open_at: Option<usize>,
    /// The stream's tables, by their OIDs.
    pub(crate) shapes: BTreeMap<u32, Shape>,
    /// The labels of their enums, likewise.
    enums: BTreeMap<u32, Enums>,
    /// The ID of the last transaction.
    transaction: u32,
    /// The partitioned table that was described since the last row.
    root: Option<usize>,
}

impl Changes {
    pub(crate) fn new(feed: Arc<Feed>, events: Events, token: Token) -> Self {
        Self {
            feed,
            events,
            token,
            told: None,
            open_at: None,
            shapes: BTreeMap::new(),
            enums: BTreeMap::new(),
            transaction: 0,
            root: None,
        }
    }

    /// Takes any message but a table's description.
    pub(crate) fn take(&mut self, message: Message<'_>) {
        match message {
            Message::Begin(begin) => {
                self.open_at = Some(self.events.out.len());
                self.transaction = begin.id;
                self.events.begin(begin);
            }
            Message::Commit(commit) => {
                (self.open_at, self.token.position) = (None, commit.end);
                if self.events.commit(self.token) {
                    self.told = Some(self.token);
                }
            }
            Message::Insert { table, new } => self.row(Op::Insert, table, [None, None, Some(new)]),
            Message::Update { table, key, old, new } => {
                self.row(Op::Update, table, [key, old, Some(new)])
            }
            Message::Delete { table, key, old } => self.row(Op::Delete, table, [key, old, None]),
            Message::Truncate(tables) => {
                tables.into_iter().for_each(|it| self.row(Op::Truncate, it, [None, None, None]));
            }
            Message::Emitted { end, prefix, content } => self.message(end, prefix, content),
            Message::Relation(_) | Message::Origin | Message::Other => {}
        }
    }

    /// Notes that PostgreSQL has sent everything up to a position.
    pub(crate) fn reach(&mut self, position: Lsn) {
        if self.open_at.is_none() {
            self.token.position = self.token.position.max(position);
        }
    }

    /// Writes an event with the present token.
    pub(crate) fn mark(&mut self, op: &str) {
        self.events.mark(op, self.token);
        self.told = Some(self.token);
    }

    /// Takes a table's description. A renamed table keeps its name in the stream until it leaves it.
    pub(crate) async fn describe(&mut self, relation: &Relation<'_>) -> Result<(), Error> {
        let feed = Arc::clone(&self.feed);
        let (catalog, tables) = (&feed.catalog, &feed.stream.tables);
        let mut layouts = catalog.latest();
        let index =
            (tables.iter().position(|it| it.schema == relation.schema && it.name == relation.name))
                .or_else(|| self.shapes.get(&relation.id).map(|it| it.index))
                .or_else(|| layouts.iter().position(|it| it.id == Some(relation.id)));
        // PostgreSQL describes partitions too, but sends their rows as those of the root.
        let Some(index) = index else { return self.check_partition(relation.id).await };
        let ids: Vec<_> = relation.types.iter().map(|it| (it.id, it.modifier)).collect();
        let mut types = catalog.types(&ids).await?;
        if layouts.get(index).is_none_or(|it| !self.is_recorded(relation, it, index)) {
            layouts = catalog.refresh().await?;
        }
        if !self.is_recorded(relation, &layouts[index], index)
            || types.iter().any(|(name, _)| name == UNKNOWN_TYPE)
        {
            if !self.token.stale.has(index) {
                sleep(VISIBLE_WAIT).await;
            }
            (layouts, types) = (catalog.refresh().await?, catalog.types(&ids).await?);
        }
        if !self.is_recorded(relation, &layouts[index], index) && layouts[index].member.is_some() {
            self.stale(index, "its columns or its key have changed");
        }
        if let Some(other) = layouts.iter().position(|it| it.id == Some(relation.id))
            && other != index
        {
            self.stale(index, "another table of the stream had its name");
            self.stale(other, "it had the name of another table of the stream");
        }
        let identity =
            relation.columns.iter().zip(&relation.types).filter(|(_, it)| it.is_identity);
        let key = match relation.is_full {
            true => layouts[index].key.clone(),
            false => identity.map(|(name, _)| (*name).to_owned()).collect(),
        };
        let shape = Shape::new((index, &tables[index]), &relation.columns, types, &key);
        self.events.schema(&shape);
        self.root = layouts[index].is_partitioned.then_some(index);
        self.enums.insert(relation.id, Enums::of(&shape, &layouts[index]));
        self.shapes.insert(relation.id, shape);
        Ok(())
    }

    /// Whether a row has an enum label that this reader has not met.
    pub(crate) fn has_new_label(&mut self, table: u32, row: &[Value<'_>]) -> bool {
        let known = self.enums.get_mut(&table).zip(self.shapes.get(&table));
        known.is_some_and(|(enums, shape)| enums.learn(shape, row))
    }

    /// Makes a table stale unless the catalog has a row's labels, and so will notice a new name.
    pub(crate) async fn check_labels(
        &mut self,
        table: u32,
        row: &[Value<'_>],
    ) -> Result<(), Error> {
        let layouts = self.feed.catalog.refresh().await?;
        let Some(shape) = self.shapes.get(&table) else { return Ok(()) };
        if Enums::of(shape, &layouts[shape.index]).learn(shape, row) {
            self.stale(shape.index, "an enum label was renamed");
        }
        Ok(())
    }

    /// A partition that got and lost its rows between two refreshes causes no notice.
    async fn check_partition(&mut self, id: u32) -> Result<(), Error> {
        let Some(root) = self.root.take() else { return Ok(()) };
        let is_recorded = |all: &[Layout]| {
            all.get(root).is_some_and(|it| it.has_older_partition(id, self.transaction))
        };
        if !is_recorded(&self.feed.catalog.latest())
            && !is_recorded(&self.feed.catalog.refresh().await?)
        {
            self.stale(root, "a partition with rows was added or removed");
        }
        Ok(())
    }

    /// Whether the catalog's record has each column, with its place and type, and the key. A change
    /// that was undone between two refreshes causes no notice, although the consumer has seen it.
    fn is_recorded(&self, relation: &Relation<'_>, layout: &Layout, index: usize) -> bool {
        let (last, table) = (self.shapes.get(&relation.id), &self.feed.stream.tables[index]);
        let columns = || relation.columns.iter().zip(&relation.types);
        let mut later = layout.columns.iter();
        let has_columns = columns().filter(|(name, _)| table.shows(name)).all(|(name, kind)| {
            if layout.columns.iter().any(|it| it.name == *name) {
                return later.any(|it| it.name == *name && prints_alike(it.type_id, kind.id));
            }
            layout.former.contains(*name)
                && last.is_none_or(|shape| shape.fields.iter().any(|it| it.name == *name))
        });
        let key = || columns().filter(|(_, it)| it.is_identity).map(|(name, _)| *name);
        let has_key = relation.is_full
            || key().count() == layout.key.len()
                && key().all(|name| layout.key.iter().any(|it| it == name));
        has_columns && has_key
    }

    fn row(&mut self, op: Op, table: u32, [key, old, mut new]: [Option<Row<'_>>; 3]) {
        self.root = None;
        #[cfg(feature = "sabotage")]
        if op == Op::Insert
            && !self.feed.stream.breaks.is_empty()
            && quorate_agent::shared::sabotage::drops_change()
        {
            return;
        }
        let Some(shape) = self.shapes.get(&table) else { return };
        if let (Some(new), Some(old)) = (&mut new, old.as_ref().or(key.as_ref())) {
            for (new, old) in new.iter_mut().zip(old) {
                if matches!((*new, old), (Value::Unchanged, Value::Text(_))) {
                    *new = *old;
                }
            }
        }
        let images =
            Images { old_key: key.as_deref(), before: old.as_deref(), after: new.as_deref() };
        let is_new = self.events.row(op, shape, images);
        if is_new && new.is_some_and(|new| !shape.unchanged(&new).is_empty()) {
            self.stale(shape.index, "a row with a new key has arrived without its large values");
        }
    }

    fn message(&mut self, end: Lsn, prefix: &[u8], content: &[u8]) {
        let feed = Arc::clone(&self.feed);
        self.reach(end);
        if prefix == feed.catalog.prefix().as_bytes() {
            let notices: Vec<Notice> = serde_json::from_slice(content).unwrap_or_default();
            for Notice { table: index, is_missing, reason } in notices {
                match feed.stream.tables.get(index) {
                    Some(table) if is_missing => {
                        self.events
                            .note("missing", &json!({ "table": table.label(), "reason": reason }));
                    }
                    Some(_) => self.stale(index, &reason),
                    None => {}
                }
            }
        } else if let Some(prefix) = feed.stream.messages.iter().find(|it| it.as_bytes() == prefix)
        {
            self.events.message(end, prefix, content);
            if self.open_at.is_none() {
                self.mark("heartbeat");
            }
        }
    }

    fn stale(&mut self, index: usize, reason: &str) {
        let table = self.feed.stream.tables[index].label();
        self.events.note("stale", &json!({ "table": table, "reason": reason }));
        if self.feed.stream.has_snapshots {
            self.token.stale.add(index);
        }
    }
}
