//! The schema `quorate` of each release becomes equal to a new one, in a real PostgreSQL.
//!
//! The releases' SQL comes from the repository's history.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_api::regions::RegionSchemasRequest;
use quorate_e2e::plain_server::PlainServer;
use quorate_regions::Home;
use tokio_postgres::{Client, Config, NoTls};

struct Release {
    name: &'static str,
    commit: &'static str,
    /// The steps with which it creates its schema: files, constants of its source, and statements.
    steps: &'static [&'static str],
}

#[rustfmt::skip]
const RELEASES: [Release; 5] = [
    Release { name: "0.2.0", commit: "136570d0", steps: &["OBJECTS", "walks.sql"] },
    Release { name: "0.3.0", commit: "9f512431", steps: &[
        "OBJECTS", "walks.sql", "VERSION_TABLE", "VERSION_2", "VERSION_3", "RENEW_TABLES",
        "UPDATE quorate.schema_version SET version = 3",
    ] },
    Release { name: "0.4.0", commit: "f293d67e", steps: &[
        "OBJECTS", "walks.sql", "VERSION_TABLE", "VERSION_2", "VERSION_3", "REVISED",
        "ALTER TABLE quorate.schema_version ADD revision int",
        "UPDATE quorate.schema_version SET version = 3, revision = 3",
    ] },
    Release { name: "0.5.0", commit: "ca76b968", steps: &[
        "OBJECTS", "walks.sql", "VERSION_TABLE", "VERSION_2", "VERSION_3", "REVISED",
        "ALTER TABLE quorate.schema_version ADD revision int",
        "UPDATE quorate.schema_version SET version = 3, revision = 4",
    ] },
    Release { name: "0.6.0", commit: "eed7f653", steps: &[
        "sql/migrations/version_0.sql", "sql/install/begin.sql", "MIGRATIONS",
        "sql/migrations/revisions.sql", "FUNCTIONS",
        "SELECT quorate.make_private(oid) FROM pg_class WHERE relnamespace = 'quorate'::regnamespace",
        "sql/install/grants.sql", "sql/install/event_triggers.sql", "sql/install/finish.sql",
        "UPDATE quorate.schema_version SET version = 3, revision = 5",
    ] },
];

/// The database before it becomes a region. Its default privileges must reach no table of Quorate.
const BEFORE: &str = "
    CREATE TABLE notes (id serial PRIMARY KEY, title text UNIQUE);
    CREATE TABLE log (day int) PARTITION BY LIST (day); CREATE TABLE rest PARTITION OF log DEFAULT;
    ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC;
    SET search_path = pg_catalog, pg_temp; SET quorate.adapting = on; SET jit = off";

const HOME: &str = "INSERT INTO quorate.home VALUES ('us', 'c', 0, 'active', '{}', '', '')";

const PUBLIC_TABLES: &str = "
    SELECT FROM pg_class WHERE relnamespace = 'quorate'::regnamespace
        AND has_table_privilege('public', oid, 'SELECT')";

impl Release {
    fn file(&self, name: &str) -> Result<String> {
        let object = format!("{}:crates/regions/src/schema/{name}", self.commit);
        let shown = Command::new("git").args(["show", &object]).output()?;
        ensure!(shown.status.success(), "this clone lacks {object}: run `git fetch --unshallow`");
        Ok(String::from_utf8(shown.stdout)?)
    }

    fn sql(&self, step: &str) -> Result<String> {
        if step.contains(' ') {
            return Ok(step.to_owned());
        } else if step.contains('.') {
            return self.file(step.split('"').nth(1).unwrap_or(step));
        }
        let source = self.file(match step {
            "OBJECTS" => "mod.rs",
            "FUNCTIONS" => "functions.rs",
            _ => "migrations.rs",
        })?;
        let between = |start, end| {
            let (_, constant) = source.split_once(&format!("const {step}:"))?;
            let value = constant.split_once(" = ")?.1.trim_start_matches('&');
            Some(value.strip_prefix(start)?.split_once(end)?.0)
        };
        if let Some(list) = between('[', ']') {
            let items = list.split_whitespace().map(|item| self.sql(item.trim_end_matches(',')));
            return Ok(items.collect::<Result<Vec<_>>>()?.join(";\n"));
        }
        between('"', '"').map(str::to_owned).with_context(|| format!("{} lacks {step}", self.name))
    }
}

struct Database {
    home: Home,
    client: Client,
}

impl Database {
    async fn create(server: &PlainServer, name: &str) -> Result<Self> {
        server.sql(&[&format!("CREATE DATABASE \"{name}\" STRATEGY file_copy")])?;
        let (dir, mut login) = (server.socket_dir(), Config::new());
        login.host_path(dir).user("postgres").dbname(name);
        let (client, connection) = login.connect(NoTls).await?;
        tokio::spawn(connection);
        client.batch_execute(BEFORE).await?;
        let home = Home {
            region: "us".to_owned(),
            cluster: "c".to_owned(),
            database: name.to_owned(),
            login,
            socket: dir.join(".s.PGSQL.5432"),
            spool_dir: dir.to_owned(),
        };
        Ok(Self { home, client })
    }

    /// Creates today's schema, or migrates an earlier one.
    async fn open(&self) -> Result<()> {
        Ok(self.home.admin().await?.create(&self.home, &RegionSchemasRequest::default()).await?)
    }

    async fn catalog(&self) -> Result<BTreeMap<String, String>> {
        let rows = self.client.query(include_str!("catalog.sql"), &[]).await?;
        Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
    }
}

/// Runs `usage` in a new schema and in those of the releases, migrates them, and compares all.
async fn compare(releases: &[Release], usage: &str) -> Result<()> {
    let dir = tempfile::Builder::new().permissions(Permissions::from_mode(0o755)).tempdir()?;
    let settings = ["wal_level=logical", "track_commit_timestamp=on", "fsync=off"].map(Into::into);
    let (bin, initdb) = (quorate_e2e::postgres::bin_dir()?, ["-EUTF8".into(), "--locale=C".into()]);
    let server = PlainServer::start(&bin, dir.path(), &initdb, &settings)?;
    let new = Database::create(&server, "new").await?;
    new.open().await?;
    ensure!(new.client.query(PUBLIC_TABLES, &[]).await?.is_empty(), "all roles can read a table");
    new.client.batch_execute(usage).await?;
    let expected = new.catalog().await?;
    for release in releases {
        let old = Database::create(&server, release.name).await?;
        for step in release.steps.iter().chain([&HOME, &usage]) {
            old.client.batch_execute(&release.sql(step)?).await.context(release.name)?;
        }
        old.open().await.context(release.name)?;
        let found = old.catalog().await?;
        let differences: BTreeSet<_> = (expected.keys().chain(found.keys()))
            .map(|name| (name, expected.get(name), found.get(name)))
            .filter(|(_, new, migrated)| new != migrated)
            .collect();
        ensure!(
            differences.is_empty(),
            "raise REVISION, or add a migration. New, and migrated from {}: {differences:#?}",
            release.name
        );
    }
    Ok(())
}

#[tokio::test]
async fn each_release_migrates_to_the_new_schema_and_keeps_an_operators_grants() -> Result<()> {
    let grants = "GRANT SELECT ON quorate.conflict, quorate.parked TO pg_monitor;
                  GRANT EXECUTE ON FUNCTION quorate.parked_rows TO pg_monitor";
    compare(&RELEASES, grants).await
}

/// Quorate 0.2.0 has no whole schemas.
#[tokio::test]
async fn whole_schemas_migrate_with_their_triggers() -> Result<()> {
    compare(&RELEASES[1..], r#"SELECT quorate.adopt('{"schemas": ["public"], "rules": {}}')"#).await
}
