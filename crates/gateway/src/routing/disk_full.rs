//! Stops writes while a WAL disk that commits need is almost full, before the server there would
//! stop.
//!
//! New transactions are made read-only, so PostgreSQL decides what is a write. In transactions that
//! began earlier, the gateway rejects statements that surely write. Reads, settings and the ends of
//! transactions continue. A session can write nevertheless, to make room: see
//! [`crate::read_options::WRITES_WHEN_FULL`].

use bytes::Bytes;
use quorate_wire::backend::Report;
use quorate_wire::sql::{CopyKind, Script, Verb, Why};

use crate::client::Client;
use crate::pool::server::{Part, Server};
use crate::worker::thread::Worker;

/// Whether a new transaction on this server must be read-only.
pub(crate) fn stops(worker: &Worker, client: &Client, server: &Server) -> bool {
    worker.is_full()
        && matches!(server.part, Part::Writer(_))
        && client.options.only_reads.is_none()
        && !client.options.reads.when_full
}

/// The error that replaces PostgreSQL's for a rejected write.
pub(crate) fn refusal(worker: &Worker, forced: bool) -> Option<Bytes> {
    if !forced {
        return None;
    }
    report(worker).map(|report| report.encode().freeze())
}

/// Why writes are rejected. `None` when there is room again.
pub(crate) fn report(worker: &Worker) -> Option<Report> {
    let view = worker.view();
    let facts = view.full.as_deref()?;
    Some(
        Report::error("53100", "writes have stopped: a disk is almost full")
            .detail(facts.to_owned())
            .hint(
                "Reads continue. SET quorate.allow_writes_when_full = on, then DROP or TRUNCATE \
                 to free space. Run quorate slots to see which slots keep WAL.",
            ),
    )
}

/// Whether a statement surely writes. Ends of transactions and `DROP` do not count.
pub(crate) fn grows(script: &Script) -> bool {
    script.statements == 1
        && match script.first {
            Verb::Insert | Verb::Update | Verb::Delete | Verb::Merge => true,
            Verb::Copy(kind) => kind == CopyKind::FromStdin,
            Verb::With => script.because == Why::DataModifyingCte,
            Verb::Select => script.because == Why::SelectInto,
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use quorate_wire::sql::{Options, classify};

    use super::*;
    use crate::read_options::flag;

    #[test]
    fn only_sure_writes_are_stopped() {
        let grows = |sql: &str| grows(&classify(sql.as_bytes(), &Options::default()));
        for sql in [
            "INSERT INTO t VALUES (1)",
            "UPDATE t SET x = 1",
            "DELETE FROM t",
            "COPY t FROM STDIN",
            "WITH a AS (INSERT INTO t VALUES (1) RETURNING x) SELECT * FROM a",
            "SELECT x INTO u FROM t",
        ] {
            assert!(grows(sql), "{sql}");
        }
        for sql in [
            "SELECT x FROM t",
            "COMMIT",
            "ROLLBACK",
            "DROP TABLE t",
            "TRUNCATE t",
            "SET work_mem = 1",
            "COPY t TO STDOUT",
            "SELECT pg_advisory_lock(1)",
            "BEGIN",
        ] {
            assert!(!grows(sql), "{sql}");
        }
        assert_eq!(
            ["ON", "off", "1", "maybe"].map(flag),
            [Some(true), Some(false), Some(true), None]
        );
    }
}
