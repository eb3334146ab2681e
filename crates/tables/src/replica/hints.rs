//! Stores writes for nodes that did not confirm them. Writes to the same key merge into one hint.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use quorate_api::tables::Hints;
use quorate_core::NodeId;
use serde::{Deserialize, Serialize};

use super::{Batch, Store};
use crate::engine::Engine;
use crate::limits;
use crate::model::{Key, Record, Watermark, decode, encode};

const HINT: u8 = b'h';

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hint {
    /// The wall clock at the hint's newest write.
    pub(crate) at: u64,
    /// The lowest watermark of the hint's writes.
    pub(crate) watermark: Watermark,
    pub(crate) record: Record,
}

fn stored(node: NodeId, key: &[u8]) -> Vec<u8> {
    [&[HINT], node.as_str().as_bytes(), &[0], key].concat()
}

pub(super) fn count(engine: &dyn Engine) -> io::Result<BTreeMap<NodeId, Hints>> {
    let mut all: BTreeMap<NodeId, Hints> = BTreeMap::new();
    engine.scan(&[HINT], &[HINT + 1], false, &mut |key, value| {
        let name = key[1..].split(|byte| *byte == 0).next().unwrap_or_default();
        let node = NodeId::new(&String::from_utf8_lossy(name)).map_err(io::Error::other)?;
        let hints = all.entry(node).or_default();
        hints.count += 1;
        hints.bytes += (key.len() + value.len()) as u64;
        Ok(true)
    })?;
    Ok(all)
}

impl Store {
    /// A page of the hints for a node, from this key on.
    pub(crate) fn hints_for(&self, node: NodeId, from: &Key) -> io::Result<Vec<(Key, Hint)>> {
        let (prefix, end) = (stored(node, &[]).len(), stored(node, &[u8::MAX]));
        let (mut page, mut bytes) = (Vec::new(), 0);
        self.engine.scan(&stored(node, &from.0), &end, false, &mut |key, value| {
            page.push((Key(Bytes::copy_from_slice(&key[prefix..])), decode(value)?));
            bytes += value.len();
            Ok(page.len() < limits::BATCH_OPERATIONS_MAX && bytes < limits::PAGE_BYTES_MAX)
        })?;
        Ok(page)
    }
}

impl Batch<'_> {
    /// Stores a hint. Returns whether there was room.
    pub(crate) fn add_hint(&mut self, node: NodeId, key: &Key, mut hint: Hint) -> io::Result<bool> {
        if !self.has_room || self.hints_of(node).bytes >= limits::HINT_BYTES_MAX {
            return Ok(false);
        }
        let key = stored(node, &key.0);
        let held = self.value(&key)?;
        if let Some(held) = &held {
            let held: Hint = decode(held)?;
            hint.record.merge(&held.record);
            hint.watermark = std::cmp::min_by_key(hint.watermark, held.watermark, |w| w.round);
        }
        self.replace_hint(node, key, held, Some(encode(&hint)));
        Ok(true)
    }

    /// Removes a hint, unless another write has been merged into it.
    pub(crate) fn remove_hint(&mut self, node: NodeId, key: &Key, hint: &Hint) -> io::Result<()> {
        let key = stored(node, &key.0);
        let held = self.value(&key)?;
        if held == Some(encode(hint)) {
            self.replace_hint(node, key, held, None);
        }
        Ok(())
    }

    fn replace_hint(&mut self, node: NodeId, key: Vec<u8>, old: Option<Bytes>, new: Option<Bytes>) {
        let size =
            |value: &Option<Bytes>| value.as_ref().map_or(0, |v| (key.len() + v.len()) as u64);
        let hints = self.hints_of(node);
        hints.count = hints.count + u64::from(new.is_some()) - u64::from(old.is_some());
        hints.bytes = hints.bytes + size(&new) - size(&old);
        self.changes.insert(key, new);
    }

    fn hints_of(&mut self, node: NodeId) -> &mut Hints {
        let store = self.store;
        self.hints
            .entry(node)
            .or_insert_with(|| store.hints().get(&node).copied().unwrap_or_default())
    }
}
