//! Compares the result columns of statements.

use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_wire::frame::take_cstr;

/// Hashes the columns of a RowDescription by name and type, as PostgreSQL compares them.
pub(crate) fn mark(mut body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    // The number of columns.
    body = body.get(2..).unwrap_or_default();
    while let Ok(name) = take_cstr(&mut body, "a column") {
        // Table OID, column number, type OID, type length, type modifier, format.
        let Some((rest, behind)) = body.split_first_chunk::<18>() else { break };
        (name, &rest[6..10], &rest[12..16]).hash(&mut hasher);
        body = behind;
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};

    use super::*;

    fn columns(of: &[(&str, u32, u16)]) -> BytesMut {
        let mut out = BytesMut::new();
        out.put_u16(of.len() as u16);
        for (name, of_type, format) in of {
            out.put_slice(name.as_bytes());
            out.put_slice(b"\0\0\0\x40\0\0\x01");
            out.put_u32(*of_type);
            out.put_slice(b"\0\x04\xff\xff\xff\xff");
            out.put_u16(*format);
        }
        out
    }

    #[test]
    fn columns_match_by_name_and_type() {
        let of = |columns_of: &[(&str, u32, u16)]| mark(&columns(columns_of));
        let one = of(&[("a", 23, 0), ("b", 25, 0)]);
        assert_eq!(one, of(&[("a", 23, 1), ("b", 25, 0)]), "formats do not count");
        for other in [
            of(&[("a", 20, 0), ("b", 25, 0)]),
            of(&[("a", 23, 0), ("c", 25, 0)]),
            of(&[("b", 25, 0), ("a", 23, 0)]),
            of(&[("a", 23, 0)]),
            mark(b""),
        ] {
            assert_ne!(one, other);
        }
    }
}
