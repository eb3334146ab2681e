//! Lists all replication slots of a server, and drops one together with its reader's connection.

use quorate_core::Lsn;
use quorate_core::slots::{Kept, Kind, Slot, anchor};
use tokio_postgres::SimpleQueryRow;

use super::{Admin, literal};
use crate::base::Error;
use crate::base::limits::CONSUMER_END_MILLISECONDS;

/// A server's slots, and the end of its WAL at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slots {
    /// On a writer the end of the WAL on its disk, on a standby the end of replay.
    pub end: Lsn,
    /// By name.
    pub slots: Vec<Slot>,
}

/// The result of dropping a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The slot was dropped.
    Dropped,
    /// There is none of that name.
    NotThere,
}

/// The query for a major version. Constants replace columns that the version lacks.
pub(crate) fn query(major: u32) -> String {
    let (invalid, carried) = match major {
        17.. => ("s.invalidation_reason", "s.failover, s.synced"),
        16 => ("CASE WHEN s.conflicting THEN 'conflict with recovery' END", "false, false"),
        _ => ("NULL", "false, false"),
    };
    // Every row has the end of the WAL. Without slots there is still one row.
    format!(
        "SELECT e.at, s.slot_name, s.slot_type, s.plugin, s.database, s.active_pid, s.restart_lsn, \
         s.confirmed_flush_lsn, s.wal_status, s.temporary, {invalid}, {carried}, s.two_phase \
         FROM (SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
         ELSE pg_current_wal_flush_lsn() END AS at OFFSET 0) AS e \
         LEFT JOIN pg_replication_slots AS s ON true ORDER BY s.slot_name"
    )
}

/// Parses the answer to the query.
pub(crate) fn parse_all(rows: &[SimpleQueryRow]) -> Result<Slots, Error> {
    let mut found = Slots { end: Lsn::default(), slots: Vec::new() };
    for row in rows {
        let columns: Vec<Option<&str>> = (0..row.len()).map(|i| row.get(i)).collect();
        let (end, slot) = parse(&columns)?;
        found.end = found.end.max(end.unwrap_or_default());
        found.slots.extend(slot);
    }
    Ok(found)
}

/// Parses a row of the query.
fn parse(row: &[Option<&str>]) -> Result<(Option<Lsn>, Option<Slot>), Error> {
    let text = |i: usize| row.get(i).copied().flatten();
    let unreadable = |what, value: &str| Error::Unreadable { what, value: value.to_owned() };
    let lsn = |i: usize| {
        let what = "a slot's position";
        text(i).map(|t| t.parse::<Lsn>().map_err(|_| unreadable(what, t))).transpose()
    };
    let end = lsn(0)?;
    let Some(name) = text(1) else { return Ok((end, None)) };
    let is_true = |i: usize| text(i) == Some("t");
    let kind = match text(2) {
        Some("physical") => Kind::Physical,
        Some("logical") => Kind::Logical,
        other => return Err(unreadable("a slot's type", other.unwrap_or("null"))),
    };
    let pid = text(5).map(|t| t.parse().map_err(|_| unreadable("a process ID", t))).transpose()?;
    let kept = match text(8) {
        None => Kept::Nothing,
        Some("reserved" | "extended") => Kept::Held,
        Some("unreserved") => Kept::Unreserved,
        Some("lost") => Kept::Lost,
        Some(other) => return Err(unreadable("whether a slot's WAL still exists", other)),
    };
    let slot = Slot {
        name: name.to_owned(),
        kind,
        plugin: text(3).map(str::to_owned),
        database: text(4).map(str::to_owned),
        active_pid: pid,
        restart: lsn(6)?,
        confirmed: lsn(7)?,
        kept,
        invalid: text(10).map(str::to_owned),
        temporary: is_true(9),
        failover: is_true(11),
        synced: is_true(12),
        two_phase: is_true(13),
    };
    Ok((end, Some(slot)))
}

impl Admin {
    /// Lists the slots of the server, without the anchor and its helpers.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn all_slots(&self) -> Result<Slots, Error> {
        let sql = query(self.options.install.major());
        let rows = self.questions.ask("list its slots", &sql).await?.rows;
        let mut found = parse_all(&rows)?;
        found.slots.retain(|slot| !anchor::is_own(&slot.name));
        Ok(found)
    }

    /// Disconnects the reader of a slot, and drops the slot. The caller must have made sure that
    /// the reader does not return.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (when the reader returned before the drop).
    pub async fn end_slot(&self, name: &str) -> Result<Ended, Error> {
        self.end_slot_before(name, None).await
    }

    /// The same, but spares a slot that begins at `resumes` or later: its owner has created it again.
    ///
    /// # Errors
    /// As [`Self::end_slot`].
    pub async fn end_slot_before(&self, name: &str, resumes: Option<Lsn>) -> Result<Ended, Error> {
        let is_old = resumes.map(|at| format!(" AND (s.restart_lsn >= '{at}') IS NOT TRUE"));
        let name = literal(name) + &is_old.unwrap_or_default();
        // Only a superuser can end a superuser's backend. A backend that waits for a standby is
        // spared: ending it would report a commit that is not safe.
        let superuser = self.superuser().await;
        let reader = format!(
            "SELECT pg_terminate_backend(s.active_pid, {CONSUMER_END_MILLISECONDS}) \
             FROM pg_replication_slots AS s WHERE s.slot_name = {name} \
             AND s.active_pid IS NOT NULL AND NOT EXISTS (SELECT FROM pg_stat_activity AS a \
             WHERE a.pid = s.active_pid AND a.wait_event = 'SyncRep')"
        );
        superuser.ask("terminate a slot's consumer", &reader).await?;
        let sql = format!(
            "SELECT pg_drop_replication_slot(s.slot_name) FROM pg_replication_slots AS s \
             WHERE s.slot_name = {name}"
        );
        let rows = self.slow.ask("drop a slot", &sql).await?.rows;
        Ok(if rows.is_empty() { Ended::NotThere } else { Ended::Dropped })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_every_version_are_read() {
        let row = [
            Some("0/217EDE8"),
            Some("cdc"),
            Some("logical"),
            Some("test_decoding"),
            Some("shop"),
            Some("42"),
            Some("0/D20D88"),
            Some("0/D20DC0"),
            Some("extended"),
            Some("f"),
            None,
            Some("t"),
            Some("f"),
            Some("t"),
        ];
        let (end, slot) = parse(&row).unwrap();
        let slot = slot.unwrap();
        assert_eq!(end, Some(Lsn(0x217_EDE8)));
        assert_eq!((slot.kind, slot.kept, slot.active_pid), (Kind::Logical, Kept::Held, Some(42)));
        assert_eq!(slot.reached(), Some(Lsn(0xD2_0DC0)));
        assert!(
            slot.two_phase
                && slot.failover
                && !slot.synced
                && !slot.temporary
                && slot.invalid.is_none()
        );
        let mut lost = row;
        (lost[2], lost[5], lost[6], lost[7]) = (Some("physical"), None, None, None);
        (lost[8], lost[10]) = (Some("lost"), Some("wal_removed"));
        let slot = parse(&lost).unwrap().1.unwrap();
        assert_eq!((slot.kind, slot.kept), (Kind::Physical, Kept::Lost));
        assert_eq!((slot.reached(), slot.invalid.as_deref()), (None, Some("wal_removed")));
        let none = [Some("0/1"), None, None, None, None, None, None, None, None, None, None];
        assert_eq!(parse(&none).unwrap(), (Some(Lsn(1)), None), "a server without slots");
        assert_eq!(parse(&[None; 14]).unwrap(), (None, None), "that has replayed nothing yet");
        let mut odd = row;
        odd[8] = Some("misplaced");
        assert!(parse(&odd).is_err());
    }

    #[test]
    fn older_versions_are_not_asked_for_what_they_lack() {
        assert!(!query(15).contains("conflicting") && !query(15).contains("synced"));
        assert!(query(16).contains("conflicting") && !query(16).contains("synced"));
        assert!(query(17).contains("invalidation_reason") && query(18).contains("s.synced"));
    }
}
