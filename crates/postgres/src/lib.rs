//! One local PostgreSQL server: process, settings, probes, clone, rewind.
//!
//! The server listens only on a private unix socket. It always starts as a standby, and becomes a
//! writer by promotion. This crate carries out orders: it decides nothing and knows no other node.
//!
//! ```text
//!   Server (own thread) ──spawns──▶ postgres ──▶ <run_dir>/.s.PGSQL.5432 ◀── Admin (SQL)
//!                                      └─walreceiver─▶ <relay_dir>/.s.PGSQL.5432 (made elsewhere)
//! ```
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Progress, and time limits of long steps: `work.rs`, `core/src/progress.rs`
//! - Patches and copies: `transfer.rs` → `wal/src/patch.rs`

pub mod anchor;
pub mod group_sockets;
pub mod host;
pub mod limits;
pub mod page_cache;
pub mod rehearsal;
pub mod replacement;
pub mod spare;
pub mod transfer;
pub mod unlogged_files;
pub mod version_check;

mod after_upgrade;
mod error;
mod install;
pub mod interrupted_restore;
mod options;
mod point_in_time;
mod postmaster_death;
mod recovery;
mod target;
mod wal_scan;
mod wal_search;

mod bootstrap;
mod checkpoint;
mod clone;
mod conf;
mod crashes;
mod directory_lock;
mod disk_reserve;
mod fetched_wal;
mod former_files;
mod former_server;
mod hand_back;
mod log_pipe;
mod log_rotation;
mod log_writer;
mod own_archiving;
mod prepared_files;
mod process;
mod redo;
mod rewind;
mod rewind_cost;
mod segment_beginning;
mod segment_reader;
mod skipped_timelines;
mod sql;
mod stale_wal;
mod tail;

mod activity;
mod controldata;
mod disk_probe;
mod timelines;
mod work;

mod deathsig;
mod environment;
mod exit_reason;
mod file_systems;
mod files;
mod host_trial;
mod preload;
mod procfs;
mod settings_trial;
mod staged_wal;
mod staging;
mod tablespace_directory;
mod tablespaces;
mod tool;
mod wal_directory;
mod wal_reading;

pub use activity::{Activity, activity};
pub use bootstrap::{BootstrapOptions, Directory, bootstrap, examine, is_ours};
pub use checkpoint::checkpoint_end;
pub use clone::{Cloned, clone_at_rate, clone_by, clone_foreign, clone_from};
pub use conf::{
    Settings, SynchronousCommit, WalLevel, Written, check as check_setting, judge as judge_setting,
    kept_log, write as write_settings,
};
pub use controldata::{ControlData, ends_with_shutdown, log_end, read as read_control_data};
pub use crashes::await_exit_report;
pub use deathsig::become_subreaper;
pub use directory_lock::Claim;
pub use disk_probe::{DiskHealth, DiskProbe};
pub use disk_reserve::{inodes, release_reserve, reserve, reserved, room, room_at};
pub use environment::Environment;
pub use error::{Error, Retry};
pub use exit_reason::LogMark;
pub use fetched_wal::copy_dir;
pub use former_files::{
    FORMER_FILES, adopt, change_owned, include_line, keep_former_files, read_owned,
    restore_former_files,
};
pub use former_server::{FormerServer, is_mount_point, patroni_runs};
pub use hand_back::release;
pub use host_trial::{try_host, try_platform};
pub use install::Install;
pub use log_rotation::rotate_log;
pub use options::{ServerOptions, User, group_id};
pub use own_archiving::{archives_by_own_files, stop_own_archiving};
pub use point_in_time::{RolledForward, Stage, roll_forward};
pub use postmaster_death::Lifeline;
pub use preload::{SHARED_PRELOAD, preloaded_libraries};
pub use process::{Mode, Server, Status, kill_leftovers};
pub use recovery::{
    Past, RESTORING, Restore, SPARE_MEMORY, begin_restore, check_override, clear_restore,
    discard_restore, home, home_like, restore,
};
pub use redo::asks_from;
pub use rewind::{Rewound, rewind_from, try_rewind};
pub use rewind_cost::{WriterSizes, copy_is_quicker};
pub use segment_beginning::stream_start;
pub use segment_reader::{open_segment, read_seam};
pub use settings_trial::Trial;
pub use skipped_timelines::archive_skipped;
pub use sql::sorted_samples;
pub use sql::{
    Admin, Analyzed, Backend, Cancelled, DRILL, Dump, Ended as SlotEnded, ExtensionSearch,
    HostCheck, HostSoftware, KeptLog, Login, Marker, Probe, Promoted, Setting, Slot, Slots,
    StandbyPosition, Subscription, UnloggedSearch, WalReceiver, WritingStatement, from_hex,
    statement_as_hex,
};
pub use staged_wal::StagedWal;
pub use stale_wal::{StaleWal, StreamRequest, clear_stale_wal};
pub use tablespaces::{base as tablespace_location, has_tablespaces};
pub use tail::{Tail, TailWriter, absorb_tail, stopped_tail};
pub use target::Target;
pub use timelines::{
    Position, begin as begin_timeline, history, keep as keep_log, newest_timeline, position_at,
    reserve as reserve_timelines, sends,
};
pub use wal_directory::place_wal;
pub use wal_scan::{ReplayableWal, WalScan};
pub use work::{Patience, Work, last_segment_end};

/// The role that Quorate itself logs in as.
pub const ROLE: &str = "quorate";

/// The superuser that `initdb` creates. Quorate uses it only for what an operator requested, and
/// where role `quorate` lacks the right.
pub const SUPERUSER: &str = "postgres";

/// The port in the name of every unix socket; no TCP port is ever opened.
pub const PORT: u16 = 5432;
