//! One seeded round: a server diverges, is patched despite an interruption, and must equal the writer.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_core::Lsn;
use quorate_postgres::transfer::has_patch;
use quorate_postgres::{Mode, read_control_data};

use super::host::{Disk, Host, memory};
use super::load::{Random, TABLES};
use super::{checks, load};
use crate::harness::SOON;
use crate::oracle::assert_read_alike;

#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    pub(super) seed: u64,
    pub(super) loses_power: bool,
    pub(super) ballast_pages: u32,
    /// The rule that the patch leaves out.
    pub(super) without: &'static str,
}

impl Round {
    pub(super) fn of(seed: u64) -> Self {
        Self { seed, loses_power: false, ballast_pages: 0, without: "" }
    }

    fn every(self, rounds: u64, rest: u64) -> bool {
        self.seed % rounds == rest
    }

    pub(super) async fn run(self) {
        Box::pin(self.play()).await;
    }

    async fn play(self) {
        let (root, random) = (memory(), &mut Random(self.seed));
        let (root, is_standby, has_tablespace) = (root.path(), self.every(3, 0), self.every(4, 3));
        println!("seed {}: standby={is_standby} tablespace={has_tablespace}", self.seed);
        let (home, mkfs) =
            (if is_standby { "c" } else { "a" }, random.pick(&["mkfs.ext4", "mkfs.xfs"]));
        let disk = self.loses_power.then(|| Arc::new(Disk::mount_at(root.join(home), mkfs)));
        let a = Host::writer(root, random.pick(&["1MB", "1MB", "1MB", "16MB"])).await;
        if has_tablespace {
            a.add_tablespace(root).await;
        }
        load::create(&a, has_tablespace, self.ballast_pages).await;
        let b = Host::standby(root, "b", if self.every(3, 2) { "1MB" } else { "32MB" }, &a).await;
        let buffers = if self.every(2, 1) { "1MB" } else { "32MB" };
        let c = if is_standby { Some(Host::standby(root, "c", buffers, &a).await) } else { None };
        let victim = c.as_ref().unwrap_or(&a);
        Box::pin(self.diverge(random, (&a, &b, victim))).await;
        b.promote(3).await;
        assert_read_alike(&victim.options).await.expect("the WAL has no end");
        tear_pages(victim, random).await;
        if self.every(5, 4) {
            victim.transfers.bookmark(None).await.unwrap();
            victim.start().await;
            victim.stop().await;
        }
        // Images from the new writer would hide damage, so it leaves most tables alone.
        let steps = random.pick(&[0, 25, 25]);
        load::run(&b, random, steps, 2).await;
        if self.every(8, 3) {
            b.win_again(5).await;
        }
        let (interruption, busy) = (random.below(60) << random.below(3), &mut Random(!self.seed));
        let patch = self.patch(victim, &b, disk.clone(), interruption);
        let (end, ()) = tokio::join!(patch, load::run(&b, busy, steps, 2));
        Box::pin(self.compare(random, (victim, &b), end, 6)).await;
        if self.every(4, 0) {
            println!("  second fork");
            b.win_again(8).await;
            let end = self.patch(victim, &b, disk.clone(), random.below(60)).await;
            Box::pin(self.compare(random, (victim, &b), end, 9)).await;
        }
        b.stop().await;
        assert_read_alike(&b.options).await.expect("the WAL has no end");
    }

    /// `a` writes, and `b` loses its stream. Ends with `a` and the victim stopped.
    async fn diverge(self, random: &mut Random, (a, b, victim): (&Host, &Host, &Host)) {
        let is_standby = self.every(3, 0);
        let catch_up = async || {
            if is_standby {
                victim.reach(a).await;
            }
        };
        victim.checkpoint().await;
        victim.sql("SELECT pg_create_physical_replication_slot('old', true)").await;
        load::run(a, random, 30, TABLES).await;
        // This transaction writes before the last shared checkpoint, and commits after the fork.
        let long = a.client().await.unwrap();
        long.batch_execute("BEGIN; DELETE FROM quiet WHERE id <= 10").await.unwrap();
        a.checkpoint().await;
        if is_standby && self.every(2, 1) {
            catch_up().await;
            victim.checkpoint().await;
        }
        let steps = random.pick(&[0, 20]);
        load::run(a, random, steps, 4).await;
        if self.every(4, 1) {
            a.sql("SELECT txid_current()").await;
            a.sql("BEGIN; UPDATE quiet SET v = 0 WHERE id = 1400; PREPARE TRANSACTION 'late'")
                .await;
        }
        b.reach(a).await;
        b.detach().await;
        long.batch_execute("COMMIT").await.unwrap();
        let steps = random.pick(&[2, 15, 60, 60]);
        if steps > 2 || self.every(6, 0) || self.ballast_pages > 0 {
            change_files(a).await;
        }
        catch_up().await;
        victim.sql("SELECT sum(v) FROM quiet").await;
        load::run(a, random, steps, TABLES).await;
        if random.below(5) < 2 || self.every(6, 0) {
            if !self.every(6, 0) {
                a.checkpoint().await;
            }
            catch_up().await;
            victim.checkpoint().await;
        }
        load::run(a, random, steps / 4, TABLES).await;
        catch_up().await;
        victim.server.stop(if random.below(7) == 0 { Mode::Fast } else { Mode::Immediate }).await;
        victim.cut();
        a.stop().await;
    }

    /// Interrupts the patch after so many steps, and completes it. Returns its end point.
    async fn patch(self, victim: &Host, writer: &Host, disk: Option<Arc<Disk>>, steps: u64) -> Lsn {
        let (data, socket) = (&victim.options.data_dir, &writer.options.run_dir);
        assert!(victim.transfers.fork(socket).await.unwrap().is_some());
        leave_unflushed(&data.join("base/5/pg_filenode.map"));
        let (mut transfers, passed, cut) =
            (victim.transfers.clone(), Arc::new(AtomicU64::new(0)), disk.clone());
        let count = Arc::clone(&passed);
        transfers.sabotage = Arc::new(move |what| {
            let is_due = ["step", "answer"].contains(&what)
                && count.fetch_add(1, Ordering::Relaxed) == steps;
            cut.iter().filter(|_| is_due).for_each(|disk| disk.cut_power(self.seed));
            is_due || what == self.without || what == "syncfs" && self.every(5, 3)
        });
        let before = fs::read(data.join("global/pg_control")).unwrap();
        let mut moved = transfers.patch(socket, drop).await;
        if passed.load(Ordering::Relaxed) > steps {
            assert!(moved.is_err());
            disk.iter().for_each(|disk| disk.restore_power());
            println!(
                "  interrupted: power={} decided={}",
                disk.is_some(),
                has_patch(&victim.options)
            );
            if has_patch(&victim.options) {
                assert!(victim.server.start().await.is_err(), "a server starts on half a patch");
                transfers.settle(drop).await.unwrap();
                moved = Ok(None);
            } else {
                assert!(fs::read(data.join("global/pg_control")).unwrap() == before);
                moved = transfers.patch(socket, drop).await;
            }
        }
        moved.expect("no patch");
        if let Some(disk) = disk {
            disk.cut_power(!self.seed);
            disk.restore_power();
        }
        assert_eq!(victim.transfers.fork(socket).await.unwrap(), None);
        assert_read_alike(&victim.options).await;
        // The only bookmark has the end point, also if the patch was interrupted.
        let bookmarks = fs::read(data.join("global/pgsql_tmp.quorate-bookmarks")).unwrap();
        Lsn(u64::from_le_bytes(*bookmarks[512..].first_chunk().unwrap()))
    }

    /// The victim opens alone, follows, is promoted to this timeline, takes writes and is stopped.
    async fn compare(
        self,
        random: &mut Random,
        (victim, writer): (&Host, &Host),
        end: Lsn,
        timeline: u32,
    ) {
        if self.every(7, 3) {
            victim.server.start().await.unwrap();
            tokio::time::sleep(Duration::from_millis(random.below(60))).await;
            victim.stop().await;
        }
        victim.server.start().await.unwrap();
        let patience = if self.without.is_empty() { SOON } else { Duration::from_secs(15) };
        let ready = victim.admin.wait_ready(&victim.server.status(), patience).await;
        ready.unwrap_or_else(|error| panic!("it does not open alone: {error}\n{}", victim.log()));
        load::run(writer, random, 15, 2).await;
        let last_xid = writer.sql("SELECT txid_current()").await;
        victim.follow(writer);
        checks::scrub(victim, writer).await;
        victim.detach().await;
        victim.promote(timeline).await;
        let log = victim.log();
        let (_, opened) = log.rsplit_once("consistent recovery state reached at ").unwrap();
        assert!(
            opened.lines().next().unwrap().parse::<Lsn>().unwrap() >= end,
            "it opened too early"
        );
        assert_eq!(victim.sql("SELECT count(*) FROM pg_replication_slots").await, "0");
        // The writer reads last, because its hints would send images.
        let own = checks::contents(victim, &last_xid).await;
        checks::assert_equal(&own, &checks::contents(writer, &last_xid).await);
        checks::inspect(victim).await;
        load::run(victim, random, 20, TABLES).await;
        checks::contents(victim, &last_xid).await;
        checks::inspect(victim).await;
        victim.stop().await;
    }
}

async fn change_files(writer: &Host) {
    let client = writer.client().await.unwrap();
    let statements = [
        // A standby sets hints only for commits that are some transactions old.
        "DO $$ BEGIN FOR i IN 1..33 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$",
        // Empty pages are cut off, and return with other content.
        "VACUUM hollow",
        "COPY hollow (id) FROM PROGRAM 'seq 2000 4000'",
        "UPDATE ballast SET v = 1 WHERE id % 10000 = 0 OR id BETWEEN 131070 AND 131075",
        "VACUUM FULL pg_database",
        // This moves a standby's minimum recovery point, before which it sets no hints.
        "DROP TABLE dropped",
    ];
    for statement in statements {
        client.batch_execute(statement).await.unwrap();
    }
}

/// Destroys half of some pages that were written since the last checkpoint, as a power cut can.
async fn tear_pages(host: &Host, random: &mut Random) {
    let redo = read_control_data(&host.options).await.unwrap().redo;
    let entries = fs::read_dir(host.options.data_dir.join("base/5")).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.file_stem().unwrap().to_str().unwrap().parse::<u32>().is_ok());
    paths.sort();
    let random = &mut Random(random.below(u64::MAX));
    for path in paths {
        let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
        for at in (0..file.metadata().unwrap().len()).step_by(8192) {
            let mut halves = [[0; 4]; 2];
            file.read_exact_at(halves.as_flattened_mut(), at).unwrap();
            let [high, low] = halves.map(|half| u64::from(u32::from_ne_bytes(half)));
            if Lsn(high << 32 | low) > redo && random.below(20) == 0 {
                file.write_all_at(&[0xA5; 4096], at + random.pick(&[0, 4096])).unwrap();
            }
        }
    }
}

/// Afterwards, only the kernel's cache has the file's content.
fn leave_unflushed(path: &Path) {
    let (content, file) =
        (fs::read(path).unwrap(), OpenOptions::new().write(true).open(path).unwrap());
    file.write_all_at(&[0xA5; 64], 0).and_then(|()| file.sync_all()).unwrap();
    file.write_all_at(&content, 0).unwrap();
}
