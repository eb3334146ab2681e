//! `quorate plan`: passes the options to the calculation in `advisor` and prints its result. Contacts
//! a node only for `--table`; measures round-trips if `--rtt` names an address.

use std::io::{ErrorKind, Write};

use anyhow::Result;
use quorate_advisor::plan::{self, Contradiction, Plan, Request, quorum};
use quorate_advisor::plan_text::{Measured, calculator, picture};
use serde::Serialize;

use self::measure::{Trip, measure};
use super::api_client::Failure;
use super::{Global, PlanArgs, PlanCommand};

pub mod measure;
mod table;
pub mod words;

/// A plan and the round-trips measured for it.
#[derive(Serialize)]
struct Answer {
    #[serde(flatten)]
    plan: Plan,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    measured: Vec<Measured>,
}

/// Runs `quorate plan`.
pub(crate) async fn plan(global: &Global, args: &PlanArgs) -> Result<()> {
    match args.command {
        Some(PlanCommand::Quorum { table: Some(ref name), .. }) => {
            print_result(global, &table::explain(global, name).await?, table::picture)
        }
        Some(PlanCommand::Quorum { nodes, read, write, down, table: None }) => {
            let (read, write) = (read.unwrap_or_default(), write.unwrap_or_default());
            let verdict = quorum::judge(quorum::Quorum { nodes, read, write, down });
            print_result(global, &verdict.map_err(refused)?, calculator::picture)
        }
        None => {
            let (request, measured) = request(args)?;
            let plan = plan::plan(&request).map_err(refused)?;
            print_result(global, &Answer { plan, measured }, |a| {
                picture::picture(&a.plan, &a.measured)
            })
        }
    }
}

fn print_result<T: Serialize>(
    global: &Global,
    answer: &T,
    picture: fn(&T) -> String,
) -> Result<()> {
    let text = match global.json {
        true => serde_json::to_string_pretty(answer)? + "\n",
        false => picture(answer),
    };
    match std::io::stdout().write_all(text.as_bytes()) {
        // The reader, such as `head`, has closed the pipe: this is no error.
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

fn refused(contradiction: Contradiction) -> Failure {
    Failure::Refused(contradiction.to_string())
}

/// The options as a request to `core`, after measuring round-trips.
fn request(args: &PlanArgs) -> Result<(Request, Vec<Measured>), Failure> {
    let mut round_trips = Vec::new();
    let mut all = Vec::new();
    for (a, b, trip) in &args.rtt {
        let time = match trip {
            Trip::Takes(time) => *time,
            Trip::To(address) => {
                let (time, measured) = measure([a.clone(), b.clone()], address)?;
                all.push(measured);
                time
            }
        };
        round_trips.push((a.clone(), b.clone(), time));
    }
    let request = Request {
        reads: args.reads,
        writes: args.writes,
        capacity: args.capacity,
        share_percent: args.share,
        write_capacity: args.write_capacity,
        write_bytes: args.write_bytes,
        kind: args.kind,
        regions: words::regions(&args.regions),
        zones: args.zones,
        witness_in: args.witness_in.clone(),
        round_trips,
        flush: args.flush,
        loss: args.rpo,
        recover_within: args.rto,
        survive: args.survive,
        losses: args.losses,
        must_hold: args.must_hold.clone(),
        commit_max: args.commit_max,
    };
    Ok((request, all))
}
