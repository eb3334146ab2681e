//! Creates an object: a small one by one conditional request, a large one in parts.
//!
//! Several parts are on their way while the next one fills, all in memory. All parts but the
//! last have one size, because some stores reject other uploads at their very end.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;

use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{MultipartId, ObjectStoreExt, PutMode, PutPayload};

use super::client::Objects;
use super::{Cloud, Pending, is};
use crate::error::{Cause, Remote};
use crate::limits::{
    PART_BYTES, PART_BYTES_MAX, PARTS_AT_ONCE, PARTS_BYTES_MAX, PARTS_MAX, UPLOAD_ROOM_PERCENT,
};
use crate::patience::PASSING;
use crate::store::Fingerprint;
use crate::{Store, StoreError, Upload};

/// The largest announced size that leaves an upload its room to grow.
pub(super) const ANNOUNCED_BYTES_MAX: u64 =
    PART_BYTES_MAX as u64 * PARTS_MAX as u64 * 100 / UPLOAD_ROOM_PERCENT;

pub(super) struct Multipart {
    cloud: Cloud,
    name: String,
    part_bytes: usize,
    buffer: Vec<u8>,
    written: Fingerprint,
    /// The upload in parts, from the first full part until the object exists.
    id: Option<MultipartId>,
    parts: Vec<PartId>,
    /// The parts behind `parts`.
    sending: VecDeque<(PutPayload, io::Result<Pending<PartId>>)>,
}

/// The size of the parts for an object of about this size. Stores limit the number of parts.
fn part_bytes(announced: u64) -> usize {
    let room = announced.min(ANNOUNCED_BYTES_MAX) * UPLOAD_ROOM_PERCENT / 100;
    (room.div_ceil(PARTS_MAX as u64) as usize).max(PART_BYTES)
}

/// How many parts of this size may be on their way.
fn parts_at_once(part_bytes: usize) -> usize {
    (PARTS_BYTES_MAX / part_bytes).saturating_sub(1).clamp(1, PARTS_AT_ONCE)
}

impl Multipart {
    pub(super) fn new(cloud: Cloud, name: &str, announced: u64) -> Self {
        let (name, written) = (name.to_owned(), Fingerprint::default());
        Self {
            cloud,
            name,
            part_bytes: part_bytes(announced),
            buffer: Vec::new(),
            written,
            id: None,
            parts: Vec::new(),
            sending: VecDeque::new(),
        }
    }

    /// Starts to send the buffer as the next part.
    fn send(&mut self) -> io::Result<()> {
        self.settle(parts_at_once(self.part_bytes) - 1)?;
        let index = self.parts.len() + self.sending.len();
        if index == PARTS_MAX {
            let words =
                format!("the file has outgrown {PARTS_MAX} parts of {} bytes", self.part_bytes);
            return Err(Remote { cause: Cause::TooLarge, words }.into());
        }
        if self.id.is_none() {
            self.id = Some(
                self.call(|objects, path| async move { objects.create_multipart(&path).await })?,
            );
        }
        let part = PutPayload::from(std::mem::take(&mut self.buffer));
        self.sending.push_back((part.clone(), self.start(index, part)));
        Ok(())
    }

    fn start(&self, index: usize, part: PutPayload) -> io::Result<Pending<PartId>> {
        let id = self.id.clone().unwrap_or_default();
        self.cloud.start(&self.name, |objects, path| async move {
            objects.put_part(&path, &id, index, part).await
        })
    }

    /// Waits until no more than so many parts are on their way.
    fn settle(&mut self, left: usize) -> io::Result<()> {
        while self.sending.len() > left
            && let Some((part, pending)) = self.sending.pop_front()
        {
            let (mut first, start) = (Some(pending), || self.start(self.parts.len(), part.clone()));
            let id = self.cloud.patiently(&PASSING, || {
                self.cloud.wait_or_repeat(first.take().unwrap_or_else(start)?, start)
            })?;
            self.parts.push(id);
        }
        Ok(())
    }

    /// Sends a request of an upload in parts.
    fn call<T: Send + 'static, F>(
        &self,
        request: impl FnOnce(Arc<dyn Objects>, Path) -> F + Clone,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.cloud.patiently(&PASSING, || self.cloud.call_once(&self.name, request.clone()))
    }

    /// Returns whether the object is new.
    fn put(&mut self) -> io::Result<bool> {
        let content = PutPayload::from(std::mem::take(&mut self.buffer));
        let put = self.cloud.call(&self.name, |objects, path| async move {
            objects.put_opts(&path, content, PutMode::Create.into()).await
        });
        match put {
            Err(e) if is(&e, Cause::Exists) => Ok(false),
            put => put.map(|_| true),
        }
    }

    /// Returns whether the object is new. The library cannot complete an upload on a condition, so
    /// this looks first. `begun.json` keeps two nodes from storing the same backup.
    fn complete(&mut self) -> io::Result<bool> {
        self.send()?;
        self.settle(0)?;
        if self.exists()? {
            return Ok(false);
        }
        let (id, parts) = (self.id.clone().unwrap_or_default(), std::mem::take(&mut self.parts));
        let completed = self.call(|objects, path| async move {
            objects.complete_multipart(&path, &id, parts).await
        });
        match completed {
            Ok(_) => self.id = None,
            // The answer was lost, and the repeated request found no upload.
            Err(_) if self.exists()? => return Ok(false),
            Err(e) => return Err(e),
        }
        Ok(true)
    }

    fn exists(&self) -> io::Result<bool> {
        // The answer to HEAD has no text, so it would not show that a token has expired.
        match self.call(|objects, path| async move { objects.get(&path).await.map(drop) }) {
            Err(e) if is(&e, Cause::Absent) => Ok(false),
            found => found.map(|()| true),
        }
    }
}

impl Write for Multipart {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == self.part_bytes && !buf.is_empty() {
            self.send()?;
            self.buffer.reserve_exact(self.part_bytes);
        }
        let taken = &buf[..buf.len().min(self.part_bytes - self.buffer.len())];
        self.buffer.extend_from_slice(taken);
        self.written.add(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Multipart {
    fn finish(mut self: Box<Self>) -> Result<u64, StoreError> {
        let is_new = if self.id.is_some() { self.complete() } else { self.put() };
        let (cloud, name) = (&self.cloud, &self.name);
        if is_new.map_err(cloud.failed("write", name))? {
            return Ok(self.written.bytes);
        }
        let theirs = match cloud.read(name) {
            // S3 also reports a conflict while another request for the name is under way.
            Err(StoreError::NotFound { .. }) => {
                let words = "another request is writing the same file".to_owned();
                Err(Remote { cause: Cause::Failing, words }.into())
            }
            theirs => Fingerprint::of(theirs?),
        };
        if theirs.map_err(cloud.failed("write", name))? != self.written {
            return Err(StoreError::Conflict { place: cloud.place(name) });
        }
        Ok(self.written.bytes)
    }
}

impl Drop for Multipart {
    fn drop(&mut self) {
        let Some(id) = self.id.take() else { return };
        // A part that arrives after the abort would stay.
        for pending in self.sending.drain(..).filter_map(|(_, pending)| pending.ok()) {
            let _ = self.cloud.wait(pending);
        }
        // If this fails, a lifecycle rule of the bucket must remove the parts.
        let _ = self.cloud.call_once(&self.name, |objects, path| async move {
            objects.abort_multipart(&path, &id).await
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_parts_go_fewer_at_once() {
        let at_once = |gigabytes: u64| parts_at_once(part_bytes(gigabytes << 30));
        assert_eq!([1, 140, 250, 340, 350, 3000].map(at_once), [6, 6, 3, 2, 1, 1]);
    }

    #[test]
    fn equal_parts_hold_the_announced_size_and_half_as_much_again() {
        assert_eq!([0, 100 << 30].map(part_bytes), [PART_BYTES; 2]);
        for bytes in [200 << 30, 1 << 40, ANNOUNCED_BYTES_MAX] {
            assert!((part_bytes(bytes) * PARTS_MAX) as u64 >= bytes + bytes / 2, "{bytes}");
        }
        assert_eq!(part_bytes(u64::MAX), PART_BYTES_MAX);
    }
}
