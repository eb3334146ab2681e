//! Restores on a bad day: each one is right, or fails and names what can be restored.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local, postgres};
use serde_json::Value;

use crate::backups::{PRECIOUS, ROWS, archive, folder, forget, now, restore, write};

/// Runs SQL as the superuser in a database behind a socket, and returns the first value.
pub(crate) fn value(socket: &Path, database: &str, sql: &str) -> Result<String> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(socket).user("postgres").dbname(database);
    let rows = local::run(&config, sql, limits::COMMAND)?;
    Ok(rows.into_iter().flatten().flatten().next().unwrap_or_default())
}

/// The message of a command that must fail.
pub(crate) fn refusal<T>(result: Result<T>, words: &str) -> Result<String> {
    let text = format!("{:#}", result.err().with_context(|| format!("no error with {words:?}"))?);
    ensure!(text.contains(words), "no {words:?} in: {text}");
    Ok(text)
}

/// The position that a refusal offers.
fn offered(refusal: &str) -> Result<String> {
    let (_, rest) = refusal.rsplit_once("use --to ").context("it offers no moment")?;
    Ok(rest.chars().take_while(|c| c.is_ascii_hexdigit() || *c == '/').collect())
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("a path of /tmp is text")
}

/// One node with an archive, the table `precious`, and a backup.
fn backed_up() -> Result<(Cluster, PathBuf, Value)> {
    let cluster = Cluster::of(1).start()?;
    let dir = archive(&cluster, "")?;
    write(&cluster, PRECIOUS)?;
    let taken = cluster.command_until_done("n1", &["backup"])?;
    Ok((cluster, dir, taken))
}

/// Restores, runs a query in a database there, and removes the restored server.
fn restored(cluster: &Cluster, args: &[&str], database: &str, sql: &str) -> Result<String> {
    let (told, socket) = restore(cluster, "n1", "look", args)?;
    let answer = value(&socket, database, sql).with_context(|| told.to_string());
    forget(cluster, "look")?;
    answer
}

#[test]
fn a_dropped_database_comes_back_and_a_name_means_its_newest_point() -> Result<()> {
    let scenario = Scenario::new(
        "a database is dropped on a quiet cluster: a restore to a time or to that transaction has it; \
         a name that was used twice means its newest point, and a misspelt one fails",
    );
    let (cluster, _, _) = backed_up()?;
    let socket = cluster.node("n1")?.socket_dir();
    write(&cluster, "CREATE DATABASE shop")?;
    let begun = crate::backups::now(&cluster)?;
    value(&socket, "shop", "CREATE TABLE orders AS SELECT generate_series(1, 1000)")?;
    let before = value(
        &socket,
        "postgres",
        "SELECT to_char(clock_timestamp() AT TIME ZONE \
        'Asia/Kolkata', 'YYYY-MM-DD HH24:MI:SS.US') || ' Asia/Kolkata'",
    )?;
    let xid = value(&socket, "postgres", "SELECT pg_snapshot_xmax(pg_current_snapshot())")?;
    write(&cluster, "DROP DATABASE shop")?;
    for to in [&before, &xid] {
        let rows = restored(&cluster, &["--to", to], "shop", "SELECT count(*) FROM orders")?;
        ensure!(rows == "1000", "at {to}: {rows}");
    }
    let (told, _) = restore(&cluster, "n1", "last", &["--to", &before])?;
    ensure!(told["last_commit"].as_str() > Some(begun.as_str()), "after {begun}: {told}");
    scenario.step(format!("the database is back at {before} and at transaction {xid}"));

    cluster.command("n1", &["backup", "point", "deploy"])?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let newer = cluster.command_until_done("n1", &["backup"])?;
    cluster.command("n1", &["backup", "point", "deploy"])?;
    write(&cluster, "DELETE FROM precious")?;
    let (told, past) = restore(&cluster, "n1", "point", &["--to", "deploy"])?;
    ensure!(local::one(&past, ROWS)? == "42,43" && told["backup"] == newer["backup"], "{told}");
    ensure!(told["notes"].to_string().contains("means the newest restore point"), "{told}");
    let listed = cluster.command("n1", &["backup", "list"])?;
    let older = listed["points"][1]["position"].as_str().with_context(|| listed.to_string())?;
    ensure!(restored(&cluster, &["--to", older], "postgres", ROWS)? == "42");
    for to in ["deplyo", "99999", "2099-01-01", "FF/0"] {
        let into = cluster.dir().join("never");
        let failed = cluster.command("n1", &["restore", "--to", to, "--into", text(&into)?]);
        refusal(failed, "The last moment that you can restore is the commit at")?;
        ensure!(!into.exists(), "a restore to {to} has begun");
    }
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn a_drop_among_other_commits_is_refused_with_the_moment_before_it() -> Result<()> {
    let scenario = Scenario::new(
        "clients commit while a database is dropped, so no moment has both: the restore to that \
         transaction fails, and the moment that it offers has the database",
    );
    let (cluster, _, _) = backed_up()?;
    let socket = cluster.node("n1")?.socket_dir();
    write(&cluster, "CREATE DATABASE shop")?;
    value(&socket, "shop", "CREATE TABLE orders AS SELECT generate_series(1, 1000)")?;
    // The drop waits for a checkpoint after it has marked the database as invalid.
    let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let pid = rustix::process::Pid::from_raw(value(&socket, "postgres", sql)?.parse()?);
    let pid = pid.context("no checkpointer")?;
    quorate_e2e::process::signal(pid, rustix::process::Signal::STOP);
    let xid = std::thread::scope(|scope| {
        let dropping = scope.spawn(|| value(&socket, "postgres", "DROP DATABASE shop"));
        let sql = "SELECT xmax FROM pg_database WHERE datname = 'shop' AND xmax::text <> '0'";
        let begun = || value(&socket, "postgres", sql).ok().filter(|xid| !xid.is_empty());
        let xid = cluster.wait_until(limits::RECOVER, "the drop has begun", begun);
        let inserted = write(&cluster, "INSERT INTO precious VALUES (43)");
        quorate_e2e::process::signal(pid, rustix::process::Signal::CONT);
        dropping.join().ok().context("the drop panicked")?.and(inserted).and(xid)
    })?;
    let into = cluster.dir().join("never");
    let failed = cluster.command("n1", &["restore", "--to", &xid, "--into", text(&into)?]);
    let refused = refusal(failed, &format!("DROP DATABASE of transaction {xid} had begun"))?;
    scenario.step(&refused);
    let to = offered(&refused)?;
    ensure!(restored(&cluster, &["--to", &to], "shop", "SELECT count(*) FROM orders")? == "1000");
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn damage_in_the_archive_is_bypassed_or_reported() -> Result<()> {
    let scenario = Scenario::new(
        "the newest backup is damaged: the older one is used, with a note; then a segment is lost: \
         verify and restore fail, and the moment that they name can be restored",
    );
    let (cluster, dir, older) = backed_up()?;
    let socket = cluster.node("n1")?.socket_dir();
    let newer = cluster.command_until_done("n1", &["backup", "--full"])?;
    let mut segments = Vec::new();
    for answer in 43..=45 {
        write(&cluster, &format!("INSERT INTO precious VALUES ({answer})"))?;
        segments.push(local::one(&socket, "SELECT pg_walfile_name(pg_switch_wal())")?);
    }
    let base = folder(&dir, &newer)?.join("base.tar.zst");
    let mut bytes = std::fs::read(&base)?;
    bytes[100_000] ^= 1;
    std::fs::write(&base, bytes)?;
    let (told, past) = restore(&cluster, "n1", "older", &[])?;
    ensure!(local::one(&past, ROWS)? == "42,43,44,45" && told["backup"] == older["backup"]);
    ensure!(told["notes"].to_string().contains("base.tar.zst is damaged"), "{told}");
    let id = |taken: &Value| taken["backup"].as_str().unwrap_or_default().to_owned();
    refusal(restore(&cluster, "n1", "named", &["--backup", &id(&newer)]), "is damaged")?;

    let wal = folder(&dir, &older)?.join("../../wal").join(&segments[1][..16]);
    for file in wal.read_dir()?.flatten() {
        if file.file_name().to_string_lossy().starts_with(&segments[1]) {
            std::fs::remove_file(file.path())?;
        }
    }
    let verified = cluster.command("n1", &["backup", "verify", &id(&older)]);
    let to = offered(&refusal(verified, "the archive lacks the WAL from")?)?;
    let refused = refusal(restore(&cluster, "n1", "gap", &[]), "the archive lacks the WAL from")?;
    scenario.step(&refused);
    ensure!(offered(&refused)? == to);
    ensure!(restored(&cluster, &["--to", &to], "postgres", ROWS)? == "42,43");
    // A new backup closes the gap for later moments only.
    let newest = cluster.command_until_done("n1", &["backup", "--full"])?;
    refusal(cluster.command("n1", &["backup", "verify"]), "From the older backup")?;
    cluster.command("n1", &["backup", "verify", &id(&newest)]).map(drop)
}

/// Makes a tablespace with a table of its name, in a directory below the cluster's.
pub(crate) fn tablespace(cluster: &Cluster, name: &str, dir: &str) -> Result<PathBuf> {
    let place = cluster.dir().join(dir);
    std::fs::create_dir(&place)?;
    let owner = std::os::unix::fs::MetadataExt::uid(&cluster.node("n1")?.data_dir().metadata()?);
    std::os::unix::fs::chown(&place, Some(owner), None)?;
    write(cluster, &format!("CREATE TABLESPACE {name} LOCATION '{}'", place.display()))?;
    write(cluster, &format!("CREATE TABLE {name} TABLESPACE {name} AS SELECT 1 AS i"))?;
    Ok(place)
}

#[test]
#[ignore = "long"]
fn tablespaces_are_restored_apart_from_the_nodes_own() -> Result<()> {
    const PLACES: &str = "SELECT string_agg(pg_tablespace_location(oid), ' ' ORDER BY oid) \
                          FROM pg_tablespace WHERE oid > 16000";
    const BOTH: &str = "SELECT (SELECT sum(i) FROM old) || ',' || (SELECT sum(i) FROM young)";
    let scenario = Scenario::new(
        "one tablespace has a long path and is in the backup, one is younger: on the node's own host both \
         are restored elsewhere, also in place, and neither blocks a restore to an earlier moment",
    );
    let (cluster, _, _) = backed_up()?;
    let before = now(&cluster)?;
    tablespace(&cluster, "old", &"long-path-".repeat(11))?;
    cluster.command_until_done("n1", &["backup"])?;
    let young = tablespace(&cluster, "young", "young")?;
    let moment = now(&cluster)?;
    write(&cluster, "UPDATE old SET i = 2; UPDATE young SET i = 2; CHECKPOINT")?;
    let moved = cluster.dir().join("moved");
    let mapping = format!("{}={}", young.display(), moved.display());
    let (_, past) = restore(&cluster, "n1", "both", &["--to", &moment, "--tablespace", &mapping])?;
    ensure!(value(&past, "postgres", BOTH)? == "1,1");
    let places = value(&past, "postgres", PLACES)?;
    ensure!(places.contains("/both/tablespaces/") && places.ends_with(text(&moved)?), "{places}");
    forget(&cluster, "both")?;
    cluster.command("n1", &["restart"])?;
    cluster.wait_healthy()?;
    let socket = cluster.node("n1")?.socket_dir();
    ensure!(value(&socket, "postgres", BOTH)? == "2,2", "the restore wrote into the node's files");
    refusal(restore(&cluster, "n1", "used", &["--tablespace", &mapping]), "is not empty")?;
    cluster.command_until_done("n1", &["drill", "restore", "--no-html"])?;

    let replace = ["restore", "--replace", "--yes", "--to"];
    let failed = cluster.command("n1", &[&replace[..], &[&moment]].concat());
    scenario.step(refusal(failed, "needs a directory")?);
    let oids = "SELECT string_agg(oid::text, ' ') FROM pg_tablespace WHERE oid > 16000";
    let oids = value(&socket, "postgres", oids)?;
    let map = |oid| format!("--tablespace={oid}={}/new-{oid}", cluster.dir().display());
    let mappings: Vec<String> = oids.split(' ').map(map).collect();
    cluster.command("n1", &[&replace[..], &[&moment, &mappings[0], &mappings[1]]].concat())?;
    ensure!(value(&socket, "postgres", BOTH)? == "1,1");
    ensure!(restored(&cluster, &[], "postgres", BOTH)? == "1,1");
    cluster.command("n1", &[&replace[..], &[&before]].concat())?;
    ensure!(value(&socket, "postgres", PLACES)?.is_empty());
    Ok(())
}

#[test]
#[ignore = "long, age"]
fn a_rescue_host_needs_only_the_old_key_and_no_library() -> Result<()> {
    let scenario = Scenario::new(
        "the archive's key changes, and all hosts are lost with a library that the cluster preloads: the \
         old key alone restores an earlier moment, the new key alone the end, and --set the server",
    );
    let mut cluster = Cluster::of(1).start()?;
    let [old, new] = ["old.key", "new.key"].map(|name| cluster.dir().join(name));
    let [old_public, new_public] =
        [&old, &new].map(|key| crate::backup_stores::emulators::keygen(key));
    let mut config = postgres::program("pg_config")?;
    let libraries = String::from_utf8(
        config.arg("--pkglibdir").stdout(std::process::Stdio::piped()).output()?.stdout,
    )?;
    let library = cluster.dir().join("extra.so");
    std::fs::copy(Path::new(libraries.trim()).join("pgoutput.so"), &library)?;
    let more = format!(
        "encrypt_to = [{old_public:?}]\n[postgresql]\nshared_preload_libraries = {library:?}"
    );
    let dir = archive(&cluster, &more)?;
    write(&cluster, PRECIOUS)?;
    let taken = cluster.command_until_done("n1", &["backup"])?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let moment = now(&cluster)?;
    cluster
        .command("n1", &["config", "set", "archive.encrypt_to", &format!("[{new_public:?}]")])?;
    cluster.wait_until(limits::REJOIN, "the new key has its backup", || {
        cluster.command("n1", &["backup", "list"]).ok().filter(|all| !all["backups"][1].is_null())
    })?;
    write(&cluster, "INSERT INTO precious VALUES (44); SELECT pg_switch_wal()")?;
    cluster.command("n1", &["backup", "point", "flushed"])?;
    cluster.destroy_hosts()?;
    std::fs::remove_file(&library)?;
    // A minute later, a writer removes the pieces of whole segments.
    for timeline in folder(&dir, &taken)?.join("../../wal").read_dir()?.flatten() {
        for file in timeline.path().read_dir().into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let whole = timeline.path().join(format!("{}.zst.age", &name[..24]));
            if name.contains('-') && whole.exists() {
                std::fs::remove_file(file.path())?;
            }
        }
    }
    let bin = postgres::bin_dir()?;
    let rescue = ["--archive", text(&dir)?, "--postgres-bin", text(&bin)?, "--key-file"];
    let early = [&rescue[..], &[text(&old)?, "--to", &moment]].concat();
    scenario
        .step(refusal(restore(&cluster, "n1", "look", &early), "--set shared_preload_libraries=")?);
    let set = ["--set", "shared_preload_libraries="];
    ensure!(restored(&cluster, &[&early[..], &set].concat(), "postgres", ROWS)? == "42,43");
    let late = [&rescue[..], &[text(&new)?], &set].concat();
    ensure!(restored(&cluster, &late, "postgres", ROWS)? == "42,43,44");
    let beyond = [&rescue[..], &[text(&old)?], &set].concat();
    refusal(restore(&cluster, "n1", "look", &beyond), "can decrypt the file").map(drop)
}

#[test]
#[ignore = "long, pg18"]
fn a_transaction_that_is_prepared_during_a_backup_is_restored() -> Result<()> {
    let _scenario = Scenario::new(
        "transactions are prepared and checkpoints pass while a backup runs on PostgreSQL 18: a \
         restore has all of them",
    );
    let cluster = Cluster::of(1).postgres_bin("n1", &quorate_e2e::needs::pg18()?).start()?;
    archive(&cluster, "")?;
    cluster.command("n1", &["config", "set", "postgresql.max_prepared_transactions", "200"])?;
    cluster.command("n1", &["config", "set", "backup.max_rate_mb", "8"])?;
    cluster.command_until_done("n1", &["restart", "--rolling"])?;
    write(&cluster, &format!("{PRECIOUS}; GRANT INSERT ON precious TO PUBLIC"))?;
    let socket = cluster.node("n1")?.socket_dir();
    let prepared = std::thread::scope(|scope| {
        let backup = scope.spawn(|| cluster.command_until_done("n1", &["backup"]));
        let mut count = 0;
        while !backup.is_finished() && count < 200 {
            if local::one(&socket, "SELECT count(*) FROM pg_stat_progress_basebackup")? != "0" {
                local::query(&socket, "SELECT txid_current()")?;
                local::query(
                    &socket,
                    &format!(
                        "BEGIN; INSERT INTO precious VALUES ({count}); PREPARE TRANSACTION '{count}'"
                    ),
                )?;
                local::query(&socket, "CHECKPOINT")?;
                count += 1;
            }
        }
        backup.join().ok().context("the backup has panicked")?.map(|_| count)
    })?;
    cluster.command("n1", &["backup", "point", "after"])?;
    let found = restored(
        &cluster,
        &["--to", "after"],
        "postgres",
        "SELECT count(*) FROM pg_prepared_xacts",
    )?;
    ensure!(prepared > 0 && found == prepared.to_string(), "{found} of {prepared}");
    Ok(())
}
