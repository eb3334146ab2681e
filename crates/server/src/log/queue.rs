//! A bounded queue of lines before a destination that may block or fail. It drops and counts the rest.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Bytes that may wait: about 25,000 lines.
const BYTES_MAX: usize = 4 << 20;
/// How long the end of the process waits for them.
const FLUSH_WAIT: Duration = Duration::from_secs(2);

/// The queue. Its thread runs until the process ends.
pub(super) struct Queue(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Box<[u8]>>,
    /// Their bytes, and those of the line that is being written.
    bytes: usize,
    /// Lines that were dropped since the last report.
    dropped: u64,
}

impl Queue {
    /// `report` gets the number of dropped lines once `out` takes lines again, and may push one.
    pub(super) fn start(
        out: impl Write + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let writer = Arc::clone(&shared);
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || writer.run(out, report))?;
        Ok(Self(shared))
    }

    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.0.lock();
        if state.bytes + line.len() > BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.into());
        drop(state);
        self.0.changed.notify_all();
    }

    pub(super) fn flush(&self) {
        drop(self.0.changed.wait_timeout_while(self.0.lock(), FLUSH_WAIT, |it| it.bytes > 0));
    }
}

/// Each write is one line.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn run(&self, mut out: impl Write, report: impl Fn(u64)) {
        loop {
            let state = self.changed.wait_while(self.lock(), |state| state.lines.is_empty());
            let line = state.unwrap_or_else(PoisonError::into_inner).lines.pop_front();
            let line = line.unwrap_or_default();
            let is_written = out.write_all(&line).is_ok();
            let mut state = self.lock();
            state.dropped += u64::from(!is_written);
            // The report itself must find room.
            if is_written && state.dropped > 0 && state.bytes <= BYTES_MAX / 2 {
                let dropped = std::mem::take(&mut state.dropped);
                drop(state);
                report(dropped);
                state = self.lock();
            }
            state.bytes -= line.len();
            self.changed.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn each_line_before_a_blocked_pipe_arrives_or_is_counted() {
        const LINES: u64 = 10_000;
        let (reader, writer) = io::pipe().unwrap();
        let (report, reported) = std::sync::mpsc::channel();
        let queue = Queue::start(writer, move |lines| report.send(lines).unwrap()).unwrap();
        (0..LINES).for_each(|n| queue.push(format!("{n:1023}\n").as_bytes()));
        queue.flush();
        let lines = BufReader::new(reader).lines().map(Result::unwrap);
        let arrived = std::thread::spawn(|| lines.take_while(|line| line != "end").count());
        let dropped = reported.recv().unwrap();
        queue.push(b"end\n");
        assert_eq!(arrived.join().unwrap() as u64 + dropped, LINES);

        queue.push(b"the reader has gone\n");
        queue.flush();
        assert_eq!(queue.0.lock().dropped, 1);
    }
}
