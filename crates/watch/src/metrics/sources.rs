//! The queries behind the server's metrics.

use std::ops::RangeInclusive;

use super::{Family, Kind};

/// The databases that have series of their activity: as many as a gateway has for its pools.
pub(super) const BUSIEST: &str = "
SELECT oid, datname FROM pg_database WHERE datallowconn
ORDER BY pg_stat_get_db_xact_commit(oid) DESC, oid LIMIT 64";

/// A query whose rows each give one series of every column.
pub(super) struct Source {
    pub versions: RangeInclusive<u32>,
    pub labels: &'static [&'static str],
    pub from: &'static str,
    pub columns: &'static [Column],
}

pub(super) struct Column {
    name: &'static str,
    pub value: &'static str,
    help: &'static str,
    kind: Kind,
}

impl Source {
    pub(super) fn families(&self) -> impl Iterator<Item = Family> {
        self.columns.iter().map(|&Column { name, help, kind, .. }| Family {
            name,
            help,
            kind,
            labels: self.labels,
            series: Vec::new(),
        })
    }
}

const fn gauge(name: &'static str, value: &'static str, help: &'static str) -> Column {
    Column { name, value, help, kind: Kind::Gauge }
}

const fn counter(name: &'static str, value: &'static str, help: &'static str) -> Column {
    Column { name, value, help, kind: Kind::Counter }
}

const ALL: RangeInclusive<u32> = 0..=u32::MAX;

const STATISTICS: &str = "pg_stat_database WHERE datid IN (SELECT oid FROM busiest)";
/// A quiet database can be damaged too. The shared catalogs have a row without a name.
const CHECKSUMS: &str = "
pg_stat_database WHERE checksum_failures > 0 OR datid IN (SELECT oid FROM busiest)
ORDER BY checksum_failures DESC, datid";
const OLDEST: &str = "pg_database WHERE datallowconn ORDER BY age(datfrozenxid) DESC, oid";
/// A state without sessions has a series too, so that a dashboard shows 0.
const SESSIONS: &str = "
(busiest CROSS JOIN unnest('{active, idle, idle in transaction}'::text[]) state) FULL JOIN (
  SELECT * FROM pg_stat_activity WHERE datname IS NOT NULL AND state IS NOT NULL AND pid <> pg_backend_pid()
) a USING (datname, state) GROUP BY 1, 2, 3, 4 ORDER BY 5 DESC";
const LOCKS: &str = "
(SELECT datname, lower(mode) AS mode FROM pg_locks JOIN pg_database ON oid = database
  WHERE pid IS DISTINCT FROM pg_backend_pid()) l GROUP BY 1, 2 ORDER BY 3 DESC";
const TRANSACTIONS: &str = "
pg_stat_get_activity(NULL)
WHERE xact_start IS NOT NULL AND backend_type <> 'autovacuum worker' AND pid <> pg_backend_pid()";
const VERSION: &str = "
concat(substring(current_setting('server_version'), '^[0-9.]+'), '.0') short_version";

#[rustfmt::skip]
pub(super) const SOURCES: &[Source] = &[
    Source { versions: ALL, labels: &["datid", "datname"], from: STATISTICS, columns: &[
        gauge("pg_stat_database_numbackends", "numbackends", "Server connections"),
        counter("pg_stat_database_xact_commit", "xact_commit", "Committed transactions"),
        counter("pg_stat_database_xact_rollback", "xact_rollback", "Transactions that rolled back"),
        counter("pg_stat_database_blks_hit", "blks_hit", "Pages found in the buffers"),
        counter("pg_stat_database_blks_read", "blks_read", "Pages read from files"),
        counter("pg_stat_database_tup_returned", "tup_returned", "Rows and index entries that scans returned"),
        counter("pg_stat_database_tup_fetched", "tup_fetched", "Rows that index scans fetched"),
        counter("pg_stat_database_tup_inserted", "tup_inserted", "Inserted rows"),
        counter("pg_stat_database_tup_updated", "tup_updated", "Updated rows"),
        counter("pg_stat_database_tup_deleted", "tup_deleted", "Deleted rows"),
        counter("pg_stat_database_conflicts", "conflicts", "Statements that replay cancelled"),
        counter("pg_stat_database_deadlocks", "deadlocks", "Deadlocks"),
        counter("pg_stat_database_temp_files", "temp_files", "Temporary files"),
        counter("pg_stat_database_temp_bytes", "temp_bytes", "Bytes of temporary files"),
        counter("pg_stat_database_blk_read_time", "blk_read_time",
            "Milliseconds of reads, with track_io_timing"),
        counter("pg_stat_database_blk_write_time", "blk_write_time",
            "Milliseconds of writes, with track_io_timing"),
        counter("pg_stat_database_active_time_seconds_total", "active_time / 1000", "Time of statements"),
    ] },
    Source { versions: ALL, labels: &["datid", "datname"], from: CHECKSUMS, columns: &[
        counter("pg_stat_database_checksum_failures", "checksum_failures",
            "Reads of pages with a wrong checksum"),
    ] },
    Source { versions: ALL, labels: &["datname"], from: OLDEST, columns: &[
        gauge("pg_database_wraparound_age_datfrozenxid_seconds", "age(datfrozenxid)",
            "Age of the oldest unfrozen ID, in transactions"),
        gauge("pg_database_wraparound_age_datminmxid_seconds", "mxid_age(datminmxid)",
            "Age of the oldest multixact, in multixacts"),
    ] },
    Source { versions: ALL, labels: &["datname", "state", "usename", "wait_event_type"], from: SESSIONS, columns: &[
        gauge("pg_stat_activity_count", "count(pid)", "Server connections"),
        gauge("pg_stat_activity_max_tx_duration",
            "greatest(extract(epoch FROM now() - min(xact_start)), 0)",
            "Seconds of their oldest transaction"),
    ] },
    Source { versions: ALL, labels: &["datname", "mode"], from: LOCKS, columns: &[
        gauge("pg_locks_count", "count(*)", "Held and awaited locks"),
    ] },
    Source { versions: ALL, labels: &[], from: TRANSACTIONS, columns: &[
        gauge("pg_long_running_transactions", "count(*)", "Open transactions, without autovacuum"),
        gauge("pg_long_running_transactions_oldest_timestamp_seconds",
            "greatest(extract(epoch FROM now() - min(xact_start)), 0)",
            "Age of the oldest open transaction"),
    ] },
    Source { versions: ALL, labels: &[], from: "pg_prepared_xact()", columns: &[
        gauge("quorate_postgres_oldest_prepared_seconds",
            "greatest(extract(epoch FROM now() - min(prepared)), 0)",
            "Age of the oldest prepared transaction"),
    ] },
    Source { versions: 15..=16, labels: &[], from: "pg_stat_bgwriter", columns: &[
        counter("pg_stat_bgwriter_checkpoints_timed_total", "checkpoints_timed", "Scheduled checkpoints"),
        counter("pg_stat_bgwriter_checkpoints_req_total", "checkpoints_req", "Requested checkpoints"),
        counter("pg_stat_bgwriter_checkpoint_write_time_total", "checkpoint_write_time",
            "Milliseconds of checkpoints' writes"),
        counter("pg_stat_bgwriter_checkpoint_sync_time_total", "checkpoint_sync_time",
            "Milliseconds of checkpoints' flushes"),
        counter("pg_stat_bgwriter_buffers_checkpoint_total", "buffers_checkpoint",
            "Pages that checkpoints wrote"),
        counter("pg_stat_bgwriter_buffers_backend_total", "buffers_backend",
            "Pages that sessions wrote (before 17)"),
        counter("pg_stat_bgwriter_buffers_backend_fsync_total", "buffers_backend_fsync",
            "Flushes by sessions (before 17)"),
    ] },
    // Dashboards know the names from before 17, so those stay.
    Source { versions: 17..=u32::MAX, labels: &[], from: "pg_stat_checkpointer", columns: &[
        counter("pg_stat_bgwriter_checkpoints_timed_total", "num_timed", "Scheduled checkpoints"),
        counter("pg_stat_bgwriter_checkpoints_req_total", "num_requested", "Requested checkpoints"),
        counter("pg_stat_bgwriter_checkpoint_write_time_total", "write_time",
            "Milliseconds of checkpoints' writes"),
        counter("pg_stat_bgwriter_checkpoint_sync_time_total", "sync_time",
            "Milliseconds of checkpoints' flushes"),
        counter("pg_stat_bgwriter_buffers_checkpoint_total", "buffers_written",
            "Pages that checkpoints wrote"),
        counter("pg_stat_checkpointer_num_timed_total", "num_timed", "Scheduled checkpoints (from 17)"),
        counter("pg_stat_checkpointer_num_requested_total", "num_requested",
            "Requested checkpoints (from 17)"),
        counter("pg_stat_checkpointer_write_time_total", "write_time",
            "Milliseconds of checkpoints' writes (from 17)"),
        counter("pg_stat_checkpointer_sync_time_total", "sync_time",
            "Milliseconds of checkpoints' flushes (from 17)"),
        counter("pg_stat_checkpointer_buffers_written_total", "buffers_written",
            "Pages that checkpoints wrote (from 17)"),
    ] },
    Source { versions: ALL, labels: &["short_version"], from: VERSION, columns: &[
        gauge("pg_static", "1", "PostgreSQL's version"),
    ] },
    Source { versions: ALL, labels: &[], from: "pg_stat_bgwriter, pg_stat_wal", columns: &[
        counter("pg_stat_bgwriter_buffers_clean_total", "buffers_clean",
            "Pages that the background writer wrote"),
        counter("pg_stat_bgwriter_buffers_alloc_total", "buffers_alloc", "Allocated buffers"),
        counter("quorate_postgres_wal_bytes_total", "wal_bytes", "WAL that this server has made"),
        gauge("quorate_postgres_vacuums", "(SELECT count(*) FROM pg_stat_progress_vacuum)",
            "Running vacuums"),
        gauge("quorate_postgres_databases", "(SELECT count(*) FROM pg_database)",
            "Databases, also those without series"),
        gauge("pg_replication_is_replica", "pg_is_in_recovery()::int", "Whether it is a standby"),
        gauge("pg_postmaster_start_time_seconds", "extract(epoch FROM pg_postmaster_start_time())",
            "Time of its start"),
        gauge("pg_settings_max_connections", "current_setting('max_connections')", "The setting"),
        gauge("pg_settings_superuser_reserved_connections",
            "current_setting('superuser_reserved_connections')",
            "The setting"),
        gauge("pg_settings_max_locks_per_transaction", "current_setting('max_locks_per_transaction')",
            "The setting"),
        gauge("pg_settings_max_worker_processes", "current_setting('max_worker_processes')", "The setting"),
        gauge("pg_settings_max_parallel_workers", "current_setting('max_parallel_workers')", "The setting"),
        gauge("pg_settings_random_page_cost", "current_setting('random_page_cost')", "The setting"),
        gauge("pg_settings_seq_page_cost", "current_setting('seq_page_cost')", "The setting"),
        gauge("pg_settings_autovacuum_vacuum_threshold",
            "current_setting('autovacuum_vacuum_threshold')",
            "The setting"),
        gauge("pg_settings_autovacuum_vacuum_scale_factor",
            "current_setting('autovacuum_vacuum_scale_factor')",
            "The setting"),
        gauge("pg_settings_shared_buffers_bytes", "pg_size_bytes(current_setting('shared_buffers'))",
            "The setting"),
        gauge("pg_settings_effective_cache_size_bytes",
            "pg_size_bytes(current_setting('effective_cache_size'))",
            "The setting"),
        gauge("pg_settings_work_mem_bytes", "pg_size_bytes(current_setting('work_mem'))", "The setting"),
        gauge("pg_settings_maintenance_work_mem_bytes",
            "pg_size_bytes(current_setting('maintenance_work_mem'))",
            "The setting"),
        gauge("pg_settings_max_wal_size_bytes", "pg_size_bytes(current_setting('max_wal_size'))",
            "The setting"),
    ] },
];
