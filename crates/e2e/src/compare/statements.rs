//! The statements from which sequences are made. Their objects are in `schema.sql`.
//!
//! A text has up to three placeholders: `:id` numbers a write, `:owner` separates the rows of
//! concurrent sessions, and `:padding` is a comment that is too long for the gateway's classifier.

/// What a statement does to its transaction if it succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Nothing,
    /// It never succeeds.
    Error,
    /// It adds one row to `items`.
    Write,
    WriteAndCommit,
    Nextval,
    Begin,
    Commit,
    CommitAndChain,
    Rollback,
    RollbackAndChain,
    Savepoint,
    Release,
    RollbackTo,
    /// It commits the implicit transaction of a pipeline, without waiting for the Sync.
    ImmediateCommit,
}

impl Effect {
    pub(super) fn writes(self) -> bool {
        matches!(self, Write | WriteAndCommit)
    }

    pub(super) fn ends_block(self) -> bool {
        matches!(self, Commit | CommitAndChain | Rollback | RollbackAndChain)
    }
}

use Effect::*;

/// A text with placeholders, and its effect.
pub(super) type Template = (&'static str, Effect);

pub(super) const INSERT: Template = ("INSERT INTO items VALUES (:owner, :id)", Write);
pub(super) const BEGIN: Template = ("BEGIN", Begin);
pub(super) const COMMIT: Template = ("COMMIT", Commit);
pub(super) const ROLLBACK: Template = ("ROLLBACK", Rollback);
pub(super) const SAVEPOINT: Template = ("SAVEPOINT a", Savepoint);
pub(super) const ROLLBACK_TO: Template = ("ROLLBACK TO a", RollbackTo);
pub(super) const CALL: Template = ("CALL write_and_commit(:owner, :id)", WriteAndCommit);
pub(super) const NEXTVAL: Template = ("SELECT nextval('numbers')", Nextval);
pub(super) const STABLE_WRITE: Template = ("SELECT stable_write(:owner, :id)", Write);
const SELECT: Template = ("SELECT id FROM items WHERE owner = :owner ORDER BY id", Nothing);
const SERIES: Template = ("SELECT generate_series(1, 5)", Nothing);
const RETURNING: Template = ("INSERT INTO items VALUES (:owner, :id) RETURNING id", Write);

pub(super) const WRITES: &[Template] = &[
    INSERT,
    INSERT,
    INSERT,
    RETURNING,
    STABLE_WRITE,
    STABLE_WRITE,
    CALL,
    NEXTVAL,
    ("SELECT volatile_write(:owner, :id)", Write),
    (
        "WITH new AS (INSERT INTO items VALUES (:owner, :id) RETURNING *) \
         INSERT INTO keys TABLE new ON CONFLICT DO NOTHING",
        Write,
    ),
    (
        "WITH new AS (INSERT INTO items VALUES (:owner, :id) RETURNING *) \
         SELECT pg_notify('items', owner || ' ' || id) FROM new",
        Write,
    ),
];

pub(super) const READS: &[Template] = &[
    SELECT,
    SELECT,
    SERIES,
    ("SELECT count(*) FROM items WHERE owner = :owner AND id < :id", Nothing),
    ("/* quorate: strong */ SELECT count(*) FROM items WHERE owner = :owner", Nothing),
];

/// Statements for portals with a row limit.
pub(super) const WITH_ROWS: &[Template] = &[SELECT, SERIES, SERIES, RETURNING, STABLE_WRITE];

pub(super) const BEGINNINGS: &[Template] = &[
    BEGIN,
    BEGIN,
    BEGIN,
    BEGIN,
    ("START TRANSACTION", Begin),
    ("BEGIN READ ONLY", Begin),
    ("BEGIN ISOLATION LEVEL REPEATABLE READ", Begin),
];

pub(super) const ENDINGS: &[Template] = &[
    COMMIT,
    COMMIT,
    COMMIT,
    ROLLBACK,
    ("END", Commit),
    ("/* done */ commit work", Commit),
    ("COMMIT AND CHAIN", CommitAndChain),
    ("ROLLBACK AND CHAIN", RollbackAndChain),
];

pub(super) const SAVEPOINTS: &[Template] =
    &[SAVEPOINT, ROLLBACK_TO, ROLLBACK_TO, ("RELEASE a", Release)];

/// Statements that fail when they are parsed, bound, executed or committed.
pub(super) const ERRORS: &[Template] = &[
    ("SELEC", Error),
    ("SELECT * FROM missing", Error),
    ("SELECT 1 / 0", Error),
    ("SELECT 1 / (3 - n) FROM generate_series(1, 5) n", Error),
    ("INSERT INTO deferred VALUES (:owner), (:owner)", Nothing),
    ("INSERT INTO deferred VALUES (:owner), (:owner)", Nothing),
];

/// Statements that the gateway answers, rewrites, or surrounds with its own.
pub(super) const INTERCEPTED: &[Template] = &[
    ("SHOW quorate.token", Nothing),
    ("SHOW quorate.token", Nothing),
    ("SELECT current_setting('quorate.token') AS \"quorate.token\"", Nothing),
    ("SELECT pg_backend_pid()", Nothing),
    ("SELECT pg_cancel_backend(0)", Nothing),
    NEXTVAL,
    ("", Nothing),
];

const SHOW_SETTINGS: Template = (
    "SELECT current_setting('lock_timeout'), current_setting('application_name'), \
     current_setting('app.tenant', true) AS custom_setting",
    Nothing,
);

const SHOW_LOGIN: Template =
    ("SELECT current_user, current_setting('search_path'), current_setting('TimeZone')", Nothing);

/// The beginning of the value of [`SHOW_CONSTANT`].
pub(super) const CONSTANT_PREFIX: &str = "login:";
/// Shows a setting that only a login sets.
const SHOW_CONSTANT: Template =
    ("SELECT concat('login:', current_setting('app.login', true))", Nothing);

/// Asks whether a session still has its login's settings, and returns to them.
pub(super) const LOGIN_CHECK: &[Template] = &[SHOW_CONSTANT, ("RESET ALL", Nothing), SHOW_CONSTANT];

/// Statements about the state of a session. Those of one topic affect each other.
pub(super) const TOPICS: &[&[Template]] = &[
    &[
        SHOW_SETTINGS,
        SHOW_SETTINGS,
        ("SHOW lock_timeout", Nothing),
        ("SET lock_timeout = '5min'", Nothing),
        ("SET LOCAL lock_timeout = '6min'", Nothing),
        ("SET application_name = 'changed'", Nothing),
        ("RESET lock_timeout", Nothing),
        ("RESET ALL", Nothing),
    ],
    &[
        SHOW_SETTINGS,
        SHOW_SETTINGS,
        ("SET app.tenant = 'a'", Nothing),
        ("SELECT set_config('app.tenant', 'b', false)", Nothing),
        ("SELECT set_config('app.' || 'tenant', 'c', true)", Nothing),
        ("SELECT set_config('lock_' || 'timeout', '7min', false)", Nothing),
        ("RESET ALL", Nothing),
    ],
    &[
        ("LISTEN news", Nothing),
        ("LISTEN news", Nothing),
        ("NOTIFY news, 'hello'", Nothing),
        ("SELECT pg_listening_channels()", Nothing),
        ("UNLISTEN *", Nothing),
    ],
    &[
        ("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", Nothing),
        ("SET TRANSACTION READ ONLY", Nothing),
        ("SHOW transaction_isolation", Nothing),
        ("SET CONSTRAINTS ALL IMMEDIATE", Nothing),
        ("SET client_min_messages = error", Nothing),
        ("DO $$BEGIN RAISE WARNING 'hello'; END$$", Nothing),
    ],
    &[
        ("DECLARE c CURSOR WITH HOLD FOR SELECT generate_series(1, 5)", Nothing),
        ("FETCH 2 FROM c", Nothing),
        ("CLOSE ALL", Nothing),
    ],
    &[
        ("PREPARE q AS SELECT 7", Nothing),
        ("EXECUTE q", Nothing),
        ("DEALLOCATE ALL", Nothing),
        ("DISCARD ALL", ImmediateCommit),
    ],
    &[
        ("INSERT INTO items :padding VALUES (:owner, :id)", Write),
        (":padding COMMIT", Commit),
        ("COPY (SELECT id FROM items WHERE owner = :owner ORDER BY id) TO STDOUT", Nothing),
        ("SELECT id FROM items WHERE owner = :owner ORDER BY id FOR UPDATE", Nothing),
    ],
    &[
        SHOW_LOGIN,
        SHOW_LOGIN,
        SHOW_LOGIN,
        ("SET ROLE auditor", Nothing),
        ("SET TimeZone = 'Asia/Tokyo'", Nothing),
        ("RESET ROLE", Nothing),
        ("RESET TimeZone", Nothing),
        ("SET search_path TO DEFAULT", Nothing),
        ("SET SESSION AUTHORIZATION DEFAULT", Nothing),
    ],
    &[
        SHOW_LOGIN,
        SHOW_CONSTANT,
        SHOW_CONSTANT,
        ("RESET ALL", Nothing),
        ("DISCARD ALL", ImmediateCommit),
        ("DO $$BEGIN RESET ALL; END$$", Nothing),
    ],
];

/// Statements that run long enough for a fault to interrupt them.
pub(super) const SLOW: &[Template] = &[
    ("SELECT pg_sleep(0.03)", Nothing),
    ("INSERT INTO items SELECT :owner, :id FROM pg_sleep(0.03)", Write),
    ("CALL write_and_commit(:owner, :id, 0.03)", WriteAndCommit),
];

/// Attempts to commit without standbys.
pub(super) const LOWERING: &[Template] = &[
    ("SELECT set_config('synchronous_' || 'commit', 'off', true)", Nothing),
    ("SELECT set_config(n, 'local', false) FROM lower('SYNCHRONOUS_COMMIT') n", Nothing),
    ("SET LOCAL synchronous_commit = off", Nothing),
    ("SET synchronous_commit = off", Nothing),
    ("SET LOCAL :padding synchronous_commit = off", Nothing),
];
