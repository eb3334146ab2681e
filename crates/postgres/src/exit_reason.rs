//! Finds in the log file why a server has ended.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use crate::conf;

/// The last bytes that this run wrote to the log file; empty when it cannot be read.
pub(crate) fn tail(log: &Path, from: u64, bytes: u64) -> String {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = File::open(log)?;
        let end = file.metadata()?.len();
        // The file is shorter after a rotation.
        let from = if from > end { 0 } else { from };
        file.seek(SeekFrom::Start(from.max(end.saturating_sub(bytes))))?;
        let mut found = Vec::new();
        file.take(bytes).read_to_end(&mut found)?;
        Ok(found)
    };
    String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
}

/// The part of a log line from its severity on, if it explains why the server ended. Only a fatal
/// error of the server's own processes ends it, or any panic. Clients and walreceivers have fatal
/// errors, too.
pub(crate) fn reason(line: &str) -> Option<&str> {
    if let Some(at) = line.find("PANIC:") {
        return Some(&line[at..]);
    }
    let at = line.find("FATAL:")?;
    let head = &line[..at];
    // Before the configuration is read a line has no prefix.
    let ours = !head.contains("] ") || conf::ENDS_SERVER.iter().any(|kind| conf::is_of(head, kind));
    ours.then(|| &line[at..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_error_is_no_reason_for_an_exit() {
        let line = |kind: &str| format!("2026-11-21 03:49:58.1 UTC [7] {kind} FATAL:  because");
        assert_eq!(reason(&line("startup")), Some("FATAL:  because"));
        assert_eq!(reason("FATAL:  could not load"), Some("FATAL:  could not load"));
        assert_eq!(reason(&line("client backend u@d psql")), None);
        assert_eq!(reason(&line("client backend u@d psql ERROR:  no \"] startup \"")), None);
        assert_eq!(reason(&line("walreceiver")), None);
        assert_eq!(reason("x [7] checkpointer PANIC:  disk"), Some("PANIC:  disk"));
    }
}
