//! Clients that move money between accounts in different shards, and the check of their result.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_e2e::shards::{admin, teller};
use quorate_e2e::wire::{Session, even_if_fatal};
use quorate_e2e::{Cluster, limits};

const SCHEMA: [&str; 4] = [
    "CREATE TABLE accounts (id int PRIMARY KEY, balance bigint); CREATE TABLE currencies (code text PRIMARY KEY);
     CREATE TABLE entries (account int, transfer bigint, amount int, PRIMARY KEY (account, transfer))",
    "SELECT create_reference_table('currencies'), create_distributed_table('accounts', 'id', shard_count => 6)",
    "SELECT create_distributed_table('entries', 'account', colocate_with => 'accounts')",
    "INSERT INTO accounts SELECT generate_series(0, 99), 1000; INSERT INTO currencies VALUES ('EUR')",
];

const CLIENTS: usize = 4;
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Book {
    next: AtomicU64,
    is_over: AtomicBool,
    /// Each transfer holds it for reading.
    pause: RwLock<()>,
    acknowledged: Mutex<BTreeSet<u64>>,
    /// Those whose error promised that nothing was committed.
    failed: Mutex<BTreeSet<u64>>,
}

pub(super) struct Transfers(Arc<Book>, Vec<JoinHandle<()>>);

impl Transfers {
    pub(super) fn start(coordinator: &Cluster) -> Result<Self> {
        let gateways: Vec<_> = coordinator.nodes().iter().map(|node| node.gateway()).collect();
        let (mut owner, book) = (Session::open(gateways[0], &teller())?, Arc::<Book>::default());
        SCHEMA.iter().try_for_each(|sql| owner.simple(sql)?.ok().map(drop))?;
        let client = |first| {
            let (book, gateways) = (Arc::clone(&book), gateways.clone());
            std::thread::spawn(move || {
                for gateway in gateways
                    .iter()
                    .cycle()
                    .skip(first)
                    .take_while(|_| !book.is_over.load(Ordering::Relaxed))
                {
                    let _tries_the_next = transfer(&book, *gateway);
                    std::thread::sleep(PAUSE);
                }
            })
        };
        let threads = (0..CLIENTS).map(client).collect();
        Ok(Self(book, threads))
    }

    pub(super) fn acknowledged(&self) -> BTreeSet<u64> {
        self.0.acknowledged.lock().expect("no client panics").clone()
    }

    /// Waits for a run of new transfers without a failure, long enough to reach every shard.
    pub(super) fn flow(&self, coordinator: &Cluster) -> Result<()> {
        let from = self.0.next.load(Ordering::Relaxed);
        coordinator.wait_until(limits::REJOIN, "transfers flow", || {
            let new: Vec<_> = self.acknowledged().range(from..).copied().collect();
            new.windows(20).any(|run| run[19] - run[0] == 19).then_some(())
        })
    }

    /// No transfer runs during the work.
    pub(super) fn paused<T>(&self, work: impl FnOnce() -> T) -> T {
        let _paused = self.0.pause.write().expect("no client panics");
        work()
    }

    /// Stops the clients, and checks all their transfers.
    pub(super) fn settle(mut self, coordinator: &Cluster) -> Result<String> {
        self.0.is_over.store(true, Ordering::Relaxed);
        self.1.drain(..).for_each(|thread| thread.join().expect("no client panics"));
        let (acknowledged, failed) =
            (self.acknowledged(), self.0.failed.lock().expect("no client panics").clone());
        let present = check(coordinator, &acknowledged)?;
        ensure!(present.is_disjoint(&failed), "failed, but committed: {:?}", &present & &failed);
        let begun = self.0.next.load(Ordering::Relaxed);
        Ok(format!(
            "{begun} transfers: {} acknowledged, {} failed, {} committed",
            acknowledged.len(),
            failed.len(),
            present.len()
        ))
    }
}

impl Drop for Transfers {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

fn transfer(book: &Book, gateway: SocketAddr) -> Result<()> {
    let mut session = Session::open(gateway, &teller())?;
    while !book.is_over.load(Ordering::Relaxed) {
        let _running = book.pause.read().expect("no test panics");
        let id = book.next.fetch_add(1, Ordering::Relaxed);
        book.failed.lock().expect("no client panics").insert(id);
        // A transaction ID on the coordinator says nothing about a commit on one worker.
        session.simple("BEGIN; SELECT pg_current_xact_id()")?.ok()?;
        for (account, amount) in [(id % 50, -7), (50 + id * 7 % 47, 7)] {
            session.simple(&format!(
                "UPDATE accounts SET balance = balance + {amount} WHERE id = {account}; INSERT INTO entries VALUES ({account}, {id}, {amount})"
            ))?.ok()?;
        }
        let answer = even_if_fatal(session.simple("COMMIT"));
        if !answer.as_ref().is_ok_and(|it| it.code() == "40001") {
            book.failed.lock().expect("no client panics").remove(&id);
        }
        ensure!(answer?.ok()?.tags() == ["COMMIT"]);
        book.acknowledged.lock().expect("no client panics").insert(id);
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Checks the sum, that no transfer is half done, and that these are there. Returns all transfers.
pub(super) fn check(coordinator: &Cluster, acknowledged: &BTreeSet<u64>) -> Result<BTreeSet<u64>> {
    let mut db = admin(coordinator)?;
    let is_decided = "SELECT bool_and(result = '0') FROM run_command_on_all_nodes('SELECT count(*) FROM pg_prepared_xacts')";
    coordinator.wait_until(limits::REJOIN, "no transaction is prepared", || {
        db.value(is_decided).ok().filter(|it| it == "t")
    })?;
    let sum = db.value("SELECT sum(balance) FROM accounts")?;
    ensure!(sum == "100000", "the sum is {sum}");
    let mut present = BTreeSet::new();
    for row in db.simple("SELECT transfer, count(*) FROM entries GROUP BY 1")?.ok()?.rows() {
        ensure!(row[1].as_deref() == Some("2"), "a transfer is half done: {row:?}");
        present.insert(row[0].as_deref().unwrap_or_default().parse()?);
    }
    ensure!(acknowledged.is_subset(&present), "lost transfers: {:?}", acknowledged - &present);
    Ok(present)
}
