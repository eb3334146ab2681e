//! Measures archiving to a store that answers after 150 ms, one segment at a time and several at once.
//!
//! `cargo run --release -p quorate-backup --example archive_rate`
//!
//! The store holds each upload in memory until it answers, as a bucket's client does, and has
//! unlimited bandwidth. The WAL is random, so it does not compress.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::{Archiver, Found, Store, StoreError, Upload};
use quorate_core::backup::{ArchiveRecord, Lineage, Segment};
use quorate_core::{Lsn, TimelineId};

const LATENCY: Duration = Duration::from_millis(150);
const SEGMENT_BYTES: u64 = 4 << 20;
const SEGMENTS: u64 = 128;

#[derive(Debug)]
struct Distant;

struct Buffered(Vec<u8>);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, timeline) = (tempfile::tempdir()?, TimelineId(1));
    let mut bytes = vec![0; SEGMENT_BYTES as usize];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    for number in 1..=SEGMENTS {
        bytes[..2].copy_from_slice(&0xD110_u16.to_ne_bytes());
        bytes[8..16].copy_from_slice(&(number * SEGMENT_BYTES).to_ne_bytes());
        let name = Segment { timeline, number }.file_name(SEGMENT_BYTES);
        std::fs::write(dir.path().join(name), &bytes)?;
    }
    drop(bytes);
    for (name, is_parallel) in [("one at a time", false), ("several at once", true)] {
        let (cluster, segment_bytes) = ("c1".to_owned(), SEGMENT_BYTES);
        let record = ArchiveRecord { format: 1, cluster, system_id: 1, segment_bytes };
        let lineage = Lineage { timeline, forks: Vec::new() };
        let mut archiver = Archiver::begin(Arc::new(Distant), record, dir.path().into(), lineage)?;
        archiver.allow_parallel(is_parallel);
        let (from, end) = (archiver.stored(), Lsn((SEGMENTS + 1) * SEGMENT_BYTES));
        let began = Instant::now();
        while archiver.advance(end)?.stored < end {}
        let rate = (end.bytes_since(from) >> 20) as f64 / began.elapsed().as_secs_f64();
        let status = std::fs::read_to_string("/proc/self/status")?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
        println!("{name}: {rate:.0} MB/s, peak memory {}", peak.trim());
    }
    Ok(())
}

fn answer<T>(value: T) -> Result<T, StoreError> {
    std::thread::sleep(LATENCY);
    Ok(value)
}

impl Store for Distant {
    fn place(&self, name: &str) -> String {
        name.to_owned()
    }

    fn reads_at_once(&self) -> usize {
        quorate_backup::limits::FETCHES_AT_ONCE
    }

    fn replace(&self, _: &str, _: &[u8]) -> Result<(), StoreError> {
        answer(())
    }

    fn upload(&self, _: &str) -> Result<Box<dyn Upload>, StoreError> {
        Ok(Box::new(Buffered(Vec::new())))
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, StoreError> {
        Err(StoreError::NotFound { place: answer(name.to_owned())? })
    }

    fn list(&self, _: &str) -> Result<Vec<Found>, StoreError> {
        answer(Vec::new())
    }

    fn names(&self, _: &str) -> Result<Vec<String>, StoreError> {
        answer(Vec::new())
    }

    fn remove(&self, _: &str) -> Result<(), StoreError> {
        answer(())
    }
}

impl Write for Buffered {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0.write(buf)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Buffered {
    fn finish(self: Box<Self>) -> Result<u64, StoreError> {
        answer(self.0.len() as u64)
    }
}
