//! `quorate ca`: prints the cluster's CA, or replaces it.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use quorate_api::link::{RotateCa, RotationReport, RotationRequest, RotationStep};
use quorate_core::state::CaStage;
use quorate_core::visible;
use quorate_link::Identity;
use quorate_server::config::{Config, with_hint};

use super::Global;
use super::api_client::{self, Failure};
use super::operate::confirm;

/// Pause between two requests.
const LOOK: Duration = Duration::from_millis(250);
/// Interval of lines about what a stage waits for.
const REPEAT: Duration = Duration::from_secs(5);

const PREPARED: &str = "The cluster trusts both CAs, and the present one still signs.\n\
    Give the output of `quorate ca` to all clients that verify the gateway or the web port.\n\
    Then run `quorate ca rotate`.";
const QUESTION: &str = "This replaces the cluster's CA, and unused tokens expire. Clients that \
    verify the gateway or the web port with it need the output of `quorate ca` from after `quorate \
    ca rotate --prepare`, or they can no longer connect.";

/// What to do besides printing.
#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Replace the CA without a pause, or continue an interrupted replacement.
    ///
    /// Afterwards, the cluster refuses all certificates of the former CA. All nodes must run.
    Rotate(Rotate),
}

/// The options of `quorate ca rotate`.
#[derive(Debug, Args)]
pub struct Rotate {
    /// Stop once both CAs are trusted, so that you can give the new one to clients first.
    #[arg(long)]
    prepare: bool,
    /// Give up a prepared CA.
    #[arg(long, conflicts_with = "prepare")]
    cancel: bool,
    /// How long one stage may wait for nodes and other clusters.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u64,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

/// `quorate ca`.
pub async fn run(global: &Global, command: Option<&CaCommand>) -> Result<()> {
    let Some(CaCommand::Rotate(options)) = command else {
        let dir = Config::load(global.dir())?.identity_dir();
        print!("{}", Identity::load(&dir).map_err(|e| with_hint(&e, e.hint()))?.trusted_pem());
        return Ok(());
    };
    let (report, text) = if options.cancel {
        take(global, RotationStep::Cancel).await?;
        let report = repeat(global, options, RotationStep::Advance).await?;
        (report, "The rotation is cancelled, and the cluster keeps its CA.".to_owned())
    } else {
        rotate(global, options).await?
    };
    println!("{}", if global.json { serde_json::to_string(&report)? } else { text });
    Ok(())
}

async fn rotate(global: &Global, options: &Rotate) -> Result<(RotationReport, String)> {
    let before = take(global, RotationStep::Check).await?;
    let has_switched = matches!(before.stage, Some(CaStage::Switching | CaStage::Retiring));
    let mut obstacles = if options.prepare { Vec::new() } else { before.obstacles };
    match before.stage {
        None => obstacles.extend(before.waits_for),
        Some(CaStage::Cancelling) => {
            obstacles.push("a cancellation is open: run `quorate ca rotate --cancel`".to_owned());
        }
        Some(_) if has_switched && options.prepare => {
            obstacles.push("a new CA signs already: finish with `quorate ca rotate`".to_owned());
        }
        Some(_) => {}
    }
    if !obstacles.is_empty() {
        bail!(Failure::Refused(format!("nothing changed, because:{}", list(&obstacles))));
    }
    confirm(QUESTION, options.yes || options.prepare || has_switched)?;
    if before.stage.is_none() {
        repeat(global, options, RotationStep::Begin).await?;
    }
    let step = if options.prepare { RotationStep::Check } else { RotationStep::Advance };
    let after = repeat(global, options, step).await?;
    let is_replaced = has_switched || after.fingerprints.first() != before.fingerprints.first();
    let text = match after.stage {
        Some(CaStage::Trusting) if after.obstacles.is_empty() => PREPARED.to_owned(),
        Some(CaStage::Trusting) => format!("{PREPARED} It needs more:{}", list(&after.obstacles)),
        None if is_replaced => format!(
            "The CA is replaced, and the cluster refuses certificates of the former one.\n\
             Give clients the output of `quorate ca`, so that they no longer trust it either.\n\
             A retired disk holds other secrets, which have not changed:{}",
            list(&after.remaining_secrets)
        ),
        _ => bail!(Failure::Refused(
            "another command has changed the rotation: see `quorate events`".to_owned()
        )),
    };
    Ok((after, text))
}

/// Repeats a step until it has no more to do, and shows the progress.
async fn repeat(global: &Global, options: &Rotate, step: RotationStep) -> Result<RotationReport> {
    let mut stage = None;
    let mut since = Instant::now();
    let mut shown = since;
    loop {
        let waits_for = match take(global, step).await {
            Ok(report) => {
                let is_done = match step {
                    RotationStep::Advance => report.stage.is_none(),
                    _ => report.waits_for.is_empty(),
                };
                if is_done {
                    return Ok(report);
                }
                if let Some(next) = report.stage.filter(|it| Some(*it) != stage) {
                    eprintln!("{}", doing(next));
                    stage = Some(next);
                    since = Instant::now();
                    shown = since;
                }
                report.waits_for
            }
            // An election or a new member may be the cause, and each step can be repeated.
            Err(error) => vec![format!("{error:#}")],
        };
        if !waits_for.is_empty() && since.elapsed().as_secs() >= options.wait {
            let text = "the rotation is not finished. Repeat the command once this is solved:";
            bail!(Failure::Unreachable(format!("{text}{}", list(&waits_for))));
        }
        if !waits_for.is_empty() && shown.elapsed() >= REPEAT {
            eprintln!("waiting:{}", list(&waits_for));
            shown = Instant::now();
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn take(global: &Global, step: RotationStep) -> Result<RotationReport> {
    api_client::call::<RotateCa>(global, RotationRequest { step }).await
}

fn doing(stage: CaStage) -> &'static str {
    match stage {
        CaStage::Trusting => "1/3 all nodes learn the new CA",
        CaStage::Switching => "2/3 all nodes get certificates of the new CA",
        CaStage::Retiring => "3/3 all nodes drop the former CA, and check their open connections",
        CaStage::Cancelling => "all nodes drop the prepared CA",
    }
}

fn list(lines: &[String]) -> String {
    lines.iter().map(|line| format!("\n- {}", visible::lines(line))).collect()
}
