//! Creates an object: a small one by one conditional request, a large one in parts.
//!
//! One part is on its way while the next one fills, so memory holds two parts.

use std::io::{self, Write};

use object_store::multipart::PartId;
use object_store::{MultipartId, ObjectStoreExt, PutMode, PutPayload};

use super::{Cloud, Pending, is};
use crate::error::{Cause, Remote};
use crate::limits::{PART_BYTES, PART_PAUSE, PART_RETRIES, PARTS_EQUAL, PARTS_MAX, PARTS_PER_SIZE};
use crate::store::Fingerprint;
use crate::{Store, StoreError, Upload};

pub(super) struct Multipart {
    cloud: Cloud,
    name: String,
    buffer: Vec<u8>,
    written: Fingerprint,
    /// The upload in parts, from the first full part until the object exists.
    id: Option<MultipartId>,
    parts: Vec<PartId>,
    /// The part behind `parts`.
    sending: Option<(PutPayload, io::Result<Pending<PartId>>)>,
}

/// The size of a part. Parts grow, because stores limit their number.
fn part_bytes(index: usize) -> usize {
    PART_BYTES << (index + 1).saturating_sub(PARTS_EQUAL).div_ceil(PARTS_PER_SIZE)
}

impl Multipart {
    pub(super) fn new(cloud: Cloud, name: &str) -> Self {
        let (name, written) = (name.to_owned(), Fingerprint::default());
        Self {
            cloud,
            name,
            buffer: Vec::new(),
            written,
            id: None,
            parts: Vec::new(),
            sending: None,
        }
    }

    /// The size of the part that fills now.
    fn capacity(&self) -> usize {
        part_bytes(self.parts.len() + usize::from(self.sending.is_some()))
    }

    /// Starts to send the buffer as the next part.
    fn send(&mut self) -> io::Result<()> {
        self.settle()?;
        if self.parts.len() == PARTS_MAX {
            let words = format!("the file needs more than {PARTS_MAX} parts");
            return Err(Remote { cause: Cause::TooLarge, words }.into());
        }
        if self.id.is_none() {
            self.id = Some(self.cloud.call(&self.name, |objects, path| async move {
                objects.create_multipart(&path).await
            })?);
        }
        let part = PutPayload::from(std::mem::take(&mut self.buffer));
        self.sending = Some((part.clone(), self.start(part)));
        Ok(())
    }

    fn start(&self, part: PutPayload) -> io::Result<Pending<PartId>> {
        let (id, index) = (self.id.clone().unwrap_or_default(), self.parts.len());
        self.cloud.start(&self.name, |objects, path| async move {
            objects.put_part(&path, &id, index, part).await
        })
    }

    /// Waits until the store has the part that is on its way. A short outage must not cost a backup
    /// of hours.
    fn settle(&mut self) -> io::Result<()> {
        let Some((part, mut pending)) = self.sending.take() else { return Ok(()) };
        let mut retries = 0..PART_RETRIES;
        loop {
            match pending.and_then(|pending| self.cloud.wait(pending)) {
                Ok(id) => {
                    self.parts.push(id);
                    return Ok(());
                }
                Err(e) if !is(&e, Cause::Failing) && !is(&e, Cause::Unreachable) => return Err(e),
                Err(e) if retries.next().is_none() => return Err(e),
                Err(_) => std::thread::sleep(PART_PAUSE),
            }
            pending = self.start(part.clone());
        }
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
        self.settle()?;
        if self.exists()? {
            return Ok(false);
        }
        let (id, parts) = (self.id.clone().unwrap_or_default(), std::mem::take(&mut self.parts));
        let completed = self.cloud.call(&self.name, |objects, path| async move {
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
        match self.cloud.call(&self.name, |objects, path| async move { objects.head(&path).await })
        {
            Err(e) if is(&e, Cause::Absent) => Ok(false),
            found => found.map(|_| true),
        }
    }
}

impl Write for Multipart {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == self.capacity() && !buf.is_empty() {
            self.send()?;
            self.buffer.reserve_exact(self.capacity());
        }
        let taken = &buf[..buf.len().min(self.capacity() - self.buffer.len())];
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
        if let Some((_, Ok(pending))) = self.sending.take() {
            let _ = self.cloud.wait(pending);
        }
        // If this fails, a lifecycle rule of the bucket must remove the parts.
        let _ = self.cloud.call(&self.name, |objects, path| async move {
            objects.abort_multipart(&path, &id).await
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parts_hold_a_terabyte() {
        assert_eq!(part_bytes(PARTS_EQUAL - 1), PART_BYTES);
        assert_eq!(part_bytes(PARTS_EQUAL), 2 * PART_BYTES);
        assert!((0..PARTS_MAX).map(part_bytes).sum::<usize>() > 1 << 40);
    }
}
