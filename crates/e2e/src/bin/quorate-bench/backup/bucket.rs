//! `cargo xtask bench bucket`: a backup and a restore with SeaweedFS at a round trip of 20 ms, beside
//! pgBackRest with two processes. Both use TLS, and zstd at level 1. Then what a second archive costs the
//! writer.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Cable;
use quorate_e2e::seaweed::{self, Seaweed};
use quorate_e2e::{Cluster, local};

use super::load::wal_end;
use super::pgbackrest::{PgBackRest, pg_ctl};
use super::{REPEATS, Rig, STEP_MAX, settle};
use crate::Build;
use crate::table::{markdown, median, seconds};

const ROUND_TRIP: Duration = Duration::from_millis(20);
const ROWS: &str = "SELECT count(*) FROM public.pgbench_branches";
/// WAL of each measurement of the writer's processor time.
const WAL_BYTES: u64 = 400 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// pgbench's scale: 200 makes 3 GB.
    #[arg(long, default_value_t = 200)]
    scale: u32,
    /// A directory on a disk with room for four times the database.
    #[arg(long, default_value = "/var/tmp")]
    below: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let (version, keys) = (PgBackRest::version()?, tempfile::tempdir()?);
    let (_store, cable) = distant_bucket(keys.path())?;
    let certificate = keys.path().join("certificate").display().to_string();
    let binary = options.build.binary()?.with_env("SSL_CERT_FILE", &certificate);
    let mut builder = Cluster::of(1).binary(binary.clone()).below(&options.below);
    if let Some(bin) = &options.build.bin_dir {
        builder = builder.postgres_bin("n1", bin);
    }
    let cluster = builder.start()?;
    let env = Seaweed::env_for(&format!("https://{}", cable.addr()));
    seaweed::write_env(&cluster.node("n1")?.dir().join("archive.env"), &env)?;
    let theirs = PgBackRest::new(cluster.dir().join("pgbackrest"), cluster.node("n1")?)?;
    theirs.use_bucket(cable.addr().port())?;
    let rig = Rig { cluster, binary, theirs, to: seaweed::TO.into(), rows: Vec::new() };
    rig.fill(options.scale)?;
    rig.sql("GRANT SELECT ON pgbench_branches TO PUBLIC")?;
    rig.archive(true, true)?;
    rig.cluster.command("n1", &["config", "set", "backup.threads", "2"])?;
    rig.theirs.run("stanza-create")?;
    let [mut backups, mut restores] = [const { [Vec::new(), Vec::new()] }; 2];
    for _ in 0..REPEATS {
        settle()?;
        let began = Instant::now();
        rig.cluster.command("n1", &["backup", "--full"])?;
        backups[0].push(began.elapsed());
        settle()?;
        backups[1].push(rig.theirs.run("--type=full --process-max=2 backup")?);
    }
    for _ in 0..REPEATS {
        settle()?;
        restores[0].push(rig.restore_from_bucket(options.scale)?);
        settle()?;
        let (copied, _, rows) = rig.theirs.restore(2, ROWS)?;
        ensure!(rows == options.scale.to_string(), "pgBackRest has restored {rows} branches");
        restores[1].push(copied);
    }
    let row = |what: &str, [ours, theirs]: [Duration; 2]| {
        let ratio = format!("{:.2}", ours.div_duration_f64(theirs));
        vec![what.to_owned(), seconds(ours), seconds(theirs), ratio]
    };
    let medians = |times: &[Vec<Duration>; 2]| times.each_ref().map(|it| median(it));
    let rows = [row("backup", medians(&backups)), row("restore of its files", medians(&restores))];
    println!("{}", markdown(&["step", "Quorate", &version, "ratio"], &rows));
    let [one, directory, bucket] = rig.archiving_times()?;
    let rows = [row("a directory", [directory, one]), row("the bucket", [bucket, one])];
    println!("{}", markdown(&["second archive", "with it", "without", "ratio"], &rows));
    Ok(())
}

/// SeaweedFS with a certificate of its own in `dir`, and the cable to its port for TLS.
fn distant_bucket(dir: &Path) -> Result<(Seaweed, Cable)> {
    let request = "req -x509 -newkey rsa:2048 -nodes -keyout key -out certificate -subj /CN=bucket \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";
    let made = Command::new("openssl").args(request.split(' ')).current_dir(dir).output()?;
    ensure!(made.status.success(), "openssl: {}", String::from_utf8_lossy(&made.stderr));
    let (address, dir) = (TcpListener::bind("127.0.0.1:0")?.local_addr()?, dir.display());
    let store = Seaweed::with_options(&[
        format!("-s3.port.https={}", address.port()),
        format!("-s3.cert.file={dir}/certificate"),
        format!("-s3.key.file={dir}/key"),
    ])?;
    let cable = Cable::new(address)?;
    cable.set_round_trip(ROUND_TRIP);
    Ok((store, cable))
}

impl Rig {
    /// Returns the time until all files of the backup are on the disk.
    fn restore_from_bucket(&self, scale: u32) -> Result<Duration> {
        let into = self.cluster.dir().join("restored");
        let answer = self.cluster.command("n1", &["restore", "--into", &into.to_string_lossy()])?;
        let rows =
            local::one(Path::new(answer["socket_dir"].as_str().context("no socket")?), ROWS)?;
        ensure!(rows == scale.to_string(), "Quorate has restored {rows} branches");
        pg_ctl(&into.join("data"), &["stop", "-m", "immediate"])?;
        std::fs::remove_dir_all(&into)?;
        Ok(Duration::from_millis(answer["copy_ms"].as_u64().context("no duration")?))
    }

    /// The processor time that archiving adds to the writer's Quorate: with a directory alone, with a second
    /// directory, and with the bucket as the second archive.
    fn archiving_times(&self) -> Result<[Duration; 3]> {
        let [first, second] = ["first", "second"].map(|name| self.cluster.dir().join(name));
        [&first, &second].into_iter().try_for_each(std::fs::create_dir)?;
        let one = format!("[archive]\nto = '{}'\n", first.display());
        let two = |to: &str| format!("{one}[archive.second]\nto = '{to}'\n");
        let archives = [
            String::new(),
            one.clone(),
            two(&second.to_string_lossy()),
            two("s3://backups/second"),
        ];
        let mut times = Vec::new();
        for archive in archives {
            let fixed = "[postgresql]\narchive_mode = 'on'\narchive_command = 'true'\n[backup]\ndrill = 'never'";
            self.cluster.apply("n1", &format!("suspect_after_ms = 30000\n{fixed}\n{archive}"))?;
            // A new archive begins with older WAL.
            self.write_wal(WAL_BYTES / 8, &archive)?;
            let before = self.processor_time()?;
            self.write_wal(WAL_BYTES, &archive)?;
            times.push(self.processor_time()?.saturating_sub(before));
        }
        Ok([1, 2, 3].map(|at| times[at].saturating_sub(times[0])))
    }

    /// Writes WAL, and waits until each archive has it.
    fn write_wal(&self, bytes: u64, archive: &str) -> Result<()> {
        let socket = self.writer()?.socket_dir();
        let end = wal_end(&socket)? + bytes;
        let insert = "INSERT INTO filler SELECT n, md5(n::text) || repeat(n::text, 30) FROM generate_series(1, 20000) n";
        while wal_end(&socket)? < end {
            local::query_within(&socket, insert, STEP_MAX)?;
        }
        let wanted = archive.matches("to = ").count();
        super::until("the archives have all WAL", || {
            std::thread::sleep(Duration::from_secs(1));
            let status = self.cluster.output("n1", &["status", "--json"])?.1;
            let status: serde_json::Value = serde_json::Deserializer::from_str(&status)
                .into_iter()
                .next()
                .context("no status")??;
            let is_current = |name: &&str| {
                status[*name]["archived"]["since_ms"] == 0 && !status[*name]["coverage"].is_null()
            };
            Ok(["backups", "second_archive"].iter().take(wanted).all(is_current))
        })
    }

    /// Of Quorate's whole process, with its threads that have ended.
    fn processor_time(&self) -> Result<Duration> {
        let pid = self.writer()?.pid().context("n1 does not run")?;
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()))?;
        let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2);
        Ok(Duration::from_millis(
            10 * fields.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>(),
        ))
    }
}
