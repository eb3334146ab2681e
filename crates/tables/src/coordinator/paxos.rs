//! Operations on `conditional` tables: prepare, change, accept (single-decree Paxos, as in the
//! paper "CASPaxos").

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::tables::{Layout, majority};
use quorate_dynamodb::{Error, Item, Kind, Value};
use tokio::time::{Instant, sleep, timeout_at};

use super::calls::Miss;
use super::{Coordinator, damaged, unavailable};
use crate::flaw::{self, Flaw};
use crate::limits;
use crate::message::{Change, Changed, Reply, Request};
use crate::model::{Key, Record, Register, Version, decode, encode, has_quorum, is_reader};

impl Coordinator {
    /// Lets the item's preferred copy coordinate, because two coordinators outbid each other.
    pub(crate) async fn change(
        self: &Arc<Self>,
        key: &Key,
        change: Change,
    ) -> Result<Changed, Error> {
        let state = self.state();
        let layout = &state.tables.layout;
        let set = layout.readers(key.range());
        let places = set.iter().cycle().skip(key.bucket()).take(set.len());
        let preferred = places.map(|place| place.node).find(|node| self.is_alive(*node));
        if let Some(node) = preferred.filter(|node| *node != self.me) {
            let request = Request::Change { key: key.clone(), change: Box::new(change.clone()) };
            match self.call(layout, node, request).await {
                Reply::Changed(result) => return *result,
                Reply::NotSent => {}
                _ if matches!(change, Change::Read) => {}
                _ => return Err(unknown()),
            }
        }
        self.agree(key, &change).await
    }

    /// Coordinates the operation on this node.
    pub(crate) async fn agree(&self, key: &Key, change: &Change) -> Result<Changed, Error> {
        // The deadline must pass before a node that forwarded the operation times out.
        let deadline = Instant::now() + limits::REQUEST_WITHIN * 4 / 5;
        let too_few = || unavailable(majority(key.range().n), key.range().n);
        let lock = &self.item_locks[key.hash_with(&[]) as usize % limits::ITEM_LOCKS];
        let _turn = timeout_at(deadline, lock.lock()).await.map_err(|_| busy())?;
        for attempt in 0.. {
            let state = self.state();
            let miss = match self.attempt(&state.tables.layout, key, change, deadline).await {
                Ok(result) => return result,
                Err(miss) => miss,
            };
            if miss == Miss::Again && attempt > 0 {
                let share = (self.cluster.random() % 1000) as u32;
                sleep(limits::CONTENTION_PAUSE_MAX * share / 1000).await;
            }
            if !self.recovers(miss, deadline).await {
                return Err(if miss == Miss::Again { busy() } else { too_few() });
            }
        }
        Err(too_few())
    }

    /// Runs one ballot. A [`Miss`] means that the ballot has certainly not changed the item.
    async fn attempt(
        &self,
        layout: &Layout,
        key: &Key,
        change: &Change,
        deadline: Instant,
    ) -> Result<Result<Changed, Error>, Miss> {
        let ballot = self.replica.store.clock.stamp();
        let before = self.prepare(layout, key, ballot, deadline).await?;
        let result = apply(change, before.as_ref());
        let value = match &result {
            Ok(changed) => changed.new.as_ref().map(encode),
            Err(_) => before.clone(),
        };
        // Reads and failed conditions run the accept phase too: their results must not depend on a
        // value that only a minority holds.
        let may_repeat = value == before || flaw::has(Flaw::RetryAfterAccept);
        let range = key.range();
        let request = Request::Accept { key: key.clone(), ballot, value };
        let mut calls = self.send(layout, layout.nodes(range), request, deadline);
        let (mut accepted, mut declined, mut miss) = (Vec::new(), 0, Miss::TooFew);
        while let Some((node, reply)) = calls.next().await {
            match reply {
                Reply::Done => accepted.push(node),
                Reply::Outbid(_) => (declined, miss) = (declined + 1, Miss::Again),
                Reply::Outdated(number) => {
                    (declined, miss) = (declined + 1, Miss::Outdated(number))
                }
                Reply::NotSent | Reply::NotReady => declined += 1,
                _ => {}
            }
            if has_quorum(layout, range, &accepted, majority(range.n)) {
                return Ok(result);
            }
        }
        // A value that one copy has accepted may win later. A retry could apply the change twice.
        if may_repeat || declined == layout.nodes(range).count() {
            Err(miss)
        } else {
            Ok(Err(unknown()))
        }
    }

    /// Gets a majority's promise. Returns the value with the highest accepted ballot.
    async fn prepare(
        &self,
        layout: &Layout,
        key: &Key,
        ballot: Version,
        deadline: Instant,
    ) -> Result<Option<Bytes>, Miss> {
        let range = key.range();
        let request = Request::Prepare { key: key.clone(), ballot };
        let mut calls = self.send(layout, layout.nodes(range), request, deadline);
        let (mut promised, mut newest, mut is_outbid) = (Vec::new(), Register::default(), false);
        let prepared = calls.until(|node, reply| {
            match reply {
                Reply::Records(answer) => {
                    promised.push(node);
                    if let Some((_, Record::Register(held))) = answer.records.first()
                        && is_reader(layout, range, node)
                    {
                        newest.merge(held);
                    }
                }
                Reply::Outbid(time) => {
                    self.replica.store.clock.observe(time);
                    is_outbid = true;
                }
                _ => {}
            }
            is_outbid || has_quorum(layout, range, &promised, majority(range.n))
        });
        prepared.await?;
        if is_outbid { Err(Miss::Again) } else { Ok(newest.value) }
    }
}

fn apply(change: &Change, stored: Option<&Bytes>) -> Result<Changed, Error> {
    let old: Option<Item> = stored.map(|bytes| decode(bytes)).transpose().map_err(damaged)?;
    let new = match change {
        Change::Read => old.clone(),
        Change::Write(write) => write.apply(old.as_ref())?,
        Change::Expire { attribute, now } => {
            old.clone().filter(|i| !is_expired(i, attribute, *now))
        }
    };
    Ok(Changed { old, new })
}

/// Whether an item's time to live has ended. `now` is in microseconds, the attribute in seconds.
pub(crate) fn is_expired(item: &Item, attribute: &str, now: u64) -> bool {
    let Some(Value::N(end)) = item.get(attribute) else { return false };
    let now = (now / 1_000_000) as i64;
    let oldest = now - limits::EXPIRY_AGE_MAX.as_secs() as i64;
    end.floor_i64().is_some_and(|end| (oldest..now).contains(&end))
}

fn unknown() -> Error {
    let message = "no majority of the item's copies confirmed the write, but the write may still \
                   take effect. Read the item before you send the write again";
    Error::new(Kind::OutcomeUnknown, message)
}

fn busy() -> Error {
    let message =
        "too many requests use this item at once. This request changed nothing: try again";
    Error::new(Kind::Throttling, message)
}
