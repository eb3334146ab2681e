//! For each rule, a short history in which a guarantee holds with the rule, and fails without the
//! rule.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_core::state::NodeKind;
use quorate_core::tables::Step;
use serde_json::json;
use tokio::time::sleep;

use super::world::{Fate, HOUR, World, name, number, play, settle};
use crate::flaw::Flaw;
use crate::message::Request;

const T: &str = "table";
const K: &str = "key";

/// `story` returns whether the guarantee held.
fn needs(rule: Flaw, story: impl AsyncFn(&World) -> bool) {
    let play = |flaw| {
        play(1, flaw, async |world| {
            world.create(T, &[]).await.unwrap();
            story(world).await
        })
    };
    assert!(play(None), "the promise is broken");
    assert!(!play(Some(rule)), "the promise holds with {rule:?}, so this test shows nothing");
}

fn is_merge(request: &Request) -> bool {
    matches!(request, Request::Merge { .. })
}

fn is_repair(request: &Request) -> bool {
    matches!(request, Request::Digests { .. })
}

async fn sweep(world: World) {
    settle().await;
    for node in world.running() {
        node.upkeep.sweep_once(&mut BTreeMap::new()).await.unwrap();
    }
}

#[test]
fn a_write_through_a_slow_clock_is_visible() {
    needs(Flaw::OwnClock, async |world| {
        world.with(name(3), |host| host.skew = -5_000_000);
        world.isolate(3);
        world.put(1, T, K, 1).await.unwrap();
        world.isolate(0);
        world.put(3, T, K, 2).await.unwrap();
        world.get(2, T, K).await == Ok(2)
    });
}

#[test]
fn a_read_does_not_go_back() {
    needs(Flaw::NoReadRepair, async |world| {
        world.lose(|_, _, request| is_merge(request));
        world.put(1, T, K, 1).await.unwrap_err();
        world.lose(|_, _, _| false);
        world.isolate(3);
        assert_eq!(world.get(1, T, K).await, Ok(1));
        world.isolate(1);
        world.get(3, T, K).await == Ok(1)
    });
}

#[test]
fn a_copy_that_was_away_does_not_bring_a_deleted_item_back() {
    needs(Flaw::ForgetUnconfirmed, async |world| {
        world.put(1, T, K, 1).await.unwrap();
        settle().await;
        world.isolate(3);
        world.put(1, T, K, 0).await.unwrap();
        settle().await;
        // The hint is too old by then.
        world.advance_clocks(4 * HOUR).await;
        sweep(world.clone()).await;
        world.isolate(0);
        world.rest().await;
        world.get_from(3, 1, T, K).await == Ok(0)
    });
}

#[test]
fn a_late_hint_does_not_bring_a_deleted_item_back() {
    needs(Flaw::NoWatermark, async |world| {
        world.lose(|_, to, r| {
            to == 3 && matches!(r, Request::Merge { records, .. } if records[0].1.is_live())
        });
        world.put(1, T, K, 1).await.unwrap();
        world.put(2, T, K, 0).await.unwrap();
        world.advance_clocks(2 * HOUR).await;
        sweep(world.clone()).await;
        let store = &world.node(1).unwrap().upkeep.node.replica.store.clone();
        assert!(store.digests().all().is_empty() && !store.hints().is_empty());
        world.lose(|_, _, _| false);
        world.rest().await;
        assert!(store.hints().is_empty());
        world.get_from(3, 1, T, K).await == Ok(0)
    });
}

#[test]
fn a_read_does_not_believe_an_answer_from_before_a_forgotten_delete() {
    needs(Flaw::BelieveLowerRound, async |world| {
        world.put(1, T, K, 1).await.unwrap();
        settle().await;
        world.isolate(2);
        world.put(1, T, K, 0).await.unwrap();
        world.isolate(0);
        world.advance_clocks(2 * HOUR).await;
        world.rule(
            |_, _, r| if matches!(r, Request::Read { .. }) { Fate::Hold } else { Fate::Pass },
        );
        let forget = async {
            sweep(world.clone()).await;
            world.lose(|_, _, _| false);
            world.release();
        };
        tokio::join!(world.get(2, T, K), forget).0 == Ok(0)
    });
}

#[test]
fn a_late_request_to_forget_spares_a_newer_delete() {
    needs(Flaw::ForgetChanged, async |world| {
        world.put(1, T, K, 0).await.unwrap();
        world.advance_clocks(2 * HOUR).await;
        world.rule(
            |_, _, r| if matches!(r, Request::Forget { .. }) { Fate::Hold } else { Fate::Pass },
        );
        sweep(world.clone()).await;
        let has_forgotten = |n: &usize| {
            world.node(*n).unwrap().upkeep.node.replica.store.digests().all().is_empty()
        };
        let sweeper = (1..=3).find(has_forgotten).unwrap();
        world.put(1, T, K, 2).await.unwrap();
        settle().await;
        world.isolate(sweeper);
        world.put(sweeper % 3 + 1, T, K, 0).await.unwrap();
        world.isolate(0);
        world.release();
        settle().await;
        world.get_from(3, 1, T, K).await == Ok(0)
    });
}

#[test]
fn a_hint_is_no_confirmation() {
    needs(Flaw::HintsCount, async |world| {
        world.lose(|_, _, request| is_merge(request));
        let is_confirmed = world.put(1, T, K, 1).await.is_ok();
        world.isolate(1);
        !is_confirmed || world.get(2, T, K).await == Ok(1)
    });
}

#[test]
fn a_restored_disk_answers_no_read() {
    needs(Flaw::TrustRestoredDisk, async |world| {
        world.lose(|_, to, request| is_repair(request) || to == 2 && is_merge(request));
        world.put(1, T, "earlier", 1).await.unwrap();
        let snapshot = world.contents(1);
        sleep(crate::limits::TOKEN_EVERY).await;
        world.put(1, T, K, 1).await.unwrap();
        world.isolate(3);
        world.crash_with(1, snapshot);
        world.start(1).await;
        let early = world.get(2, T, K).await;
        world.isolate(0);
        world.lose(|_, _, _| false);
        world.rest().await;
        assert_eq!(world.get_from(1, 1, T, K).await, Ok(1));
        early != Ok(0)
    });
}

/// n1 and n2 confirm a write, n2's journal loses it, and only n2 and n3 run. Returns whether no read
/// misses the write.
async fn survives_a_damaged_journal(world: &World, table: &str) -> bool {
    world.isolate(3);
    world.put(1, table, K, 1).await.unwrap();
    world.isolate(1);
    // Also the promise of a conditional write is lost, but not the registration of the disk.
    world.crash_losing(2, if table == T { 1 } else { 2 });
    world.start(2).await;
    sleep(Duration::from_secs(3)).await;
    let early = world.get(3, table, K).await;
    let is_called_current = world.node(3).unwrap().upkeep.status().is_current(name(2));
    world.isolate(0);
    world.rest().await;
    assert!(world.node(3).unwrap().upkeep.status().is_current(name(2)));
    world.isolate(1);
    early != Ok(0) && !is_called_current && world.get(3, table, K).await == Ok(1)
}

#[test]
fn a_copy_that_lost_a_confirmed_write_does_not_count() {
    needs(Flaw::TrustDamagedJournal, async |world| survives_a_damaged_journal(world, T).await);
    needs(Flaw::TrustDamagedJournal, async |world| {
        world.create("agreed", &[("kind", "conditional")]).await.unwrap();
        survives_a_damaged_journal(world, "agreed").await
    });
}

#[test]
fn quiet_copies_become_equal() {
    needs(Flaw::NoAntiEntropy, async |world| {
        world.lose(|_, to, request| to == 3 && is_merge(request));
        world.put(1, T, K, 1).await.unwrap();
        world.rest().await;
        world.get_from(1, 3, T, K).await == Ok(1)
    });
}

#[test]
fn an_increment_counts_once() {
    needs(Flaw::RetryAfterAccept, async |world| {
        world.create("counters", &[("kind", "conditional")]).await.unwrap();
        // The first ballot is accepted only by its coordinator, and a higher one is promised.
        let accepts = AtomicUsize::new(0);
        world.rule(move |_, _, request| match request {
            Request::Accept { .. } if accepts.fetch_add(1, Ordering::Relaxed) < 2 => Fate::Hold,
            _ => Fate::Pass,
        });
        let overtake = async {
            sleep(Duration::from_millis(10)).await;
            let (key, layout) = (world.key("counters", K), world.state().tables.layout.clone());
            let first = number(layout.readers(key.range())[key.bucket() % 3].node);
            // This node asks its successor, the first coordinator, for a promise.
            let other = world.node((first + 1) % 3 + 1).unwrap();
            other.upkeep.node.agree(&key, &crate::message::Change::Read).await.unwrap();
            world.release();
        };
        let add = world.update(1, "counters", K, "ADD v :v", json!({ "N": "1" }));
        drop(tokio::join!(add, overtake));
        world.get(1, "counters", K).await.unwrap() <= 1
    });
}

#[test]
fn a_failed_blind_write_does_not_replace_a_later_write() {
    needs(Flaw::BlindWithFastClock, async |world| {
        world.create("agreed", &[("kind", "conditional")]).await.unwrap();
        let (key, layout) = (world.key("agreed", K), world.state().tables.layout.clone());
        let first = number(layout.readers(key.range())[key.bucket() % 3].node);
        world.with(name(first), |host| host.skew = 5_000_000);
        world.advance_clocks(0).await;
        world.lose(|_, _, request| matches!(request, Request::Accept { .. }) || is_repair(request));
        world.put(first, "agreed", K, 1).await.unwrap_err();
        world.isolate(first);
        world.lose(|_, _, _| false);
        world.put(first % 3 + 1, "agreed", K, 2).await.unwrap();
        world.isolate(0);
        world.rest().await;
        world.get(1, "agreed", K).await == Ok(2)
    });
}

/// Lets n4 replace n3 in the range of a key, and stops when n4 has fetched the items. `before` runs
/// first with each candidate for that key.
async fn half_moved(world: &World, before: impl AsyncFn(&str)) -> String {
    let keys: Vec<String> = (0..20).map(|i| format!("key{i}")).collect();
    for key in &keys {
        before(key).await;
    }
    world.lock().holds_steps = true;
    world.add(4, NodeKind::Data).await;
    sleep(Duration::from_secs(2)).await;
    let layout = &world.state().tables.layout;
    assert_eq!(layout.step, Step::Copy);
    let loses_n3 =
        |key: &String| layout.sets(world.key(T, key).range())[1].iter().all(|p| p.node != name(3));
    keys.into_iter().find(loses_n3).unwrap()
}

/// Ends the move without repairs, and reads from n1 and n4.
async fn read_after_move(world: &World, key: &str) -> i64 {
    world.lose(|_, _, request| is_repair(request) || is_merge(request));
    world.lock().holds_steps = false;
    world.rest().await;
    world.isolate(2);
    world.lose(|_, _, _| false);
    world.get(4, T, key).await.unwrap()
}

/// Writes during a move so that only n2 and n3 confirm.
async fn write_during_move(world: &World, through: usize) -> bool {
    let key = half_moved(world, async |_| ()).await;
    world.lose(|_, to, request| is_repair(request) || is_merge(request) && (to == 1 || to == 4));
    world.put(through, T, &key, 1).await.is_err() || read_after_move(world, &key).await == 1
}

#[test]
fn a_write_needs_w_in_both_sets() {
    needs(Flaw::WriteOneSet, async |world| write_during_move(world, 2).await);
}

#[test]
fn copies_reject_a_coordinator_that_has_not_heard_of_a_move() {
    needs(Flaw::TakeOldLayouts, async |world| {
        world.add(5, NodeKind::Witness).await;
        world.with(name(5), |host| host.is_deaf = true);
        write_during_move(world, 5).await
    });
}

#[test]
fn a_new_copy_fetches_from_a_majority() {
    needs(Flaw::CopyFromOne, async |world| {
        world.lose(|from, to, request| {
            is_repair(request) && from != 4 || is_merge(request) && to == 1
        });
        let key = half_moved(world, async |key| world.put(2, T, key, 1).await.unwrap()).await;
        read_after_move(world, &key).await == 1
    });
}
