//! How far a server is with replay and checkpoints, by `/proc`. This needs no connection, so it also
//! works while the server starts or stops.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_core::Lsn;
use quorate_core::backup::Segment;

use crate::base::limits::WORK_LOOK;
use crate::base::procfs::DirId;
use crate::base::{Error, ServerOptions, procfs};
use crate::wal::timelines;

/// One look at a server. Two looks differ if it has made progress in between.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Work {
    /// The WAL file in the title of its startup process.
    segment: Option<String>,
    /// Bytes that its checkpointer has written; 0 if this process may not see that.
    pub written: u64,
}

impl Work {
    /// Looks at the server in a data directory.
    pub async fn of(data_dir: &Path) -> Self {
        let data_dir = data_dir.to_owned();
        let look = move || DirId::of(&data_dir).map(Self::within);
        tokio::task::spawn_blocking(look).await.ok().flatten().unwrap_or_default()
    }

    /// Blocks for a moment, as it reads a file for each process of the host.
    pub(crate) fn within(dir: DirId) -> Self {
        let mut work = Self::default();
        for pid in procfs::living_in(dir) {
            let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
            let title = read("cmdline");
            work.segment = work.segment.or_else(|| segment_in(&title).map(str::to_owned));
            if title.contains(": checkpointer") {
                let written = |line: &str| line.strip_prefix("wchar: ")?.parse::<u64>().ok();
                work.written += read("io").lines().find_map(written).unwrap_or_default();
            }
        }
        work
    }

    /// Where the segment begins that the server replays or waits for.
    pub fn replaying(&self, segment_bytes: u64) -> Option<Lsn> {
        Some(Segment::parse(self.segment.as_deref()?, segment_bytes)?.begin(segment_bytes))
    }
}

fn segment_in(title: &str) -> Option<&str> {
    let mut doing = ["startup recovering ", "startup waiting for "].into_iter();
    let (_, file) = doing.find_map(|doing| title.split_once(doing))?;
    file.split(|c: char| !c.is_ascii_hexdigit()).next()
}

/// Where the last segment ends that has WAL of this server. Blocks.
pub fn last_segment_end(options: &ServerOptions, segment_bytes: u64) -> Option<Lsn> {
    let name = timelines::newest_segment(&options.data_dir, segment_bytes).ok()?;
    Some(Lsn((timelines::segment_number(&name, segment_bytes)? + 1) * segment_bytes))
}

/// The time limit of a step, which begins anew whenever the server makes progress.
#[derive(Debug)]
pub struct Patience {
    data_dir: PathBuf,
    what: &'static str,
    limit: Duration,
    /// The last two states: at the end of its WAL, a server may turn between two files.
    seen: [Work; 2],
    looked: Instant,
    moved: Instant,
}

impl Patience {
    /// For a step that begins now, and may stand still for `limit`.
    pub fn new(options: &ServerOptions, what: &'static str, limit: Duration) -> Self {
        let (data_dir, now) = (options.data_dir.clone(), Instant::now());
        Self { data_dir, what, limit, seen: Default::default(), looked: now, moved: now }
    }

    /// Call this between two polls of the step. Most calls cost nothing.
    ///
    /// # Errors
    /// [`Error::Stalled`].
    pub async fn check(&mut self) -> Result<(), Error> {
        if self.looked.elapsed() < WORK_LOOK.min(self.limit) {
            return Ok(());
        }
        let work = Work::of(&self.data_dir).await;
        self.looked = Instant::now();
        if !self.seen.contains(&work) {
            self.moved = self.looked;
            self.seen = [work, std::mem::take(&mut self.seen[0])];
        }
        match self.moved.elapsed() > self.limit {
            true => Err(Error::Stalled { what: self.what, after: self.limit }),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::base::install::Install;
    use crate::restore::recovery::home;

    #[test]
    fn the_title_of_the_startup_process_tells_what_it_replays() {
        let at = |title: &str| {
            let work = Work { segment: segment_in(title).map(str::to_owned), written: 0 };
            work.replaying(4 << 20).map(|lsn| lsn.0)
        };
        let recovering = "postgres: startup recovering 0000000100000002000000A3\0\0";
        assert_eq!(at(recovering), Some((2 << 32) + 0xA3 * (4 << 20)));
        assert_eq!(at("postgres: startup waiting for 000000010000000000000001"), Some(4 << 20));
        assert_eq!(at("postgres: checkpointer "), None);
    }

    #[tokio::test]
    async fn a_checkpoint_is_given_up_only_when_it_stands_still() {
        use std::io::{Read, Write};

        let (dir, limit) = (tempfile::tempdir().unwrap(), Duration::from_millis(50));
        let options = home(Install::imagined(), None, dir.path());
        fs::create_dir(&options.data_dir).unwrap();
        let mut command = Command::new("sh");
        command.arg0("postgres: checkpointer").current_dir(&options.data_dir);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut patience = Patience::new(&options, "the checkpoint", limit);
        for _ in 0..3 {
            child.stdin.as_ref().unwrap().write_all(b"echo; echo\n").unwrap();
            child.stdout.as_mut().unwrap().read_exact(&mut [0; 2]).unwrap();
            tokio::time::sleep(2 * limit).await;
            patience.check().await.unwrap();
        }
        tokio::time::sleep(2 * limit).await;
        let error = patience.check().await.unwrap_err().to_string();
        assert_eq!(error, "the checkpoint made no progress for 50 ms");
        child.wait().unwrap();
    }
}
