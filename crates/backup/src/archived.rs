//! WAL as the archive has it.

use quorate_core::Lsn;
use quorate_core::backup::{Object, Segment};

use crate::codec::Unpacker;
use crate::limits::CHUNK;
use crate::pair::with_fallback;
use crate::pg_wal::address;
use crate::{Error, Store, StoreError};

/// The segment that an object has bytes of.
pub(crate) fn segment_of(object: &Object) -> Option<Segment> {
    match object {
        Object::Whole(segment) | Object::Piece { segment, .. } => Some(*segment),
        _ => None,
    }
}

/// The position of an object's first byte of WAL.
pub(crate) fn begin(object: &Object, segment_bytes: u64) -> Lsn {
    let offset = if let Object::Piece { from, .. } = object { u64::from(*from) } else { 0 };
    Lsn(segment_of(object).map_or(0, |segment| segment.begin(segment_bytes).0) + offset)
}

/// Reads the objects of a segment that were listed some time ago. If the pieces have been removed
/// since, reads the whole segment that replaced them.
pub(crate) fn read_listed<T>(
    store: &dyn Store,
    objects: &[Object],
    mut read: impl FnMut(&[Object]) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut read = |objects: &[Object]| with_fallback(store, || read(objects));
    match (read(objects), objects.first()) {
        (Err(Error::Store(StoreError::NotFound { .. })), Some(Object::Piece { segment, .. })) => {
            read(&[Object::Whole(*segment)])
        }
        (result, _) => result,
    }
}

/// Gives the bytes of an object of WAL to `take`, and returns how many there were.
///
/// # Errors
/// [`Error::Damaged`] when the object's content does not match its name.
pub(crate) fn read(
    store: &dyn Store,
    object: &Object,
    segment_bytes: u64,
    mut take: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<u64, Error> {
    let (segment, from, to) = match object {
        Object::Piece { segment, from, to } => (segment, u64::from(*from), u64::from(*to)),
        Object::Whole(segment) => (segment, 0, segment_bytes),
        _ => return Ok(0),
    };
    let mut content = Unpacker::new(store, &object.name(segment_bytes))?;
    let mut buf = vec![0; CHUNK];
    let mut at = from;
    loop {
        let n = content.fill(&mut buf)?;
        if n == 0 {
            break;
        }
        let begins = address(&buf[..n]) == Some(segment.begin(segment_bytes));
        if at == 0 && n >= 16 && !begins {
            return Err(content.damaged("the WAL does not match the file name"));
        }
        at += n as u64;
        if at > to {
            break;
        }
        take(&buf[..n])?;
    }
    if at != to {
        let (has, wants) = (at - from, to - from);
        return Err(content.damaged(format!("expected {wants} bytes, found {has} or more")));
    }
    Ok(to - from)
}
