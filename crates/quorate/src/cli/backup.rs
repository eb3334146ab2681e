//! `quorate backup`: takes a backup, and shows what can be restored.

use std::fmt::Write as _;
use std::io::{IsTerminal, Write as _};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_agent::backup::{BackupLine, BackupsReport, Expired, Removed};
use quorate_agent::node::wall_millis;
use quorate_backup::Verified;
use quorate_core::backup::{BackupId, Kind, parse_time};
use quorate_core::drill::LastRestore;
use quorate_core::human_readable::{bytes, seconds};
use quorate_core::state::WallMillis;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::show::{clock, table};
use super::{Global, api_client, archive};
use crate::http::Ask;
use crate::visible;

mod take;

/// `quorate backup …`.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum BackupCommand {
    /// Show the archive, its backups, and which moments you can restore.
    List,
    /// Check every byte of a backup and of the WAL after it. The check needs no disk space.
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
        /// Only list the backups and the WAL that the command would remove.
        #[arg(long)]
        dry_run: bool,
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
        Some(BackupCommand::List) => {
            let report: BackupsReport = api_client::get(global, "/api/backups").await?;
            if global.json {
                println!("{}", serde_json::to_string_pretty(&report)?);
            } else {
                print!("{}", visible::lines(&picture(&report, wall_millis())));
            }
            Ok(())
        }
        Some(BackupCommand::Verify { backup, archive }) => verify(global, backup, &archive).await,
        Some(BackupCommand::Point { name }) => {
            let ask = Ask::post("/api/backups/point", json!({ "name": name }));
            let answer = api_client::call(global, ask).await?;
            let at = answer["position"].as_str().unwrap_or_default();
            print_answer(global, &answer, &format!("the archive has restore point {name} at {at}"));
            Ok(())
        }
        Some(BackupCommand::Expire { dry_run }) => {
            let ask = Ask::post("/api/backups/expire", json!({ "dry_run": dry_run }));
            let answer = api_client::call(global, ask).await?;
            let expired = Expired::deserialize(&answer).context(api_client::OTHER_VERSION)?;
            print_answer(global, &answer, &removals(&expired, dry_run));
            Ok(())
        }
        Some(BackupCommand::Keep { backup, because, until }) => {
            let body = json!({ "backup": backup, "because": because, "until": until });
            let answer = api_client::call(global, Ask::post("/api/backups/keep", body)).await?;
            let until = until.map_or("you release it".to_owned(), clock);
            print_answer(global, &answer, &format!("Quorate keeps backup {backup} until {until}"));
            Ok(())
        }
        Some(BackupCommand::Release { backup }) => {
            let body = json!({ "backup": backup });
            let answer = api_client::call(global, Ask::post("/api/backups/keep", body)).await?;
            print_answer(global, &answer, &format!("backup.keep_days applies to {backup} again"));
            Ok(())
        }
    }
}

fn print_answer(global: &Global, answer: &Value, text: &str) {
    if global.json { println!("{answer}") } else { println!("{text}") }
}

/// The removals of retention, or of its dry run, as text.
fn removals(expired: &Expired, dry_run: bool) -> String {
    if let Some(held) = &expired.held {
        return held.sentence.clone();
    }
    let verb = if dry_run { "would remove" } else { "removed" };
    let line = |r: &Removed| format!("{verb} {} files: {}", r.objects, r.because.sentence);
    match expired.removed.as_slice() {
        [] => "nothing to remove: restores within backup.keep_days need every file".to_owned(),
        removed => removed.iter().map(line).collect::<Vec<_>>().join("\n"),
    }
}

async fn verify(
    global: &Global,
    id: Option<BackupId>,
    archive: &archive::ArchiveArgs,
) -> Result<()> {
    let (store, listing) = archive::open(global, archive).await?;
    let chosen = match id {
        Some(id) => listing.backups.iter().find(|backup| backup.id == id),
        None => listing.backups.last(),
    };
    let backup = chosen.cloned().with_context(|| match id {
        Some(id) => format!("the archive has no backup {id}: see `quorate backup list`"),
        None => "the archive has no backup yet: `quorate backup` takes one".to_owned(),
    })?;
    let (id, line) = (backup.id, global.clone());
    let on_progress = move |done, total| {
        show(&line, &format!("reading backup {id}: {} of {}", bytes(done), bytes(total)));
    };
    let verified = archive::apart(&store, move |store| {
        quorate_backup::verify(&**store, &listing, &backup, on_progress)
    })
    .await;
    show(global, "");
    let Verified { files, wal_bytes, until, .. } = verified?;
    let answer = json!({ "backup": id, "files": files, "wal_bytes": wal_bytes, "until": until });
    let wal = bytes(wal_bytes);
    let text = format!(
        "backup {id} is intact: {files} files match PostgreSQL's checksums, and {wal} of WAL have no gap"
    );
    print_answer(global, &answer, &text);
    Ok(())
}

/// Replaces the last line of a terminal.
pub(super) fn show(global: &Global, line: &str) {
    if !global.json && std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{line}");
        let _ = std::io::stderr().flush();
    }
}

/// The archive as text.
fn picture(report: &BackupsReport, now: WallMillis) -> String {
    let writer = report.writer.map_or("no writer now".to_owned(), |w| format!("written by {w}"));
    let mut out = format!("archive {}, {writer}\n", report.archive);
    let archived = report.archived.as_ref();
    let lag = archived.map(|archived| Duration::from_millis(archived.since_ms));
    let spans = &report.restorable.spans;
    if spans.is_empty() {
        out += "you cannot restore anything yet: `quorate backup` takes the first backup\n";
    }
    for (i, span) in spans.iter().enumerate() {
        let is_cut = report.restorable.gaps.iter().any(|gap| gap.from == span.until);
        let until = match (lag, i + 1 == spans.len() && !is_cut) {
            (Some(lag), true) if lag.is_zero() => "now".to_owned(),
            (Some(lag), true) if lag < LATE => format!("{} ago", seconds(lag)),
            (Some(lag), true) => {
                let at = now.saturating_sub(lag.as_millis() as u64);
                format!("{} ({} ago)", clock(at), seconds(lag))
            }
            (_, _) => format!("WAL position {}", span.until),
        };
        let _ = writeln!(out, "you can restore any moment from {} to {until}", clock(span.since));
    }
    for gap in &report.restorable.gaps {
        let _ = writeln!(out, "you cannot restore WAL positions {} to {}", gap.from, gap.to);
    }
    if let Some(error) = archived.and_then(|archived| archived.error.as_ref()) {
        let _ = writeln!(out, "Quorate cannot archive new WAL now: {error}");
    }
    if !report.backups.is_empty() {
        let _ = writeln!(out, "{}", LastRestore::words(report.drill.as_ref(), now));
    }
    if let Some(node) = report.copies {
        let _ = writeln!(out, "{node} is taking a backup");
    }
    if !report.backups.is_empty() {
        let head = ["BACKUP", "KIND", "FROM", "TOOK", "DATA", "STORED", "WAL SINCE", "RESTORABLE"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(report.backups.iter().map(row));
        let _ = write!(out, "\n{}", table(&rows));
    }
    out
}

/// An archive that is further behind is late, so that its last moment is named.
const LATE: Duration = Duration::from_secs(60);

fn row(line: &BackupLine) -> Vec<String> {
    let record = &line.record;
    let kind = match record.kind {
        Kind::Full => "full",
        Kind::Incremental => "incremental",
    };
    let took = Duration::from_millis(record.ended.saturating_sub(record.began));
    let mut row = vec![
        record.id.to_string(),
        kind.to_owned(),
        record.node.to_string(),
        seconds(took),
        bytes(record.bytes),
        bytes(record.stored),
        bytes(line.wal),
        if line.restorable { "yes" } else { "no" }.to_owned(),
    ];
    row.extend(line.kept.as_ref().map(|kept| format!("kept: {}", kept.because)));
    row
}

#[cfg(test)]
mod tests {
    use quorate_core::backup::{Archived, BackupRecord, Gap, Restorable, Span};
    use quorate_core::{Lsn, TimelineId};

    use super::*;
    use crate::fixture::node;

    fn record(id: &str) -> BackupRecord {
        serde_json::from_value(json!({
            "format": 1, "id": id, "kind": "full", "node": "n3", "postgresql": "17.6", "timeline": 2,
            "from": "1/A3000028", "to": "1/A4288438", "began": "2026-12-21T02:30:00Z",
            "ended": "2026-12-21T02:30:38Z", "bytes": 2_147_483_648_u64, "stored": 432_013_312,
            "files": {}, "checksums": true
        }))
        .unwrap()
    }

    #[test]
    fn the_list_begins_with_what_can_be_restored() {
        let record = record("20261221T023000Z");
        let since = record.ended;
        let span = Span { backup: record.id, since, from: record.to, until: Lsn(0x2_0000_0000) };
        let mut report = BackupsReport {
            archive: "/mnt/backups/01e708636741a49d".to_owned(),
            writer: Some(node("n1")),
            archived: Some(Archived {
                timeline: TimelineId(2),
                end: Lsn(0x2_0000_0000),
                since_ms: 700,
                error: None,
                gap: None,
            }),
            restorable: Restorable { spans: vec![span], gaps: Vec::new() },
            backups: vec![BackupLine { record, wal: 1 << 30, restorable: true, kept: None }],
            copies: None,
            drill: None,
        };
        let text = picture(&report, since + 3_600_000);
        let expected = "\
archive /mnt/backups/01e708636741a49d, written by n1
you can restore any moment from 2026-12-21 02:30:38.000Z to 700 ms ago
no restore drill has run yet

BACKUP            KIND  FROM  TOOK  DATA    STORED    WAL SINCE  RESTORABLE
20261221T023000Z  full  n3    38 s  2.0 GB  412.0 MB  1.0 GB     yes
";
        assert_eq!(text, expected);
        if let Some(archived) = &mut report.archived {
            (archived.since_ms, archived.error) = (600_000, Some("no space".to_owned()));
        }
        report.restorable.gaps.push(Gap { from: Lsn(1), to: Lsn(2) });
        report.copies = Some(node("n2"));
        let text = picture(&report, since + 3_600_000);
        for part in [
            "to 2026-12-21 03:20:38.000Z (10 min ago)",
            "positions 0/1 to 0/2",
            "cannot archive new WAL now: no space",
            "n2 is taking a backup",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        report.restorable.gaps.push(Gap { from: Lsn(0x2_0000_0000), to: Lsn(0x3_0000_0000) });
        let text = picture(&report, since + 3_600_000);
        assert!(text.contains("02:30:38.000Z to WAL position 2/0\n"), "WAL is missing: {text}");
        report.restorable = Restorable::default();
        assert!(picture(&report, since).contains("you cannot restore anything yet"));
    }
}
