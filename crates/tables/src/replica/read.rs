//! Answers the requests that only read a copy.

use std::io;

use quorate_core::tables::Range;

use super::store::{Copies, RECORD, Stage, Store, stored};
use crate::limits;
use crate::message::{Envelope, Records, Reply, Request, Span};
use crate::model::{BUCKETS, Key, decode};

pub(super) fn answer(store: &Store, envelope: &Envelope) -> Reply {
    let (layout, copies) = (envelope.layout, store.copies());
    let reply = match &envelope.request {
        Request::Clock { ranges } => clock(store, &copies, layout, ranges),
        Request::Read { range, span, .. } => read(store, layout, *range, span),
        Request::Digests { ranges, summary } => digests(store, &copies, layout, ranges, *summary),
        Request::Listing { from, buckets } => listing(store, layout, from, buckets),
        Request::Entries { index, window, limit } => store.entries(layout, *index, window, *limit),
        _ => Err(Reply::NotReady),
    };
    reply.unwrap_or_else(|rejection| rejection)
}

fn clock(store: &Store, copies: &Copies, layout: u64, ranges: &[Range]) -> Result<Reply, Reply> {
    let admit = |range: &Range| Ok(copies.admit(layout, *range, Stage::Complete)?.watermark);
    let watermarks = ranges.iter().map(admit).collect::<Result<_, Reply>>()?;
    Ok(Reply::Clock { time: store.clock.newest(), watermarks })
}

/// Reads a complete copy. Repeats the read if deletes were forgotten meanwhile, so that the result
/// belongs to one watermark. Rejects the read if the layout changed, because the sweeper may have
/// run.
fn steadily<T>(
    store: &Store,
    layout: u64,
    range: Range,
    read: impl Fn(u64) -> io::Result<T>,
) -> Result<(T, crate::model::Watermark), Reply> {
    let mut copy = store.copies().admit(layout, range, Stage::Complete)?;
    loop {
        let result = read(copy.since).inspect_err(|error| store.fail(error));
        let result = result.map_err(|_| Reply::Failed)?;
        let after = store.copies().admit(layout, range, Stage::Complete)?;
        if std::mem::replace(&mut copy, after) == after {
            return Ok((result, copy.watermark));
        }
    }
}

fn read(store: &Store, layout: u64, range: Range, span: &Span) -> Result<Reply, Reply> {
    let (page, watermark) = steadily(store, layout, range, |since| page(store, since, span))?;
    Ok(Reply::Records(Records { watermark, ..page }))
}

fn page(store: &Store, since: u64, span: &Span) -> io::Result<Records> {
    let (mut page, mut bytes) = (Records::default(), 0);
    let mut add = |key: Key, value: &[u8], limit: usize| {
        bytes += key.0.len() + value.len();
        let is_full = page.records.len() + 1 >= limit || bytes >= limits::PAGE_BYTES_MAX;
        page.until = is_full.then(|| key.clone());
        page.records.push((key, decode(value)?));
        Ok(!is_full)
    };
    match span {
        Span::Between { from, to, reverse, limit } => {
            store.scan(since, (from, to), *reverse, |key, value| add(key, value, *limit))?;
        }
        Span::Keys(keys) => {
            for key in keys {
                if let Some(value) = store.engine.get(&stored(RECORD, since, &key.0))?
                    && !add(key.clone(), &value, usize::MAX)?
                {
                    break;
                }
            }
        }
    }
    Ok(page)
}

fn digests(
    store: &Store,
    copies: &Copies,
    layout: u64,
    ranges: &[Range],
    summary: Option<u64>,
) -> Result<Reply, Reply> {
    let mut segments = Vec::new();
    for range in ranges {
        let since = copies.admit(layout, *range, Stage::Complete)?.since;
        let digests = store.digests();
        segments.extend(digests.of(since, *range).map(|(segment, d)| (segment, d.hash, d.bytes)));
    }
    let is_equal = summary == Some(segments.iter().fold(0, |sum, (_, hash, _)| sum ^ hash));
    Ok(Reply::Digests((!is_equal).then_some(segments)))
}

fn listing(store: &Store, layout: u64, from: &Key, theirs: &[u64]) -> Result<Reply, Reply> {
    let segment = from.segment();
    let list = |since| {
        let ours = store.digests().hashes(since, segment);
        let (mut hashes, mut bytes, mut next) = (Vec::new(), 0, None);
        for bucket in (from.bucket()..BUCKETS).filter(|b| theirs.get(*b) != ours.get(*b)) {
            let start = segment.bucket(bucket).max(from.clone());
            store.scan(since, (&start, &segment.bucket(bucket + 1)), false, |key, value| {
                if hashes.len() >= limits::PAGE_ITEMS_MAX || bytes >= limits::LISTING_BYTES_MAX {
                    next = Some(key);
                    return Ok(false);
                }
                bytes += value.len();
                let hash = key.hash_with(value);
                hashes.push((key, hash));
                Ok(true)
            })?;
            if next.is_some() {
                break;
            }
        }
        Ok(Reply::Listing { hashes, next })
    };
    Ok(steadily(store, layout, segment.range, list)?.0)
}
