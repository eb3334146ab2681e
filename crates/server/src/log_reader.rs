//! Reads a node's two logs in pages. It needs only their files, so the node may be stopped.

mod entries;
mod files;
#[cfg(test)]
mod tests;
mod zones;

use std::io::{self, ErrorKind};

use anyhow::{Context, Result};
use quorate_agent::node::wall_millis;
use quorate_api::logs::{LogCursor, LogEntry, LogPage, LogQuery, LogSource, RECENT_ENTRIES};
use quorate_core::state::WallMillis;
use tokio::sync::Semaphore;

use self::entries::Entry;
use self::files::Files;
use self::zones::Zones;
use crate::config::Config;

/// Bytes of a log in one answer. A longer entry comes in parts.
const PAGE_BYTES: u64 = 512 << 10;
/// Bytes that each step of the search for a time reads.
const PROBE_BYTES: u64 = 32 << 10;

/// Reads at a time, so that a disk that hangs holds only this many threads.
static READERS: Semaphore = Semaphore::const_new(2);

/// Answers a query from this node's files. Waits as long as the disk does.
pub async fn page(config: &Config, query: LogQuery) -> Result<LogPage> {
    with_reader(config, query.source, move |reader| reader.page(query)).await
}

/// The entries in a log's last bytes.
pub(crate) async fn tail(config: &Config, source: LogSource, bytes: u64) -> Result<Vec<Entry>> {
    let read = move |reader: &mut Reader| {
        let from = reader.entry_from(reader.files.end().saturating_sub(bytes))?;
        Ok(reader.read(from, bytes)?.0)
    };
    with_reader(config, source, read).await
}

async fn with_reader<T: Send + 'static>(
    config: &Config,
    source: LogSource,
    read: impl Fn(&mut Reader) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let path = match source {
        LogSource::Quorate => config.own_log(),
        LogSource::Postgresql => config.postgres_log(),
    };
    let (data_dir, permit) = (config.data_dir(), READERS.acquire().await?);
    let work = move || {
        let _permit = permit;
        let attempt = || {
            read(&mut Reader {
                source,
                files: Files::open(&path)?,
                zones: Zones::new(data_dir.clone()),
            })
        };
        // Rotations are seconds apart, so one more attempt is enough.
        let result = attempt()
            .or_else(|e| if e.kind() == ErrorKind::UnexpectedEof { attempt() } else { Err(e) });
        result.with_context(|| format!("cannot read {}", path.display()))
    };
    tokio::task::spawn_blocking(work).await?
}

struct Reader {
    source: LogSource,
    files: Files,
    zones: Zones,
}

impl Reader {
    fn page(&mut self, query: LogQuery) -> io::Result<LogPage> {
        let (from, mut omits_earlier) = self.start(query)?;
        let (mut found, mut len) = self.read(from, PAGE_BYTES)?;
        let has_more = from + PAGE_BYTES < self.files.end();
        if let Some(first) = found.first_mut() {
            first.at = first.at.or(query.after.and_then(|it| it.within));
        }
        // Output without a time gets that of the next entry, which often reports its failure.
        let last = found.iter().rev().find_map(|it| it.at);
        let modified = self.files.modified(from + len);
        let mut next =
            last.map_or(modified, |last| if has_more { last } else { last.max(modified) });
        for entry in found.iter_mut().rev() {
            next = *entry.at.get_or_insert(next);
        }
        // The last entry may continue on the next page, so it moves there if that helps.
        let mut within = None;
        if has_more {
            match found.pop_if(|last| last.offset > 0) {
                Some(last) => len = last.offset,
                None => within = Some(next),
            }
        }
        if query.since.is_none() && query.after.is_none() && found.len() > RECENT_ENTRIES {
            found.drain(..found.len() - RECENT_ENTRIES);
            omits_earlier = true;
        }
        found.retain(|it| it.at >= query.since);
        let entries = found
            .into_iter()
            .filter_map(|it| Some(LogEntry { at: it.at?, text: it.text }))
            .collect();
        let end = LogCursor { within, ..self.files.cursor(from + len) };
        Ok(LogPage { entries, end, has_more, omits_earlier, now: wall_millis() })
    }

    /// Where a page begins, and [`LogPage::omits_earlier`].
    fn start(&mut self, query: LogQuery) -> io::Result<(u64, bool)> {
        Ok(match (query.after, query.since) {
            (Some(cursor), _) => {
                self.files.position(cursor).map_or((self.files.newest(), true), |at| (at, false))
            }
            (None, Some(since)) => {
                let begins_later = self.first_time(0)?.is_some_and(|(_, at)| at > since);
                (self.search(since)?, begins_later && self.files.newest() > 0)
            }
            (None, None) => {
                let from = self.entry_from(self.files.end().saturating_sub(PAGE_BYTES))?;
                (from, from > 0)
            }
        })
    }

    /// The position of an entry shortly before this time, by bisection.
    fn search(&mut self, since: WallMillis) -> io::Result<u64> {
        let (mut low, mut high) = (0, self.files.end());
        while low + PROBE_BYTES < high {
            let middle = low.midpoint(high);
            match self.first_time(middle)? {
                Some((position, at)) if at < since => low = position,
                Some(_) | None => high = middle,
            }
        }
        Ok(low)
    }

    /// The position of the next entry, or this one if none is near.
    fn entry_from(&mut self, from: u64) -> io::Result<u64> {
        Ok(self.first_time(from)?.filter(|_| from > 0).map_or(from, |it| it.0))
    }

    /// The position and time of the first entry that surely begins here or later.
    fn first_time(&mut self, from: u64) -> io::Result<Option<(u64, WallMillis)>> {
        let mut whole = self.read(from, PROBE_BYTES)?.0.into_iter().skip(usize::from(from > 0));
        Ok(whole.find_map(|it| Some((from + it.offset, it.at?))))
    }

    /// The entries in up to `most` bytes, and the number of bytes that they take.
    fn read(&mut self, from: u64, most: u64) -> io::Result<(Vec<Entry>, u64)> {
        let mut bytes = self.files.read(from, most)?;
        match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => bytes.truncate(last + 1),
            None if bytes.len() as u64 == most => {}
            None => bytes.clear(),
        }
        let len = bytes.len() as u64;
        let found = match self.source {
            LogSource::Quorate => entries::of_quorate(&bytes),
            LogSource::Postgresql => {
                entries::of_postgresql(&bytes, &mut self.zones, self.files.modified(from + len))
            }
        };
        Ok((found, len))
    }
}
