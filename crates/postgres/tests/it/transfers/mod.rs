//! Patches and copies between real servers. `QUORATE_PATCH_SEEDS=0..50` chooses the long test's rounds.

mod checks;
mod copies;
mod damage;
mod doubts;
mod host;
mod load;
mod repairs;
mod round;
#[path = "../../../../e2e/src/cluster/write_back.rs"]
mod write_back;

use round::Round;

#[tokio::test]
async fn a_former_writer_is_patched_twice() {
    Round::of(4).run().await;
}

#[tokio::test]
async fn a_standby_with_diverged_hints_is_patched() {
    Round::of(6).run().await;
}

#[tokio::test]
async fn a_writer_with_a_tablespace_is_patched_after_its_replay() {
    Round::of(19).run().await;
}

#[tokio::test]
#[ignore = "long"]
async fn seeded_rounds() {
    let seeds = std::env::var("QUORATE_PATCH_SEEDS").unwrap_or("0..24".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        Round { loses_power: seed % 14 < 7 && host::can_lose_power(), ..Round::of(seed) }
            .run()
            .await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_table_of_two_files_is_patched() {
    Round { ballast_pages: 140_000, ..Round::of(1) }.run().await;
}

/// Some round must fail without the rule, and pass with it.
async fn needed(rule: &'static str, loses_power: bool) {
    for seed in [6, 12, 1, 5, 2, 7] {
        let round = Round { loses_power, ..Round::of(seed) };
        let broken =
            async move { tokio::task::spawn_local(Round { without: rule, ..round }.run()).await };
        if let Err(error) = tokio::task::LocalSet::new().run_until(broken).await {
            let why: String = error.to_string().chars().take(200).collect();
            println!("without `{rule}`, seed {seed} fails: {why}");
            assert!(!why.contains("no patch"), "the patch was only refused");
            round.run().await;
            return;
        }
    }
    panic!("all rounds pass without `{rule}`");
}

#[tokio::test]
#[ignore = "long"]
async fn each_rule_is_needed() {
    for rule in ["bookmark", "pages", "checkpoint", "sizes", "other files", "wal", "end"] {
        needed(rule, false).await;
    }
}

#[test]
#[ignore = "xfs"]
fn a_power_cut_keeps_pages_after_lost_ones() {
    use std::os::unix::fs::FileExt;
    const PAGES: u64 = 512;
    let root = host::memory();
    for mkfs in ["mkfs.ext4", "mkfs.xfs"] {
        let disk = host::Disk::mount_at(root.path().join(mkfs.replace('.', "-")), mkfs);
        let dir = root.path().join(mkfs.replace('.', "-")).join("data");
        std::fs::create_dir(&dir).unwrap();
        let file = std::fs::File::create(dir.join("segment")).unwrap();
        let fill =
            |byte| (0..PAGES).for_each(|at| file.write_all_at(&[byte; 4096], at * 4096).unwrap());
        fill(0);
        rustix::fs::syncfs(&file).unwrap();
        fill(1);
        drop(file);
        disk.cut_power(1);
        disk.restore_power();
        let left = std::fs::read(dir.join("segment")).unwrap();
        let holes = left.windows(2).filter(|pair| *pair == [0, 1]).count();
        assert!(holes > 1, "{mkfs}: {holes} holes");
    }
}

#[tokio::test]
#[ignore = "long, xfs"]
async fn both_flushes_are_needed() {
    assert!(host::can_lose_power(), "this test needs root, a loop device and xfs_io");
    needed("first flush", true).await;
    needed("last flush", true).await;
}
