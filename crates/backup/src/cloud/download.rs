//! Reads an object as a stream, and continues at the same byte when the connection breaks.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::{GetOptions, GetRange};

use super::Cloud;
use crate::error::{Cause, Remote};
use crate::limits::REQUEST_RETRIES;

type Body = BoxStream<'static, object_store::Result<Bytes>>;

pub(super) struct Download {
    cloud: Cloud,
    name: String,
    /// `None` after a failure.
    body: Option<Body>,
    /// Received, and not read yet.
    chunk: Bytes,
    /// The position of the next byte to receive, and the one at which to stop.
    received: u64,
    end: u64,
    /// The version that was opened.
    e_tag: Option<String>,
}

impl Download {
    pub(super) fn begin(cloud: Cloud, name: &str, offset: u64) -> io::Result<Self> {
        // Stores reject any range of an empty object.
        let range = (offset > 0).then_some(GetRange::Offset(offset));
        let opened = cloud.call(name, |objects, path| async move {
            objects.get_opts(&path, GetOptions { range, ..GetOptions::default() }).await
        })?;
        let (end, e_tag) = (opened.meta.size, opened.meta.e_tag.clone());
        let (name, body) = (name.to_owned(), Some(opened.into_stream()));
        Ok(Self { cloud, name, body, chunk: Bytes::new(), received: offset, end, e_tag })
    }

    /// The bytes that are still to be received.
    pub(super) fn left(&self) -> u64 {
        self.end.saturating_sub(self.received)
    }

    /// Splits off the first bytes of a download that nobody has read from.
    pub(super) fn split_to(&mut self, bytes: u64) -> Self {
        let (received, end) = (self.received, self.end.min(self.received + bytes));
        self.received = end;
        let (cloud, name, e_tag) = (self.cloud.clone(), self.name.clone(), self.e_tag.clone());
        Self { cloud, name, body: self.body.take(), chunk: Bytes::new(), received, end, e_tag }
    }

    /// The library continues by itself, but only in a request's first minute. A backup takes hours.
    fn receive(&mut self) -> io::Result<Bytes> {
        // A transfer's patience reports the further attempts.
        let mut retries = 0..if self.cloud.patience.is_some() { 1 } else { REQUEST_RETRIES };
        loop {
            match self.next() {
                Err(_) if retries.next().is_some() => {}
                result => return result,
            }
        }
    }

    fn next(&mut self) -> io::Result<Bytes> {
        let (body, range) = (self.body.take(), Some(GetRange::Bounded(self.received..self.end)));
        let rest = GetOptions { range, if_match: self.e_tag.clone(), ..GetOptions::default() };
        let pending = self.cloud.start(&self.name, |objects, path| async move {
            let mut body = match body {
                Some(body) => body,
                None => objects.get_opts(&path, rest).await?.into_stream(),
            };
            Ok((body.try_next().await?, body))
        })?;
        let (chunk, body) = self.cloud.wait(pending)?;
        let words = "the archive's response ended early".to_owned();
        let mut chunk = chunk.ok_or(Remote { cause: Cause::Failing, words })?;
        chunk.truncate(usize::try_from(self.left()).unwrap_or(usize::MAX));
        self.received += chunk.len() as u64;
        self.body = Some(body);
        Ok(chunk)
    }
}

impl Read for Download {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.left() > 0 {
            self.chunk = self.cloud.clone().patiently(&[Cause::Expired], || self.receive())?;
        }
        let n = buf.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buf[..n]);
        Ok(n)
    }
}
