//! The cause of a standby's lag, and the evidence for it.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::human_readable::seconds;
use crate::status::{OpenTransaction, Replay, StandbyLink};
use crate::{Lsn, NodeId};

/// The cause of a standby's lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "CauseKind")]
pub enum Kind {
    /// The standby gets no WAL.
    Detached,
    /// WAL arrives late: the network is slow, or the writer's disk, from which old WAL is read.
    Network,
    /// WAL has arrived, but is not on the standby's disk.
    Disk,
    /// Replay is delayed on purpose (`recovery_min_apply_delay`).
    Delay,
    /// Replay was paused.
    Paused,
    /// Replay waits for a query that needs rows which replay would remove.
    Query,
    /// Replay waits for a lock of a session on the standby.
    Lock,
    /// Replay waits for reads or writes of data files.
    Io,
    /// Replay is busy with the writes of one long transaction.
    Transaction,
    /// Replay is busy: one process cannot replay so much WAL in time.
    Replay,
}

/// The cause of a standby's lag, and the evidence.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    /// The kind of cause.
    pub kind: Kind,
    /// The evidence, and what to do, as one sentence.
    pub evidence: String,
}

/// A smaller lag needs no explanation.
const EXPLAINED_FROM: Duration = Duration::from_millis(500);
/// A stage is the cause if at least one part in this many of the missing WAL waits there.
const CAUSE_SHARE: u64 = 2;
/// Transactions open for less time are normal.
const LONG_WRITING: Duration = Duration::from_secs(10);

/// Finds the cause of `node`'s lag.
///
/// `end` is the end of the writer's WAL, and `link` has the positions that the standby reported to
/// the writer (`None`: it is not connected). `writing` is the oldest writing transaction on the
/// writer.
pub fn cause(
    node: NodeId,
    end: Lsn,
    late: Duration,
    link: Option<&StandbyLink>,
    replay: Option<&Replay>,
    writing: Option<OpenTransaction>,
) -> Option<Cause> {
    if late < EXPLAINED_FROM {
        return None;
    }
    let of = |kind, evidence: String| Some(Cause { kind, evidence });
    let Some(link) = link else {
        return of(Kind::Detached, format!("no WAL reaches {node}: see why in `quorate status`"));
    };
    let behind = end.bytes_since(link.applied).max(1);
    let unsent = end.bytes_since(link.written);
    if unsent >= behind / CAUSE_SHARE {
        return of(
            Kind::Network,
            format!(
                "{} of the missing {} have not reached the standby. Check the network, and the \
                 writer's disk, which supplies old WAL",
                crate::human_readable::bytes(unsent),
                crate::human_readable::bytes(behind)
            ),
        );
    }
    let unflushed = link.written.bytes_since(link.flushed);
    if unflushed >= behind / CAUSE_SHARE {
        return of(
            Kind::Disk,
            format!(
                "{unflushed} bytes have reached the standby, but not its disk: check that disk"
            ),
        );
    }
    let wait = replay.and_then(|r| r.wait.as_deref()).unwrap_or_default();
    let query = replay.and_then(|r| Some((r.oldest_pid?, r.oldest_ms?)));
    let query = query.map_or(String::new(), |(pid, ms)| {
        let ms = seconds(Duration::from_millis(ms));
        format!(". Process {pid} on the standby has the oldest transaction, open for {ms}")
    });
    match wait.split_once(':').unwrap_or((wait, "")) {
        (_, "RecoveryApplyDelay") => {
            of(Kind::Delay, "the standby delays replay on purpose (delay_ms)".to_owned())
        }
        (_, "RecoveryPause") => of(
            Kind::Paused,
            "replay is paused on the standby: run pg_wal_replay_resume() there".to_owned(),
        ),
        (_, event) if event.starts_with("RecoveryConflict") => {
            of(Kind::Query, format!("replay waits for a statement ({event}){query}"))
        }
        // PostgreSQL 19 has renamed this event.
        ("BufferPin", event) | ("Buffer", event @ "BufferCleanup") => of(
            Kind::Query,
            format!("replay waits for a buffer that a statement has pinned ({event}){query}"),
        ),
        ("Lock", event) => of(
            Kind::Lock,
            match replay.and_then(|r| r.holder) {
                Some(OpenTransaction { pid, ms }) => format!(
                    "replay waits for a lock ({event}) held by process {pid}, whose transaction \
                     has been open for {}. Terminate the process with pg_terminate_backend({pid}) \
                     on the standby",
                    seconds(Duration::from_millis(ms))
                ),
                None => {
                    format!("replay waits for a lock ({event}) held by a session on the standby")
                }
            },
        ),
        ("IO", event) => {
            of(Kind::Io, format!("replay waits for its disk ({event}), which does not keep up"))
        }
        (_, _) => Some(busy(link, late, &query, writing)),
    }
}

/// The cause if replay waits for nothing. A long transaction is the cause only if it began before
/// the WAL that is replayed now was written.
fn busy(
    link: &StandbyLink,
    late: Duration,
    query: &str,
    writing: Option<OpenTransaction>,
) -> Cause {
    let bytes = link.flushed.bytes_since(link.applied);
    let long = writing.map(|w| (w.pid, Duration::from_millis(w.ms)));
    let (kind, why) = match long.filter(|(_, open)| *open >= LONG_WRITING.max(late)) {
        Some((pid, open)) => (
            Kind::Transaction,
            format!(
                "Process {pid} on the writer writes in a transaction that has been open for {}. \
                 Use smaller transactions with pauses, so that standbys keep up",
                seconds(open)
            ),
        ),
        None => {
            (Kind::Replay, format!("A single process replays the writes of all sessions{query}"))
        }
    };
    let evidence =
        format!("{bytes} bytes are flushed but not replayed, although replay is running. {why}");
    Cause { kind, evidence }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(written: u64, flushed: u64, applied: u64) -> StandbyLink {
        let (written, flushed, applied) = (Lsn(written), Lsn(flushed), Lsn(applied));
        StandbyLink { written, flushed, applied }
    }

    /// The cause for a node on which a transaction has been open for 45 s.
    fn found(
        link: Option<StandbyLink>,
        late: u64,
        wait: &str,
        holder: Option<OpenTransaction>,
        writing: Option<OpenTransaction>,
    ) -> Option<Cause> {
        let node = NodeId::new("n2").unwrap();
        let replay = Replay {
            wait: Some(wait.to_owned()).filter(|w| !w.is_empty()),
            oldest_ms: Some(45_000),
            oldest_pid: Some(7),
            holder,
        };
        let late = Duration::from_secs(late);
        cause(node, Lsn(1000), late, link.as_ref(), Some(&replay), writing)
    }

    fn kind(link: Option<StandbyLink>, wait: &str) -> Option<Kind> {
        found(link, 2, wait, None, None).map(|c| c.kind)
    }

    #[test]
    fn the_first_stage_where_most_wal_waits_is_the_cause() {
        assert_eq!(kind(None, ""), Some(Kind::Detached));
        assert_eq!(kind(Some(link(100, 100, 90)), ""), Some(Kind::Network));
        assert_eq!(kind(Some(link(990, 100, 90)), ""), Some(Kind::Disk));
        assert_eq!(kind(Some(link(990, 990, 90)), ""), Some(Kind::Replay));
    }

    #[test]
    fn the_wait_event_of_replay_is_named() {
        let late = Some(link(1000, 1000, 10));
        for (wait, expected) in [
            ("Timeout:RecoveryApplyDelay", Kind::Delay),
            ("IPC:RecoveryPause", Kind::Paused),
            ("IPC:RecoveryConflictSnapshot", Kind::Query),
            ("BufferPin:BufferPin", Kind::Query),
            ("Buffer:BufferCleanup", Kind::Query),
            ("Lock:relation", Kind::Lock),
            ("IO:DataFileRead", Kind::Io),
        ] {
            assert_eq!(kind(late, wait), Some(expected), "{wait}");
        }
        assert_eq!(
            found(late, 2, "IPC:RecoveryConflictSnapshot", None, None).unwrap().evidence,
            "replay waits for a statement (RecoveryConflictSnapshot). Process 7 on the standby has \
             the oldest transaction, open for 45 s"
        );
    }

    #[test]
    fn a_pinned_buffer_is_a_conflict_under_each_of_its_names() {
        for (wait, is_conflict) in [
            ("BufferPin:BufferPin", true),
            ("Buffer:BufferCleanup", true),
            ("Buffer:BufferExclusive", false),
        ] {
            let replay = Replay { wait: Some(wait.to_owned()), ..Replay::default() };
            assert_eq!(replay.is_in_conflict(), is_conflict, "{wait}");
        }
    }

    #[test]
    fn the_holder_of_the_lock_is_named_instead_of_the_oldest_transaction() {
        let late = Some(link(1000, 1000, 10));
        let holder = OpenTransaction { pid: 812, ms: 30_000 };
        assert_eq!(
            found(late, 2, "Lock:relation", Some(holder), None).unwrap().evidence,
            "replay waits for a lock (relation) held by process 812, whose transaction has been \
             open for 30 s. Terminate the process with pg_terminate_backend(812) on the standby"
        );
        assert_eq!(
            found(late, 2, "Lock:relation", None, None).unwrap().evidence,
            "replay waits for a lock (relation) held by a session on the standby"
        );
    }

    #[test]
    fn a_long_writing_transaction_is_the_cause_if_replay_is_busy() {
        let behind = Some(link(1000, 1000, 10));
        let found = |late, wait, ms| {
            let writing = Some(OpenTransaction { pid: 812, ms });
            found(behind, late, wait, None, writing).unwrap()
        };
        let long = found(2, "", 95_000);
        assert_eq!(long.kind, Kind::Transaction);
        assert_eq!(
            long.evidence,
            "990 bytes are flushed but not replayed, although replay is running. Process 812 \
             on the writer writes in a transaction that has been open for 95 s. Use smaller \
             transactions with pauses, so that standbys keep up"
        );
        assert_eq!(found(2, "", 9_999).kind, Kind::Replay, "a normal transaction");
        assert_eq!(found(120, "", 95_000).kind, Kind::Replay, "it began after the replayed WAL");
        assert_eq!(found(2, "IO:DataFileRead", 95_000).kind, Kind::Io);
    }

    #[test]
    fn a_small_lag_needs_no_cause() {
        let node = NodeId::new("n2").unwrap();
        assert_eq!(cause(node, Lsn(1000), Duration::from_millis(499), None, None, None), None);
    }
}
