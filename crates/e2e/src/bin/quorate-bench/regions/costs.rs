//! Processor time for each row: of applying it beside pglogical, and of writing it locally.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::regions::Region;
use quorate_e2e::{postgres, process};

use super::rig::{LIMIT, Rig, run_long, wait};
use super::{Options, Rows};
use crate::gateway::meter::server;

const SETTINGS: [&str; 3] =
    ["wal_level=logical", "shared_preload_libraries=pglogical", "track_commit_timestamp=on"];
/// The time for which the idle use of a region is measured.
const IDLE: Duration = Duration::from_secs(5);
/// Pause between two checks whether a backlog has arrived, so that the checks cost little.
const LOOK: Duration = Duration::from_millis(500);

/// A statement for `$table` that runs `count` times, with `i` from 0, and changes `rows` rows in all.
struct Case {
    name: &'static str,
    statement: String,
    count: u64,
    rows: u64,
}

impl Case {
    fn sql(&self, table: &str) -> String {
        let (statement, count) = (self.statement.replace("$table", table), self.count);
        format!("DO $$ BEGIN FOR i IN 0..{count} - 1 LOOP {statement}; COMMIT; END LOOP; END $$")
    }
}

fn cases(options: &Options) -> Vec<Case> {
    let (singles, rows) = (options.singles, options.thousands * 1000);
    let case = |name, count, rows, statement| Case { name, statement, count, rows };
    let bulk = format!("SELECT k * 64, 0, md5(k::text) FROM generate_series(1, {rows}) k");
    vec![
        case("bulk insert", 1, rows, format!("INSERT INTO $table {bulk}")),
        case("bulk update", 1, rows, "UPDATE $table SET n = n + 1".to_owned()),
        case("bulk delete", 1, rows, "DELETE FROM $table".to_owned()),
        case(
            "single insert",
            singles,
            singles,
            "INSERT INTO $table VALUES (-64 * i, 0, md5(i::text))".to_owned(),
        ),
        case(
            "single update",
            singles,
            singles,
            "UPDATE $table SET n = n + 1 WHERE id = -64 * i".to_owned(),
        ),
    ]
}

pub(super) const HEAD: [&str; 7] =
    ["µs for each row", "apply", "pglogical", "ratio", "write", "outside regions", "ratio"];

pub(super) fn measure(rig: &Rig, options: &Options) -> Result<Rows> {
    let (us, eu, peer) = (&rig.regions["us"], &rig.regions["eu"], Pglogical::start(options)?);
    let (before, began) = (used(eu)?, Instant::now());
    sleep(IDLE);
    let idle = (used(eu)? - before).as_secs_f64() / began.elapsed().as_secs_f64();
    let mut table = Rows::new();
    for case in cases(options) {
        rig.stop_stream()?;
        let write = |table| {
            let before = server(&us.cluster.node("n1")?.data_dir())?;
            run_long(us, &case.sql(table))?;
            anyhow::Ok(server(&us.cluster.node("n1")?.data_dir())?.saturating_sub(before))
        };
        let (outside, written) = (write("native_big")?, write("exchanged_big")?);
        let now = us.value("SELECT quorate.micros(clock_timestamp())")?;
        let (before, began) = (used(eu)?, Instant::now());
        rig.regions.heal();
        let mut session = eu.session()?;
        while session.value(&format!("SELECT complete > {now} FROM quorate.progress"))? != "t" {
            ensure!(began.elapsed() < LIMIT, "the backlog does not arrive");
            sleep(LOOK);
        }
        let applied = used(eu)?.saturating_sub(before + began.elapsed().mul_f64(idle));
        wait(us, &format!("SELECT complete > {now} FROM quorate.progress"))?;
        let pair = |ours: Duration, theirs: Duration| {
            let [ours, theirs] = [ours, theirs].map(|it| it.as_secs_f64() * 1e6 / case.rows as f64);
            [format!("{ours:.1}"), format!("{theirs:.1}"), format!("{:.1}", ours / theirs)]
        };
        let cells = [pair(applied, peer.apply(&case)?), pair(written, outside)].concat();
        table.push([vec![case.name.to_owned()], cells].concat());
    }
    Ok(table)
}

/// The processor time of a region's Quorate and PostgreSQL.
fn used(region: &Region) -> Result<Duration> {
    let node = region.cluster.node("n1")?;
    let quorate = process::usage(node.pid().context("the node is down")?)?;
    Ok(quorate.cpu + server(&node.data_dir())?)
}

/// Two plain servers, of which the second subscribes to the first.
struct Pglogical {
    servers: [PlainServer; 2],
    _dir: tempfile::TempDir,
}

impl Pglogical {
    fn start(options: &Options) -> Result<Self> {
        let bin = options.build.bin_dir.clone().map_or_else(postgres::bin_dir, Ok)?;
        let dir = tempfile::tempdir()?;
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(dir.path(), open)?;
        let address = |name| format!("host={} dbname=postgres", dir.path().join(name).display());
        let start = |name| {
            let initdb = ["--data-checksums".to_owned()];
            let server = PlainServer::start(
                &bin,
                &dir.path().join(name),
                &initdb,
                &SETTINGS.map(String::from),
            );
            let server = server.context("install pglogical, such as postgresql-15-pglogical")?;
            server.sql(&[
                "CREATE EXTENSION pglogical",
                "CREATE TABLE t (id bigint PRIMARY KEY, n bigint NOT NULL, pad text)",
                "CREATE TABLE mark (name text PRIMARY KEY)",
                &format!("SELECT pglogical.create_node('{name}', '{}')", address(name)),
            ])?;
            anyhow::Ok(server)
        };
        let servers = [start("source")?, start("target")?];
        // Only recent minor versions restrict the output plugins.
        if !servers[0].sql(&["SELECT current_setting('output_plugin_libraries', true)"])?.is_empty()
        {
            let allow = "ALTER SYSTEM SET output_plugin_libraries = pglogical_output";
            servers[0].sql(&[allow, "SELECT pg_reload_conf()"])?;
        }
        servers[0]
            .sql(&["SELECT pglogical.replication_set_add_all_tables('default', '{public}')"])?;
        servers[1].sql(&[
            &format!("SELECT pglogical.create_subscription('s', '{}')", address("source")),
            "SET statement_timeout = '1min'",
            "SELECT pglogical.wait_for_subscription_sync_complete('s')",
        ])?;
        Ok(Self { servers, _dir: dir })
    }

    /// The target's processor time for a backlog.
    fn apply(&self, case: &Case) -> Result<Duration> {
        let ([source, target], name) = (&self.servers, case.name);
        target.sql(&["SELECT pglogical.alter_subscription_disable('s', true)"])?;
        source.sql(&[&case.sql("t"), &format!("INSERT INTO mark VALUES ('{name}')")])?;
        let data = target.socket_dir().join("data");
        let before = server(&data)?;
        let until_marked = format!(
            "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM mark WHERE name = '{name}') LOOP
                 PERFORM pg_sleep({}); END LOOP; END $$",
            LOOK.as_secs_f64()
        );
        let patience = format!("SET statement_timeout = {}", LIMIT.as_millis());
        target.sql(&[
            "SELECT pglogical.alter_subscription_enable('s', true)",
            &patience,
            &until_marked,
        ])?;
        Ok(server(&data)?.saturating_sub(before))
    }
}
