//! Decodes the messages of `pgoutput`, protocol version 1, with values as UTF-8 text.
//!
//! PostgreSQL's manual defines them in "Logical Replication Message Formats". This module is pure.

use bytes::{Buf, TryGetError};
use quorate_core::Lsn;
use quorate_wire::Error;
use quorate_wire::frame::take_cstr;

/// What [`Error::Invalid`] names if a row has damaged text.
pub const NOT_UTF8: &str = "a text that is not UTF-8";

/// PostgreSQL counts time from 2000-01-01. In microseconds since 1970.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;
const WHAT: &str = "a pgoutput message";

/// One message. Rows name their table by the `id` of an earlier [`Message::Relation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message<'a> {
    /// A transaction begins.
    Begin(Begin),
    /// The transaction ends.
    Commit(Commit),
    /// Describes a table, before its first row and after its definition has changed.
    Relation(Relation<'a>),
    /// An inserted row.
    Insert { table: u32, new: Row<'a> },
    /// An updated row. `old` is the whole old row, which needs `REPLICA IDENTITY FULL`. Other
    /// tables have the old `key` if it has changed, with nulls in the other columns.
    Update { table: u32, key: Option<Row<'a>>, old: Option<Row<'a>>, new: Row<'a> },
    /// A deleted row. It has either `key` or `old`.
    Delete { table: u32, key: Option<Row<'a>>, old: Option<Row<'a>> },
    /// Tables were truncated.
    Truncate(Vec<u32>),
    /// The publisher has applied this transaction for another server. Follows [`Message::Begin`].
    Origin,
    /// A message of `pg_logical_emit_message`, whose record ends at `end`.
    Emitted { end: Lsn, prefix: &'a [u8], content: &'a [u8] },
    /// A type.
    Other,
}

/// The beginning of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Begin {
    /// The start of its commit record.
    pub commit: Lsn,
    /// Its commit timestamp, in microseconds since 1970.
    pub at: i64,
    /// Its ID.
    pub id: u32,
}

/// The end of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commit {
    /// The end of its commit record.
    pub end: Lsn,
    /// Its commit timestamp, in microseconds since 1970.
    pub at: i64,
}

/// A table of the publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relation<'a> {
    /// The table's OID on the publisher.
    pub id: u32,
    /// The table's schema.
    pub schema: &'a str,
    /// The table's name.
    pub name: &'a str,
    /// The names of the columns, in the order of a row's values.
    pub columns: Vec<&'a str>,
    /// The types of the columns, in the same order.
    pub types: Vec<ColumnType>,
    /// Whether the table has `REPLICA IDENTITY FULL`.
    pub is_full: bool,
}

/// The type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnType {
    /// The type's OID.
    pub id: u32,
    /// Its modifier, such as a length.
    pub modifier: i32,
    /// Whether the column belongs to the replica identity.
    pub is_identity: bool,
}

/// Reads a DataRow of a query, whose values have the same text as those of `pgoutput`.
///
/// # Errors
/// When the bytes are cut short, or not UTF-8.
pub fn query_row(mut data: &[u8]) -> Result<Row<'_>, Error> {
    let values = (0..data.try_get_u16().map_err(cut)?).map(|_| {
        match usize::try_from(data.try_get_i32().map_err(cut)?) {
            Ok(bytes) => text(take(&mut data, bytes)?).map(Value::Text),
            Err(_null) => Ok(Value::Null),
        }
    });
    values.collect()
}

/// The values of a row.
pub type Row<'a> = Vec<Value<'a>>;

/// One value of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// SQL's null.
    Null,
    /// A TOAST value that the update did not change, and that the new row omits.
    Unchanged,
    /// The output of the column's type.
    Text(&'a str),
}

impl<'a> Message<'a> {
    /// Reads the data of one XLogData message.
    ///
    /// # Errors
    /// When the bytes are cut short or unknown.
    pub fn parse(mut data: &'a [u8]) -> Result<Self, Error> {
        let data = &mut data;
        Ok(match data.try_get_u8().map_err(cut)? {
            b'B' => Self::Begin(begin(data)?),
            b'C' => Self::Commit(commit(data)?),
            b'R' => Self::Relation(relation(data)?),
            b'I' => Self::Insert { table: data.try_get_u32().map_err(cut)?, new: new_row(data)? },
            b'U' => Self::Update {
                table: data.try_get_u32().map_err(cut)?,
                key: old_row(data, b'K')?,
                old: old_row(data, b'O')?,
                new: new_row(data)?,
            },
            b'D' => Self::Delete {
                table: data.try_get_u32().map_err(cut)?,
                key: old_row(data, b'K')?,
                old: old_row(data, b'O')?,
            },
            b'T' => Self::Truncate(truncated(data)?),
            b'O' => Self::Origin,
            b'M' => emitted(data)?,
            b'Y' => Self::Other,
            _ => return Err(Error::Invalid { what: "the type of a pgoutput message" }),
        })
    }
}

fn cut(_: TryGetError) -> Error {
    Error::Truncated { what: WHAT }
}

fn take<'a>(data: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], Error> {
    data.split_off(..bytes).ok_or(Error::Truncated { what: WHAT })
}

fn text(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(|_| Error::Invalid { what: NOT_UTF8 })
}

fn name<'a>(data: &mut &'a [u8]) -> Result<&'a str, Error> {
    text(take_cstr(data, WHAT)?)
}

fn begin(data: &mut &[u8]) -> Result<Begin, Error> {
    let commit = Lsn(data.try_get_u64().map_err(cut)?);
    let at = data.try_get_i64().map_err(cut)?.saturating_add(POSTGRES_EPOCH);
    Ok(Begin { commit, at, id: data.try_get_u32().map_err(cut)? })
}

fn truncated(data: &mut &[u8]) -> Result<Vec<u32>, Error> {
    let (count, _options) = (data.try_get_u32().map_err(cut)?, take(data, 1)?);
    (0..count).map(|_| data.try_get_u32().map_err(cut)).collect()
}

fn emitted<'a>(data: &mut &'a [u8]) -> Result<Message<'a>, Error> {
    let (_flags, end) = (take(data, 1)?, Lsn(data.try_get_u64().map_err(cut)?));
    let (prefix, bytes) = (take_cstr(data, WHAT)?, data.try_get_u32().map_err(cut)?);
    Ok(Message::Emitted { end, prefix, content: take(data, bytes as usize)? })
}

fn commit(data: &mut &[u8]) -> Result<Commit, Error> {
    // Flags, and the start of the commit record.
    take(data, 9)?;
    let end = Lsn(data.try_get_u64().map_err(cut)?);
    Ok(Commit { end, at: data.try_get_i64().map_err(cut)?.saturating_add(POSTGRES_EPOCH) })
}

fn relation<'a>(data: &mut &'a [u8]) -> Result<Relation<'a>, Error> {
    let (id, schema, table) = (data.try_get_u32().map_err(cut)?, name(data)?, name(data)?);
    let is_full = take(data, 1)? == b"f";
    let columns = (0..data.try_get_u16().map_err(cut)?).map(|_| {
        let (flags, column) = (data.try_get_u8().map_err(cut)?, name(data)?);
        let (id, modifier) = (data.try_get_u32().map_err(cut)?, data.try_get_i32().map_err(cut)?);
        Ok((column, ColumnType { id, modifier, is_identity: flags & 1 == 1 }))
    });
    let (columns, types) = columns.collect::<Result<_, Error>>()?;
    Ok(Relation { id, schema, name: table, columns, types, is_full })
}

/// `None` if no row of this kind follows.
fn old_row<'a>(data: &mut &'a [u8], kind: u8) -> Result<Option<Row<'a>>, Error> {
    if data.first() != Some(&kind) {
        return Ok(None);
    }
    data.advance(1);
    row(data).map(Some)
}

fn new_row<'a>(data: &mut &'a [u8]) -> Result<Row<'a>, Error> {
    match data.try_get_u8().map_err(cut)? {
        b'N' => row(data),
        _ => Err(Error::Invalid { what: "a new row" }),
    }
}

fn row<'a>(data: &mut &'a [u8]) -> Result<Row<'a>, Error> {
    let values =
        (0..data.try_get_u16().map_err(cut)?).map(|_| match data.try_get_u8().map_err(cut)? {
            b'n' => Ok(Value::Null),
            b'u' => Ok(Value::Unchanged),
            b't' => {
                let bytes = data.try_get_u32().map_err(cut)? as usize;
                text(take(data, bytes)?).map(Value::Text)
            }
            _ => Err(Error::Invalid { what: "the format of a value" }),
        });
    values.collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const RELATION: &[u8] =
        b"R\0\0\x40\0public\0t\0f\0\x02\x01id\0\0\0\0\x17\xff\xff\xff\xff\x01x\0\0\0\0\x19\xff\xff\xff\xff";
    const UPDATE: &[u8] = b"U\0\0\x40\0O\0\x02t\0\0\0\x017t\0\0\0\x02\xc3\xa4N\0\x02nu";
    const COMMIT: &[u8] = b"C\0\0\0\0\0\0\0\0\x10\0\0\0\0\0\0\0\x40\0\0\0\0\0\0\0\x05";

    #[test]
    fn messages_are_read() {
        let types = [23, 25].map(|id| ColumnType { id, modifier: -1, is_identity: true }).to_vec();
        let table = Relation {
            id: 16384,
            schema: "public",
            name: "t",
            columns: vec!["id", "x"],
            types,
            is_full: true,
        };
        assert_eq!(Message::parse(RELATION), Ok(Message::Relation(table)));
        let old = Some(vec![Value::Text("7"), Value::Text("ä")]);
        let new = vec![Value::Null, Value::Unchanged];
        assert_eq!(
            Message::parse(UPDATE),
            Ok(Message::Update { table: 16384, key: None, old, new })
        );
        let begin = Begin { commit: Lsn(0), at: POSTGRES_EPOCH, id: 7 };
        assert_eq!(
            Message::parse(&[&b"B"[..], &[0; 19], &[7]].concat()),
            Ok(Message::Begin(begin))
        );
        let at = 946_684_800_000_005;
        assert_eq!(Message::parse(COMMIT), Ok(Message::Commit(Commit { end: Lsn(0x40), at })));
    }

    #[test]
    fn an_old_key_is_not_taken_for_an_old_row() {
        let delete = b"D\0\0\0\x01K\0\x02t\0\0\0\x017n";
        let key = Some(vec![Value::Text("7"), Value::Null]);
        assert_eq!(Message::parse(delete), Ok(Message::Delete { table: 1, key, old: None }));
    }

    #[test]
    fn a_message_that_is_cut_short_is_rejected() {
        for whole in [RELATION, UPDATE, COMMIT] {
            assert!((0..whole.len()).all(|end| Message::parse(&whole[..end]).is_err()));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_changed_byte_causes_no_panic(which in 0..3usize, at: usize, byte: u8) {
            let mut data = [RELATION, UPDATE, COMMIT][which].to_vec();
            let at = at % data.len();
            data[at] = byte;
            let _ = Message::parse(&data);
        }
    }
}
