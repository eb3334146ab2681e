//! How long this process's threads wait for a processor, by the scheduler's own count.
//!
//! Unlike the load average, this includes the limits of a container, and leaves out waits for disks.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use quorate_core::Moment;

use crate::shared::limits::{
    PROCESSOR_LOOK, PROCESSOR_WAIT_LONG, PROCESSOR_WINDOW, SYMPTOMS_EVERY,
};

/// Room for three numbers of 64 bits.
const SCHEDSTAT_BYTES: usize = 64;

/// Nanoseconds on the run queue, and the number of times that a processor was given.
type Waits = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct ProcessorWait {
    /// Each thread's `schedstat`. Opening it costs several times as much as reading it.
    files: BTreeMap<OsString, File>,
    /// The sums of each thread at the last look.
    threads: BTreeMap<OsString, Waits>,
    /// The long averages between two looks within the window, oldest first.
    long: VecDeque<(Moment, Duration)>,
    looked: Moment,
    /// Since when the window has had a long average.
    since: Option<Moment>,
}

impl ProcessorWait {
    /// The worst recent average and since when waits have been long, if they are. A kernel without
    /// `schedstat` never reports that.
    pub(super) fn look(&mut self, now: Moment) -> Option<(Duration, Moment)> {
        // The last call may have come late.
        if now.since(self.looked) + SYMPTOMS_EVERY / 2 >= PROCESSOR_LOOK {
            let threads = read_threads(&mut self.files);
            self.note(threads, now);
        }
        self.long.iter().map(|(_, average)| *average).max().zip(self.since)
    }

    fn note(&mut self, threads: BTreeMap<OsString, Waits>, now: Moment) {
        let (mut waited, mut turns) = (0, 0);
        for (thread, after) in &threads {
            let before = self.threads.get(thread).unwrap_or(after);
            waited += after.0.saturating_sub(before.0);
            turns += after.1.saturating_sub(before.1);
        }
        self.threads = threads;
        self.looked = now;
        let average = Duration::from_nanos(waited.checked_div(turns).unwrap_or_default());
        if average >= PROCESSOR_WAIT_LONG {
            self.long.push_back((now, average));
        }
        self.long.retain(|(at, _)| now.since(*at) < PROCESSOR_WINDOW);
        self.since = (!self.long.is_empty()).then(|| self.since.unwrap_or(now));
    }
}

fn read_threads(files: &mut BTreeMap<OsString, File>) -> BTreeMap<OsString, Waits> {
    let mut known = std::mem::take(files);
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let waits = threads.filter_map(|thread| {
        let name = thread.file_name();
        let open = || File::open(thread.path().join("schedstat")).ok();
        let file = known.remove(&name).or_else(open)?;
        let mut text = [0; SCHEDSTAT_BYTES];
        let length = file.read_at(&mut text, 0).ok()?;
        files.insert(name.clone(), file);
        Some((name, parse(std::str::from_utf8(&text[..length]).ok()?)?))
    });
    waits.collect()
}

/// The file has the time on a processor, the time on the run queue, and the number of turns.
fn parse(schedstat: &str) -> Option<Waits> {
    let mut numbers = schedstat.split_whitespace().skip(1).map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_waits_count() {
        let mut wait = ProcessorWait::default();
        let mut after = |second: u64, schedstat: &str| {
            let now = Moment::default() + Duration::from_secs(second);
            wait.note([("7".into(), parse(schedstat).unwrap())].into(), now);
            wait.look(now).map(|(average, _)| average)
        };
        assert_eq!(after(0, "5 900000000000 10\n"), None);
        assert_eq!(after(1, "5 900800000000 14\n"), Some(Duration::from_millis(200)));
        assert_eq!(after(2, "5 900800000000 99\n"), Some(Duration::from_millis(200)));
        assert_eq!(after(60, "5 900801000000 114\n"), None);
    }
}
