//! Counts how much of the WAL comes from small transactions, and how much from huge ones.

use quorate_core::replay::WalOrigins;

use crate::{Event, Record};

/// Transactions whose sizes are remembered. If two meet in one place, the sizes start again, which
/// only makes a little WAL look like that of a small transaction.
const PLACES: usize = 1 << 14;

#[derive(Debug)]
pub(crate) struct OriginCounter {
    /// Transaction IDs with their bytes so far.
    sizes: Vec<(u32, u32)>,
    counted: WalOrigins,
}

impl OriginCounter {
    pub(crate) fn new() -> Self {
        Self { sizes: vec![(0, 0); PLACES], counted: WalOrigins::default() }
    }

    pub(crate) fn add(&mut self, record: &Record) {
        let bytes = record.end.bytes_since(record.at);
        let before = (record.xid != 0).then(|| {
            let place = &mut self.sizes[record.xid as usize % PLACES];
            let before = if place.0 == record.xid { place.1 } else { 0 };
            *place = (record.xid, before.saturating_add(bytes as u32));
            u64::from(before)
        });
        self.counted.add(bytes, before);
        if let Some(Event::Transaction(ended)) = &record.event
            && ended.xids.len() > 1
            && record.xid != 0
        {
            let all = ended.xids.iter().map(|xid| self.bytes_of(*xid)).fold(0, u32::saturating_add);
            self.sizes[record.xid as usize % PLACES].1 = all;
        }
    }

    pub(crate) fn bytes_of(&self, xid: u32) -> u32 {
        let (known, bytes) = self.sizes[xid as usize % PLACES];
        if known == xid { bytes } else { 0 }
    }

    pub(crate) fn take(&mut self) -> WalOrigins {
        std::mem::take(&mut self.counted)
    }
}
