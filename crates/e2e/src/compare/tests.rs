//! Verdicts on written transcripts.

use super::PoolMode;
use super::difference::{Observation, Record, difference};
use super::excuses::mask;
use super::judge::{Sighting, judge, lost_setting, open_after_loss};
use super::sequence::{Message, Statement};
use super::statements::*;
use super::transcript::{Broken, Exchange, Phase};
use super::violation::Kind::{self, *};
use crate::wire::{Answer, Said};

const READ: Template = ("SELECT 1", Effect::Nothing);

/// An answer is a list of words: `=value`, an SQLSTATE, a status, or a command tag.
fn exchange(message: Message, answer: &str) -> Exchange {
    let said = |word: &str| match word.as_bytes() {
        [b'=', ..] => Said::Row(vec![Some(word[1..].to_owned())]),
        [b'0'..=b'9', ..] => Said::Failed { code: word.to_owned(), message: String::new() },
        [status] => Said::Ready(char::from(*status)),
        _ => Said::Done(word.to_owned()),
    };
    let answer = Answer(answer.split_whitespace().map(said).collect());
    Exchange { message, answer, broken: None, phase: Phase::Before }
}

/// A simple query, whose writes add row 1.
fn query(templates: &[Template], answer: &str) -> Exchange {
    let statements = templates.iter().map(|template| Statement::new(*template, Some(1)));
    exchange(Message::Query(statements.collect()), answer)
}

fn stalled(exchange: Exchange) -> Exchange {
    Exchange { phase: Phase::Stalled, ..exchange }
}

fn in_block(rest: &[Exchange]) -> Vec<Exchange> {
    [&[query(&[BEGIN, SAVEPOINT, INSERT], "BEGIN SAVEPOINT INSERT T")], rest].concat()
}

fn verdict(exchanges: &[Exchange], ids: &[u32]) -> Vec<Kind> {
    judge(exchanges, ids, &[]).iter().map(|violation| violation.kind).collect()
}

/// How often row 1 may exist.
fn allowed(exchanges: &[Exchange]) -> Vec<usize> {
    (0..3).filter(|count| verdict(exchanges, &vec![1; *count]).is_empty()).collect()
}

fn compared(plain: (Exchange, &[u32]), gateway: (Exchange, &[u32])) -> Option<Kind> {
    let [plain, gateway] = [plain, gateway].map(|(exchange, ids)| {
        let mut exchanges = vec![exchange];
        mask(&mut exchanges, PoolMode::Transaction);
        let observation = Observation { exchanges: 1, ids: ids.to_vec(), reports: String::new() };
        Record { exchanges, observations: vec![observation] }
    });
    difference(&plain, &gateway).map(|failure| failure.violation.kind)
}

#[test]
fn each_wrong_count_has_its_kind() {
    assert_eq!(verdict(&[query(&[INSERT], "INSERT I")], &[]), [LostWrite]);
    assert_eq!(verdict(&[query(&[INSERT], "INSERT I")], &[1, 1]), [RepeatedWrite]);
    assert_eq!(verdict(&[query(&[INSERT], "40001 I")], &[1]), [UntrueRollback]);
}

#[test]
fn the_answer_to_a_commit_decides_its_rows() {
    assert_eq!(allowed(&in_block(&[])), [0]);
    assert_eq!(allowed(&in_block(&[query(&[COMMIT], "COMMIT I")])), [1]);
    assert_eq!(allowed(&in_block(&[query(&[COMMIT], "40001 I")])), [0]);
    assert_eq!(allowed(&in_block(&[query(&[COMMIT], "08007 I")])), [0, 1]);
    assert_eq!(allowed(&in_block(&[query(&[COMMIT, READ], "COMMIT 40001 I")])), [1]);
    assert_eq!(allowed(&in_block(&[query(&[ROLLBACK_TO, COMMIT], "ROLLBACK COMMIT I")])), [0]);
}

#[test]
fn a_closed_connection_leaves_the_outcome_open_and_a_silent_one_fails() {
    let broken = |how, answer| [Exchange { broken: Some(how), ..query(&[INSERT], answer) }];
    assert_eq!(allowed(&broken(Broken::Closed, "")), [0, 1]);
    assert_eq!(allowed(&broken(Broken::Closed, "40001")), [0]);
    assert_eq!(verdict(&broken(Broken::TimedOut, ""), &[]), [BrokenProtocol]);
}

#[test]
fn nothing_may_follow_an_error_about_lost_work() {
    let stays_open = |answer| open_after_loss(&[query(&[INSERT], answer)]).is_some();
    assert_eq!(
        ["57014 I 40001 I", "08007 I", "40001", "57014 E 40001 I"].map(stays_open),
        [true, true, false, false]
    );
}

#[test]
fn a_setting_of_the_login_keeps_its_value() {
    let is_lost = |answer| lost_setting(&[query(&[READ], answer)], "first").is_some();
    assert_eq!(
        ["=login:first", "=login:", "=login:second", "=1"].map(is_lost),
        [false, true, true, false]
    );
}

#[test]
fn the_mode_direct_excuses_only_process_ids() {
    let is_masked = |sql, answer| {
        let mut exchanges = [query(&[(sql, Effect::Nothing)], answer)];
        mask(&mut exchanges, PoolMode::Direct);
        exchanges != [query(&[(sql, Effect::Nothing)], answer)]
    };
    assert!(is_masked("SELECT pg_backend_pid()", "=7 SELECT I"));
    assert!(!is_masked("SHOW quorate.token", "=7 SHOW I"));
    assert!(!is_masked("SELECT '' AS custom_setting", "= SELECT I"));
}

#[test]
fn a_cancelled_procedure_may_have_committed() {
    assert_eq!(allowed(&[query(&[CALL], "57014 I")]), [0, 1]);
    assert_eq!(allowed(&[query(&[CALL], "40001 I")]), [0]);
    assert_eq!(allowed(&[query(&[INSERT], "57014 I")]), [0]);
}

#[test]
fn an_executed_write_commits_at_its_sync() {
    let none = String::new;
    let ending = |message, answer| {
        allowed(&[
            exchange(Message::Parse { name: none(), statement: Statement::new(INSERT, None) }, ""),
            exchange(Message::Bind { portal: none(), name: none(), id: Some(1) }, ""),
            exchange(Message::Execute { portal: none(), rows_max: 0 }, "INSERT"),
            exchange(message, answer),
        ])
    };
    assert_eq!(ending(Message::Sync, "I"), [1]);
    assert_eq!(ending(Message::Sync, "23505 I"), [0]);
    assert_eq!(ending(Message::Flush, ""), [0]);
}

#[test]
fn only_an_error_or_a_rollback_ends_a_lost_block() {
    let after = |error, template, answer| {
        verdict(&in_block(&[query(&[READ], error), query(&[template], answer)]), &[])
    };
    assert_eq!(after("40001 E", COMMIT, "ROLLBACK I"), [LostBlock]);
    assert_eq!(after("40001 I", COMMIT, "COMMIT I"), [LostBlock]);
    assert_eq!(after("SELECT T", COMMIT, "ROLLBACK I"), [LostBlock]);
    assert_eq!(after("40001 E", ROLLBACK_TO, "ROLLBACK T"), [LostBlock]);
    assert_eq!(after("40001 E", COMMIT, "40001 I"), []);
    assert_eq!(after("40001 E", ROLLBACK, "ROLLBACK I"), []);
    assert_eq!(after("22012 E", COMMIT, "ROLLBACK I"), []);
}

#[test]
fn no_commit_is_acknowledged_during_a_stall() {
    assert_eq!(verdict(&[stalled(query(&[INSERT], "INSERT I"))], &[1]), [EarlyAcknowledgement]);
    assert_eq!(verdict(&[stalled(query(&[NEXTVAL], "SELECT I"))], &[]), [EarlyAcknowledgement]);
    assert_eq!(verdict(&[stalled(query(&[BEGIN, INSERT], "BEGIN INSERT T"))], &[]), []);
}

#[test]
fn only_older_rows_are_shown_during_a_stall() {
    let sightings = [Sighting { owner: 1, id: 1, witness: String::new() }];
    let insert = || query(&[INSERT], "08007 I");
    assert_eq!(judge(&[insert()], &[1], &sightings), []);
    assert_eq!(judge(&[stalled(insert())], &[1], &sightings)[0].kind, EarlyRead);
}

#[test]
fn a_lowered_synchronous_commit_excuses_no_later_transaction() {
    let sightings = [Sighting { owner: 1, id: 1, witness: String::new() }];
    let lower = ("SELECT set_config('synchronous_' || 'commit', 'off', false)", Effect::Nothing);
    let together = [stalled(query(&[lower, INSERT], "08007 I"))];
    let apart = [query(&[lower], "SELECT I"), stalled(query(&[INSERT], "08007 I"))];
    assert_eq!(judge(&together, &[1], &sightings), []);
    assert_eq!(judge(&apart, &[1], &sightings)[0].kind, EarlyRead);
}

#[test]
fn different_rows_outrank_different_answers() {
    let insert = |answer| query(&[INSERT], answer);
    let plain = || (insert("INSERT I"), &[1][..]);
    assert_eq!(compared(plain(), plain()), None);
    assert_eq!(compared(plain(), (insert("INSERT T"), &[1])), Some(DifferentAnswer));
    assert_eq!(compared(plain(), (insert("INSERT T"), &[])), Some(DifferentRows));
}

#[test]
fn an_excuse_covers_only_its_own_statement() {
    let pid = ("SELECT pg_backend_pid()", Effect::Nothing);
    let both = |answer| (query(&[pid, READ], answer), &[][..]);
    let plain = || both("=7 SELECT =1 SELECT I");
    assert_eq!(compared(plain(), both("=8 SELECT =1 SELECT I")), None);
    assert_eq!(compared(plain(), both("=7 SELECT =2 SELECT I")), Some(DifferentAnswer));
    assert_eq!(compared(plain(), both("=x SELECT =1 SELECT I")), Some(DifferentAnswer));
}
