//! The error for a write of a read-only client, and its hints.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_wire::backend::{ERROR, Fields};
use quorate_wire::frame::put;

/// SQLSTATE of a write where nothing may be written.
pub(crate) const CODE: [u8; 5] = *b"25006";

/// The hint about writes for clients of the read-only port.
pub(crate) fn of_port(writes_at: &str) -> Arc<str> {
    format!("This port is read-only. Send writes to {writes_at}.").into()
}

/// The hint about writes for roles that this rule of `gateway.pools` makes read-only.
pub(crate) fn of_rule(at: usize) -> Arc<str> {
    format!("The pool rule gateway.pools[{at}] makes this role read-only (only_reads).").into()
}

/// Adds the hint about writes to PostgreSQL's rejection of a write, unless it has a hint.
pub(crate) fn hinted(
    code: [u8; 5],
    body: Option<&[u8]>,
    only_reads: Option<&str>,
) -> Option<Bytes> {
    let (body, only_reads) = (body?, only_reads.filter(|_| code == CODE)?);
    let given = Fields::parse(body).ok()?.get(b'H').is_some();
    let fields = body.strip_suffix(b"\0").filter(|_| !given)?;
    let mut message = BytesMut::new();
    put(&mut message, ERROR, |out| {
        out.put_slice(fields);
        out.put_u8(b'H');
        out.put_slice(only_reads.as_bytes());
        out.put_slice(b"\0\0");
    });
    Some(message.freeze())
}
