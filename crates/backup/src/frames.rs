//! Compresses and decompresses a backup's tar files on several cores, one zstd frame in each thread.
//!
//! ```text
//!   backup:   fill a frame ─▶ compress, compress, … ─▶ encrypt and store, in order
//!   restore:  fetch and decrypt ─▶ decompress, decompress, … ─▶ write the files, in order
//! ```
//!
//! Each thread holds one frame in both forms, and the stages before and after hold one more each.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read, Write};
use std::panic::resume_unwind;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::thread::{self, JoinHandle};

use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::{
    CParameter, compress_bound, find_frame_compressed_size, get_frame_content_size,
};

use crate::codec::{Offset, unwritten};
use crate::limits::{FRAME_BYTES, UNPACKING_THREADS_MAX, ZSTD_LEVEL};
use crate::{Error, Store, Upload};

/// One frame in both forms. Its memory serves the next frame, because new pages cost more than zstd does.
#[derive(Default)]
struct Frame {
    content: Vec<u8>,
    stored: Vec<u8>,
}

type Job = JoinHandle<io::Result<Frame>>;

/// Half of this host's cores, so that a server beside it keeps the others.
pub(crate) fn spare_cores(most: usize) -> usize {
    thread::available_parallelism().map_or(1, |cores| cores.get() / 2).clamp(1, most)
}

/// The size that the first bytes of a frame state, if a [`FramePacker`] may have written it.
pub(crate) fn content_bytes(frame: &[u8]) -> Option<usize> {
    let bytes = get_frame_content_size(frame).ok()??;
    (bytes <= FRAME_BYTES).then_some(bytes as usize)
}

impl Frame {
    fn compress(mut self) -> io::Result<Self> {
        let mut compressor = Compressor::new(ZSTD_LEVEL)?;
        compressor.set_parameter(CParameter::ChecksumFlag(true))?;
        self.stored.clear();
        self.stored.reserve_exact(compress_bound(self.content.len()));
        compressor.compress_to_buffer(&self.content, &mut self.stored)?;
        Ok(self)
    }

    fn decompress(mut self) -> io::Result<Self> {
        let bytes =
            content_bytes(&self.stored).ok_or(io::Error::other("a frame has a wrong size"))?;
        self.content.clear();
        self.content.reserve_exact(bytes);
        Decompressor::new()?.decompress_to_buffer(&self.stored, &mut self.content)?;
        Ok(self)
    }

    /// The thread inherits this one's priority.
    fn start(self, work: fn(Self) -> io::Result<Self>) -> io::Result<Job> {
        thread::Builder::new().name("archive-zstd".to_owned()).spawn(move || work(self))
    }
}

fn result(job: Job) -> io::Result<Frame> {
    job.join().unwrap_or_else(|panic| resume_unwind(panic))
}

/// Compresses into a new object of many frames. Only for content that shows its own end, because an object
/// that is cut between two frames looks whole to zstd. Dropping it unfinished stores nothing.
pub(crate) struct FramePacker {
    upload: Box<dyn Upload>,
    place: String,
    threads: usize,
    filling: Frame,
    jobs: VecDeque<Job>,
    /// Where each stored frame ends.
    ends: Vec<u64>,
}

impl FramePacker {
    /// For content of about `bytes`.
    pub(crate) fn new(
        store: &dyn Store,
        name: &str,
        bytes: u64,
        threads: usize,
    ) -> Result<Self, Error> {
        let (upload, place) = (store.upload_of(name, bytes)?, store.place(name));
        let (filling, jobs, ends) = Default::default();
        Ok(Self { upload, place, threads, filling, jobs, ends })
    }

    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            if self.filling.content.len() == FRAME_BYTES as usize {
                self.end_frame()?;
            }
            let (room, part) = (FRAME_BYTES as usize - self.filling.content.len(), bytes);
            self.filling.content.reserve_exact(room);
            self.filling.content.extend_from_slice(&part[..room.min(part.len())]);
            bytes = &part[room.min(part.len())..];
        }
        Ok(())
    }

    /// Ends a frame here, and returns its number.
    pub(crate) fn end_frame(&mut self) -> Result<usize, Error> {
        let number = self.ends.len() + self.jobs.len();
        let mut next = || {
            let is_full = self.jobs.len() >= self.threads;
            let done = is_full.then(|| self.jobs.pop_front()).flatten().map(result).transpose()?;
            self.jobs.push_back(std::mem::take(&mut self.filling).start(Frame::compress)?);
            done.map_or(Ok(()), |done| self.store(done))
        };
        next().map(|()| number).map_err(unwritten(&self.place))
    }

    fn store(&mut self, mut frame: Frame) -> io::Result<()> {
        self.upload.write_all(&frame.stored)?;
        self.ends.push(self.ends.last().unwrap_or(&0) + frame.stored.len() as u64);
        frame.content.clear();
        self.filling = frame;
        Ok(())
    }

    /// Makes the object durable. Returns the bytes that it takes, and where each frame ends before any
    /// encryption.
    pub(crate) fn finish(mut self) -> Result<(u64, Vec<u64>), Error> {
        self.end_frame()?;
        while let Some(job) = self.jobs.pop_front() {
            result(job).and_then(|done| self.store(done)).map_err(unwritten(&self.place))?;
        }
        Ok((self.upload.finish()?, self.ends))
    }
}

/// Reads such an object. Its threads end soon after it is dropped.
pub(crate) struct FrameReader {
    /// `None` is the object's end, so that a thread which has died does not look like it.
    jobs: Receiver<io::Result<Option<Job>>>,
    used: Sender<Frame>,
    current: Frame,
    /// The bytes of its content that have been read.
    read: usize,
    /// Where it begins.
    pub(crate) frame: Offset,
    is_over: bool,
}

impl FrameReader {
    /// `object` begins with the frame at this position.
    pub(crate) fn begin(object: impl BufRead + Send + 'static, frame: Offset) -> io::Result<Self> {
        let (queue, jobs) = mpsc::sync_channel(spare_cores(UNPACKING_THREADS_MAX) - 1);
        let (used, spare) = mpsc::channel();
        let split = move || split(object, &spare, &queue);
        thread::Builder::new().name("archive-frames".to_owned()).spawn(split)?;
        Ok(Self { jobs, used, current: Frame::default(), read: 0, frame, is_over: false })
    }
}

impl Read for FrameReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.read == self.current.content.len() && !self.is_over {
            let Some(job) = self.jobs.recv().map_err(io::Error::other)?? else {
                self.is_over = true;
                break;
            };
            let used = std::mem::replace(&mut self.current, result(job)?);
            self.frame.stored += used.stored.len() as u64;
            self.frame.content += used.content.len() as u64;
            self.read = 0;
            // The other thread is gone after the last frame.
            let _ = self.used.send(used);
        }
        (&self.current.content[self.read..]).read(buf).inspect(|bytes| self.read += bytes)
    }
}

/// Starts a thread for each frame, as fast as the reader takes them.
fn split(
    mut object: impl BufRead,
    spare: &Receiver<Frame>,
    queue: &SyncSender<io::Result<Option<Job>>>,
) {
    loop {
        let frame = next_frame(&mut object, spare.try_recv().unwrap_or_default());
        let job = frame.and_then(|frame| frame.map(|it| it.start(Frame::decompress)).transpose());
        let is_last = !matches!(job, Ok(Some(_)));
        if queue.send(job).is_err() || is_last {
            return;
        }
    }
}

fn next_frame(object: &mut impl BufRead, mut frame: Frame) -> io::Result<Option<Frame>> {
    frame.stored.clear();
    loop {
        let (before, more) = (frame.stored.len(), object.fill_buf()?);
        if more.is_empty() && before == 0 {
            return Ok(None);
        }
        if more.is_empty() || before > compress_bound(FRAME_BYTES as usize) {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "incomplete frame"));
        }
        frame.stored.extend_from_slice(more);
        let whole = find_frame_compressed_size(&frame.stored).ok();
        frame.stored.truncate(whole.unwrap_or(usize::MAX));
        object.consume(frame.stored.len() - before);
        if whole.is_some() {
            return Ok(Some(frame));
        }
    }
}
