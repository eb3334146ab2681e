//! Keeps Quorate's access to PostgreSQL: its role, the database `postgres`, and the role's rights
//! and table there.
//!
//! Operators may revoke, limit or drop these. Quorate restores them on the writer, and standbys
//! receive the change with the WAL.

use tokio_postgres::SimpleQueryRow;
use tokio_postgres::error::SqlState;

use super::connection::Pool;
use super::{Admin, is_true, statement_log};
use crate::base::Error;
use crate::sql::rights::{ENTRY, RIGHTS, WITHOUT_TRIGGERS};

/// The database with the rights and the table.
pub(super) const DATABASE: &str = "postgres";

/// A database that exists on every server.
pub(super) const TEMPLATE: &str = "template1";

/// A query: whether role `quorate` has the rights of [`RIGHTS`] in this database, and all that
/// [`REVOKED`] would list. An error also means no.
pub(crate) fn has_rights() -> String {
    format!("SELECT {HAS_GRANTS} AND NOT EXISTS ({REVOKED})")
}

const HAS_GRANTS: &str = "(SELECT bool_and(is_granted) FROM (
    SELECT has_column_privilege('quorate', 'pg_authid', name, 'SELECT')
    FROM unnest('{rolname, rolpassword, rolcanlogin, rolvaliduntil, rolsuper}'::text[]) name
    UNION ALL SELECT pg_has_role('quorate', name, 'MEMBER')
    FROM unnest('{pg_monitor, pg_signal_backend, pg_checkpoint}'::text[]) name
    UNION ALL SELECT has_function_privilege('quorate', to_regprocedure(name), 'EXECUTE')
    FROM unnest(ARRAY['pg_promote(boolean, integer)', 'pg_wal_replay_pause()',
        'pg_wal_replay_resume()', 'pg_switch_wal()', 'pg_ls_dir(text, boolean, boolean)',
        'pg_stat_file(text, boolean)', 'pg_read_binary_file(text)',
        'pg_read_binary_file(text, bigint, bigint, boolean)', 'pg_log_standby_snapshot()']) name
    ) AS rights (is_granted))";

/// Lists the rights on PostgreSQL's own objects that `initdb` gave to everybody, and that role
/// `quorate` has lost. `pg_init_privs` has the objects whose first rights were not the default.
const REVOKED: &str = "
    SELECT 'EXECUTE ON FUNCTION ' || oid::regprocedure FROM pg_proc
    WHERE proacl IS NOT NULL AND oid < 16384 AND NOT has_function_privilege('quorate', oid, 'EXECUTE')
        AND oid NOT IN (SELECT objoid FROM pg_init_privs WHERE classoid = 'pg_proc'::regclass)
    UNION ALL SELECT 'SELECT ON ' || objoid::regclass FROM pg_init_privs
    WHERE classoid = 'pg_class'::regclass AND objsubid = 0 AND privtype = 'i'
        AND initprivs::text ~ '[{,]=r' AND NOT has_table_privilege('quorate', objoid, 'SELECT')";

/// Checks the table. A restore that has just dropped it would fail if Quorate created it first.
const HAS_TABLE: &str = "(EXISTS (SELECT FROM pg_class WHERE relname = 'term' \
     AND relnamespace = to_regnamespace('quorate') AND has_table_privilege('quorate', oid, 'INSERT') \
     AND has_schema_privilege('quorate', relnamespace, 'USAGE')) \
     OR EXISTS (SELECT FROM pg_stat_activity WHERE datname = 'postgres' \
     AND application_name IN ('pg_restore', 'psql') \
     AND (state = 'active' OR state_change > clock_timestamp() - interval '2 s')))";

/// Checks the setting of [`ENTRY`], if the server knows it.
const SKIPS_TRIGGERS: &str = "(current_setting('event_triggers', true) IS NULL OR EXISTS ( \
     SELECT FROM pg_roles WHERE rolname = 'quorate' AND 'event_triggers=off' = ANY (rolconfig)))";

/// Checks two things: whether role `quorate` can log in without a connection limit; and whether the
/// database exists, accepts connections, and grants `CONNECT` to the role.
const STATE: &str = "SELECT \
     EXISTS (SELECT FROM pg_roles WHERE rolname = 'quorate' AND rolcanlogin AND rolreplication \
     AND rolconnlimit = -1), \
     d.oid IS NOT NULL, coalesce(d.datallowconn AND d.datconnlimit <> 0, false), \
     EXISTS (SELECT FROM aclexplode(d.datacl) AS a JOIN pg_roles AS r ON r.oid = a.grantee \
     WHERE r.rolname = 'quorate' AND a.privilege_type = 'CONNECT') \
     FROM (VALUES ('postgres'::name)) AS v(name) LEFT JOIN pg_database AS d ON d.datname = v.name";

/// The result of [`STATE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct State {
    role: bool,
    database: bool,
    open: bool,
    named: bool,
}

impl State {
    /// The statements that make the database usable.
    fn repairs(self) -> Vec<&'static str> {
        let mut repairs = Vec::new();
        if !self.database {
            // No session can be connected to this template, which would block the copy.
            repairs.push("CREATE DATABASE postgres TEMPLATE template0");
        } else if !self.open {
            // The database stays closed to all other roles.
            repairs.push("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC");
            repairs.push("ALTER DATABASE postgres ALLOW_CONNECTIONS true CONNECTION LIMIT -1");
        }
        repairs
    }
}

impl Admin {
    /// Restores Quorate's access on a writer, without waiting for standbys. Returns a sentence
    /// about the former fault.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn keep_access(&self) -> Result<Option<&'static str>, Error> {
        let is_quiet = statement_log::is_set();
        let sql = format!("SELECT *, {is_quiet} AND {SKIPS_TRIGGERS} FROM ({STATE}) AS state");
        let read = || self.questions.row("list privileges of role quorate", &sql);
        let row = match read().await {
            // The next session is a superuser's.
            Err(error) if error.has_code(&SqlState::INSUFFICIENT_PRIVILEGE) => read().await?,
            row => row?,
        };
        let [role, database, open, named, has_settings] =
            [0, 1, 2, 3, 4].map(|column| is_true(&row, column));
        let state = State { role, database, open, named };
        // If a superuser had to log in to another database, that has no such table.
        let sql = format!("{} AND {HAS_TABLE}", has_rights());
        let rights = match self.questions.ask("list privileges of role quorate", &sql).await {
            Ok(answer) => answer.rows.iter().any(|row| is_true(row, 0)),
            // Class 42: the role or an object is missing, or not accessible.
            Err(error)
                if error.server_error().is_some_and(|it| it.code().code().starts_with("42")) =>
            {
                false
            }
            Err(error) => return Err(error),
        };
        if role && open && named && rights && has_settings {
            return Ok(None);
        }
        let superuser = self.superuser().await;
        for repair in state.repairs() {
            superuser.ask("make the database postgres accept connections", repair).await?;
        }
        // Never in the template, from which each new database would get the table.
        let superuser = Pool::of_database(&self.options, &self.superuser, DATABASE);
        let limits = format!("SET lock_timeout = '2s'; {WITHOUT_TRIGGERS}");
        superuser.ask("limit the wait for locks", &limits).await?;
        for statement in ENTRY.iter().chain(RIGHTS.iter().filter(|_| !rights)) {
            superuser.ask("restore the privileges of role quorate", statement).await?;
        }
        let lost = superuser.ask("list privileges of role quorate", REVOKED).await?.rows;
        let grant = |row: &SimpleQueryRow| Some(format!("GRANT {} TO quorate;", row.get(0)?));
        let grants: String = lost.iter().filter_map(grant).collect();
        superuser.ask("restore the privileges of role quorate", &grants).await?;
        superuser.ask("keep role quorate out of the log", &statement_log::set()).await?;
        self.renew_sessions();
        Ok(match (database, open, role && rights) {
            (false, ..) => Some("the database postgres was missing: Quorate recreated it"),
            (_, false, _) => Some(
                "the database postgres accepted no connections: Quorate opened it for role quorate",
            ),
            (.., false) => Some("role quorate lacked privileges: Quorate restored them"),
            // Earlier releases did not grant `CONNECT` explicitly, and set nothing for the log.
            (true, true, true) => None,
        })
    }

    /// A pool that logs in as a superuser, whose name is looked up first.
    pub(super) async fn superuser(&self) -> Pool {
        let sql =
            "SELECT rolname FROM pg_roles WHERE rolsuper AND rolcanlogin ORDER BY oid LIMIT 1";
        let found = self.questions.ask("find a superuser", sql).await;
        if let Some(name) = found.ok().as_ref().and_then(|answer| answer.rows.first()?.get(0)) {
            self.superuser.set_name(name);
        }
        Pool::superuser(&self.options, &self.superuser)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_database_is_opened_for_quorate_alone() {
        let state = State { role: true, database: true, open: true, named: true };
        assert!(state.repairs().is_empty());
        let closed = State { open: false, ..state }.repairs();
        assert!(closed[0].starts_with("REVOKE CONNECT") && closed.len() == 2, "{closed:?}");
        let dropped = State { database: false, open: false, ..state }.repairs();
        assert_eq!(dropped, ["CREATE DATABASE postgres TEMPLATE template0"]);
    }
}
