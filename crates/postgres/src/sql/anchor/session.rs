//! The statements about the anchor, on the local server or on the writer's.
//!
//! The record is a field of [Quorate's own row](own_row). A new table would be part of each publication
//! `FOR ALL TABLES`, and would stop its subscribers.

use std::path::Path;

use quorate_core::slots::anchor::{ANCHOR, Files, Record};
use quorate_core::slots::{Origin, Slot};
use quorate_core::{Lsn, TimelineId};
use quorate_wal::SlotState;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};

use super::state_file::{snapshot_name, state_path};
use crate::base::Error;
use crate::base::limits::CONSUMER_END_MILLISECONDS;
use crate::sql::{Admin, Remote, consumers, field, has_rights, is_true, literal, need, own_row};
use crate::wal::timelines;

/// Other sessions queue behind one that waits for a lock on the table.
const LOCK_WAIT_MS: u32 = 200;
/// Bytes of a file that one query reads.
const FILE_CHUNK: usize = 32 << 20;

const FACTS: &str = "
    SELECT (pg_control_system()).system_identifier, current_setting('server_version_num'),
        CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_insert_lsn()) END,
        (pg_control_checkpoint()).redo_lsn, (pg_control_init()).bytes_per_wal_segment,
        max(fields ->> 'anchor'), min(age(written)) <= 1";

/// One connection. Its temporary slots end with it, and with its first error.
#[derive(Debug)]
pub struct Session(Remote);

/// A server's slots and record.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The system identifier.
    pub system_id: u64,
    /// `server_version_num`.
    pub version: u32,
    /// The timeline on which it writes. `None` on a standby.
    pub timeline: Option<TimelineId>,
    /// Where replay would begin after a restart.
    pub redo: Lsn,
    /// The end of its flushed WAL, or of replay.
    pub end: Lsn,
    /// The size of a WAL segment.
    pub segment_bytes: u64,
    /// The record in its data.
    pub record: Option<Record>,
    /// Whether nobody has written since the record's commit.
    pub is_quiet: bool,
    /// All slots, also Quorate's.
    pub slots: Vec<Slot>,
}

impl Facts {
    /// The slot with this name.
    pub fn slot(&self, name: &str) -> Option<&Slot> {
        self.slots.iter().find(|slot| slot.name == name)
    }

    /// The anchor's position, if it is valid.
    pub fn anchor(&self) -> Option<Lsn> {
        self.slot(ANCHOR).filter(|slot| Origin::of(slot).is_some())?.confirmed
    }
}

impl Session {
    /// Connects to the local server. Only a superuser can log in while all connections are in use,
    /// work despite revoked rights, or change a diverted row.
    ///
    /// # Errors
    /// [`Error::Connect`].
    pub async fn local(admin: &Admin) -> Result<Self, Error> {
        if let Ok(session) = Remote::open(&admin.own_login()).await.map(Self)
            && let Ok(rights) = session.ask("list privileges of role quorate", &has_rights()).await
            && rights.iter().any(|row| is_true(row, 0))
            && !session.is_row_diverted().await.unwrap_or(false)
        {
            return Ok(session);
        }
        Self::of_database(admin, "postgres").await
    }

    async fn is_row_diverted(&self) -> Result<bool, Error> {
        let rows =
            self.ask("look for publications of quorate.term", &own_row::is_diverted()).await?;
        Ok(rows.iter().any(|row| is_true(row, 0)))
    }

    pub(super) async fn of_database(admin: &Admin, database: &str) -> Result<Self, Error> {
        Remote::open(&admin.upkeep_login(database)).await.map(Self)
    }

    /// Connects to the server behind a socket.
    ///
    /// # Errors
    /// [`Error::Connect`].
    pub async fn remote(dir: &Path) -> Result<Self, Error> {
        Remote::connect(dir, "quorate-anchor").await.map(Self)
    }

    /// Whether the server has not ended it.
    pub fn is_open(&self) -> bool {
        !self.0.client.is_closed()
    }

    /// Reads the server's record, and then its slots.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Unreadable`].
    pub async fn facts(&self) -> Result<Facts, Error> {
        let sql = format!("{FACTS} FROM {}", own_row::row());
        let rows = self.ask("read the saved slots", &sql).await?;
        let none = Error::Unreadable { what: "the saved slots", value: "no row".to_owned() };
        let row = rows.first().ok_or(none)?;
        let system_id = need::<i64>(row, 0, "a system identifier")?.cast_unsigned();
        let version: u32 = need(row, 1, "a version")?;
        let record = row.get(5).and_then(|text| serde_json::from_str::<Record>(text).ok());
        let slots = self.ask("list its slots", &consumers::query(version / 10_000)).await?;
        let slots = consumers::parse_all(&slots)?;
        Ok(Facts {
            system_id,
            version,
            timeline: row.get(2).and_then(timelines::of_file_name),
            redo: field(row, 3, "a position")?.unwrap_or_default(),
            end: slots.end,
            segment_bytes: need(row, 4, "a size")?,
            record: record.filter(|record| record.system_id == system_id),
            is_quiet: is_true(row, 6),
            slots: slots.slots,
        })
    }

    /// Moves the anchor forward. The first pass leaves `restart_lsn` and `catalog_xmin` behind.
    ///
    /// # Errors
    /// [`Error::Sql`].
    pub async fn advance_anchor(&self, to: Lsn) -> Result<(), Error> {
        self.advance(ANCHOR, to).await?;
        self.advance(ANCHOR, to).await
    }

    /// Does nothing if the slot is beyond that position.
    pub(super) async fn advance(&self, slot: &str, to: Lsn) -> Result<(), Error> {
        let call = format!("pg_replication_slot_advance(slot_name, '{to}')");
        self.on_slot("advance a slot", slot, &call, &format!("confirmed_flush_lsn <= '{to}'")).await
    }

    /// Drops a slot, if it exists.
    ///
    /// # Errors
    /// [`Error::Sql`], also if another session uses it.
    pub async fn drop_slot(&self, slot: &str) -> Result<(), Error> {
        self.on_slot("drop a slot", slot, "pg_drop_replication_slot(slot_name)", "true").await
    }

    /// Ends an earlier session of Quorate that still uses a slot.
    pub(super) async fn free(&self, slot: &str) -> Result<(), Error> {
        let call = format!("pg_terminate_backend(active_pid, {CONSUMER_END_MILLISECONDS})");
        self.on_slot("end a slot's session", slot, &call, "active").await
    }

    /// The copy belongs to this session's database, and lacks `two_phase` and `failover`.
    pub(super) async fn copy(&self, from: &str, to: &str, plugin: &str) -> Result<(), Error> {
        let [from, to, plugin] = [from, to, plugin].map(literal);
        let sql = format!("SELECT pg_copy_logical_replication_slot({from}, {to}, false, {plugin})");
        self.ask("copy a slot", &sql).await.map(drop)
    }

    async fn on_slot(
        &self,
        action: &'static str,
        slot: &str,
        call: &str,
        condition: &str,
    ) -> Result<(), Error> {
        let slot = literal(slot);
        let sql = format!(
            "SELECT {call} FROM pg_replication_slots WHERE slot_name = {slot} AND {condition}"
        );
        self.ask(action, &sql).await.map(drop)
    }

    /// Commits the record to the local disk. Any standby that gets a later vacuum gets it first.
    pub(super) async fn write(&self, record: Option<&Record>) -> Result<(), Error> {
        const ACTION: &str = "save the slots";
        let value =
            record.map_or("NULL".to_owned(), |it| literal(&serde_json::json!(it).to_string()));
        let begin = format!(
            "SET LOCAL lock_timeout = {LOCK_WAIT_MS}; SET LOCAL synchronous_commit = local"
        );
        let update = match self.is_row_diverted().await? {
            true => own_row::change_diverted(&format!("'anchor', {value}")),
            false => format!("UPDATE quorate.term SET anchor = {value}"),
        };
        match self.ask(ACTION, &format!("{begin}; {update}")).await {
            Err(error) if error.has_code(&SqlState::UNDEFINED_COLUMN) => {
                let add = "ALTER TABLE quorate.term ADD anchor text";
                self.ask(ACTION, &format!("{begin}; {add}; {update}")).await.map(drop)
            }
            done => done.map(drop),
        }
    }

    /// The anchor's files. Nobody may advance it meanwhile.
    pub(super) async fn files(&self) -> Result<Files, Error> {
        let (SlotState { at, .. }, state) = self.state(ANCHOR).await?;
        let snapshot = format!("pg_logical/snapshots/{}", snapshot_name(at.restart));
        Ok(Files { at, state, snapshot: self.read(&snapshot).await? })
    }

    pub(super) async fn state(&self, slot: &str) -> Result<(SlotState, Vec<u8>), Error> {
        let path = state_path(slot);
        let bytes = self.read(&path).await?.unwrap_or_default();
        let unreadable = Error::Unreadable { what: "a slot's state", value: path };
        Ok((SlotState::parse(&bytes).ok_or(unreadable)?, bytes))
    }

    /// A file of the server's data directory. `None`: it is missing.
    pub(super) async fn read(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        let mut content = Vec::new();
        loop {
            let sql =
                format!("SELECT pg_read_binary_file($1, {}, {FILE_CHUNK}, true)", content.len());
            let rows = self.0.client.query_typed(&sql, &[(&path, Type::TEXT)]).await;
            let rows = rows.map_err(|source| Error::Sql { action: "read a file", source })?;
            let Some(chunk) = rows.first().and_then(|row| row.get::<_, Option<&[u8]>>(0)) else {
                return Ok(None);
            };
            content.extend_from_slice(chunk);
            if chunk.len() < FILE_CHUNK {
                return Ok(Some(content));
            }
        }
    }

    pub(super) async fn ask(
        &self,
        action: &'static str,
        sql: &str,
    ) -> Result<Vec<SimpleQueryRow>, Error> {
        let messages = self.0.client.simple_query(sql).await;
        let messages = messages.map_err(|source| Error::Sql { action, source })?;
        let row = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        };
        Ok(messages.into_iter().filter_map(row).collect())
    }
}
