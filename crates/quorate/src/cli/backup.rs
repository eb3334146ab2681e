//! `quorate backup`: takes a backup, and shows what can be restored.

use std::io::{IsTerminal, Write as _};
use std::path::PathBuf;

use anyhow::Result;
use quorate_api::backups::{
    BackupKeepRequest, CreateRestorePoint, ExpireBackups, ExpireRequest, Expired, KeepBackup,
    Removed, RestorePointRequest, Staying,
};
use quorate_core::backup::{BackupId, parse_time};
use quorate_core::human_readable::clock;
use quorate_core::state::WallMillis;

use super::{Global, api_client, archive};

mod list;
mod take;
mod verify;

/// `quorate backup …`.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum BackupCommand {
    /// Show the archive, its backups, restore points and histories, and which moments you can
    /// restore.
    List {
        /// Read this archive, and ask no cluster: the value of archive.to, or a cluster's folder
        /// there.
        #[arg(long, value_name = "DIR|URL")]
        archive: Option<PathBuf>,
        /// Show only the second archive. With --archive: use the credentials in second-archive.env.
        #[arg(long)]
        second: bool,
    },
    /// Check every byte of a backup and of the WAL after it, and that no WAL is missing. The check
    /// needs no disk space.
    Verify {
        /// The backup, as `list` shows it. Default: the newest backup.
        backup: Option<BackupId>,
        #[command(flatten)]
        archive: archive::ArchiveArgs,
    },
    /// Create a named restore point, for `quorate restore --to NAME`.
    Point {
        /// The restore point's name, such as before-migration.
        name: String,
    },
    /// Remove expired files: the backups and the WAL that no restore needs. Quorate also removes
    /// expired files daily.
    Expire {
        /// Only list what the command would remove, and why each other backup stays.
        #[arg(long)]
        dry_run: bool,
        /// Apply to the second archive, and not to the first.
        #[arg(long)]
        second: bool,
    },
    /// Keep a backup for longer than backup.keep_days.
    Keep {
        /// The backup.
        backup: BackupId,
        /// The reason, which `list` shows.
        #[arg(long)]
        because: String,
        /// End date, such as 2028-01-01. Default: until `quorate backup release`.
        #[arg(long, value_parser = time)]
        until: Option<WallMillis>,
    },
    /// Let backup.keep_days apply to a kept backup again.
    Release {
        /// The backup.
        backup: BackupId,
    },
    /// Archive into a new folder below archive.to, which no other copy of this cluster uses.
    NewFolder,
}

fn time(text: &str) -> Result<WallMillis, String> {
    parse_time(text).ok_or_else(|| "use a date such as 2028-01-01".to_owned())
}

/// Runs `quorate backup` or one of its subcommands.
pub(crate) async fn backup(
    global: &Global,
    command: Option<BackupCommand>,
    full: bool,
) -> Result<()> {
    match command {
        None => take::take(global, full).await,
        Some(BackupCommand::NewFolder) => super::recover::new_folder(global).await,
        Some(BackupCommand::List { archive, second }) => {
            list::list(global, &archive::ArchiveArgs { archive, second, key_file: None }).await
        }
        Some(BackupCommand::Verify { backup, archive }) => {
            verify::verify(global, backup, &archive).await
        }
        Some(BackupCommand::Point { name }) => {
            api_client::print::<CreateRestorePoint>(global, RestorePointRequest { name }, |point| {
                format!("the archive has restore point {} at {}", point.name, point.position)
            })
            .await
        }
        Some(BackupCommand::Expire { dry_run, second }) => {
            let text = |expired| removals(&expired, dry_run);
            api_client::print::<ExpireBackups>(global, ExpireRequest { dry_run, second }, text)
                .await
        }
        Some(BackupCommand::Keep { backup, because, until }) => {
            let request = BackupKeepRequest { backup, because: Some(because), until };
            let until = until.map_or("you release it".to_owned(), clock);
            let text = |_| format!("Quorate keeps backup {backup} until {until}");
            api_client::print::<KeepBackup>(global, request, text).await
        }
        Some(BackupCommand::Release { backup }) => {
            let request = BackupKeepRequest { backup, because: None, until: None };
            let text = |_| format!("backup.keep_days applies to {backup} again");
            api_client::print::<KeepBackup>(global, request, text).await
        }
    }
}

/// The removals of retention, or of its dry run, as text.
fn removals(expired: &Expired, dry_run: bool) -> String {
    if let Some(held) = &expired.held {
        return held.sentence.clone();
    }
    let verb = if dry_run { "would remove" } else { "removed" };
    let line = |r: &Removed| format!("{verb} {} files: {}", r.objects, r.because.sentence);
    let mut lines: Vec<String> = expired.removed.iter().map(line).collect();
    if lines.is_empty() {
        lines
            .push("nothing to remove: restores within backup.keep_days need every file".to_owned());
    }
    let stays = |it: &Staying| format!("backup {} stays: {}", it.backup, it.kept_for.join(", "));
    lines.extend(expired.staying.iter().filter(|_| dry_run).map(stays));
    lines.join("\n")
}

/// Replaces the last line of a terminal.
pub(super) fn show(global: &Global, line: &str) {
    if !global.json && std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{line}");
        let _ = std::io::stderr().flush();
    }
}
