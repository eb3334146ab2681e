use expect_test::expect;
use quorate_wire::sql::{Options, classify};

use super::*;

const WRITER: bool = false;
const REPLICA: bool = true;

/// Sends statements. `!` is an error, and `.` a complete answer within a block.
fn run(steps: &str, on_replica: bool) -> (TransactionState, Vec<Request>) {
    let options = Options::default();
    let context = Context {
        on_replica,
        only_reads: false,
        is_readable: true,
        may_hide_write: false,
        functions: options.functions,
    };
    let (mut state, mut requests) = (TransactionState::new(false, true), Vec::new());
    for step in steps.split(" | ") {
        match step.as_bytes() {
            b"!" => state.after_error(),
            b"." => state.continues(),
            sql => {
                state.after_code(crate::catalog::Catalog::default().of_text(sql, true));
                requests.extend(state.after(&classify(sql, &options), sql, &context));
            }
        }
    }
    (state, requests)
}

/// The pins and the clean-up, for a client that was pinned before.
fn consequences(steps: &str, on_replica: bool) -> String {
    let (state, requests) = run(steps, on_replica);
    let pinned = Some(Unlisted::Nothing);
    let outcome = Outcome { on_replica, pinned, listed: Reach::LISTED, ..Outcome::default() };
    let cleanup = state.at_end(outcome);
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let pins = requests.iter().filter_map(|request| match request {
        Request::Pin(pin) => Some(format!("pin:{}", pin.label())),
        Request::ReportLoginValue(_) | Request::ReportServerValue(_) => None,
    });
    let changed = &cleanup.settings.changed;
    let settings = changed.names().map(|name| match changed.was_reset(name) {
        true => format!("reset:{}", text(name)),
        false => format!("read:{}", text(name)),
    });
    let flags = [
        (cleanup.notes_position, "position"),
        (cleanup.unpins, "unpin"),
        (cleanup.deallocates, "deallocate"),
        (!cleanup.inspects.is_empty(), "inspect"),
        (cleanup.residue == Residue::Unlistable, "reset-session"),
        (changed.resets_all(), "read-all"),
        (!cleanup.settings.took_effect, "undone"),
        (state.defines(), "catalog"),
    ];
    let flags = flags.into_iter().filter(|(is, _)| *is).map(|(_, word)| word.to_owned());
    let in_code = cleanup.settings_in_code.iter().map(|name| format!("ask:{}", text(name)));
    pins.chain(settings).chain(in_code).chain(flags).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_kind_of_statement_gets_its_pins_and_its_cleanup() {
    let cases = [
        ("SELECT 1", WRITER),
        ("SELECT /* quorate: monotonic */ 1", REPLICA),
        ("INSERT INTO t VALUES (1)", WRITER),
        ("BEGIN | SELECT 1 | COMMIT", WRITER),
        ("SET work_mem = '1MB' | RESET search_path", WRITER),
        ("BEGIN | SET work_mem = '1MB' | ROLLBACK", WRITER),
        ("SET a.b = 1 | ! | SET a.b = DEFAULT", WRITER),
        ("SET a.b = 1; RESET ALL", WRITER),
        ("SELECT set_config('a.b', '1', false)", WRITER),
        ("SELECT set_config(name, '1', false) FROM t", WRITER),
        ("SET SESSION AUTHORIZATION app", WRITER),
        ("CREATE TEMP TABLE t ()", WRITER),
        ("CREATE VIEW v AS SELECT 1", WRITER),
        ("LISTEN a", WRITER),
        ("UNLISTEN *", WRITER),
        ("SELECT pg_advisory_lock(1)", WRITER),
        ("BEGIN READ ONLY | SELECT pg_advisory_lock(1)", REPLICA),
        ("BEGIN READ ONLY | PREPARE p AS SELECT 1", REPLICA),
        ("DO $$ BEGIN SET app.user = 'a'; END $$", WRITER),
        ("DISCARD ALL", WRITER),
        ("DISCARD ALL | LISTEN a", WRITER),
    ];
    let row = |(steps, on_replica): (&str, bool)| {
        let place = if on_replica { " (replica)" } else { "" };
        format!("{steps}{place}\n    [{}]\n", consequences(steps, on_replica))
    };
    expect![[r#"
        SELECT 1
            []
        SELECT /* quorate: monotonic */ 1 (replica)
            [position]
        INSERT INTO t VALUES (1)
            [position]
        BEGIN | SELECT 1 | COMMIT
            []
        SET work_mem = '1MB' | RESET search_path
            [reset:search_path read:work_mem]
        BEGIN | SET work_mem = '1MB' | ROLLBACK
            [read:work_mem position undone]
        SET a.b = 1 | ! | SET a.b = DEFAULT
            [reset:a.b undone]
        SET a.b = 1; RESET ALL
            [read:a.b position unpin inspect read-all]
        SELECT set_config('a.b', '1', false)
            [read:a.b position]
        SELECT set_config(name, '1', false) FROM t
            [pin:setting pin:setting position unpin inspect]
        SET SESSION AUTHORIZATION app
            [pin:setting read:role read:session_authorization]
        CREATE TEMP TABLE t ()
            [pin:temporary_table position unpin inspect]
        CREATE VIEW v AS SELECT 1
            [position unpin inspect catalog]
        LISTEN a
            [pin:listen position]
        UNLISTEN *
            [unpin inspect]
        SELECT pg_advisory_lock(1)
            [pin:advisory_lock position]
        BEGIN READ ONLY | SELECT pg_advisory_lock(1) (replica)
            [unpin inspect reset-session]
        BEGIN READ ONLY | PREPARE p AS SELECT 1 (replica)
            [unpin deallocate inspect reset-session]
        DO $$ BEGIN SET app.user = 'a'; END $$
            [ask:app.user position unpin inspect]
        DISCARD ALL
            []
        DISCARD ALL | LISTEN a
            [pin:listen position unpin inspect]
    "#]]
    .assert_eq(&cases.map(row).concat());
}

#[test]
fn only_a_certain_reset_ends_a_pin_for_unknown_settings() {
    for (steps, unpins) in [
        ("RESET ALL", true),
        ("SELECT pg_advisory_unlock_all(); UNLISTEN *; RESET ALL", true),
        ("UNLISTEN *", false),
        ("RESET ALL | !", false),
        ("RESET ALL; SELECT set_config(name, '1', false) FROM t", false),
        ("RESET ALL; SELECT unknown()", false),
        ("BEGIN | SAVEPOINT a | RESET ALL | ROLLBACK TO a | COMMIT", false),
    ] {
        let outcome = Outcome { pinned: Some(Unlisted::Settings), ..Outcome::default() };
        assert_eq!(run(steps, WRITER).0.at_end(outcome).unpins, unpins, "{steps}");
    }
}

#[test]
fn a_plain_read_needs_no_record_and_no_cleanup() {
    let reads =
        ["SELECT a FROM t WHERE b = $1", "TABLE t", "WITH a AS (SELECT 1) SELECT lower('A')"];
    for sql in reads {
        assert!(statements::is_plain_read(&classify(sql.as_bytes(), &Options::default())), "{sql}");
        let (state, requests) = run(sql, WRITER);
        assert_eq!((&state.effects, requests), (&Effects::default(), Vec::new()), "{sql}");
        let nothing = TransactionState::default().at_end(Outcome::default());
        assert_eq!(state.at_end(Outcome::default()), nothing, "{sql}");
    }
}

#[test]
fn a_statement_after_an_end_makes_the_ending_unknown() {
    for (steps, ending, has_failed) in [
        ("BEGIN | SELECT 1", None, false),
        ("BEGIN | COMMIT", Some(Ending::Commit), false),
        ("BEGIN | ! | ROLLBACK", Some(Ending::Rollback), true),
        ("BEGIN | COMMIT | SELECT 1", Some(Ending::Other), false),
        ("BEGIN | COMMIT AND CHAIN", Some(Ending::Other), false),
        ("BEGIN | COMMIT AND CHAIN | .", None, false),
        ("BEGIN | COMMIT | ! | .", None, true),
    ] {
        let progress = run(steps, WRITER).0.progress();
        assert_eq!((progress.ending(), progress.has_failed()), (ending, has_failed), "{steps}");
    }
}

#[test]
fn the_id_is_queried_after_a_write_and_before_each_commit() {
    let query = |state: &TransactionState, next: &str| {
        state.id_query_before(&classify(next.as_bytes(), &Options::default()))
    };
    let (mut read, _) = run("BEGIN | SELECT 1", WRITER);
    assert_eq!(query(&read, "SELECT 1"), None);
    assert_eq!(query(&read, "COMMIT"), Some(IdQuery::InPipeline));
    read.after_id_query(IdQuery::InPipeline);
    assert!(!read.wrote_nothing(), "the answer is outstanding");
    read.after_id_answer(None);
    assert!(read.wrote_nothing());
    read.after_execute(false, true);
    assert!(!read.wrote_nothing(), "the COMMIT was only prepared, and a portal has run since");
    assert_eq!(query(&read, "COMMIT"), Some(IdQuery::InPipeline));

    let (mut wrote, _) = run("BEGIN | DELETE FROM t", WRITER);
    assert_eq!(query(&wrote, "SELECT 1"), Some(IdQuery::WithNext));
    assert_eq!(query(&wrote, "COMMIT"), Some(IdQuery::Alone));
    assert_eq!(query(&wrote, "ROLLBACK"), None);
    wrote.after_id_query(IdQuery::WithNext);
    assert!(wrote.drop_id_queries());
    assert_eq!(query(&wrote, "COMMIT"), Some(IdQuery::InPipeline), "an error dropped the query");
    wrote.after_id_query(IdQuery::InPipeline);
    wrote.after_id_answer(Some(7));
    assert_eq!((wrote.id(), query(&wrote, "COMMIT")), (Some(7), None));

    let (locked, _) = run("BEGIN | LOCK TABLE t", WRITER);
    assert!(!locked.needs_id_now(), "SET TRANSACTION may still follow, but not after a query");
}

#[test]
fn the_analysis_is_trusted_only_for_plain_queries_and_dml() {
    for (sql, is_trusted) in [
        ("SELECT 1", true),
        ("WITH a AS (SELECT 1) INSERT INTO t TABLE a", true),
        ("BEGIN; UPDATE t SET a = 'into'; COMMIT", true),
        ("SET work_mem = 1; SHOW work_mem; LOCK t", true),
        ("SELECT 1 AS a INTO t", false),
        ("WITH a AS (SELECT random()) SELECT * INTO t FROM a", false),
        ("TRUNCATE t CASCADE", false),
        ("SELECT 1; REINDEX TABLE t", false),
        ("COPY t FROM STDIN", false),
        ("EXPLAIN ANALYZE SELECT 1", false),
        ("BEGIN | DECLARE c CURSOR FOR SELECT 1 | COMMIT", false),
    ] {
        let cleanup = run(sql, WRITER).0.at_end(Outcome::default());
        assert_eq!(cleanup.resets, !is_trusted, "{sql}");
        assert_eq!(cleanup.inspects == Reach::LISTED, !is_trusted, "{sql}");
    }
}
