//! The optional parts of the lived-in database, and what they need from a server.

use std::fmt;

use anyhow::Result;

use crate::wire::Session;

/// A part that a caller can leave out, or that a server may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// The extension, and `shop.places`.
    Postgis,
    /// The extension.
    Dblink,
    /// The extension `pg_stat_statements`.
    StatStatements,
    /// A database for the first tenant, and for a few others.
    TenantDatabases,
    /// `shop.page_cache` and `shop.raw_lines`.
    UnloggedTables,
    /// `everything`, a publication of all tables.
    Publication,
    /// It records each login to a primary in `shop.logins`.
    LoginTrigger,
    /// `lived_in`. It locks a row of `shop.transfers`, and holds back vacuum.
    PreparedTransaction,
}

const POSTGIS: &str = "
    CREATE EXTENSION postgis;
    CREATE TABLE shop.places (id int PRIMARY KEY, location geometry(Point, 4326));
    INSERT INTO shop.places
        SELECT n, ST_SetSRID(ST_MakePoint(n % 40, n / 40), 4326) FROM generate_series(1, :rows) n;
    CREATE INDEX ON shop.places USING gist (location);
    ANALYZE shop.places";

/// A change of writer ends all sessions if any function mentions such a table's name, so these names
/// avoid the words in PostGIS's code.
const UNLOGGED_TABLES: &str = "
    CREATE UNLOGGED TABLE shop.page_cache (key text PRIMARY KEY, value jsonb);
    CREATE UNLOGGED TABLE shop.raw_lines (id bigint PRIMARY KEY DEFAULT shop.next_id(), line text);
    INSERT INTO shop.page_cache VALUES ('front page', '{}')";

const LOGIN_TRIGGER: &str = "
    CREATE TABLE shop.logins (id bigserial PRIMARY KEY, role name, at timestamptz DEFAULT now());
    CREATE FUNCTION shop.record_login() RETURNS event_trigger SECURITY DEFINER LANGUAGE plpgsql AS $$
    BEGIN
        IF NOT pg_is_in_recovery() THEN
            INSERT INTO shop.logins (role) VALUES (session_user);
        END IF;
    END $$;
    CREATE EVENT TRIGGER record_login ON login EXECUTE FUNCTION shop.record_login()";

const PREPARED_TRANSACTION: &str = "
    BEGIN;
    INSERT INTO shop.transfers VALUES (1, 100);
    PREPARE TRANSACTION 'lived_in'";

impl Part {
    /// All parts, in the order of their creation.
    pub const ALL: [Part; 8] = [
        Self::Postgis,
        Self::Dblink,
        Self::StatStatements,
        Self::TenantDatabases,
        Self::UnloggedTables,
        Self::Publication,
        Self::LoginTrigger,
        Self::PreparedTransaction,
    ];

    /// The parts that also affect sessions which never name them.
    pub const INTRUSIVE: [Part; 3] =
        [Self::Publication, Self::LoginTrigger, Self::PreparedTransaction];

    /// The text that creates it. Databases have none, because they need sessions of their own.
    pub(super) fn sql(self) -> Option<&'static str> {
        match self {
            Self::Postgis => Some(POSTGIS),
            Self::Dblink => Some("CREATE EXTENSION dblink"),
            Self::StatStatements => Some("CREATE EXTENSION pg_stat_statements"),
            Self::TenantDatabases => None,
            Self::UnloggedTables => Some(UNLOGGED_TABLES),
            Self::Publication => Some("CREATE PUBLICATION everything FOR ALL TABLES"),
            Self::LoginTrigger => Some(LOGIN_TRIGGER),
            Self::PreparedTransaction => Some(PREPARED_TRANSACTION),
        }
    }

    /// The reason why this server cannot have the part.
    pub(super) fn obstacle(self, session: &mut Session) -> Result<Option<&'static str>> {
        let (condition, reason) = match self {
            Self::Postgis => {
                ("'postgis' IN (SELECT name FROM pg_available_extensions)", "not installed")
            }
            Self::Dblink => {
                ("'dblink' IN (SELECT name FROM pg_available_extensions)", "not installed")
            }
            Self::StatStatements => (
                "current_setting('shared_preload_libraries') ~ 'pg_stat_statements'",
                "not in shared_preload_libraries",
            ),
            Self::LoginTrigger => {
                ("current_setting('server_version_num')::int >= 170000", "needs PostgreSQL 17")
            }
            Self::PreparedTransaction => (
                "current_setting('max_prepared_transactions') <> '0'",
                "max_prepared_transactions is 0",
            ),
            Self::TenantDatabases | Self::UnloggedTables | Self::Publication => return Ok(None),
        };
        Ok((session.value(&format!("SELECT {condition}"))? != "t").then_some(reason))
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Postgis => "PostGIS",
            Self::Dblink => "dblink",
            Self::StatStatements => "pg_stat_statements",
            Self::TenantDatabases => "tenants' databases",
            Self::UnloggedTables => "unlogged tables",
            Self::Publication => "the publication of all tables",
            Self::LoginTrigger => "the login trigger",
            Self::PreparedTransaction => "the prepared transaction",
        })
    }
}
