//! The question to the writer's node how much WAL a client's last transaction has written.

use std::time::Duration;

use bytes::{Buf, BufMut};

use crate::world::World;

/// The answer if the node does not know.
pub(crate) const UNKNOWN: u64 = u64::MAX;

/// A transaction that has just ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WalQuestion {
    /// Its ID, if the gateway has learnt that.
    pub(crate) xid: Option<u32>,
    pub(crate) pid: i32,
    /// How long ago it began.
    pub(crate) age: Duration,
}

impl WalQuestion {
    /// The bytes, on the writer's node.
    pub(crate) fn answer(self, world: &dyn World) -> Option<u64> {
        world.local()?.commits?.wal_bytes(self.xid, self.pid, self.age)
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u32(self.xid.unwrap_or(0));
        body.put_i32(self.pid);
        body.put_u64(self.age.as_micros() as u64);
        body
    }

    pub(super) fn parse(mut body: &[u8]) -> Option<Self> {
        Some(Self {
            xid: Some(body.try_get_u32().ok()?).filter(|xid| *xid != 0),
            pid: body.try_get_i32().ok()?,
            age: Duration::from_micros(body.try_get_u64().ok()?),
        })
    }
}
