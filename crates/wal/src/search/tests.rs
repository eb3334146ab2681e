use super::*;
use crate::sample::{Sample, Span};

fn search(wal: &Sample, goal: Goal, floor: Lsn) -> Searched {
    let mut search = Search::new(goal, floor);
    let _ = wal.records().into_iter().try_for_each(|record| search.see(record));
    search.finish(wal.end())
}

fn found(wal: &Sample, goal: Goal) -> Found {
    search(wal, goal, wal.records()[0].end).found.unwrap()
}

fn stop((record, end): Span, last_commit: i64) -> Option<Stop> {
    Some(Stop { record, end, last_commit: Some(Time(last_commit)) })
}

#[test]
fn replay_stops_before_the_damage_of_a_drop() {
    let mut wal = Sample::new();
    let last = wal.commit(729, Time(10));
    wal.overwrite_database(4);
    wal.delete_database(730, 4);
    wal.remove_database(730);
    let (dropped, _) = wal.commit(730, Time(20));
    for goal in [Goal::Time(Time(20)), Goal::Transaction(730), Goal::Position(dropped)] {
        let expected =
            Found { stop: stop(last, 10), at: dropped, time: Some(Time(20)), dropping: None };
        assert_eq!(found(&wal, goal), expected);
    }
}

#[test]
fn a_drop_that_other_commits_overtook_is_reported() {
    let mut wal = Sample::new();
    let before = stop(wal.commit(729, Time(10)), 10);
    let (began, _) = wal.overwrite_database(4);
    wal.commit(731, Time(12));
    wal.commit(732, Time(14));
    wal.delete_database(730, 4);
    wal.commit(733, Time(16));
    wal.remove_database(730);
    wal.commit(730, Time(20));
    wal.commit(734, Time(30));
    let dropping = Some(Dropping { statement: "DROP DATABASE", xid: 730, began, before });
    for (time, expected) in [(12, None), (13, dropping), (15, dropping), (20, dropping), (21, None)]
    {
        assert_eq!(found(&wal, Goal::Time(Time(time))).dropping, expected, "at {time}");
    }
    assert_eq!(found(&wal, Goal::Transaction(730)).dropping, dropping);
}

#[test]
fn a_vacuum_a_moved_database_and_a_crashed_drop_block_no_later_moment() {
    let mut wal = Sample::new();
    wal.commit(729, Time(10));
    wal.overwrite_database(4);
    wal.remove_database(0);
    wal.commit(730, Time(20));
    wal.drop_tablespace(731, 16401);
    wal.commit(732, Time(30));
    wal.promotion();
    wal.commit(733, Time(40));
    wal.commit(734, Time(50));
    let dropping = |time| found(&wal, Goal::Time(Time(time))).dropping.map(|drop| drop.statement);
    assert_eq!([25, 45].map(dropping), [None, None]);
    wal = Sample::new();
    wal.commit(729, Time(10));
    wal.drop_tablespace(731, 16401);
    wal.commit(732, Time(30));
    wal.commit(731, Time(40));
    let dropping = found(&wal, Goal::Time(Time(35))).dropping.unwrap();
    assert_eq!((dropping.statement, dropping.xid), ("DROP TABLESPACE", 731));
}

#[test]
fn a_name_means_its_newest_point() {
    let mut wal = Sample::new();
    wal.point("deploy", Time(5));
    wal.commit(729, Time(10));
    let newest = wal.point("deploy", Time(15));
    wal.point("other", Time(16));
    wal.commit(730, Time(20));
    let point = found(&wal, Goal::Point("deploy".to_owned()));
    assert_eq!((point.stop, point.time), (stop(newest, 10), Some(Time(15))));
    assert_eq!(search(&wal, Goal::Point("deplyo".to_owned()), wal.begin()).found, None);
}

#[test]
fn replay_never_stops_before_the_floor() {
    let mut wal = Sample::new();
    wal.commit(728, Time(5));
    wal.commit(729, Time(10));
    let backup = wal.filler(30);
    wal.filler(30);
    wal.abort(730, Time(20));
    let at = |time| search(&wal, Goal::Time(Time(time)), backup.1).found.unwrap().stop;
    assert_eq!([at(10), at(11)], [None, stop(backup, 10)]);
    let all = search(&wal, Goal::End, backup.1);
    assert_eq!((all.found, all.last.stop), (None, stop(backup, 10)));
    assert_eq!(all.first_commit, Some(Time(5)));
}

#[test]
fn a_position_is_reached_where_the_wal_ends_and_no_later() {
    let mut wal = Sample::new();
    let last = wal.commit(729, Time(10));
    assert_eq!(found(&wal, Goal::Position(last.1)).stop, stop(last, 10));
    assert_eq!(search(&wal, Goal::Position(Lsn(last.1.0 + 1)), last.1).found, None);
}
