//! `cargo xtask bench stack` compares three nodes with the programs that they replace. All data is on
//! disk, and each commit is on two of three servers.
//!
//! ```text
//! alone           client ───────────────────────── PostgreSQL
//! stack           client ── HAProxy ── PgBouncer ── PostgreSQL ══ ANY 1 of two standbys
//! writer          client ── the writer's node ───── PostgreSQL ══ one of two nodes
//! another-stack   client ── HAProxy ══ PgBouncer ── the same
//! another         client ── another node ══ the writer's node ── the same
//! ```
//!
//! Double lines run between hosts, and have the round trip. One stack encrypts there, and a plain one
//! does not. Quorate's clients do as those of the stack that they are compared with. Its nodes always
//! encrypt.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use quorate_e2e::flushes::Flushes;
use quorate_e2e::{postgres, sandbox};

use super::cases::{Case, LIVED_IN_CASES};
use super::database::INSERT;
use super::haproxy::HaProxy;
use super::peers::{ANOTHER_HOST, Encryption, Primary, Stack};
use super::rig::{Address, Rig, Route, Via};
use super::{flat, pgbench};
use crate::delay::Delay;
use profile::Processes;
use tables::{Place, Row, Sample, Way};

mod profile;
mod tables;

/// Time of the run before the first measured one, which fills pools and caches.
const WARM_UP: Duration = Duration::from_secs(1);
/// Time for the trial with which the overlapped flush begins. Later ones are rare.
const FIRST_TRIAL: Duration = Duration::from_secs(3);
/// As in a new cluster, and in the stack: the rig would let replicas answer reads.
const STRONG_READS: &str = "gateway.consistency=\"strong\"";

const fn select(name: &'static str, clients: usize) -> Case {
    Case { name, args: &["-S"], clients, unit: "query", writes: false }
}

const fn writes(name: &'static str, args: &'static [&'static str], clients: usize) -> Case {
    Case { name, args, clients, unit: "transaction", writes: true }
}

const CASES: [Case; 6] = [
    select("select-1", 1),
    select("select-16", 16),
    writes("insert-1", INSERT, 1),
    writes("insert-16", INSERT, 16),
    writes("tpcb-1", &[], 1),
    writes("tpcb-16", &[], 16),
];

/// The cases to measure, and the disks.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: super::Options,
    /// Milliseconds to add to a round trip between hosts, and to a flush. Each pair gets a table.
    #[arg(long, value_name = "ROUND_TRIP:FLUSH", value_delimiter = ',', default_value = "0:0,1:1")]
    added_ms: Vec<Place>,
    /// Only these ways to a database.
    #[arg(long, value_delimiter = ',')]
    ways: Vec<Way>,
}

/// All that is compared. The rig owns the directory, so it ends last.
struct Contenders {
    alone: Primary,
    plain: Stack,
    encrypting: Stack,
    delay: Delay,
    rig: Rig,
}

/// One of them.
enum Contender<'a> {
    Alone(&'a Primary),
    Stack(&'a Stack),
    Quorate(&'a Rig),
}

/// Measures, and prints the tables.
pub(crate) fn run(Options { common, added_ms, ways }: &Options) -> Result<()> {
    sandbox::enter()?;
    ensure!(sandbox::is_entered(), "this needs root, `unshare`, `ip` and `nft`");
    // The usual loopback, instead of the sandbox's small packets.
    let large = "link set lo mtu 65536 gso_max_segs 65535".split(' ');
    ensure!(Command::new("ip").args(large).status()?.success(), "cannot set up the loopback");
    let real = common.build.bin_dir.clone().map_or_else(postgres::bin_dir, Ok)?;
    let programs = Flushes::wrap(&real)?;
    let mut options = super::Options { replicas: 2, ..common.clone() };
    options.base.get_or_insert_with(std::env::temp_dir);
    options.set.insert(0, STRONG_READS.to_owned());
    options.build.bin_dir = Some(programs.bin_dir());
    let ways = if ways.is_empty() { Way::value_variants() } else { ways };
    let _flat = flat::Group::enter();
    let contenders = Contenders::start(&options, &programs)?;
    println!("{}{}.\n", contenders.rig.describe(&options)?, HaProxy::version()?);
    let cases = CASES.iter().chain(&LIVED_IN_CASES).filter(|case| contenders.rig.can_run(case));
    let cases: Vec<_> = cases.filter(|case| options.wants(case.name)).collect();
    ensure!(!cases.is_empty(), "nothing was measured: no case has such a name");
    let mut rows = Vec::new();
    for &place in added_ms {
        contenders.delay.set(place.round_trip)?;
        for case in &cases {
            rows.push(contenders.rounds(&options, case, ways, (&programs, place))?);
        }
        println!("{place}:\n\n{}", tables::throughput(&rows[rows.len() - cases.len()..]));
    }
    println!("For each transaction:\n\n{}", tables::profiles(&rows));
    Ok(())
}

impl Contenders {
    fn start(options: &super::Options, programs: &Flushes) -> Result<Self> {
        // A small cluster would lack the defaults.
        let binary = options.build.binary()?.with_env("QUORATE_SMALL", "false");
        let rig = Rig::start_with(options, binary, &[programs.preload()])?;
        let alone = Primary::start(&rig, options, &programs.bin_dir(), "alone")?;
        let plain = Stack::start(&rig, options, &programs.bin_dir(), Encryption::Off)?;
        let encrypting = Stack::start(&rig, options, &programs.bin_dir(), Encryption::On)?;
        let peers = plain.data_dirs().chain(encrypting.data_dirs()).chain([alone.data_dir()]);
        for data in peers.chain(rig.data_dirs()) {
            Flushes::check_reaches(&data)?;
        }
        for pid in rig.node_pids() {
            Flushes::check_loaded(pid.as_raw_pid())?;
        }
        // The kernel would write the new databases during the first runs.
        rustix::fs::syncfs(std::fs::File::open(rig.dir())?)?;
        // Only standbys use a primary's port: PgBouncer has its socket.
        let primaries = [&plain, &encrypting].map(|stack| stack.primary.address());
        let ports = rig.links().chain(primaries).map(|address| address.port());
        let to_and_from = |port| ["dport", "sport"].map(|end| format!("-p tcp --{end} {port}"));
        let other_host = ["-s", "-d"].map(|end| format!("{end} {ANOTHER_HOST}"));
        let packets = ports.flat_map(to_and_from).chain(other_host);
        let delay = Delay::of(packets.map(|it| format!("INPUT {it}")).collect())?;
        Ok(Self { alone, plain, encrypting, delay, rig })
    }

    /// Measures a case. Every other round takes the ways in reverse order.
    fn rounds(
        &self,
        options: &super::Options,
        case: &Case,
        ways: &[Way],
        (programs, place): (&Flushes, Place),
    ) -> Result<Row> {
        let mut row = Row { case: case.name, place, samples: Vec::new() };
        let mut ways = ways.to_vec();
        ways.retain(|way| case.writes || *way != Way::WithoutOverlap);
        for round in 0..options.reps {
            for &way in &ways {
                let (contender, route) = self.route(options, way)?;
                let has_changed = self.rig.select(&route)?;
                programs.set_delay(place.flush)?;
                if has_changed && case.writes && way != Way::WithoutOverlap {
                    pgbench::run(&self.rig, &route, case, FIRST_TRIAL)?;
                } else if round == 0 {
                    pgbench::run(&self.rig, &route, case, WARM_UP)?;
                }
                // Each run begins with a checkpoint, and so writes as many full pages to the WAL.
                if case.writes {
                    programs.set_delay(Duration::ZERO)?;
                    contender.tidy()?;
                    programs.set_delay(place.flush)?;
                }
                let sample = self.once(&contender, &route, case, options.seconds());
                let sample = sample.with_context(|| format!("{}, {way:?}", case.name))?;
                eprintln!("{}, {place}, {way:?}: {:.0} /s", case.name, sample.tps);
                let least = place.least_commit_time(way).as_secs_f64();
                let is_too_quick = case.writes && sample.tps * least > case.clients as f64;
                ensure!(!is_too_quick, "{way:?} commits without waiting for a flush or a standby");
                row.samples.push((way, sample));
            }
            ways.reverse();
        }
        self.plain.check()?;
        self.encrypting.check()?;
        Ok(row)
    }

    fn route(&self, options: &super::Options, way: Way) -> Result<(Contender<'_>, Route)> {
        let to = |via, address| Route::to(&format!("{way:?}"), via, address);
        let stack = |it, address| (Contender::Stack(it), to(Via::PgBouncer, address));
        let quorate = |gateway, field: &str| {
            let mut route = self.rig.route_with(options, "", field.to_owned())?;
            route.address = Address::Tcp(gateway);
            anyhow::Ok((Contender::Quorate(&self.rig), route))
        };
        let (contender, mut route) = match way {
            Way::Alone => (Contender::Alone(&self.alone), to(Via::Direct, self.alone.address())),
            Way::PlainStack => stack(&self.plain, self.plain.address()),
            Way::Stack => stack(&self.encrypting, self.encrypting.address()),
            Way::AnotherStack => stack(&self.encrypting, self.encrypting.other_address()),
            Way::PlainWriter | Way::Writer => quorate(self.rig.gateway(), STRONG_READS)?,
            Way::Another => quorate(self.rig.other_gateway()?, STRONG_READS)?,
            Way::WithoutOverlap => quorate(self.rig.gateway(), "overlap_flush=false")?,
        };
        route.sslmode = way.clients().sslmode();
        Ok((contender, route))
    }

    fn once(
        &self,
        of: &Contender<'_>,
        route: &Route,
        case: &Case,
        time: Duration,
    ) -> Result<Sample> {
        let processes = of.processes();
        let before = processes.read()?;
        let outcome = pgbench::run(&self.rig, route, case, time)?;
        ensure!(outcome.trouble.is_none(), "{:?}", outcome.trouble);
        ensure!(outcome.transactions > 0, "the logins took the whole run: raise --seconds");
        let profile = processes.read()?.since(&before, outcome.transactions);
        Ok(Sample { tps: outcome.tps, profile })
    }
}

impl Contender<'_> {
    fn tidy(&self) -> Result<()> {
        match self {
            Self::Alone(primary) => primary.tidy(),
            Self::Stack(stack) => stack.primary.tidy(),
            Self::Quorate(rig) => rig.tidy(),
        }
    }

    fn processes(&self) -> Processes {
        let none = Processes::default();
        match self {
            Self::Alone(primary) => Processes { servers: vec![primary.data_dir()], ..none },
            Self::Stack(stack) => {
                Processes { servers: stack.data_dirs().collect(), proxies: stack.proxies(), ..none }
            }
            Self::Quorate(rig) => Processes {
                servers: rig.data_dirs(),
                nodes: rig.node_pids(),
                writer: rig.writer_pid(),
                ..none
            },
        }
    }
}
