//! Measures a change stream beside `pg_recvlogical` with `pgoutput`, on the same WAL of three nodes.

use std::io::{BufRead, BufReader};
use std::process::{ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use quorate_e2e::process::{below, title};
use quorate_e2e::{Cluster, limits, local, postgres};
use rustix::process::Pid;

use crate::Build;
use crate::table::{markdown, middle};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Rows of each backlog.
    #[arg(long, default_value_t = 500_000)]
    rows: u32,
    /// Seconds of commits for the delays.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Megabytes of the large transaction.
    #[arg(long, default_value_t = 1024)]
    megabytes: u32,
}

const RUNS: usize = 5;
const STATEMENT_WAIT: Duration = Duration::from_secs(600);
/// Time for readers to connect, and to get the last rows.
const SETTLE: Duration = Duration::from_secs(2);
/// A row that has its own time, after a mark that both outputs show as it is.
const STAMPED: &str = "INSERT INTO t (body) VALUES ('sent@' || (extract(epoch FROM clock_timestamp()) * 1e6)::bigint);";

struct Rig {
    cluster: Cluster,
    writer: String,
    token: String,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut builder = Cluster::of(3).without_cables().binary(options.build.binary()?);
    if let Some(bin) = &options.build.bin_dir {
        builder = ["n1", "n2", "n3"].iter().fold(builder, |it, node| it.postgres_bin(node, bin));
    }
    let cluster = builder.start()?;
    let mut rig = Rig { writer: cluster.wait_writer()?, cluster, token: String::new() };
    rig.sql("CREATE TABLE t (id bigserial PRIMARY KEY, n int DEFAULT 7, at timestamptz DEFAULT now(), body text)")?;
    let create = "stream create bench --database postgres --tables t --owner o --no-snapshot";
    let made = rig.cluster.command(&rig.writer, &create.split(' ').collect::<Vec<_>>())?;
    rig.token = made["access_token"].as_str().context("no token")?.to_owned();
    let head = ["", "`quorate stream read`", "`pg_recvlogical`", "ratio"];
    let mut rows = rig.delays(options.seconds)?;
    rows.extend([rig.backlog(options.rows, 1000)?, rig.backlog(options.rows, 1)?]);
    println!("PostgreSQL {}\n\n{}", rig.sql("SHOW server_version")?, markdown(&head, &rows));
    rig.memory(options.megabytes)
}

impl Rig {
    fn sql(&self, sql: &str) -> Result<String> {
        let mut login = tokio_postgres::Config::new();
        login.host_path(self.cluster.node(&self.writer)?.socket_dir()).user("postgres");
        let rows = local::run(&login, sql, STATEMENT_WAIT)?;
        Ok(rows.into_iter().flatten().flatten().next().unwrap_or_default())
    }

    fn ours(&self, node: &str, args: &[&str]) -> Result<Command> {
        let mut command = Command::new(self.cluster.binary().path());
        let url = format!("http://{}", self.cluster.node(node)?.web());
        command.args(["stream", "read", "bench", "--json", "--url", &url]).args(args);
        command.env("QUORATE_STREAM_TOKEN", &self.token);
        Ok(command)
    }

    /// Reads a new copy of the stream's slot, through the writer's gateway.
    fn peer(&self, args: &[&str]) -> Result<Command> {
        self.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'peer'")?;
        self.sql("SELECT pg_copy_logical_replication_slot(slot_name, 'peer') FROM pg_replication_slots WHERE slot_name ~ 'bench'")?;
        let mut command = postgres::program("pg_recvlogical")?;
        command.env("PGPASSWORD", "end-to-end").env("PGSSLMODE", "disable");
        command.args(["-p", &self.cluster.node(&self.writer)?.gateway().port().to_string()]);
        command.args(
            "-h 127.0.0.1 -U postgres -d postgres -S peer --start -n -f - -o proto_version=1"
                .split(' '),
        );
        command.args(["-o", "publication_names=quorate_stream_bench"]).args(args);
        Ok(command)
    }

    fn reset(&self) -> Result<()> {
        self.sql("TRUNCATE t")?;
        self.cluster.command(&self.writer, &["stream", "reset", "bench", "--yes"]).map(drop)
    }

    fn backlog(&self, rows: u32, each: u32) -> Result<Vec<String>> {
        self.reset()?;
        self.sql(&format!(
            "DO $$ BEGIN SET synchronous_commit = off; FOR i IN 1..{rows} / {each} LOOP
                INSERT INTO t (body) SELECT repeat('x', 100) FROM generate_series(1, {each}); COMMIT; END LOOP; END $$"
        ))?;
        self.sql("CHECKPOINT")?;
        let end = self.sql("SELECT pg_current_wal_flush_lsn()")?;
        let mut counted =
            self.ours(&self.writer, &["--no-follow"])?.stdout(Stdio::piped()).spawn()?;
        ensure!(inserts(counted.stdout.take()) == rows as usize && counted.wait()?.success());
        let speed = |mut command: Command| -> Result<f64> {
            let begun = Instant::now();
            ensure!(command.stdout(Stdio::null()).status()?.success(), "a reader failed");
            Ok(f64::from(rows) / begun.elapsed().as_secs_f64())
        };
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..RUNS {
            theirs.push(speed(self.peer(&["--endpos", &end])?)?);
            ours.push(speed(self.ours(&self.writer, &["--no-follow"])?)?);
        }
        Ok(row(
            format!("rows a second, {each} in each transaction"),
            middle(ours),
            middle(theirs),
            0,
        ))
    }

    /// Both readers run at the same time.
    fn delays(&self, seconds: u64) -> Result<Vec<Vec<String>>> {
        let mut readers = Vec::new();
        for mut command in [self.ours(&self.writer, &["--confirm"])?, self.peer(&[])?] {
            let mut child = command.stdout(Stdio::piped()).spawn()?;
            let output = child.stdout.take().context("no output")?;
            readers.push((child, std::thread::spawn(|| delays(output))));
        }
        sleep(SETTLE);
        let script = self.cluster.dir().join("stamped.sql");
        std::fs::write(&script, STAMPED)?;
        let mut load = postgres::program("pgbench")?;
        load.args("-n -U postgres -p 5432 -c 16 -M prepared -R 2000 -h".split(' '));
        load.arg(self.cluster.node(&self.writer)?.socket_dir()).arg("-f").arg(script);
        let is_done =
            load.args(["-T", &seconds.to_string(), "postgres"]).output()?.status.success();
        sleep(SETTLE);
        let mut both = Vec::new();
        for (mut child, thread) in readers {
            child.kill().and_then(|()| child.wait())?;
            both.push(thread.join().unwrap_or_default());
        }
        let commits: usize = self.sql("SELECT count(*) FROM t")?.parse()?;
        ensure!(is_done && both.iter().all(|it| it.len() == commits), "rows are missing");
        let part = |percent: usize| {
            let (at, rate) = (commits * percent / 100, commits as u64 / seconds);
            row(
                format!("delay of {percent} % in ms, at {rate} commits a second"),
                both[0][at],
                both[1][at],
                2,
            )
        };
        Ok(vec![part(50), part(99)])
    }

    /// Reads one large transaction at a standby's node.
    fn memory(&self, megabytes: u32) -> Result<()> {
        self.reset()?;
        let rows = megabytes * 1024;
        self.sql(&format!(
            "INSERT INTO t (body) SELECT repeat('x', 1024) FROM generate_series(1, {rows})"
        ))?;
        let (writer, standby) =
            (self.cluster.node(&self.writer)?, self.cluster.others(&self.writer).swap_remove(0));
        let nodes = [writer.pid(), self.cluster.node(&standby)?.pid()];
        let (before, begun) = ([private(nodes[0]), private(nodes[1]), 0, 0], Instant::now());
        let mut child = self.ours(&standby, &["--no-follow"])?.stdout(Stdio::piped()).spawn()?;
        let (output, mut peaks) = (child.stdout.take(), before);
        let counter = std::thread::spawn(|| inserts(output));
        while child.try_wait()?.is_none() {
            let senders =
                below(writer.dir()).into_iter().filter(|it| title(*it).contains("walsender"));
            let sender = senders.max_by_key(|it| private(Some(*it)));
            for (peak, pid) in
                peaks.iter_mut().zip([nodes[0], nodes[1], Some(Pid::from_child(&child)), sender])
            {
                *peak = private(pid).max(*peak);
            }
            sleep(limits::POLL);
        }
        ensure!(counter.join().ok() == Some(rows as usize), "rows are missing");
        let added = peaks
            .iter()
            .zip(before)
            .map(|(peak, before)| format!("{:.1} MB", (peak - before) as f64 / 1024.0));
        let head =
            ["writer's node", "forwarding node", "`quorate stream read`", "PostgreSQL's walsender"];
        let table = markdown(&head, &[added.collect()]);
        println!(
            "\nMemory that a transaction of {megabytes} MB adds, read in {:.0?}\n\n{table}",
            begun.elapsed()
        );
        Ok(())
    }
}

fn row(what: String, ours: f64, theirs: f64, digits: usize) -> Vec<String> {
    vec![
        what,
        format!("{ours:.digits$}"),
        format!("{theirs:.digits$}"),
        format!("{:.2}", ours / theirs),
    ]
}

fn inserts(output: Option<ChildStdout>) -> usize {
    let lines = output.into_iter().flat_map(|it| BufReader::new(it).lines().map_while(Result::ok));
    lines.filter(|it| it.starts_with(r#"{"op":"insert""#)).count()
}

/// The age of each row at its arrival, in milliseconds, sorted.
fn delays(output: ChildStdout) -> Vec<f64> {
    let lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
    let each = lines.filter_map(|line| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_micros() as f64;
        let sent: f64 =
            String::from_utf8_lossy(&line).split_once("sent@")?.1.get(..16)?.parse().ok()?;
        Some((now - sent) / 1000.0)
    });
    let mut all: Vec<_> = each.collect();
    all.sort_by(f64::total_cmp);
    all
}

/// A process's resident memory without files and shared buffers, in kilobytes.
fn private(pid: Option<Pid>) -> u64 {
    let read = || {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", pid?.as_raw_nonzero())).ok()?;
        status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()
    };
    read().unwrap_or(0)
}
