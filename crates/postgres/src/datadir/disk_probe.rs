//! Measures the latency of the disk that holds the WAL, by a small synchronous write at regular
//! intervals.
//!
//! The writing thread may hang forever on a dead disk. Callers never wait for it. Tests
//! replace the probe file by a FIFO without a reader: the thread then hangs in `open`, as on a
//! stuck disk.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use quorate_core::Moment;
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

use crate::base::files::open_or_make;
use crate::base::limits::{DISK_PROBE_BYTES, DISK_PROBE_EVERY, DISK_SLOW};
use crate::base::{Error, ServerOptions, User};

/// Errors that only a failed device or file system causes. A full disk has its own guard.
const FAULTS: [Errno; 6] =
    [Errno::IO, Errno::NXIO, Errno::NODEV, Errno::STALE, Errno::UCLEAN, Errno::REMOTEIO];

/// The result of the last probe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskHealth {
    /// How long the last finished write took; `None` before the first or when it failed.
    pub latency: Option<Duration>,
    /// Start of a write that has not returned yet. Also set briefly during each healthy write, so
    /// compare it with the present time.
    pub busy_since: Option<Moment>,
    /// The last write failed, for instance because there is no data directory yet.
    pub failed: bool,
    /// Since when every write has ended with a fault of the disk, and the last error's number.
    pub fault: Option<(Moment, i32)>,
    /// Since when every finished write has been slow.
    slow_since: Option<Moment>,
    has_written: bool,
}

impl DiskHealth {
    /// Since when every write has been slow, and how long the last or the present one took.
    pub fn slow(&self, now: Moment) -> Option<(Moment, Duration)> {
        let running = self.busy_since.map(|since| now.since(since));
        let took = running.max(self.latency).filter(|took| *took >= DISK_SLOW)?;
        Some((self.slow_since.or(self.busy_since)?, took))
    }

    fn note(&mut self, began: Moment, result: std::io::Result<Duration>) {
        let errno = result.as_ref().err().and_then(Errno::from_io_error);
        // Linux makes a file system read-only after errors. One that always was is no fault.
        let is_fault = |e: &Errno| FAULTS.contains(e) || *e == Errno::ROFS && self.has_written;
        let since = self.fault.map_or(began, |(since, _)| since);
        self.fault = errno.filter(is_fault).map(|errno| (since, errno.raw_os_error()));
        self.failed = result.is_err();
        self.has_written |= result.is_ok();
        self.latency = result.ok();
        let is_slow = self.latency.is_some_and(|took| took >= DISK_SLOW);
        self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(began));
        self.busy_since = None;
    }
}

/// The running probe. Dropping it ends the thread, unless that hangs on the disk.
#[derive(Debug)]
pub struct DiskProbe {
    shared: Arc<Shared>,
    thread: Thread,
}

#[derive(Debug, Default)]
struct Shared {
    /// Never locked during a write.
    health: Mutex<DiskHealth>,
    stop: AtomicBool,
}

impl Shared {
    fn health(&self) -> MutexGuard<'_, DiskHealth> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DiskProbe {
    /// Probes the file system that holds `pg_wal`.
    ///
    /// # Errors
    /// [`Error::Io`] when no thread can be started.
    pub fn start(options: &ServerOptions) -> Result<Self, Error> {
        let path = options.data_dir.join("pg_wal/quorate.probe");
        Self::start_at(&path, options.run_as.clone())
    }

    /// Probes by writing to this file. Inside a data directory `owner` must be the server's user,
    /// because `pg_rewind` opens every file there.
    ///
    /// # Errors
    /// [`Error::Io`] when no thread can be started.
    pub fn start_at(path: &Path, owner: Option<User>) -> Result<Self, Error> {
        let shared = Arc::new(Shared::default());
        let (ours, file) = (Arc::clone(&shared), path.to_owned());
        let thread = thread::Builder::new()
            .name("disk-probe".to_owned())
            .spawn(quorate_tasks::thread("disk-probe", move || run(&ours, &file, owner.as_ref())))
            .map_err(Error::io("start a thread for", path))?;
        Ok(Self { shared, thread: thread.thread().clone() })
    }

    /// The present health. Never blocks.
    pub fn health(&self) -> DiskHealth {
        *self.shared.health()
    }
}

impl Drop for DiskProbe {
    fn drop(&mut self) {
        // No join: the thread may hang in the kernel.
        self.shared.stop.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

fn run(shared: &Shared, path: &Path, owner: Option<&User>) {
    while !shared.stop.load(Ordering::Acquire) {
        let start = now();
        shared.health().busy_since = Some(start);
        let result = write_once(path, owner).map(|()| now().since(start));
        shared.health().note(start, result);
        thread::park_timeout(DISK_PROBE_EVERY);
    }
}

/// Opens the file again each time, because a clone may have replaced the directory.
fn write_once(path: &Path, owner: Option<&User>) -> std::io::Result<()> {
    let mut file = open_or_make(path, OpenOptions::new().write(true), OFlags::DSYNC, owner)?;
    file.write_all(&[0; DISK_PROBE_BYTES])
}

/// `CLOCK_BOOTTIME`, the clock of [`Moment`].
fn now() -> Moment {
    let t = clock_gettime(ClockId::Boottime);
    Moment(t.tv_sec.cast_unsigned() * 1_000_000_000 + t.tv_nsec.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Instant;

    use super::*;

    fn wait_for(probe: &DiskProbe, what: impl Fn(DiskHealth) -> bool) -> DiskHealth {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let health = probe.health();
            if what(health) {
                return health;
            }
            assert!(Instant::now() < deadline, "{health:?}");
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn second(second: u64) -> Moment {
        Moment::default() + Duration::from_secs(second)
    }

    #[test]
    fn only_errors_of_the_device_are_faults() {
        let mut health = DiskHealth::default();
        for harmless in [Errno::NOENT, Errno::NOSPC, Errno::ACCESS, Errno::ROFS] {
            health.note(second(1), Err(harmless.into()));
            assert_eq!(health.fault, None, "{harmless}");
        }
        health.note(second(2), Ok(Duration::ZERO));
        health.note(second(3), Err(Errno::IO.into()));
        health.note(second(4), Err(Errno::ROFS.into()));
        assert_eq!(health.fault, Some((second(3), Errno::ROFS.raw_os_error())));
        health.note(second(5), Ok(Duration::ZERO));
        assert_eq!(health.fault, None);
    }

    #[test]
    fn a_disk_is_slow_from_its_first_slow_write_to_its_next_quick_one() {
        let (mut health, slow) = (DiskHealth::default(), Duration::from_secs(2));
        health.note(second(1), Ok(slow));
        health.note(second(4), Ok(slow));
        assert_eq!(health.slow(second(6)), Some((second(1), slow)));
        health.note(second(7), Ok(Duration::from_millis(3)));
        health.busy_since = Some(second(8));
        assert_eq!(health.slow(second(8)), None);
        assert_eq!(health.slow(second(10)), Some((second(8), slow)), "the write hangs");
    }

    #[test]
    fn a_healthy_disk_answers_a_missing_directory_fails_and_a_stuck_one_shows() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/probe");
        let probe = DiskProbe::start_at(&path, None).unwrap();
        wait_for(&probe, |h| h.failed);
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        wait_for(&probe, |h| h.latency.is_some() && !h.failed);
        std::fs::remove_file(&path).unwrap();
        let fifo = std::process::Command::new("mkfifo").arg(&path).status().unwrap();
        assert!(fifo.success());
        let hung = |h: DiskHealth| {
            h.busy_since.is_some_and(|since| now().since(since) > Duration::from_millis(100))
        };
        wait_for(&probe, hung);
        // A reader ends the hang, as if the disk answered again.
        let mut reader = File::open(&path).unwrap();
        std::io::Read::read_exact(&mut reader, &mut [0; 64]).unwrap();
        std::fs::remove_file(&path).ok();
        wait_for(&probe, |h| h.busy_since.is_none());
    }
}
