//! Finds in the log file why a server has ended.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use crate::limits::MISSED_TAIL_BYTES;
use crate::{ServerOptions, conf};

/// A place in the server's log file.
#[derive(Debug, Clone, Copy)]
pub struct LogMark(u64);

impl LogMark {
    /// The present end.
    pub fn now(options: &ServerOptions) -> Self {
        Self(options.log_file.metadata().map_or(0, |it| it.len()))
    }

    /// Whether the content of a WAL record has ended the server since.
    pub fn blames_record(self, options: &ServerOptions) -> bool {
        tail(&options.log_file, self.0, MISSED_TAIL_BYTES).lines().any(blames_record)
    }
}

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

/// Whether replay failed on the content of a WAL record, by an internal error or a wild pointer. A full
/// disk, a lack of memory, a damaged page and a kill all have other lines.
fn blames_record(line: &str) -> bool {
    // PostgreSQL indents the further lines of a message, so a client cannot forge this one.
    let prefix = line.split_once(" [").filter(|_| line.starts_with(|c: char| c.is_ascii_digit()));
    let Some((time_and_code, _)) = prefix else { return false };
    let is_crash = line.contains(" startup process (PID ") && line.contains(" by signal 11:");
    conf::is_of(line, "startup ") && time_and_code.ends_with(" XX000")
        || conf::is_of(line, "postmaster ") && is_crash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_of_the_host_is_not_blamed_on_a_record() {
        let blames = |rest: &str| blames_record(&format!("2027-01-03 06:49:58.1 UTC {rest}"));
        let ended = "00000 [5] postmaster LOG:  startup process (PID 7) was terminated by signal";
        assert!(blames("XX000 [7] startup PANIK:  invalid max offset number"));
        assert!(blames(&format!("{ended} 11: Segmentation fault")));
        assert!(!blames(&format!("{ended} 9: Killed")));
        assert!(!blames("53100 [7] startup FATAL:  could not extend file"));
        assert!(!blames("XX001 [7] startup FATAL:  invalid page in block 3"));
        assert!(!blames("XX000 [9] client backend u@d XX000 [7] startup ERROR:  x"));
        assert!(!blames_record("\t2027-01-03 06:49:58.1 UTC XX000 [7] startup PANIC:  x"));
    }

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
