//! A partial restore has the wanted table as a whole one has it, and reading any other table either gives
//! the same rows or fails. `QUORATE_PARTIAL_TABLES` sets the number of tables at each moment.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use quorate_e2e::lived_in::{self, LivedIn};
use quorate_e2e::random::Random;
use quorate_e2e::regress::{DATABASE, Suite, Target};
use quorate_e2e::{Cluster, limits, local};

use super::{SHOP, backed_up, digest, rows, sql, transaction};
use crate::backups::{archive, forget, restore};

/// Other tables that are read after each partial restore.
const OTHERS: usize = 25;
const TABLES: &str = "
    SELECT format('%I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence = 'p'
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (objid, deptype) = (c.oid, 'e')) ORDER BY 1";

fn column(socket: &Path, database: &str, sql: &str) -> Result<Vec<String>> {
    let mut login = tokio_postgres::Config::new();
    login.host_path(socket).user("postgres").dbname(database).options("-c lock_timeout=1s");
    Ok(local::run(&login, sql, limits::COMMAND)?.concat().into_iter().flatten().collect())
}

/// Returns the numbers of compared tables, and of other tables that could not be read.
fn compare(
    cluster: &Cluster,
    database: &str,
    moment: &[&str],
    random: &mut Random,
) -> Result<[usize; 2]> {
    let count = std::env::var("QUORATE_PARTIAL_TABLES").map_or(Ok(2), |it| it.parse())?;
    let whole = restore(cluster, "n1", "whole", moment)?.1;
    let tables = column(&whole, database, TABLES)?;
    let read =
        |socket: &Path, table: &str| column(socket, database, &format!("SELECT {}", digest(table)));
    let mut counts = [0, 0];
    while counts[0] < count {
        let table = random.pick(&tables);
        // An empty table proves little, and a prepared transaction may lock one.
        let Some(expected) = read(&whole, table).ok().filter(|it| it[0] != "0:") else { continue };
        let args = [moment, &["--database", database, "--table", table]].concat();
        let part = restore(cluster, "n1", "part", &args)?.1;
        ensure!(read(&part, table)? == expected, "{table} differs at {moment:?}");
        for other in (0..OTHERS).map(|_| random.pick(&tables)) {
            match read(&part, other) {
                Ok(found) => {
                    ensure!(found == read(&whole, other)?, "{other} looks whole beside {table}")
                }
                Err(_) => counts[1] += 1,
            }
        }
        forget(cluster, "part")?;
        counts[0] += 1;
    }
    forget(cluster, "whole")?;
    Ok(counts)
}

fn compare_all(cluster: &Cluster, database: &str, points: &[String], more: &[&str]) -> Result<()> {
    let (mut random, mut counts) = (Random::new(109), [0, 0]);
    for point in points {
        let [tables, absent] =
            compare(cluster, database, &[&["--to", point], more].concat(), &mut random)?;
        counts = [counts[0] + tables, counts[1] + absent];
    }
    println!("{} tables are equal, and {} reads of other tables have failed", counts[0], counts[1]);
    ensure!(counts[1] > 0, "no restore has left anything out");
    Ok(())
}

fn point(cluster: &Cluster, points: &mut Vec<String>) -> Result<()> {
    points.push(format!("point{}", points.len()));
    sql(cluster, &format!("SELECT pg_create_restore_point('point{}')", points.len() - 1)).map(drop)
}

/// Changes, rewrites, moves and renames some tables. Errors are no matter.
fn churn(cluster: &Cluster, random: &mut Random) -> Result<()> {
    let socket = cluster.node(&cluster.wait_writer()?)?.socket_dir();
    let mut tables = column(&socket, "postgres", TABLES)?;
    tables.retain(|table| table != "public.ballast");
    let changes = [
        "DELETE FROM @ WHERE random() < 0.2",
        "DELETE FROM @ WHERE ctid > '(1,0)'",
        "VACUUM @",
        "VACUUM FULL @",
        "REINDEX TABLE @",
        "ALTER TABLE @ SET TABLESPACE far",
        "ALTER TABLE @ ADD added float DEFAULT random()",
        "ALTER TABLE @ RENAME TO renamed",
    ];
    for _ in 0..40 {
        let _ = column(
            &socket,
            "postgres",
            &random.pick(&changes).replace('@', random.pick::<String>(&tables)),
        );
    }
    // Its records cross the ends of segments.
    sql(cluster, "INSERT INTO ballast SELECT * FROM ballast LIMIT 12000").map(drop)
}

#[test]
#[ignore = "long, age, 3 min"]
fn tables_of_the_lived_in_database_equal_those_of_a_whole_restore() -> Result<()> {
    let mut cluster = Cluster::of(3).start()?;
    let key = cluster.dir().join("age.key").display().to_string();
    let public = crate::backup_stores::emulators::keygen(Path::new(&key));
    archive(
        &cluster,
        &format!("encrypt_to = [{public:?}]\n[postgresql]\nallow_in_place_tablespaces = 'on'"),
    )?;
    lived_in::configure(&cluster)?;
    LivedIn::new(3).create(cluster.node("n1")?.gateway(), cluster.login())?;
    sql(&cluster, "CREATE TABLESPACE far LOCATION ''")?;
    sql(
        &cluster,
        "CREATE TABLE ballast TABLESPACE far AS SELECT i, repeat('x', 900) FROM generate_series(1, 12000) i",
    )?;
    let (mut random, mut points) = (Random::new(7), Vec::new());
    for round in 0..5 {
        churn(&cluster, &mut random)?;
        if round % 3 == 0 {
            println!("a backup: {}", cluster.command_until_done("n1", &["backup"])?);
        }
        if round == 1 {
            let term = cluster.term();
            let writer = cluster.wait_writer()?;
            cluster.kill_quorate(&writer)?;
            cluster.wait_writer_after(term)?;
            cluster.restart(&writer)?;
            cluster.wait_healthy()?;
        }
        churn(&cluster, &mut random)?;
        point(&cluster, &mut points)?;
    }
    compare_all(&cluster, "postgres", &points, &["--key-file", &key])
}

#[test]
#[ignore = "long, regress, 5 min"]
fn tables_of_the_regression_tests_equal_those_of_a_whole_restore() -> Result<()> {
    let (suite, cluster) = (Suite::find()?, Cluster::of(1).start()?);
    archive(&cluster, "")?;
    sql(&cluster, &format!("CREATE DATABASE {DATABASE}"))?;
    let (target, mut points) = (Target::socket(&cluster, "n1")?, Vec::new());
    for (number, file) in suite.files()?.iter().enumerate().take(131) {
        suite.run(file, &target)?;
        match number {
            60 | 100 => drop(cluster.command_until_done("n1", &["backup"])?),
            70 | 85 | 99 | 115 | 130 => point(&cluster, &mut points)?,
            _ => {}
        }
    }
    compare_all(&cluster, DATABASE, &points, &[])
}

#[test]
#[ignore = "long, 1 min"]
fn a_renamed_table_a_copied_database_and_a_backup_without_an_index_cost_only_time() -> Result<()> {
    let cluster = backed_up(SHOP)?;
    let orders = format!("SELECT {}", digest("sales"));
    sql(&cluster, "CREATE DATABASE model")?;
    let socket = cluster.node("n1")?.socket_dir();
    column(&socket, "model", "CREATE TABLE seed AS SELECT generate_series(1, 5000) AS i")?;
    let taken = cluster.command_until_done("n1", &["backup", "--full"])?;
    transaction(
        &cluster,
        "ALTER TABLE orders RENAME TO sales; UPDATE ballast SET i = 0 WHERE i < 9",
    )?;
    let check = |database: &str, other: &str| {
        let part = restore(&cluster, "n1", "part", &["--table", "sales"])?.1;
        ensure!(column(&part, "postgres", &orders)? == [rows(&cluster, "sales")?]);
        let count = column(&part, database, &format!("SELECT count(*) FROM {other}"));
        forget(&cluster, "part").map(|()| count.map_err(|error| format!("{error:#}")))
    };
    ensure!(check("postgres", "ballast")?.is_err_and(|why| why.contains("could not open file")));

    let folder = crate::backups::folder(&cluster.dir().join("archive"), &taken)?;
    let (index, away) = (folder.join("index.json.zst"), cluster.dir().join("index"));
    std::fs::rename(&index, &away).context("no index")?;
    ensure!(check("postgres", "ballast")? == Ok(vec!["5000".to_owned()]));
    std::fs::rename(&away, &index)?;

    sql(&cluster, "CREATE DATABASE copied TEMPLATE model STRATEGY FILE_COPY")?;
    column(&socket, "copied", "INSERT INTO seed VALUES (0)")?;
    ensure!(check("copied", "seed")? == Ok(vec!["5001".to_owned()]));
    Ok(())
}
