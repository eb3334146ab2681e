//! `quorate region`: clusters that all take writes, and exchange their changes.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Subcommand, ValueEnum};
use quorate_core::region::{RegionReport, RegionStage};
use quorate_server::web::client::Ask;
use serde_json::{Value, json};

use super::Global;
use super::api_client::{self, Failure};
use super::cluster::read_token;
use super::operate::{confirm, print_result, restart};

pub mod text;

/// Seconds to wait for each server's restart.
const RESTART_WAIT: u64 = 120;
/// Pause between two looks at the progress.
const POLL: Duration = Duration::from_millis(500);
/// Looks between two lines of progress.
const POLLS_PER_LINE: u32 = 6;
/// Looks in a row at a stopped stream after which a command stops waiting: half a minute.
const POLLS_STOPPED_MAX: u32 = 60;

/// The commands of `quorate region`.
#[derive(Debug, Subcommand)]
pub enum RegionCommand {
    /// Make this cluster the first region. The command restarts PostgreSQL once, on one node after
    /// the other.
    Create {
        /// The region's name, such as us-east.
        name: String,
        /// The database whose tables the regions exchange.
        #[arg(long)]
        database: String,
    },
    /// Print a join token that lets one other cluster join the regions.
    Token {
        /// Minutes until the join token expires.
        #[arg(long, default_value_t = 60)]
        minutes: u32,
    },
    /// Make this cluster an additional region, and copy the rows. The command restarts PostgreSQL
    /// once, on one node after the other.
    Join {
        /// A gateway of the region that created the join token: host:6432.
        address: String,
        /// The name of this region, such as eu-west.
        #[arg(long)]
        name: String,
        /// The join token from `quorate region token` [default: read from standard input].
        #[arg(long)]
        token: Option<String>,
    },
    /// Show the streams from the other regions, the exchanged tables, and the number of conflicts.
    Status,
    /// Show this region's latest conflicts, with both row versions and the decision.
    Conflicts {
        /// Only conflicts of this table, such as public.orders.
        #[arg(long)]
        table: Option<String>,
        /// Only conflicts that wait for your decision.
        #[arg(long)]
        open: bool,
        /// Show at most this many conflicts.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
        most: u32,
    },
    /// Decide an open conflict. Run this command in the region that decides the table's conflicts
    /// (the judge).
    Resolve {
        /// The conflict's number.
        id: i64,
        /// The row version that all regions keep.
        #[arg(long)]
        keep: Keep,
    },
    /// Show the rows that a unique key or a constraint keeps from being visible, retry them, or
    /// discard one.
    Parked {
        /// Only rows of this table, such as public.users.
        #[arg(long)]
        table: Option<String>,
        /// Try to make all parked rows visible first.
        #[arg(long, conflicts_with = "discard")]
        retry: bool,
        /// Delete the parked row with this primary key in all regions. Give one value for each
        /// column of the key.
        #[arg(long, requires = "table", num_args = 1.., value_name = "KEY", allow_negative_numbers = true)]
        discard: Vec<String>,
        /// Do not ask for confirmation.
        #[arg(long, requires = "discard")]
        yes: bool,
    },
    /// Compare all exchanged tables with each other region now, and repair this region's rows.
    Compare,
    /// Permanently remove a lost region, and give its rows to another region.
    Remove {
        /// The lost region.
        name: String,
        /// The region that owns the lost region's rows from now on [default: this region].
        #[arg(long)]
        heir: Option<String>,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

/// The values of `--keep`.
#[derive(Debug, Clone, Copy, ValueEnum, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Keep {
    /// The current row version.
    Current,
    /// The losing row version.
    Loser,
}

/// `quorate region`.
pub(crate) async fn region(global: &Global, command: RegionCommand) -> Result<()> {
    let (text, answer) = match command {
        RegionCommand::Create { name, database } => {
            let answer =
                post(global, "create", json!({ "name": name, "database": database })).await?;
            restart_if_asked(global, &answer).await?;
            let next =
                "list the tables to exchange in [regions.tables], then run `quorate region token`";
            (format!("this cluster is region {name}: {next}"), json!({ "region": name }))
        }
        RegionCommand::Token { minutes } => {
            let answer = post(global, "token", json!({ "minutes": minutes })).await?;
            (answer["token"].as_str().context(api_client::OTHER_VERSION)?.to_owned(), answer)
        }
        RegionCommand::Join { address, name, token } => {
            join(global, &address, &name, token).await?
        }
        RegionCommand::Status => {
            let report = status(global).await?;
            (text::status(&report), json!(report))
        }
        RegionCommand::Conflicts { table, open, most } => {
            let answer =
                post(global, "conflicts", json!({ "table": table, "open": open, "most": most }))
                    .await?;
            let conflicts: Vec<_> =
                serde_json::from_value(answer.clone()).context(api_client::OTHER_VERSION)?;
            (text::conflicts(&conflicts), answer)
        }
        RegionCommand::Resolve { id, keep } => {
            let answer = post(global, "resolve", json!({ "id": id, "keep": keep })).await?;
            (format!("you decided conflict {id}"), answer)
        }
        RegionCommand::Parked { table: Some(table), discard: key, yes, .. } if !key.is_empty() => {
            let row = format!("the parked row ({}) of {table}", key.join(", "));
            confirm(&format!("All regions delete {row}."), yes)?;
            let answer = post(global, "discard", json!({ "table": table, "key": key })).await?;
            (format!("you discarded {row}: `quorate region conflicts` shows its values"), answer)
        }
        RegionCommand::Parked { table, retry, .. } => {
            let answer = post(global, "parked", json!({ "table": table, "retry": retry })).await?;
            let rows: Vec<_> =
                serde_json::from_value(answer.clone()).context(api_client::OTHER_VERSION)?;
            (text::parked(&rows), answer)
        }
        RegionCommand::Compare => compare(global).await?,
        RegionCommand::Remove { name, heir, yes } => remove(global, &name, heir, yes).await?,
    };
    print_result(global, &text, answer);
    Ok(())
}

async fn post(global: &Global, route: &str, body: Value) -> Result<Value> {
    api_client::call(global, Ask::post(format!("/api/region/{route}"), body)).await
}

async fn status(global: &Global) -> Result<RegionReport> {
    api_client::get(global, "/api/region").await
}

async fn join(
    global: &Global,
    address: &str,
    name: &str,
    token: Option<String>,
) -> Result<(String, Value)> {
    let token = token.map_or_else(|| read_token("quorate region token"), Ok)?;
    let body = json!({ "name": name, "address": address, "token": token });
    let mut answer = post(global, "join", body.clone()).await?;
    if restart_if_asked(global, &answer).await? {
        answer = post(global, "join", body).await?;
    }
    if answer["restart"] == true {
        let why = "a node's PostgreSQL still runs without track_commit_timestamp: join again";
        return Err(Failure::Refused(why.to_owned()).into());
    }
    let report = wait(global, "join", |report| report.stage == RegionStage::Active).await?;
    Ok((format!("region {name} has copied the rows, and takes writes"), json!(report)))
}

async fn compare(global: &Global) -> Result<(String, Value)> {
    let begun = post(global, "compare", json!({})).await?["at"].as_u64();
    let is_done =
        |report: &RegionReport| report.peers.values().all(|peer| peer.compared_at >= begun);
    let report = wait(global, "comparison", is_done).await?;
    Ok((text::status(&report), json!(report)))
}

async fn remove(
    global: &Global,
    name: &str,
    heir: Option<String>,
    yes: bool,
) -> Result<(String, Value)> {
    let report = status(global).await?;
    let heir = heir.unwrap_or_else(|| report.name.clone());
    if let Some(peer) = report.peers.get(name) {
        confirm(&text::removal_question(name, &heir, peer), yes)?;
    }
    post(global, "remove", json!({ "name": name, "heir": heir })).await?;
    let is_done = |report: &RegionReport| report.removed.get(name).is_some_and(|it| it.is_done);
    let report = wait(global, "removal", is_done).await?;
    let removal = &report.removed[name];
    Ok((text::removal(name, removal), json!(removal)))
}

/// Waits for work that the cluster does by itself, and shows its progress.
async fn wait(
    global: &Global,
    work: &str,
    is_done: impl Fn(&RegionReport) -> bool,
) -> Result<RegionReport> {
    let (mut polls, mut stopped) = (0, 0);
    loop {
        tokio::time::sleep(POLL).await;
        let (line, is_stopped) = match status(global).await {
            Ok(report) if report.stage != RegionStage::Starting && is_done(&report) => {
                return Ok(report);
            }
            Ok(report) => {
                let is_stopped =
                    report.problem.is_some() || report.peers.values().any(|p| p.problem.is_some());
                (text::progress(&report), is_stopped)
            }
            Err(error) => (format!("{error:#}"), true),
        };
        (polls, stopped) = (polls + 1, if is_stopped { stopped + 1 } else { 0 });
        if stopped > POLLS_STOPPED_MAX {
            let why = format!(
                "the {work} is blocked, and resumes once the cause is gone: see `quorate region status`\n{line}"
            );
            return Err(Failure::Unreachable(why).into());
        }
        if polls % POLLS_PER_LINE == 0 && !global.json {
            eprintln!("{line}");
        }
    }
}

/// Returns whether the servers had to restart.
async fn restart_if_asked(global: &Global, answer: &Value) -> Result<bool> {
    let is_needed = answer["restart"] == true;
    if is_needed {
        let restarted = restart(global, None, true, RESTART_WAIT).await;
        restarted.context("cannot restart PostgreSQL: repeat this command")?;
        // The next request needs a writer that serves clients.
        for _ in 0..POLLS_STOPPED_MAX {
            if status(global).await.is_ok() {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(is_needed)
}
