//! The directed cases: a fault at a chosen moment, and the sessions that meet it. Pure.
//!
//! Where a session must not go on, its last requests ask for what it would have lost, such as its
//! lock or its snapshot. So PostgreSQL's answer decides, and not a list of the gateway's rules.

use super::probe::{Expect, Form, Probe};
use super::strike::Fault;

#[derive(Debug)]
pub(super) struct Case {
    pub(super) fault: Fault,
    /// Another client's SQL, before the sessions begin.
    pub(super) earlier: &'static str,
    /// Its SQL between their first requests and the fault.
    pub(super) meanwhile: &'static str,
    /// Its SQL after the fault. On the plain server, the sessions' locks may keep it out.
    pub(super) later: &'static str,
    /// Undoes its DDL.
    pub(super) undo: &'static str,
    pub(super) probes: &'static [Probe],
}

const CASE: Case =
    Case { fault: Fault::Crash, earlier: "", meanwhile: "", later: "", undo: "", probes: &[] };

/// The manual and the tests name them by their numbers, from 1.
pub(super) const CASES: [Case; 12] = [
    Case {
        earlier: HIDDEN_CODE,
        meanwhile: CHANGE,
        undo: "DROP VIEW locked_seats, moment; DROP FUNCTION stable_lock",
        probes: IDLE_BLOCKS,
        ..CASE
    },
    Case { fault: Fault::HostLoss, probes: WAITING_BLOCKS, ..CASE },
    Case { fault: Fault::LostAnswers, probes: &[single(WAITING_WRITE), COMMITTING], ..CASE },
    Case { fault: Fault::LostFeedback, probes: WAITING_COMMITS, ..CASE },
    Case { fault: Fault::LostWal, probes: WAITING_COMMITS, ..CASE },
    Case { probes: &[single(WAITING_WRITE)], ..CASE },
    Case { fault: Fault::Termination, probes: &[READER.must(Expect::End)], ..CASE },
    Case { fault: Fault::LostCommits, earlier: CHANGE, probes: &[READER], ..CASE },
    Case {
        fault: Fault::LateGateway,
        later: "ALTER TABLE stock ADD extra int",
        undo: "ALTER TABLE stock DROP IF EXISTS extra",
        probes: &[READER.only(&[Form::Simple])],
        ..CASE
    },
    Case {
        fault: Fault::LostWal,
        earlier: "CREATE EXTENSION dblink",
        undo: "DROP EXTENSION dblink",
        probes: &[single(WRITE).must(Expect::End)],
        ..CASE
    },
    Case {
        fault: Fault::KilledProcess,
        probes: &[single(WAITING_READ).only(&[Form::Simple]).must(Expect::End)],
        ..CASE
    },
    Case {
        fault: Fault::CrashAfterCancel,
        probes: &[single(WAITING_WRITE).must(Expect::Fail)],
        ..CASE
    },
];

/// Hides locks and the clock behind plain reads. In the common schema, such code would make the
/// gateway distrust the reads of all other cases and modes.
const HIDDEN_CODE: &str = "
CREATE VIEW locked_seats AS SELECT * FROM seats FOR SHARE;
CREATE VIEW moment AS SELECT now();
CREATE FUNCTION stable_lock(int) RETURNS bool STABLE RETURN pg_try_advisory_xact_lock($1);
GRANT SELECT ON locked_seats, moment TO app";

pub(super) const READ: &str = "SELECT * FROM stock";
const WRITE: &str = "INSERT INTO items VALUES (:owner, :id) RETURNING id";
const CHANGE: &str = "UPDATE stock SET n = n + 1";
/// Some faults lock the table `barrier`, so that these requests wait for them.
const WAITING_READ: &str = "SELECT * FROM barrier";
const WAITING_WRITE: &str = "INSERT INTO items SELECT :owner, :id FROM barrier";
const HAS_ADVISORY_LOCK: &str =
    "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = :owner";
const HAS_ROW_LOCK: &str = "SELECT count(*) > 0 FROM pg_locks WHERE relation = 'seats'::regclass AND mode = 'RowShareLock'";

const READER: Probe = block(&["BEGIN", READ], &[READ, WRITE, "COMMIT"]);
const COMMITTING: Probe = block(&["BEGIN", READ], &[READ])
    .awaiting("INSERT INTO items SELECT :owner, :id FROM barrier; COMMIT");

const IDLE_BLOCKS: &[Probe] = &[
    READER.must(Expect::GoOn),
    block(&["BEGIN ISOLATION LEVEL REPEATABLE READ"], &["SHOW transaction_isolation", READ])
        .must(Expect::GoOn),
    block(
        &["BEGIN", "SET LOCAL work_mem = '7MB'", "SAVEPOINT a", "SET LOCAL work_mem = '8MB'", READ],
        &["SHOW work_mem", WRITE, "ROLLBACK TO a", "SHOW work_mem", WRITE, "COMMIT"],
    )
    .must(Expect::GoOn),
    block(&["BEGIN", "SELECT set_config('work_mem', '7MB', true)"], &["SHOW work_mem"]),
    block(&["BEGIN", WRITE], &[WRITE, "COMMIT"]),
    block(&["BEGIN", "SELECT 1 / 0"], &[READ]),
    block(&["BEGIN ISOLATION LEVEL REPEATABLE READ", READ], &[READ]),
    block(&["BEGIN", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", READ], &[READ]),
    block(&["SET default_transaction_isolation = 'repeatable read'", "BEGIN", READ], &[READ]),
    block(&["BEGIN", "SELECT pg_advisory_xact_lock(:owner)"], &[HAS_ADVISORY_LOCK]),
    block(&["BEGIN", "SELECT stable_lock(:owner)"], &[HAS_ADVISORY_LOCK]),
    block(&["BEGIN", "SELECT * FROM locked_seats"], &[HAS_ROW_LOCK]),
    block(&["BEGIN", "SELECT now()"], &["SELECT now() = ':seen'"]),
    block(&["BEGIN", "SELECT * FROM moment"], &["SELECT now() = ':seen'"]),
    block(&["BEGIN", "DECLARE c CURSOR FOR SELECT * FROM stock"], &["FETCH c"]),
    block(&["BEGIN", r"\suspend SELECT * FROM seats"], &[r"\resume"]).only(&[Form::Extended]),
];

const WAITING_BLOCKS: &[Probe] = &[
    READER.awaiting(WAITING_READ).must(Expect::GoOn),
    READER.awaiting(WAITING_WRITE).must(Expect::GoOn),
    READER.awaiting(r"SELECT * FROM seats; \flush; SELECT * FROM barrier"),
    READER.awaiting("SELECT stable_wait(n) FROM seats"),
    // More than the gateway holds back.
    READER.awaiting("SELECT stable_wait(n), repeat('x', 100000) FROM seats"),
];

const WAITING_COMMITS: &[Probe] = &[
    single(WRITE).only(&[Form::Extended]).must(Expect::GoOn),
    single(WRITE).only(&[Form::Simple]),
    single("INSERT INTO items VALUES (:owner, :id) RETURNING repeat('x', 200000)"),
    single("SELECT stable_write(:owner, :id)"),
    COMMITTING,
];

const fn block(before: &'static [&'static str], after: &'static [&'static str]) -> Probe {
    Probe { before, awaited: None, after, forms: &Form::ALL, expect: Expect::Either }
}

const fn single(request: &'static str) -> Probe {
    block(&[], &[READ]).awaiting(request)
}
