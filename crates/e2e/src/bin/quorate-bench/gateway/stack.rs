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
//! Cases that write take both ways through the nodes twice: without and with `overlap_flush`.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_e2e::postgres;

use super::cases::Case;
use super::haproxy::HaProxy;
use super::peers::{Primary, Stack};
use super::rig::{Rig, Route, Via};
use super::slow_flush::SlowFlush;
use super::{flat, pgbench};
use crate::table::{markdown, middle};

const INSERT_FILE: &str = "insert.sql";
const INSERT: &str = "INSERT INTO pgbench_history VALUES (1, 1, 1, 1, now());";
/// Time of the run before each measured one, which fills pools and caches.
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
    writes("insert-1", &["-f", INSERT_FILE], 1),
    writes("insert-16", &["-f", INSERT_FILE], 16),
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
}

/// The ways to a database, in the order of the table's columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Alone,
    Stack,
    Writer,
    Another,
    WriterOverlapped,
    AnotherOverlapped,
}

const WAYS: [Way; 6] = [
    Way::Alone,
    Way::Stack,
    Way::Writer,
    Way::Another,
    Way::WriterOverlapped,
    Way::AnotherOverlapped,
];

impl Way {
    fn overlaps(self) -> bool {
        matches!(self, Way::WriterOverlapped | Way::AnotherOverlapped)
    }
}

/// One run.
#[derive(Debug, Clone, Copy)]
struct Sample {
    tps: f64,
    /// The host's context switches for each transaction.
    switches: f64,
}

/// All that is compared. The rig owns the directory, so it ends last.
struct Contenders {
    alone: Primary,
    stack: Stack,
    rig: Rig,
}

/// Measures, and prints a table.
pub(crate) fn run(Options { common, flush_ms }: &Options) -> Result<()> {
    let real = common.build.bin_dir.clone().map_or_else(postgres::bin_dir, Ok)?;
    let programs = SlowFlush::wrap(&real)?;
    let mut options = super::Options { replicas: 2, ..common.clone() };
    options.base.get_or_insert_with(std::env::temp_dir);
    options.build.bin_dir = Some(programs.bin_dir());
    let _flat = flat::Group::enter();
    let contenders = Contenders::start(&options, &programs)?;
    println!("{}{}.\n", contenders.rig.describe(&options)?, HaProxy::version()?);
    let mut rows = Vec::new();
    for case in CASES.iter().filter(|case| options.wants(case.name)) {
        for &added in if case.writes { &flush_ms[..] } else { &[0] } {
            let samples = contenders.rounds(&options, case, (&programs, added))?;
            rows.push(row(case, added, &samples));
        }
    }
    ensure!(!rows.is_empty(), "nothing was measured: no case has such a name");
    let head = [
        "case",
        "added to a flush",
        "alone /s",
        "stack /s",
        "writer's gateway",
        "another's",
        "overlapped: writer's",
        "another's",
        "context switches: stack, writer's, overlapped",
    ];
    println!("{}", markdown(&head, &rows));
    Ok(())
}

impl Contenders {
    fn start(options: &super::Options, programs: &SlowFlush) -> Result<Self> {
        let rig = Rig::start_with(options, &[programs.preload()])?;
        let script = rig.dir().join(INSERT_FILE);
        std::fs::write(&script, INSERT)?;
        std::fs::set_permissions(script, std::fs::Permissions::from_mode(0o644))?;
        let alone = Primary::start(&rig, options, &programs.bin_dir(), "alone")?;
        let stack = Stack::start(&rig, options, &programs.bin_dir())?;
        for data in rig.data_dirs().into_iter().chain(stack.data_dirs()).chain([alone.data_dir()]) {
            SlowFlush::check_reaches(&data)?;
        }
        for pid in rig.node_pids() {
            SlowFlush::check_loaded(pid.as_raw_pid())?;
        }
        Ok(Self { alone, stack, rig })
    }

    /// The samples of each way. Every other round runs in reverse order.
    fn rounds(
        &self,
        options: &super::Options,
        case: &Case,
        (programs, added_ms): (&SlowFlush, u64),
    ) -> Result<[Vec<Sample>; 6]> {
        let mut samples = WAYS.map(|_| Vec::new());
        let added = Duration::from_millis(added_ms);
        for round in 0..options.reps {
            if case.writes {
                programs.set(Duration::ZERO)?;
                self.tidy()?;
            }
            programs.set(added)?;
            let mut order = WAYS;
            if round % 2 == 1 {
                order.reverse();
            }
            for way in order.into_iter().filter(|way| case.writes || !way.overlaps()) {
                let overlap = format!("overlap_flush={}", way.overlaps());
                self.rig.select(&self.rig.route_with(options, "", overlap)?)?;
                let sample = self.once(way, case, options.seconds());
                let sample = sample.with_context(|| format!("{}, {way:?}", case.name))?;
                eprintln!("{}, +{added_ms} ms, {way:?}: {:.0} /s", case.name, sample.tps);
                let most = case.clients as f64 / added.as_secs_f64();
                ensure!(sample.tps <= most, "{way:?} commits without waiting for a slow flush");
                samples[way as usize].push(sample);
            }
        }
        self.stack.check()?;
        Ok(samples)
    }

    fn tidy(&self) -> Result<()> {
        self.alone.tidy()?;
        self.stack.primary.tidy()?;
        self.rig.tidy()
    }

    fn once(&self, way: Way, case: &Case, time: Duration) -> Result<Sample> {
        let (via, address) = match way {
            Way::Alone => (Via::Direct, self.alone.address()),
            Way::Stack => (Via::PgBouncer, self.stack.address()),
            Way::Writer | Way::WriterOverlapped => (Via::Quorate, self.rig.gateway()),
            Way::Another | Way::AnotherOverlapped => (Via::Quorate, self.rig.other_gateway()?),
        };
        let route = Route::to(&format!("{way:?}"), via, address);
        pgbench::run(&self.rig, &route, case, WARM_UP)?;
        let before = context_switches()?;
        let outcome = pgbench::run(&self.rig, &route, case, time)?;
        ensure!(outcome.trouble.is_none(), "{:?}", outcome.trouble);
        let switches = (context_switches()? - before) as f64 / outcome.transactions as f64;
        Ok(Sample { tps: outcome.tps, switches })
    }
}

/// Each ratio is the median of the rounds' ratios, because the host's speed changes between rounds.
fn row(case: &Case, added_ms: u64, samples: &[Vec<Sample>; 6]) -> Vec<String> {
    let of = |way: Way| samples[way as usize].iter();
    let figure = |values: Vec<f64>, digits: usize| match values.is_empty() {
        true => "–".to_owned(),
        false => format!("{:.digits$}", middle(values)),
    };
    let rate = |way| figure(of(way).map(|it| it.tps).collect(), 0);
    let ratio = |way| {
        let ratios = of(way).zip(of(Way::Stack)).map(|(ours, stack)| ours.tps / stack.tps);
        figure(ratios.collect(), 2)
    };
    let switches = |way| figure(of(way).map(|it| it.switches).collect(), 0);
    vec![
        case.name.to_owned(),
        format!("{added_ms} ms"),
        rate(Way::Alone),
        rate(Way::Stack),
        ratio(Way::Writer),
        ratio(Way::Another),
        ratio(Way::WriterOverlapped),
        ratio(Way::AnotherOverlapped),
        [Way::Stack, Way::Writer, Way::WriterOverlapped].map(switches).join(", "),
    ]
}

/// The host's context switches since its boot.
fn context_switches() -> Result<u64> {
    let text = std::fs::read_to_string("/proc/stat")?;
    let count = text.lines().find_map(|line| line.strip_prefix("ctxt "));
    Ok(count.context("/proc/stat has no line `ctxt`")?.parse()?)
}
