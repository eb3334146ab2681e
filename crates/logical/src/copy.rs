//! Moves the rows of a cursor on one server into `COPY` on another, without keeping them.

use bytes::{Buf, BufMut, BytesMut};
use postgres_protocol::message::frontend;
use quorate_wire::backend::{COPY_DATA, COPY_IN, DATA_ROW, READY};
use quorate_wire::frame::put;
use quorate_wire::replication::put_query;

use crate::limits::COPY_BYTES;
use crate::{Connection, Error};

/// The connection that has failed.
#[derive(Debug)]
pub enum CopyError {
    /// The one with the cursor. `COPY` has ended with some of the rows, and its connection is usable.
    Source(Error),
    /// The one that runs `COPY`. Neither connection stays usable.
    Target(Error),
}

/// Runs `copy`, a `COPY … FROM STDIN` in text format, with all rows of an open cursor. `progress` gets
/// the number of rows that were just sent.
///
/// # Errors
/// [`CopyError`].
pub async fn copy_cursor(
    (source, cursor): (&mut Connection, &str),
    (target, copy): (&mut Connection, &str),
    progress: impl FnMut(u64),
) -> Result<(), CopyError> {
    let mut out = BytesMut::new();
    put_query(&mut out, copy);
    target.flush().await.map_err(CopyError::Target)?;
    target.ask(out.split(), COPY_IN).await.map_err(CopyError::Target)?;
    let moved = move_rows((source, cursor), target, progress).await;
    if let Ok(()) | Err(CopyError::Source(_)) = moved {
        frontend::copy_done(&mut out);
        target.ask(out, READY).await.map_err(CopyError::Target)?;
    }
    moved
}

async fn move_rows(
    (source, cursor): (&mut Connection, &str),
    target: &mut Connection,
    mut progress: impl FnMut(u64),
) -> Result<(), CopyError> {
    let mut out = BytesMut::new();
    // A cursor is a portal. `FETCH` would store all its rows before it sends the first one.
    frontend::execute(cursor, 0, &mut out).map_err(|error| CopyError::Source(error.into()))?;
    frontend::sync(&mut out);
    source.send(out.split()).await.map_err(CopyError::Source)?;
    let (mut lines, mut rows) = (Vec::new(), 0);
    loop {
        let message = source.timely_message().await.map_err(CopyError::Source)?;
        if message.tag == DATA_ROW {
            let cut = quorate_wire::Error::Truncated { what: "a row" };
            put_line(&message.body, &mut lines).ok_or(CopyError::Source(cut.into()))?;
            rows += 1;
        }
        if lines.len() >= COPY_BYTES || message.tag == READY {
            put(&mut out, COPY_DATA, |data| data.put_slice(&lines));
            target.send(out.split()).await.map_err(CopyError::Target)?;
            lines.clear();
            progress(std::mem::take(&mut rows));
        }
        if message.tag == READY {
            return Ok(());
        }
    }
}

/// Writes the values of a DataRow as a line of `COPY`. `None` if the row is cut short.
fn put_line(mut row: &[u8], line: &mut Vec<u8>) -> Option<()> {
    for column in 0..row.try_get_u16().ok()? {
        if column > 0 {
            line.push(b'\t');
        }
        match usize::try_from(row.try_get_i32().ok()?) {
            Ok(bytes) => put_value(row.split_off(..bytes)?, line),
            Err(_null) => line.extend(b"\\N"),
        }
    }
    line.push(b'\n');
    Some(())
}

fn put_value(value: &[u8], line: &mut Vec<u8>) {
    // Without an early exit, the compiler checks many bytes at once.
    if !value.iter().fold(false, |found, byte| found | (*byte == b'\\') | (*byte <= b'\r')) {
        return line.extend(value);
    }
    for byte in value {
        match byte {
            b'\\' => line.extend(b"\\\\"),
            b'\t' => line.extend(b"\\t"),
            b'\n' => line.extend(b"\\n"),
            b'\r' => line.extend(b"\\r"),
            other => line.push(*other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROW: &[u8] = b"\0\x04\0\0\0\x017\xff\xff\xff\xff\0\0\0\0\0\0\0\x05\\.\t\r\n";

    #[test]
    fn a_row_becomes_one_line() {
        let mut line = Vec::new();
        assert_eq!(put_line(ROW, &mut line), Some(()));
        assert_eq!(line, b"7\t\\N\t\t\\\\.\\t\\r\\n\n");
        assert!((0..ROW.len()).all(|end| put_line(&ROW[..end], &mut Vec::new()).is_none()));
    }
}
