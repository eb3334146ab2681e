//! A folder that another copy of the cluster has written to.

use super::*;

#[test]
fn retention_leaves_the_wal_of_a_later_timeline_alone() {
    let mut archive = Archive::new();
    for _ in 0..6 {
        archive.back_up(None);
        archive.wait(24);
    }
    let [own, foreign] = [1, 103].map(|t| Segment { timeline: TimelineId(t), number: 2 });
    let objects = archive.objects().into_iter().chain([Object::Whole(foreign)]);
    let listing = Listing { wal: Wal::new(MB, objects), ..archive.listing() };
    let spec = BackupSpec { keep_days: 2, ..BackupSpec::default() };
    let removals = retain(&listing, &spec, archive.now).unwrap();
    let removes = |segment| removals.iter().any(|r| r.objects.contains(&Object::Whole(segment)));
    assert_eq!((removes(own), removes(foreign)), (true, false));
}
