//! A client that writes beside an attack's workloads.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use anyhow::{Result, ensure};

const WRITE_PAUSE: Duration = Duration::from_millis(100);

pub(super) type Ids = BTreeSet<u64>;

/// A client that writes growing IDs until this is dropped, and remembers the acknowledged ones.
pub(super) struct Writing(Arc<Mutex<Ids>>);

impl Writing {
    pub(super) fn start(
        addresses: Vec<SocketAddr>,
        write: impl Fn(SocketAddr, u64) -> Result<()> + Send + 'static,
    ) -> Self {
        let this = Self(Arc::default());
        let acknowledged: Weak<_> = Arc::downgrade(&this.0);
        std::thread::spawn(move || {
            for (id, at) in (1..).zip(addresses.into_iter().cycle()) {
                let is_written = write(at, id).is_ok();
                let Some(ids) = acknowledged.upgrade() else { return };
                ids.lock().unwrap_or_else(PoisonError::into_inner).extend(is_written.then_some(id));
                std::thread::sleep(WRITE_PAUSE);
            }
        });
        this
    }

    pub(super) fn acknowledged(&self) -> Result<Ids> {
        let ids = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        ensure!(!ids.is_empty(), "no write was acknowledged");
        Ok(ids)
    }
}
