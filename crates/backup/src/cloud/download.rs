//! Reads an object as a stream, and continues at the same byte when the connection breaks.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::{GetOptions, GetRange};

use super::{Cloud, patiently};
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
    received: u64,
    size: u64,
    /// The version that was opened.
    e_tag: Option<String>,
}

impl Download {
    pub(super) fn begin(cloud: Cloud, name: &str) -> io::Result<Self> {
        let opened = cloud.call(name, |objects, path| async move {
            objects.get_opts(&path, GetOptions::default()).await
        })?;
        let (size, e_tag) = (opened.meta.size, opened.meta.e_tag.clone());
        let (name, body) = (name.to_owned(), Some(opened.into_stream()));
        Ok(Self { cloud, name, body, chunk: Bytes::new(), received: 0, size, e_tag })
    }

    /// The library continues by itself, but only in a request's first minute. A backup takes hours.
    fn receive(&mut self) -> io::Result<Bytes> {
        let mut retries = 0..REQUEST_RETRIES;
        loop {
            match self.next() {
                Err(_) if retries.next().is_some() => {}
                result => return result,
            }
        }
    }

    fn next(&mut self) -> io::Result<Bytes> {
        let (body, range) = (self.body.take(), Some(GetRange::Offset(self.received)));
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
        let chunk = chunk.ok_or(Remote { cause: Cause::Failing, words })?;
        self.received += chunk.len() as u64;
        self.body = Some(body);
        Ok(chunk)
    }
}

impl Read for Download {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.received < self.size {
            self.chunk = patiently(&[Cause::Expired], || self.receive())?;
        }
        let n = buf.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buf[..n]);
        Ok(n)
    }
}
