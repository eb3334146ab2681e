//! Writes events, one line of JSON each. `op` comes first, and `resume` last. This module is pure.

use std::collections::BTreeMap;
use std::io::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_core::Lsn;
use quorate_core::streams::{Breaks, Format, Stream};
use quorate_logical::pgoutput::{Begin, Value};
use serde_json::json;

use crate::rows::{Field, Shape, put_object};
use crate::token::Token;

/// Debezium's word for a large value that an update has not changed.
const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// What has happened to a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    Read,
    Insert,
    Update,
    Delete,
    Truncate,
}

/// The versions of a row that PostgreSQL has sent.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Images<'a> {
    pub(crate) old_key: Option<&'a [Value<'a>]>,
    pub(crate) before: Option<&'a [Value<'a>]>,
    pub(crate) after: Option<&'a [Value<'a>]>,
}

/// Events that have not been sent.
pub(crate) struct Events {
    pub(crate) out: Vec<u8>,
    /// The wall clock in milliseconds, for Debezium's `ts_ms`.
    pub(crate) now: u64,
    format: Format,
    /// Every position in an event passes through these.
    breaks: Breaks,
    /// The fields of Debezium's `source` that never change.
    origin: String,
    /// The fields that all events of the transaction or snapshot share, in both formats.
    shared: Vec<u8>,
    source: String,
    /// Whether `begin` is still to be written. A transaction without events has none.
    owes_begin: bool,
    /// The changes of the transaction so far.
    count: u64,
    /// The last event `schema` of each table.
    schemas: BTreeMap<usize, String>,
}

impl Events {
    pub(crate) fn new(stream: &Stream, format: Format) -> Self {
        let (name, database) = (json!(stream.name), json!(stream.database));
        Self {
            out: Vec::new(),
            now: 0,
            format,
            breaks: stream.breaks.clone(),
            origin: format!(r#""connector":"postgresql","name":{name},"db":{database}"#),
            shared: Vec::new(),
            source: String::new(),
            owes_begin: false,
            count: 0,
            schemas: BTreeMap::new(),
        }
    }

    /// Writes a rare event. `fields` is an object that is not empty.
    pub(crate) fn note(&mut self, op: &str, fields: &serde_json::Value) {
        self.open(op);
        self.put(&[",", &fields.to_string()[1..], "\n"]);
    }

    /// Writes an event that has only a token.
    pub(crate) fn mark(&mut self, op: &str, token: Token) {
        self.open(op);
        self.close_with(token);
    }

    pub(crate) fn begin_snapshot(&mut self, tables: &[(usize, String)], at: Lsn) {
        self.schemas.retain(|index, _| tables.iter().all(|(it, _)| it != index));
        let labels: Vec<_> = tables.iter().map(|(_, label)| label).collect();
        self.note("snapshot", &json!({ "tables": labels }));
        let at = self.breaks.show(at);
        self.source =
            format!(r#""snapshot":"true","txId":null,"lsn":{},"ts_ms":{}"#, at.0, self.now);
    }

    pub(crate) fn begin(&mut self, Begin { commit, at, id }: Begin) {
        let Lsn(lsn) = self.breaks.show(commit);
        let time = jiff::Timestamp::from_microsecond(at).unwrap_or_default();
        let (high, low) = (lsn >> 32, lsn as u32);
        let _infallible = write!(
            self.shared,
            r#","transaction":{id},"commit":"{time:.6}","lsn":"{high:X}/{low:X}""#
        );
        if self.format == Format::Debezium {
            self.source =
                format!(r#""snapshot":"false","txId":{id},"lsn":{lsn},"ts_ms":{}"#, at / 1000);
        }
        (self.owes_begin, self.count) = (true, 0);
    }

    /// Ends the transaction, and returns whether it had events.
    pub(crate) fn commit(&mut self, token: Token) -> bool {
        let has_events = !std::mem::take(&mut self.owes_begin);
        if has_events {
            self.open("commit");
            let _infallible = write!(self.out, r#","changes":{}"#, self.count);
            self.close_with(token);
        }
        self.shared.clear();
        has_events
    }

    /// Describes a table, unless its last description still holds.
    pub(crate) fn schema(&mut self, shape: &Shape) {
        let column = |it: &Field| json!({ "name": it.name, "type": it.type_name });
        let columns = json!(shape.fields.iter().map(column).collect::<Vec<_>>());
        let key = json!(shape.key.iter().map(|it| &it.name).collect::<Vec<_>>());
        let text = format!(r#","table":{},"key":{key},"columns":{columns}}}"#, shape.label);
        if self.schemas.get(&shape.index) != Some(&text) {
            self.open("schema");
            self.put(&[&text, "\n"]);
            self.schemas.insert(shape.index, text);
        }
    }

    pub(crate) fn message(&mut self, end: Lsn, prefix: &str, content: &[u8]) {
        self.open("message");
        let (field, content) = match str::from_utf8(content) {
            Ok(text) => ("content", json!(text)),
            Err(_) => ("content_base64", json!(BASE64_STANDARD.encode(content))),
        };
        self.put(&[&format!(r#","prefix":{},"{field}":{content}"#, json!(prefix))]);
        if self.shared.is_empty() {
            let end = self.breaks.show(end);
            // The next commit may begin at this position, but counts from 1.
            self.put(&[&format!(r#","lsn":"{end}","seq":0"#)]);
        }
        self.close_change();
    }

    /// Returns whether the consumer gets the row as a new one.
    pub(crate) fn row(&mut self, op: Op, shape: &Shape, images: Images<'_>) -> bool {
        let old = images.before.or(images.old_key);
        let moved_from = old.filter(|old| images.after.is_some_and(|new| shape.is_moved(old, new)));
        match self.format {
            Format::Quorate => self.own(op, shape, images, moved_from),
            Format::Debezium if moved_from.is_some() => {
                self.debezium(Op::Delete, shape, Images { after: None, ..images });
                self.debezium(
                    Op::Insert,
                    shape,
                    Images { after: images.after, ..Images::default() },
                );
            }
            Format::Debezium => self.debezium(op, shape, images),
        }
        op == Op::Insert || self.format == Format::Debezium && moved_from.is_some()
    }

    fn own(&mut self, op: Op, shape: &Shape, images: Images<'_>, moved_from: Option<&[Value<'_>]>) {
        self.open(op.words().0);
        self.put(&[r#","table":"#, &shape.label]);
        let keyed = images.after.or(images.before).or(images.old_key);
        for (name, fields, row) in [
            (r#","key":"#, &shape.key, keyed.filter(|_| !shape.key.is_empty())),
            (r#","old_key":"#, &shape.key, moved_from),
            (r#","before":"#, &shape.fields, images.before),
            (r#","after":"#, &shape.fields, images.after),
        ] {
            if let Some(row) = row {
                self.put(&[name]);
                put_object(fields, row, None, &mut self.out);
            }
        }
        let unchanged = shape.unchanged(images.after.unwrap_or_default());
        if !unchanged.is_empty() {
            self.put(&[r#","unchanged":"#, &json!(unchanged).to_string()]);
        }
        self.close_change();
    }

    fn debezium(&mut self, op: Op, shape: &Shape, images: Images<'_>) {
        self.open(op.words().1);
        for (name, row) in
            [(r#","before":"#, images.before.or(images.old_key)), (r#","after":"#, images.after)]
        {
            self.put(&[name]);
            match row {
                Some(row) => put_object(&shape.fields, row, Some(UNAVAILABLE), &mut self.out),
                None => self.put(&["null"]),
            }
        }
        self.count += 1;
        let Self { out, origin, source, now, count, .. } = self;
        let _infallible = write!(out, r#","source":{{{origin},{},{source}"#, shape.source);
        if op != Op::Read {
            // All changes of a transaction have its commit's `lsn`.
            let _infallible = write!(out, r#","seq":{count}"#);
        }
        let _infallible = writeln!(out, r#"}},"ts_ms":{now}}}"#);
    }

    fn open(&mut self, op: &str) {
        if std::mem::take(&mut self.owes_begin) {
            self.put(&[r#"{"op":"begin""#]);
            self.out.extend_from_slice(&self.shared);
            self.put(&["}\n"]);
        }
        self.put(&[r#"{"op":""#, op, "\""]);
    }

    fn close_change(&mut self) {
        if !self.shared.is_empty() {
            self.count += 1;
            self.out.extend_from_slice(&self.shared);
            let _infallible = write!(self.out, r#","seq":{}"#, self.count);
        }
        self.put(&["}\n"]);
    }

    fn close_with(&mut self, token: Token) {
        let token = Token { position: self.breaks.show(token.position), ..token };
        let _infallible = writeln!(self.out, r#","resume":"{token}"}}"#);
    }

    fn put(&mut self, parts: &[&str]) {
        parts.iter().for_each(|part| self.out.extend_from_slice(part.as_bytes()));
    }
}

impl Op {
    /// Quorate's word and Debezium's.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Read => ("read", "r"),
            Self::Insert => ("insert", "c"),
            Self::Update => ("update", "u"),
            Self::Delete => ("delete", "d"),
            Self::Truncate => ("truncate", "t"),
        }
    }
}
