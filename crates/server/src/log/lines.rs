//! Writes each log record as one line. Records contain names that clients choose, and a line break
//! in a name could otherwise fake a record.

use std::io::{self, Write};

use quorate_core::visible;

/// The caller must write each record with a single call.
pub(super) struct Lines<W>(pub(super) W);

impl<W: Write> Write for Lines<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(record);
        let line = visible::line(text.strip_suffix('\n').unwrap_or(&text)) + "\n";
        self.0.write_all(line.as_bytes())?;
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_break_in_a_name_fakes_no_record() {
        let mut out = Vec::new();
        let mut lines = Lines(&mut out);
        lines.write_all(b"INFO a slow transaction user=app\n").unwrap();
        lines.write_all(b"INFO a slow transaction user=x\n2026 WARN promised\r\x1b[A\n").unwrap();
        let expected = "INFO a slow transaction user=app\n\
                        INFO a slow transaction user=x\\n2026 WARN promised\\r\\u001b[A\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
