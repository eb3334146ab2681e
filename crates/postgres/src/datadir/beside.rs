//! The settings of a server that runs beside a node's own, on the same host.

use crate::base::limits::RESTORED_BUFFERS;

/// Settings with which a backup starts beside a node, whose own server has the host's memory.
pub const SPARE_MEMORY: [(&str, &str); 2] =
    [("shared_buffers", RESTORED_BUFFERS), ("huge_pages", "off")];

/// Settings that keep a spare from acting as the cluster's server, beside [`SPARE_MEMORY`].
pub(crate) const APART: [(&str, &str); 12] = [
    ("synchronous_standby_names", ""),
    ("archive_mode", "off"),
    ("default_transaction_read_only", "on"),
    ("recovery_min_apply_delay", "0"),
    ("hot_standby_feedback", "off"),
    ("wal_retrieve_retry_interval", "500ms"),
    // Its publisher is on this host, and may be silent while it decodes. With 0, PostgreSQL would
    // also give up on workers that are just starting.
    ("wal_receiver_timeout", "1d"),
    ("wal_keep_size", "1GB"),
    // Each database's subscription needs one of the `max_worker_processes`.
    ("max_logical_replication_workers", "16"),
    ("max_parallel_workers", "0"),
    // Jobs must not run twice.
    ("cron.launch_active_jobs", "off"),
    ("timescaledb.max_background_workers", "0"),
];
