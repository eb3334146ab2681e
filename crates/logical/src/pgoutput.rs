//! Decodes the messages of `pgoutput`, protocol version 1, with values as UTF-8 text.
//!
//! PostgreSQL's manual defines them in "Logical Replication Message Formats". This module is pure.

use bytes::{Buf, TryGetError};
use quorate_core::Lsn;
use quorate_wire::Error;
use quorate_wire::frame::take_cstr;

/// PostgreSQL counts time from 2000-01-01. In microseconds since 1970.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;
const WHAT: &str = "a pgoutput message";

/// One message. Rows name their table by the `id` of an earlier [`Message::Relation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message<'a> {
    /// The transaction with this ID begins.
    Begin(u32),
    /// The transaction ends.
    Commit(Commit),
    /// Describes a table, before its first row and after its definition has changed.
    Relation(Relation<'a>),
    /// An inserted row.
    Insert { table: u32, new: Row<'a> },
    /// An updated row. `old` is the whole old row, which needs `REPLICA IDENTITY FULL`.
    Update { table: u32, old: Option<Row<'a>>, new: Row<'a> },
    /// A deleted row. `old` is as for updates.
    Delete { table: u32, old: Option<Row<'a>> },
    /// Tables were truncated.
    Truncate,
    /// The publisher has applied this transaction for another server. Follows [`Message::Begin`].
    Origin,
    /// A type or an application's message.
    Other,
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
                old: old_row(data)?,
                new: new_row(data)?,
            },
            b'D' => Self::Delete { table: data.try_get_u32().map_err(cut)?, old: old_row(data)? },
            b'T' => Self::Truncate,
            b'O' => Self::Origin,
            b'Y' | b'M' => Self::Other,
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
    str::from_utf8(bytes).map_err(|_| Error::Invalid { what: "a text that is not UTF-8" })
}

fn name<'a>(data: &mut &'a [u8]) -> Result<&'a str, Error> {
    text(take_cstr(data, WHAT)?)
}

fn begin(data: &mut &[u8]) -> Result<u32, Error> {
    // The commit's position and timestamp.
    take(data, 16)?;
    data.try_get_u32().map_err(cut)
}

fn commit(data: &mut &[u8]) -> Result<Commit, Error> {
    // Flags, and the start of the commit record.
    take(data, 9)?;
    let end = Lsn(data.try_get_u64().map_err(cut)?);
    Ok(Commit { end, at: data.try_get_i64().map_err(cut)?.saturating_add(POSTGRES_EPOCH) })
}

fn relation<'a>(data: &mut &'a [u8]) -> Result<Relation<'a>, Error> {
    let (id, schema, table) = (data.try_get_u32().map_err(cut)?, name(data)?, name(data)?);
    let _replica_identity = take(data, 1)?;
    let columns = (0..data.try_get_u16().map_err(cut)?).map(|_| {
        let (_flags, column, _type) = (take(data, 1)?, name(data)?, take(data, 8)?);
        Ok(column)
    });
    Ok(Relation { id, schema, name: table, columns: columns.collect::<Result<_, Error>>()? })
}

/// `None` if the message has only the old key, or no old row.
fn old_row<'a>(data: &mut &'a [u8]) -> Result<Option<Row<'a>>, Error> {
    let Some(kind @ (b'O' | b'K')) = data.first().copied() else { return Ok(None) };
    data.advance(1);
    Ok(Some(row(data)?).filter(|_| kind == b'O'))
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
        let table = Relation { id: 16384, schema: "public", name: "t", columns: vec!["id", "x"] };
        assert_eq!(Message::parse(RELATION), Ok(Message::Relation(table)));
        let old = Some(vec![Value::Text("7"), Value::Text("ä")]);
        let new = vec![Value::Null, Value::Unchanged];
        assert_eq!(Message::parse(UPDATE), Ok(Message::Update { table: 16384, old, new }));
        assert_eq!(Message::parse(&[&b"B"[..], &[0; 19], &[7]].concat()), Ok(Message::Begin(7)));
        let at = 946_684_800_000_005;
        assert_eq!(Message::parse(COMMIT), Ok(Message::Commit(Commit { end: Lsn(0x40), at })));
    }

    #[test]
    fn an_old_key_is_not_taken_for_an_old_row() {
        let delete = b"D\0\0\0\x01K\0\x02t\0\0\0\x017n";
        assert_eq!(Message::parse(delete), Ok(Message::Delete { table: 1, old: None }));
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
