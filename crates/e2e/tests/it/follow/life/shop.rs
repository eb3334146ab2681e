//! The application of the life test: it takes orders at any gateway that writes, and remembers them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Cluster, limits};

const PAUSE: Duration = Duration::from_millis(40);

/// Each acknowledged order, with the time of its acknowledgement.
pub(super) type Orders = Vec<(u64, SystemTime)>;

/// Writes until it is dropped.
pub(super) struct Shop(Arc<Mutex<Orders>>);

fn order(id: u64) -> String {
    format!(
        "INSERT INTO orders VALUES ({id}, 1 + {id} % 20, 'open', {id} * 1.25, '{{\"n\": {id}}}', '{{a,b}}');
         UPDATE orders SET state = 'paid' WHERE id = {id} - 7 AND id % 3 = 0;
         INSERT INTO visits (shard) VALUES ({id} % 2);
         DELETE FROM visits WHERE id = (SELECT min(id) FROM visits) AND {id} % 4 = 0"
    )
}

impl Shop {
    pub(super) fn open(gateways: Vec<SocketAddr>, login: Login) -> Self {
        let shop = Self(Arc::default());
        let orders = Arc::downgrade(&shop.0);
        std::thread::spawn(move || {
            let mut session: Option<Session> = None;
            for id in 1.. {
                std::thread::sleep(PAUSE);
                let Some(orders) = orders.upgrade() else { return };
                let mut orders = orders.lock().unwrap_or_else(PoisonError::into_inner);
                let gateway = gateways[id as usize % gateways.len()];
                session = session.or_else(|| Session::open(gateway, &login).ok());
                match session.as_mut().map(|it| it.simple(&order(id)).and_then(|it| it.ok())) {
                    Some(Ok(_)) => orders.push((id, SystemTime::now())),
                    Some(Err(_)) | None => session = None,
                }
            }
        });
        shop
    }

    /// Takes no order while the result lives.
    pub(super) fn pause(&self) -> MutexGuard<'_, Orders> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for some further orders.
    pub(super) fn flows(&self, leader: &Cluster) -> Result<()> {
        let before = self.pause().len();
        leader.wait_until(limits::REJOIN, "orders arrive", || {
            (self.pause().len() > before + 5).then_some(())
        })
    }
}

/// The acknowledged orders that a cluster lacks.
pub(super) fn missing(leader: &Cluster, orders: &Orders) -> Result<Orders> {
    let ids = crate::follow::sql(leader, "SELECT id || ' ' FROM orders")?;
    let ids: BTreeSet<u64> = ids.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    let counts = "SELECT (SELECT sum(orders) FROM customers) = ALL (SELECT count(*) FROM orders UNION SELECT count(*) FROM audit)";
    ensure!(crate::follow::sql(leader, counts)? == "t", "the tables disagree");
    Ok(orders.iter().filter(|(id, _)| !ids.contains(id)).copied().collect())
}
