//! The answer to a query of the gateway's own.

use bytes::Bytes;
use quorate_core::Lsn;
use quorate_wire::backend::Fields;

use super::Gone;

#[derive(Debug, Default)]
pub(crate) struct Answer {
    /// Bodies of DataRow messages.
    pub(crate) rows: Vec<Bytes>,
    /// The body of an ErrorResponse.
    pub(crate) error: Option<Bytes>,
}

impl Answer {
    /// A column of a row: `None` when it is null or not there.
    pub(crate) fn column(&self, row: usize, column: usize) -> Option<&[u8]> {
        let mut body: &[u8] = self.rows.get(row)?.get(2..)?;
        for i in 0.. {
            let (len, rest) = body.split_first_chunk::<4>()?;
            let len = i32::from_be_bytes(*len);
            let value = usize::try_from(len).ok();
            if i == column {
                return rest.get(..value?);
            }
            body = rest.get(value.unwrap_or(0)..)?;
        }
        None
    }

    pub(crate) fn number<T: std::str::FromStr>(&self, row: usize, column: usize) -> Option<T> {
        str::from_utf8(self.column(row, column)?).ok()?.parse().ok()
    }

    /// A column of the first row, as a WAL position.
    pub(crate) fn lsn(&self, column: usize) -> Option<Lsn> {
        self.number(0, column)
    }

    /// Whether it was cancelled, or ran into a timeout.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.has_code("57014")
    }

    /// Whether `lock_timeout` has ended it.
    pub(crate) fn is_locked_out(&self) -> bool {
        self.has_code("55P03")
    }

    /// Whether it failed with this SQLSTATE.
    pub(crate) fn has_code(&self, code: &str) -> bool {
        let fields = self.error.as_ref().and_then(|body| Fields::parse(body).ok());
        fields.is_some_and(|fields| fields.code() == code)
    }

    /// The error as a sentence.
    pub(crate) fn failed(&self) -> Option<String> {
        self.error.clone().map(|body| Gone::Refused(body).sentence())
    }
}
