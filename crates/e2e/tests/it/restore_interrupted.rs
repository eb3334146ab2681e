//! Backups and restores through a slow bucket that fails, and commands that are killed meanwhile.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, process};

use crate::backup_stores::emulators::write_env;
use crate::backups::{PRECIOUS, ROWS, write};
use crate::restore_targets::{tablespace, value};

/// Six tables of 10 MB that do not compress.
const TABLES: &str = "CREATE TABLE t0 AS SELECT string_agg(sha512(int4send(i)), '') \
    FROM generate_series(0, 153599) i GROUP BY i / 15; DO $$ BEGIN FOR i IN 1..5 LOOP \
    EXECUTE format('CREATE TABLE t%s AS TABLE t0', i); END LOOP; END $$";
/// The ranges of the data directory from 40 MB on.
const LATE_RANGES: &str = r"base.tar.zst bytes=[4-9]\d{7}-";

/// A process that ends with its test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

struct World {
    cluster: Cluster,
    _bucket: Running,
}

impl World {
    fn new() -> Result<Self> {
        let (cluster, mut python) = (Cluster::of(1).start()?, Command::new("python3"));
        python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/bucket/bucket.py"));
        python.arg(cluster.dir()).arg("5").stdin(Stdio::piped()).stdout(Stdio::piped());
        let (mut bucket, mut port) = (Running(python.spawn()?), String::new());
        BufReader::new(bucket.0.stdout.take().context("no output")?).read_line(&mut port)?;
        let login = "AWS_ACCESS_KEY_ID=dummy\nAWS_SECRET_ACCESS_KEY=dummy";
        let env = format!("{login}\nAWS_ENDPOINT_URL=http://127.0.0.1:{port}");
        write_env(cluster.node("n1")?.dir(), &env);
        cluster.apply("n1", "[archive]\nto = 's3://bucket/shop'")?;
        write(&cluster, PRECIOUS)?;
        Ok(Self { cluster, _bucket: bucket })
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.cluster.dir().join(file)).unwrap_or_default()
    }

    fn fail(&self, pattern: &str) -> Result<()> {
        Ok(fs::write(self.cluster.dir().join("fail"), pattern)?)
    }

    fn start(&self, args: &str) -> Result<Running> {
        let dir = self.cluster.dir();
        fs::write(dir.join("requests"), "")?;
        let mut command = Command::new(self.cluster.binary().path());
        command.args(args.split(' ')).arg("--dir").arg(self.cluster.node("n1")?.dir());
        command.current_dir(dir).stdout(Stdio::null()).stderr(File::create(dir.join("said"))?);
        Ok(Running(command.spawn()?))
    }

    /// Runs a command until it reports that it waits for these requests.
    fn stall(&self, args: &str, pattern: &str) -> Result<Running> {
        self.fail(pattern)?;
        let running = self.start(args)?;
        let waits = || self.read("said").contains("SlowDown: trying again for up to").then_some(());
        self.cluster
            .wait_until(limits::COMMAND, "the command waits", waits)
            .context(self.read("said"))?;
        Ok(running)
    }

    /// Ends the outage. The command must succeed, and print these words.
    fn finish(&self, mut running: Running, words: &str) -> Result<()> {
        self.fail("")?;
        let status =
            self.cluster.wait_until(limits::COMMAND, "it ends", || running.0.try_wait().ok()?)?;
        let said = self.read("said");
        ensure!(status.success() && said.contains(words), "{status}: {said}");
        Ok(())
    }

    /// The most requests for the data directory that the last command had at once.
    fn at_once(&self) -> u32 {
        let requests = self.read("requests");
        let lines = requests.lines().filter(|line| line.contains("base.tar"));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).max().unwrap_or(0)
    }

    fn restored(&self, name: &str, sql: &str) -> Result<String> {
        let dir = self.cluster.dir().join(name);
        value(&dir.join("run"), "postgres", sql).inspect(|_| process::kill_below(&dir))
    }
}

#[test]
#[ignore = "long, 2 min"]
fn transfers_outlast_an_outage_and_a_killed_copy_continues() -> Result<()> {
    const SUM: &str = "SELECT (SELECT count(*) FROM t5) + (SELECT sum(i) FROM fast)";
    let _scenario = Scenario::new(
        "the bucket fails in the middle of a backup and of a restore, which wait; a killed restore \
         fetches only the rest, although a newer backup exists by then",
    );
    let world = World::new()?;
    write(&world.cluster, TABLES)?;
    let fast = tablespace(&world.cluster, "fast", "fast")?;
    world.finish(world.stall("backup", "partNumber=2")?, "the archive answers again")?;
    ensure!(world.at_once() > 1, "{}", world.read("requests"));
    world.finish(world.stall("restore --into one", LATE_RANGES)?, "the archive answers again")?;
    ensure!(world.at_once() > 3 && world.restored("one", SUM)? == "10241");

    let restore = format!("restore --into two --tablespace {}=moved", fast.display());
    let running = world.stall(&restore, LATE_RANGES)?;
    world.cluster.wait_until(limits::REJOIN, "a part is unpacked", || {
        (world.read("two/data/quorate-unpacking").matches("Mark").count() > 3).then_some(())
    })?;
    let into = format!("--into={}/two", world.cluster.dir().display());
    world.cluster.refuses("n1", &["restore", &into], &["another restore writes"])?;
    drop(running);
    write(&world.cluster, "UPDATE fast SET i = 2")?;
    world.finish(world.start("backup")?, "")?;
    world.finish(world.start(&restore)?, "continues the copy")?;
    ensure!(!world.read("requests").contains(".tar.zst None"), "it began again");
    ensure!(world.restored("two", SUM)? == "10242");
    ensure!(world.cluster.dir().join("moved").read_dir()?.count() == 1, "the mark has stayed");
    world.cluster.check_logs()
}

#[test]
#[ignore = "long, 2 min"]
fn a_killed_replay_continues_unless_it_has_passed_the_moment() -> Result<()> {
    let _scenario = Scenario::new(
        "a restore is killed while PostgreSQL replays: the same command fetches no backup again, \
         also in place, and one for an earlier moment starts over",
    );
    let world = World::new()?;
    let cluster = &world.cluster;
    cluster.command_until_done("n1", &["backup"])?;
    cluster.command("n1", &["backup", "point", "early"])?;
    write(cluster, "INSERT INTO precious VALUES (43); CREATE TABLE counter AS SELECT 0 AS n")?;
    // More segments than a restore places ahead of replay.
    for _ in 0..90 {
        write(cluster, "UPDATE counter SET n = n + 1; SELECT pg_switch_wal(); CHECKPOINT")?;
    }
    let socket = cluster.node("n1")?.socket_dir();
    let last = value(&socket, "postgres", "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")?;
    let kill = |args: &str, dir: &str| -> Result<()> {
        // The search for the moment reads all WAL before the backup.
        let _running = world.stall(args, "base.tar")?;
        world.fail(&format!("GET .*{last}"))?;
        let run = cluster.dir().join(dir).join("run");
        cluster.wait_until(limits::REJOIN, "replay is under way", || {
            value(&run, "postgres", "SELECT n > 40 FROM counter").ok().filter(|is| is == "t")
        })?;
        // A restartpoint, so that replay does not begin with the backup again.
        value(&run, "postgres", "CHECKPOINT; SELECT 1").map(drop)
    };
    let again = |args, words| world.fail("").and_then(|()| world.finish(world.start(args)?, words));

    kill("restore --into one --set work_mem=77MB", "one")?;
    write(cluster, "UPDATE counter SET n = n + 1")?;
    let note = world.read("one/quorate-restoring.json");
    again("restore --into one", "continues its replay")?;
    ensure!(world.at_once() == 0, "it fetched the backup");
    let sql = "SELECT n FROM counter WHERE current_setting('work_mem') <> '77MB'";
    ensure!(world.restored("one", sql)? == "91");

    // As if the server had reached its moment after the command was killed.
    fs::write(cluster.dir().join("one/quorate-restoring.json"), note)?;
    fs::write(cluster.dir().join("one/quorate-restoring"), "")?;
    again("restore --into one", "because its server has ended replay")?;
    ensure!(world.restored("one", sql)? == "91");

    kill("restore --into two", "two")?;
    again("restore --into two --to early", "because it was replaying to a later moment")?;
    ensure!(world.restored("two", ROWS)? == "42");

    kill("restore --replace --yes", "n1/pg/restored")?;
    again("restore --replace --yes", "continues its replay")?;
    ensure!(value(&socket, "postgres", sql)? == "91");
    cluster.check_logs()
}
