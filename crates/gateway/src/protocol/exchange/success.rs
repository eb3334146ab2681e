//! Looks ahead in a server's bytes for a message that a client could take for a commit.

use quorate_wire::backend::{ERROR, READY};
use quorate_wire::frame::{HEADER, body_len};

use super::{Exchange, ROLLED_BACK};

impl Exchange {
    /// Whether the server's next bytes report more than rows, a failure or a rollback. A command tag
    /// does not if it is known to precede its commit.
    pub(crate) fn reports_success(&self, input: &[u8], mut precedes_commit: bool) -> bool {
        let mut rest = input.get(self.left..).unwrap_or_default();
        let mut undone = self.undone;
        while let Some(header) = rest.first_chunk::<HEADER>() {
            let Ok(len) = body_len(header) else { return true };
            match header[0] {
                ERROR => undone = true,
                b'C' if rest[HEADER..].starts_with(ROLLED_BACK) => undone = true,
                b'C' if !precedes_commit => return true,
                READY if !std::mem::take(&mut undone) => return true,
                READY => precedes_commit = false,
                _ => {}
            }
            rest = rest.get(HEADER + len..).unwrap_or_default();
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_wire::frame::put;

    use super::*;

    fn bytes(messages: &[(u8, &[u8])]) -> BytesMut {
        let mut out = BytesMut::new();
        for (tag, body) in messages {
            put(&mut out, *tag, |out| out.extend_from_slice(body));
        }
        out
    }

    #[test]
    fn failures_and_rollbacks_are_no_success() {
        let (error, ready) = ((b'E', &b"SERROR\0\0"[..]), (b'Z', &b"I"[..]));
        let (rolled_back, done) = ((b'C', ROLLED_BACK), (b'C', &b"INSERT 0 1\0"[..]));
        for (answer, undone, is_success) in [
            (&[error, ready][..], false, false),
            (&[rolled_back, ready], false, false),
            (&[(b'1', b""), (b'2', b""), error], false, false),
            (&[ready], true, false),
            (&[ready], false, true),
            (&[done], false, true),
            (&[error, ready, done], false, true),
            (&[rolled_back, ready, ready], false, true),
        ] {
            let exchange = Exchange { undone, ..Exchange::default() };
            assert_eq!(exchange.reports_success(&bytes(answer), false), is_success, "{answer:?}");
        }
    }

    #[test]
    fn the_rest_of_a_row_is_not_taken_for_a_message() {
        let rest = b"E\0\0\x10\0";
        let exchange = Exchange { left: rest.len(), ..Exchange::default() };
        assert!(!exchange.reports_success(rest, false));
        assert!(
            exchange.reports_success(&[rest, &bytes(&[(b'C', b"SELECT 1\0")])[..]].concat(), false)
        );
    }

    #[test]
    fn a_tag_ahead_of_its_commit_is_no_success_yet() {
        let (done, ready) = ((b'C', &b"INSERT 0 1\0"[..]), (b'Z', &b"I"[..]));
        assert!(!Exchange::default().reports_success(&bytes(&[done]), true));
        assert!(Exchange::default().reports_success(&bytes(&[done, ready]), true));
        let behind_a_failure = bytes(&[(b'E', b"SERROR\0\0"), ready, done]);
        assert!(Exchange::default().reports_success(&behind_a_failure, true));
    }
}
