//! `quorate drill`: shows a drill's plan, asks for confirmation, follows the drill and writes the
//! report.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use quorate_api::drills::{
    AbortDrill, BeginDrill, ConductorRequest, DrillBegun, DrillPlanRequest, DrillProgress,
    DrillRequest, Drills, Plan, PlanDrill, Report,
};
use quorate_core::combinations::Operation;
use quorate_core::drill::{Drill, Measures, Millis, Outcome, Record};
use quorate_core::human_readable::{bytes, clock, table};
use quorate_server::drill::page;
use quorate_server::drill::plan::words;
use quorate_server::web::client::read;

use super::api_client::{self, Failure};
use super::{DrillWord, Global, operate};

/// Pause between two looks at a drill's progress.
const LOOK: Duration = Duration::from_millis(200);
/// How long the conducting node may give no answer: the drill may have cut off the node in between.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// How long `all` waits before a drill until every node has its role again.
const PLACE_WAIT: Duration = Duration::from_secs(60);

/// `quorate drill`.
#[derive(Debug, Clone, Args)]
pub struct DrillArgs {
    /// A drill: switchover, replica-lag, slot-pile-up, consensus-leader-loss, bad-page,
    /// region-cut, writer-crash, host-loss, partition, restore or restore-second.
    /// Or one of these actions:
    ///   all    run every possible drill
    ///   lead   in a follower: take the lead, and return it
    ///   list   show past drills
    ///   abort  end the running drill
    #[arg(verbatim_doc_comment)]
    pub what: DrillWord,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Only show the steps and whether the drill can run now.
    #[arg(long)]
    pub dry_run: bool,
    /// File for the HTML report. Default: drill-NUMBER-NAME.html in the current directory.
    #[arg(long, value_name = "FILE", conflicts_with = "no_html")]
    pub html: Option<PathBuf>,
    /// Write no HTML report.
    #[arg(long)]
    pub no_html: bool,
    /// Longest time in seconds for the cluster to return to normal: a former writer may have to
    /// copy the data directory.
    #[arg(long, default_value_t = quorate_api::drills::WAIT.as_secs())]
    pub wait: u64,
}

/// `quorate drill`.
pub(crate) async fn drill(global: &Global, args: DrillArgs) -> Result<()> {
    match args.what {
        DrillWord::Lead => super::lead::drill(global, &args).await,
        DrillWord::List => list(global).await,
        DrillWord::Abort => abort(global).await,
        DrillWord::One(drill) => {
            let plan = plan(global, drill).await?;
            announce(global, &[plan]);
            if args.dry_run {
                return Ok(());
            }
            let is_harmless = drill.archive().is_some();
            let question = "The drill affects the running cluster and its clients.";
            operate::confirm(question, args.yes || is_harmless)?;
            let report = run_one(global, drill, &args).await?;
            check_outcomes(&[report.record])
        }
        DrillWord::All => run_all(global, &args).await,
    }
}

async fn plan(global: &Global, drill: Drill) -> Result<Plan> {
    api_client::call::<PlanDrill>(global, DrillPlanRequest { drill }).await
}

fn announce(global: &Global, plans: &[Plan]) {
    if global.json {
        return;
    }
    for plan in plans {
        println!("{}", words(plan));
    }
}

/// Runs all drills that are possible now, one after the other, and prints why others are skipped.
async fn run_all(global: &Global, args: &DrillArgs) -> Result<()> {
    let mut plans = Vec::new();
    let has_second = operate::fetch_status(global).await?.second_archive.is_some();
    for drill in Drill::ALL.into_iter().filter(|it| has_second || *it != Drill::RestoreSecond) {
        match plan(global, drill).await {
            Ok(plan) => plans.push(plan),
            Err(error) if error.downcast_ref::<Failure>().is_some_and(Failure::is_refusal) => {
                eprintln!("skipped: {error:#}");
            }
            Err(error) => return Err(error),
        }
    }
    if plans.is_empty() {
        bail!("no drill can run now: see the reasons above");
    }
    announce(global, &plans);
    for plan in &plans {
        operate::check_combinations(global, Operation::of_drill(plan.drill)).await?;
    }
    if args.dry_run {
        return Ok(());
    }
    operate::confirm("The drills affect the running cluster and its clients.", args.yes)?;
    let mut records = Vec::new();
    let mut stopped = None;
    for plan in plans {
        match run_when_possible(global, plan.drill, args).await {
            Ok(report) => records.push(report.record),
            Err(error) => stopped = Some(error),
        }
        if stopped.is_some() || records.last().is_some_and(|r| r.outcome == Outcome::Aborted) {
            break;
        }
    }
    if !global.json && !records.is_empty() {
        println!("\n{}", table(&rows(&records)));
    }
    match stopped {
        Some(error) => Err(error.context("the remaining drills did not run")),
        None => check_outcomes(&records),
    }
}

/// Waits until the drill is possible again, then runs it: after the last drill, a server may still
/// be restarting.
async fn run_when_possible(global: &Global, drill: Drill, args: &DrillArgs) -> Result<Report> {
    let began = Instant::now();
    while let Err(error) = plan(global, drill).await {
        let refused = error.downcast_ref::<Failure>().is_some_and(Failure::is_refusal);
        if !refused || began.elapsed() > PLACE_WAIT {
            return Err(error);
        }
        tokio::time::sleep(LOOK).await;
    }
    run_one(global, drill, args).await
}

/// Runs one drill, prints its progress and result, and writes the report.
async fn run_one(global: &Global, drill: Drill, args: &DrillArgs) -> Result<Report> {
    let request = DrillRequest { drill, wait_seconds: args.wait, conductor: None };
    let DrillBegun { id, conductor } = api_client::call::<BeginDrill>(global, request).await?;
    let node = ConductorRequest { node: Some(conductor) };
    let mut printed = 0;
    let mut last_answer = Instant::now();
    let report = loop {
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            _ = tokio::signal::ctrl_c() => {
                eprintln!("aborting: the drill first undoes its changes");
                let _ = api_client::call::<AbortDrill>(global, node.clone()).await;
            }
        }
        let progress = match api_client::call_json::<DrillProgress>(global, node.clone()).await {
            Ok(answer) => read::<DrillProgress>(&answer)?,
            Err(error) if last_answer.elapsed() > SILENCE_MAX => return Err(error),
            Err(_) => continue,
        };
        last_answer = Instant::now();
        if progress.id != id {
            bail!(
                "the node that ran drill {id} no longer reports the drill's progress: see \
                 `quorate drill list`"
            );
        }
        for line in progress.course.iter().skip(printed).filter(|_| !global.json) {
            println!("  {:>6.1} s  {}", line.ms as f64 / 1000.0, line.text);
        }
        printed = progress.course.len();
        if let Some(report) = progress.report {
            break *report;
        }
    };
    if global.json {
        println!("{}", serde_json::to_string(&report)?);
    } else {
        print!("{}", result_text(&report.record));
    }
    if !args.no_html {
        let report_file = report_file(args, &report.record);
        std::fs::write(&report_file, page::page(&report, None))
            .with_context(|| format!("cannot write the report to {}", report_file.display()))?;
        if !global.json {
            println!("\n  report: {}", report_file.display());
        }
    }
    Ok(report)
}

fn report_file(args: &DrillArgs, record: &Record) -> PathBuf {
    match &args.html {
        // Each drill gets its own file.
        Some(report_file) if args.what == DrillWord::All => {
            let stem = report_file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            report_file.with_file_name(format!("{stem}-{}.html", record.drill))
        }
        Some(report_file) => report_file.clone(),
        None => format!("drill-{}-{}.html", record.id, record.drill).into(),
    }
}

/// A drill's result for the terminal.
fn result_text(record: &Record) -> String {
    let mut out = format!("\ndrill {}: {}\n", record.drill, record.sentence);
    for check in &record.checks {
        let mark = if check.held { "ok    " } else { "FAILED" };
        out += &format!("  {mark}  {}: {}\n", check.claim, check.seen);
    }
    let times: Vec<String> = times(&record.measures)
        .into_iter()
        .map(|(what, value)| format!("{what} {value}"))
        .collect();
    if !times.is_empty() {
        out += &format!("  after the failure began: {}\n", times.join(", "));
    }
    let m = &record.measures;
    if let Some(kept) = m.kept_bytes {
        out += &format!("  the slot kept {} of WAL\n", bytes(kept));
    }
    if let Some(lag) = m.lag_bytes {
        out += &format!("  peak unreplayed WAL on a standby: {}\n", bytes(lag));
    }
    out
}

fn times(m: &Measures) -> Vec<(&'static str, Millis)> {
    [
        ("election", m.detection_ms),
        ("decision", m.decision_ms),
        ("opened", m.promotion_ms),
        ("first new write", m.first_write_ms),
        ("all restored", m.whole_ms),
    ]
    .into_iter()
    .filter_map(|(what, ms)| Some((what, Millis(ms?))))
    .collect()
}

fn check_outcomes(records: &[Record]) -> Result<()> {
    let bad: Vec<String> = records
        .iter()
        .filter(|r| r.outcome != Outcome::Passed)
        .map(|r| format!("{}: {}", r.drill, r.sentence))
        .collect();
    if bad.is_empty() { Ok(()) } else { bail!("{}", bad.join("; ")) }
}

/// `quorate drill list`.
async fn list(global: &Global) -> Result<()> {
    if global.json {
        println!("{}", api_client::call_json::<Drills>(global, ()).await?);
        return Ok(());
    }
    let drills = api_client::call::<Drills>(global, ()).await?;
    if let Some(running) = drills.under_way {
        println!(
            "running: {} (number {}), run by {}\n",
            running.drill, running.id, running.conductor
        );
    }
    if drills.past.is_empty() {
        println!("no drill has run yet: `quorate drill all --dry-run` shows possible drills");
        return Ok(());
    }
    print!("{}", table(&rows(&drills.past)));
    Ok(())
}

fn rows<'a>(records: impl IntoIterator<Item = &'a Record>) -> Vec<Vec<String>> {
    let head = ["NUMBER", "DRILL", "WHEN", "RESULT", "LOST", "PAUSE", "ERRORS", "TOOK"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for record in records {
        let m = &record.measures;
        // The drill `restore` has no clients.
        let of_clients =
            |text| if record.drill.archive().is_some() { "-".to_owned() } else { text };
        rows.push(vec![
            record.id.to_string(),
            record.drill.to_string(),
            clock(record.at),
            record.outcome.word().to_owned(),
            of_clients(m.lost.to_string()),
            of_clients(Millis(m.write_gap_ms).to_string()),
            of_clients((m.refused + m.unknown + m.logins_failed).to_string()),
            format!("{} s", record.seconds),
        ]);
    }
    rows
}

/// `quorate drill abort`.
async fn abort(global: &Global) -> Result<()> {
    let text =
        |_| "the drill is ending and undoes its changes: see `quorate drill list`".to_owned();
    api_client::print::<AbortDrill>(global, ConductorRequest { node: None }, text).await
}
