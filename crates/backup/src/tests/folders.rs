//! Two copies of a cluster meet in one folder.

use quorate_core::NodeId;
use quorate_core::backup::Owner;

use super::*;

fn writer(process: &str) -> Claim {
    let (writer, host) = (NodeId::new("n1").unwrap(), Some(format!("host of {process}")));
    Claim { writer, host, process: process.to_owned() }
}

#[test]
fn only_one_writer_gets_a_timeline_and_the_next_one_finds_its_end() {
    let mut world = World::new();
    let record =
        ArchiveRecord { format: 1, cluster: "c1".into(), system_id: 7, segment_bytes: SIZE };
    let (one, other) = (writer("one"), writer("other"));
    let found = |world: &World, me| survey(&*world.store, me, &world.lineage, SIZE).unwrap();
    assert_eq!(found(&world, &one).owner, Owner::Nobody);
    let claims =
        [&one, &other, &one].map(|me| claim_timeline(&*world.store, &record, TimelineId(1), me));
    assert_eq!(claims.map(Result::unwrap), [true, false, true]);
    assert_eq!([found(&world, &one).owner, found(&world, &other).owner], [Owner::Me, Owner::Other]);

    world.archiver_at(at(3, 4000));
    world.promote(2, at(3, 1000));
    let former = found(&world, &other).former.unwrap();
    assert_eq!(
        (former.timeline, former.end, former.host),
        (TimelineId(1), at(3, 4000), one.host.clone())
    );
    // A writer of version 0.2.0 claims nothing.
    world.archiver();
    assert_eq!(found(&world, &other).owner, Owner::Other);
}

#[test]
fn the_original_goes_on_beside_a_later_timeline_and_its_placeholders() {
    let mut world = World::new();
    let mut archiver = world.archiver_at(at(3, 4000));
    for (name, content) in [
        ("wal/00000002.history", "# reserved\n"),
        ("wal/00000067.history", "1\t0/300100\tx\n"),
        ("wal/0000006700000000/000000670000000000000003.zst", ""),
    ] {
        world.store.create(name, content.as_bytes()).unwrap();
    }
    assert_eq!(newest_timeline(&*world.store).unwrap(), Some(TimelineId(103)));
    assert_eq!(archiver.advance(world.write(at(3, 5000))).unwrap().stored, at(3, 5000));
    world.promote(2, at(3, 5000));
    let found = survey(&*world.store, &writer("one"), &world.lineage, SIZE).unwrap();
    assert_eq!(found.owner, Owner::Nobody);
    world.archiver_at(at(4, 100));
    assert_eq!(lineage(&*world.store, TimelineId(2)).unwrap(), world.lineage);
    let wal = listing(&*world.store).unwrap().wal;
    assert_eq!(wal.whole_until(&world.lineage, at(2, 0)), at(4, 100));
}
