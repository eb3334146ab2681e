//! The open streams between nodes, so that those of a retired CA can end.
//!
//! TLS checks a certificate only once. To close every stream of a retired CA would break clients'
//! sessions, so the peer confirms its own ones, over a stream of the new CA. Both ends derive a
//! stream's ID from its TLS keys, which nobody in between can match.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use quorate_core::NodeId;
use quorate_core::state::Pins;
use rustls::ConnectionCommon;

use crate::Links;

/// The label for TLS's exporter (RFC 5705).
const ID_LABEL: &[u8] = b"EXPERIMENTAL quorate stream id";

/// A stream's entry, which lasts as long as the stream holds it.
#[derive(Debug)]
pub(crate) struct OpenStream {
    id: u64,
    peer: NodeId,
    /// The CAs that this node trusted when the stream was opened, or last confirmed.
    trusted: Mutex<Pins>,
    is_ended: AtomicBool,
}

impl OpenStream {
    pub(crate) fn check(&self) -> io::Result<()> {
        match self.is_ended.load(Ordering::SeqCst) {
            true => Err(io::Error::other("the stream is from before the rotation of the CA")),
            false => Ok(()),
        }
    }
}

#[derive(Default)]
pub(crate) struct OpenStreams(Mutex<Vec<Weak<OpenStream>>>);

impl OpenStreams {
    /// Records a stream whose handshake has ended, and has trusted these CAs.
    pub(crate) fn add<D>(
        &self,
        peer: NodeId,
        connection: &ConnectionCommon<D>,
        trusted: Pins,
    ) -> Arc<OpenStream> {
        let id = connection.export_keying_material([0; 8], ID_LABEL, None);
        let stream = Arc::new(OpenStream {
            is_ended: AtomicBool::new(id.is_err()),
            id: id.map_or(0, u64::from_be_bytes),
            peer,
            trusted: Mutex::new(trusted),
        });
        let mut all = lock(&self.0);
        if all.len() == all.capacity() {
            all.retain(|it| it.strong_count() > 0);
        }
        all.push(Arc::downgrade(&stream));
        stream
    }

    fn all(&self) -> Vec<Arc<OpenStream>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).filter(|it| it.check().is_ok()).collect()
    }
}

/// Streams with one peer that a retired CA may have opened.
#[derive(Debug)]
pub struct Unconfirmed {
    streams: Vec<Weak<OpenStream>>,
    trusted: Pins,
}

impl Unconfirmed {
    /// Keeps the streams that are among the peer's [`Links::stream_ids`]. The others pass no more
    /// data. Returns their number.
    pub fn keep_only(self, confirmed: &BTreeSet<u64>) -> usize {
        let mut ended = 0;
        for stream in self.streams.iter().filter_map(Weak::upgrade) {
            if confirmed.contains(&stream.id) {
                *lock(&stream.trusted) = self.trusted;
            } else {
                stream.is_ended.store(true, Ordering::SeqCst);
                ended += 1;
            }
        }
        ended
    }
}

impl Links {
    /// The IDs of all open streams with a peer.
    pub fn stream_ids(&self, peer: NodeId) -> BTreeSet<u64> {
        self.open_streams().all().iter().filter(|it| it.peer == peer).map(|it| it.id).collect()
    }

    /// The streams that were opened under other CAs than the present ones.
    pub fn unconfirmed(&self) -> BTreeMap<NodeId, Unconfirmed> {
        let tls = self.tls();
        let none = || Unconfirmed { streams: Vec::new(), trusted: tls.pins };
        let mut by_peer = BTreeMap::new();
        for stream in self.open_streams().all() {
            if *lock(&stream.trusted) != tls.pins {
                let of_peer = by_peer.entry(stream.peer).or_insert_with(none);
                of_peer.streams.push(Arc::downgrade(&stream));
            }
        }
        by_peer
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
