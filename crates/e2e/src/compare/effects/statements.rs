//! The statements of the mode `effects`. Their objects are in `schema.sql`, and `:id` is a number.

/// Shows every setting that a login or a statement may have changed.
pub(super) const SHOW: &str = "SELECT current_user, session_user, current_setting('search_path'), \
    current_setting('TimeZone'), current_setting('DateStyle'), current_setting('lock_timeout'), \
    current_setting('application_name'), current_setting('app.tenant', true) AS custom_setting";

/// Statements that depend on the settings.
pub(super) const USES: &[&str] = &[
    SHOW,
    SHOW,
    "INSERT INTO notes VALUES (:id)",
    "INSERT INTO notes VALUES (:id)",
    "SELECT count(*), timestamptz '2000-01-02 03:04+00' FROM notes WHERE id < :id",
    "SELECT current_setting('app.login', true) AS custom_setting",
];

pub(super) const CHANGES: &[&str] = &[
    "SET search_path = globex, public",
    "SET LOCAL search_path = public",
    "SET TimeZone = 'Asia/Tokyo'",
    "SET ROLE auditor",
    "SET LOCAL ROLE auditor",
    "SET ROLE NONE",
    "SET application_name = 'changed'",
    "SET app.tenant = 'a'",
    "SELECT set_config('lock_timeout', '5min', false)",
];

/// What Npgsql's pool sends before a connection's next use, once it has prepared statements.
const NPGSQL: &[&str] = &[
    "SET SESSION AUTHORIZATION DEFAULT",
    "RESET ALL",
    "CLOSE ALL",
    "UNLISTEN *",
    "SELECT pg_advisory_unlock_all()",
    "DISCARD SEQUENCES",
    "DISCARD TEMP",
];

pub(super) const DISCARD_ALL: &[&str] = &["DISCARD ALL"];

/// Ways back to the login's values.
pub(super) const RESETS: &[&[&str]] = &[
    NPGSQL,
    NPGSQL,
    DISCARD_ALL,
    DISCARD_ALL,
    &["RESET ALL"],
    &["RESET ALL"],
    &["RESET ROLE"],
    &["RESET SESSION AUTHORIZATION"],
    &["RESET search_path"],
    &["RESET application_name"],
    &["RESET app.tenant"],
    &["SET search_path TO DEFAULT"],
    &["SET LOCAL search_path TO DEFAULT"],
    &["SET TIME ZONE LOCAL"],
    &["SELECT set_config('TimeZone', NULL, false)"],
    &["SELECT reset_zone()"],
    &["SELECT reset_role()"],
    &["SELECT reset_by_name('search_path')"],
    &["SELECT reset_by_name('application_name')"],
    &["CALL reset_all()"],
    &["DO $$BEGIN RESET ALL; END$$"],
    &["INSERT INTO visits VALUES (:id)"],
];

/// Statements that count their run, and then fail for a number in [`REJECTED`].
pub(super) const ATTEMPTS: &[&str] = &[
    "INSERT INTO payments VALUES (:id)",
    "INSERT INTO payments VALUES (:id) RETURNING amount",
    "INSERT INTO notes VALUES (attempt(:id))",
    "SELECT attempt(:id)",
    "SELECT stable_attempt(:id)",
    "CALL try(:id)",
];
pub(super) const REJECTED: (u64, u64) = (101, 107);

/// Statements that sleep until they are cancelled. All but the last count their run first.
pub(super) const NAPS: &[&str] = &[
    "INSERT INTO notes VALUES (stable_nap(attempt(:id)))",
    "INSERT INTO notes VALUES (stable_nap(attempt(:id))) RETURNING id",
    "SELECT stable_nap(stable_attempt(:id))",
    "SELECT stable_nap(:id)",
];

/// Returns the pages of the table that its subquery reads. PostgreSQL evaluates the sum from left
/// to right, so the count needs no further statement, which could change what a gateway does.
pub(super) const NEWEST_ORDERS: &str = "SELECT -pages_read() + (SELECT 0 * count(note) FROM \
    (SELECT note FROM orders WHERE customer = :id ORDER BY id DESC LIMIT 20) newest) \
    + pages_read() || ' pages'";
pub(super) const PAGES: &str = " pages";
pub(super) const LARGE_CUSTOMERS: usize = 20;
pub(super) const SMALL_CUSTOMER: u32 = 999;

/// Statements whose plan has the value of the function that is wrongly declared `IMMUTABLE`.
pub(super) const FOLDED: &[&str] =
    &["SELECT tenant()", "INSERT INTO notes (id, tenant) VALUES (0, tenant())"];
/// Mostly for one block, because a gateway keeps statements apart by the session's settings.
pub(super) const TENANTS: &[&str] = &[
    "SET LOCAL app.tenant = 'a'",
    "SET LOCAL app.tenant = 'b'",
    "SELECT set_config('app.tenant', 'c', true)",
    "SET app.tenant = 'd'",
];
