use std::fs::{self, File};
use std::io::Write;

use quorate_core::calendar;

use super::*;

/// 2026-10-25 00:30 UTC, half an hour before Europe's clocks go back.
const AT: WallMillis = 1_792_888_200_000;

struct Log {
    config: Config,
    _dir: tempfile::TempDir,
}

impl Log {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = toml::from_str("name = 'n1'\nadvertise = 'localhost'").unwrap();
        let config = Config { dir: dir.path().to_owned(), file };
        fs::create_dir_all(config.data_dir()).unwrap();
        Self { config, _dir: dir }
    }

    fn append(&self, bytes: impl AsRef<[u8]>) {
        let file = File::options().create(true).append(true).open(self.config.postgres_log());
        file.unwrap().write_all(bytes.as_ref()).unwrap();
    }

    fn copy(&self) {
        let path = self.config.postgres_log();
        fs::copy(&path, path.with_extension("log.1")).unwrap();
    }

    fn truncate(&self) {
        fs::write(self.config.postgres_log(), "").unwrap();
    }

    async fn page(&self, since: Option<WallMillis>, after: Option<LogCursor>) -> LogPage {
        page(&self.config, LogQuery { node: None, source: LogSource::Postgresql, since, after })
            .await
            .unwrap()
    }

    async fn since(&self, since: WallMillis) -> Vec<LogEntry> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let page = self.page(Some(since), after).await;
            assert!(page.entries.iter().map(|it| it.text.len() as u64).sum::<u64>() <= PAGE_BYTES);
            all.extend(page.entries);
            after = Some(page.end);
            if !page.has_more {
                return all;
            }
        }
    }
}

fn line(n: u64, text: &str) -> String {
    format!("{} UTC 23505 [7] {text}\n", calendar::format(AT + n, "%F %T.%3f"))
}

fn times(entries: &[LogEntry]) -> Vec<u64> {
    entries.iter().map(|it| it.at - AT).collect()
}

#[tokio::test]
async fn entries_stay_whole_across_pages_and_files() {
    let log = Log::new();
    let entry = |n| line(n, "FEHLER:  doppelt") + &line(n, "ANWEISUNG:  INSERT\n\tINTO t");
    log.append((0..9000).map(entry).collect::<String>());
    log.copy();
    log.truncate();
    log.append((9000..20_000).map(entry).collect::<String>());
    let all = log.since(AT + 7001).await;
    assert!(times(&all).into_iter().eq(7001..20_000));
    assert!(all.iter().all(|it| it.text.lines().count() == 3));
    assert_eq!(times(&log.page(Some(AT + 19_999), None).await.entries), [19_999]);
    assert!(times(&log.page(None, None).await.entries).into_iter().eq(19_900..20_000));
    assert!(log.page(Some(AT - 1), None).await.omits_earlier);
}

#[tokio::test]
async fn a_cursor_gives_each_entry_once_through_a_rotation() {
    let log = Log::new();
    let mut end = log.page(None, None).await.end;
    let mut next = async || {
        let page = log.page(None, Some(end)).await;
        end = page.end;
        (times(&page.entries), page.omits_earlier)
    };
    log.append(line(1, "a") + line(2, "b").trim_end());
    assert_eq!(next().await, (vec![1], false));
    log.append("\n");
    log.copy();
    log.truncate();
    log.append((3..10).map(|n| line(n, "c")).collect::<String>());
    assert_eq!(next().await, ((2..10).collect(), false));
    log.copy();
    assert_eq!(log.since(0).await.len(), 7, "between the copy and the truncation");
    log.truncate();
    assert_eq!(next().await, (vec![], false));
    log.append(line(10, "d"));
    log.copy();
    assert_eq!(next().await, (vec![10], true));
}

#[tokio::test]
async fn huge_statements_other_encodings_and_other_programs_lose_nothing() {
    let log = Log::new();
    log.append(line(1, &"x".repeat(3 * PAGE_BYTES as usize)) + &line(2, "a"));
    log.append(b"cp: caf\xe9\nfailed\n");
    log.append(line(3, "b").replace("23505 ", ""));
    let all = log.since(AT).await;
    assert_eq!(times(&all), [1, 1, 1, 1, 2, 3, 3]);
    assert_eq!(all.iter().flat_map(|it| it.text.matches('x')).count() as u64, 3 * PAGE_BYTES);
    assert_eq!(all[5].text, "cp: caf\u{fffd}\nfailed");
}

#[tokio::test]
async fn times_of_any_log_timezone_become_utc() {
    for (zone, shown, minutes) in [
        ("Europe/Berlin", "02:30:00.000 CEST", 0),
        ("Europe/Berlin", "02:30:00.000 CET", 60),
        ("Asia/Kolkata", "06:00:00.000 IST", 0),
        ("Asia/Jerusalem", "06:00:00.000 IST", 210),
        ("Asia/Kathmandu", "06:15:00.000 +0545", 0),
        ("UTC-3", "03:30:00.000 UTC", 0),
        ("-3", "03:31:00.000 ", 1),
        // The setting has changed since.
        ("UTC", "08:35:00.000 CST", 5),
    ] {
        let log = Log::new();
        let setting = format!("#log_timezone = 'Europe/Dublin'\nlog_timezone = '{zone}'");
        fs::write(log.config.data_dir().join("quorate.conf"), setting).unwrap();
        log.append(
            line(0, "a").replace("UTC", "GMT") + &format!("2026-10-25 {shown} 00000 [8] b\n"),
        );
        assert_eq!(times(&log.since(0).await), [0, minutes * 60_000], "{zone}");
    }
}

#[tokio::test]
async fn a_link_leads_to_no_other_file() {
    let log = Log::new();
    fs::write(log.config.admin_token_file(), "secret\n").unwrap();
    std::os::unix::fs::symlink(log.config.admin_token_file(), log.config.postgres_log()).unwrap();
    assert!(tail(&log.config, LogSource::Postgresql, 100).await.is_err());
}
