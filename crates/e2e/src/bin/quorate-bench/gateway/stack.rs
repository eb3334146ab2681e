//! `cargo xtask bench stack` compares three nodes with the programs that they replace. All data is on
//! disk, and each commit is on two of three servers.
//!
//! ```text
//! alone     client ───────────────────────── PostgreSQL
//! stack     client ── HAProxy ── PgBouncer ── PostgreSQL ══ ANY 1 of two standbys
//! writer    client ── the writer's node ───── PostgreSQL ══ one of two nodes
//! another   client ── another node ══ the writer's node ── the same
//! ```
//!
//! One stack encrypts between hosts, and a plain one does not. Quorate's clients do as those of the
//! stack that they are compared with. Its nodes always encrypt.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use quorate_e2e::flushes::Flushes;
use quorate_e2e::postgres;

use super::cases::{Case, LIVED_IN_CASES};
use super::database::INSERT;
use super::haproxy::HaProxy;
use super::peers::{Encryption, Primary, Stack};
use super::rig::{Rig, Route, Via};
use super::{flat, pgbench};
use profile::Processes;
use tables::{Row, Sample, Way};

mod profile;
mod tables;

/// Time of the run before the first measured one, which fills pools and caches.
const WARM_UP: Duration = Duration::from_secs(1);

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
    /// Milliseconds to add to each flush. Cases that write are measured with each value.
    #[arg(long, value_delimiter = ',', default_value = "0,1,3")]
    flush_ms: Vec<u64>,
    /// Only these ways to a database.
    #[arg(long, value_delimiter = ',')]
    ways: Vec<Way>,
}

/// All that is compared. The rig owns the directory, so it ends last.
struct Contenders {
    alone: Primary,
    plain: Stack,
    encrypting: Stack,
    rig: Rig,
}

/// One of them.
enum Contender<'a> {
    Alone(&'a Primary),
    Stack(&'a Stack),
    Quorate(&'a Rig),
}

/// Measures, and prints the tables.
pub(crate) fn run(Options { common, flush_ms, ways }: &Options) -> Result<()> {
    let real = common.build.bin_dir.clone().map_or_else(postgres::bin_dir, Ok)?;
    let programs = Flushes::wrap(&real)?;
    let mut options = super::Options { replicas: 2, ..common.clone() };
    options.base.get_or_insert_with(std::env::temp_dir);
    // As in a new cluster, and in the stack: the rig would let replicas answer reads.
    options.set.insert(0, "gateway.consistency=\"strong\"".to_owned());
    options.build.bin_dir = Some(programs.bin_dir());
    let ways = if ways.is_empty() { Way::value_variants() } else { ways };
    let _flat = flat::Group::enter();
    let contenders = Contenders::start(&options, &programs)?;
    println!("{}{}.\n", contenders.rig.describe(&options)?, HaProxy::version()?);
    let mut rows = Vec::new();
    let cases = CASES.iter().chain(&LIVED_IN_CASES).filter(|case| contenders.rig.can_run(case));
    for case in cases.filter(|case| options.wants(case.name)) {
        for &added in if case.writes { &flush_ms[..] } else { &[0] } {
            rows.push(contenders.rounds(&options, case, ways, (&programs, added))?);
        }
    }
    ensure!(!rows.is_empty(), "nothing was measured: no case has such a name");
    println!("{}\nFor each transaction:\n\n{}", tables::throughput(&rows), tables::profiles(&rows));
    Ok(())
}

impl Contenders {
    fn start(options: &super::Options, programs: &Flushes) -> Result<Self> {
        let rig = Rig::start_with(options, &[programs.preload()])?;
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
        Ok(Self { alone, plain, encrypting, rig })
    }

    /// Measures a case. Every other round takes the ways in reverse order.
    fn rounds(
        &self,
        options: &super::Options,
        case: &Case,
        ways: &[Way],
        (programs, added_ms): (&Flushes, u64),
    ) -> Result<Row> {
        let mut row = Row { case: case.name, added_ms, samples: Vec::new() };
        let added = Duration::from_millis(added_ms);
        let mut ways = ways.to_vec();
        ways.retain(|way| case.writes || *way != Way::Overlapped);
        for round in 0..options.reps {
            for &way in &ways {
                let (contender, route) = self.route(way)?;
                let overlap = format!("overlap_flush={}", way == Way::Overlapped);
                self.rig.select(&self.rig.route_with(options, "", overlap)?)?;
                programs.set_delay(Duration::ZERO)?;
                if round == 0 {
                    pgbench::run(&self.rig, &route, case, WARM_UP)?;
                }
                // Each run begins with a checkpoint, and so writes as many full pages to the WAL.
                if case.writes {
                    contender.tidy()?;
                }
                programs.set_delay(added)?;
                let sample = self.once(&contender, &route, case, options.seconds());
                let sample = sample.with_context(|| format!("{}, {way:?}", case.name))?;
                eprintln!("{}, +{added_ms} ms, {way:?}: {:.0} /s", case.name, sample.tps);
                let most = case.clients as f64 / added.as_secs_f64();
                ensure!(sample.tps <= most, "{way:?} commits without waiting for a slow flush");
                row.samples.push((way, sample));
            }
            ways.reverse();
        }
        self.plain.check()?;
        self.encrypting.check()?;
        Ok(row)
    }

    fn route(&self, way: Way) -> Result<(Contender<'_>, Route)> {
        let stack = |it| (Contender::Stack(it), Via::PgBouncer, Stack::address(it));
        let quorate = |gateway| (Contender::Quorate(&self.rig), Via::Quorate, gateway);
        let (contender, via, address) = match way {
            Way::Alone => (Contender::Alone(&self.alone), Via::Direct, self.alone.address()),
            Way::PlainStack => stack(&self.plain),
            Way::Stack => stack(&self.encrypting),
            Way::PlainWriter | Way::Writer | Way::Overlapped => quorate(self.rig.gateway()),
            Way::PlainAnother | Way::Another => quorate(self.rig.other_gateway()?),
        };
        let mut route = Route::to(&format!("{way:?}"), via, address);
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
