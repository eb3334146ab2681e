//! `quorate region`: clusters that all take writes, and exchange their changes.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Subcommand, ValueEnum};
use quorate_api::regions::{
    self, CompareRegions, ConflictFilter, CreateRegion, DiscardParkedRow, JoinRegion,
    ListParkedRows, Region, RegionConflicts, RegionCreateRequest, RegionDiscardRequest,
    RegionJoinRequest, RegionParkedRequest, RegionRemoveRequest, RegionResolveRequest,
    RegionSchemasRequest, RegionToken, RegionTokenRequest, RemoveRegion, ResolveRegionConflict,
    RuleChoice,
};
use quorate_core::region::{RegionReport, RegionStage};
use serde_json::json;

use self::schemas::Whole;
use super::Global;
use super::api_client::{self, Failure};
use super::cluster::read_token;
use super::operate::{confirm, print_result, restart};

mod migrate;
mod schemas;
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
    /// List everything that keeps regions from exchanging whole schemas, each with its remedy. The
    /// command changes nothing. The exit code is 3 if there is an obstacle.
    #[command(mut_arg("schemas", |arg| arg.required(true)))]
    Check {
        /// The database.
        #[arg(long)]
        database: String,
        #[command(flatten)]
        whole: Whole,
    },
    /// Make this cluster the first region. The command restarts PostgreSQL once, on one node after
    /// the other.
    Create {
        /// The region's name, such as us-east.
        name: String,
        /// The database whose tables the regions exchange.
        #[arg(long)]
        database: String,
        #[command(flatten)]
        whole: Whole,
    },
    /// Make existing regions exchange whole schemas, or further ones. This region then makes all schema
    /// changes.
    #[command(mut_arg("schemas", |arg| arg.required(true)))]
    Convert {
        #[command(flatten)]
        whole: Whole,
    },
    /// Run a command that changes the schema, while all other regions hold their writes.
    ///
    /// Changes such as a new type or a new unique key need that. Example: quorate region migrate --
    /// python manage.py migrate
    Migrate {
        /// Seconds to wait for the other regions before the command runs. They hold writes meanwhile.
        #[arg(long, default_value_t = migrate::WAIT, value_name = "SECONDS")]
        wait: u32,
        /// The command and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Change the rule of a table in a whole schema, in all regions.
    Rule {
        /// schema.table, which need not exist yet, or 'schema.*' for the schema's default.
        table: String,
        /// latest, local, default, or a table rule such as '{ writes = "owner", owner = "region" }'.
        #[arg(value_parser = schemas::parse_rule)]
        rule: RuleChoice,
    },
    /// Let another region make the schema changes from now on. Run this command in the present one.
    MoveSchema {
        /// That region.
        to: String,
    },
    /// Take writes again, although this region is cut off from a migration that may still run.
    Resume {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Print a join token that lets one other cluster join the regions.
    Token {
        /// Minutes until the join token expires.
        #[arg(long, default_value_t = 60)]
        minutes: u32,
    },
    /// Make this cluster an additional region, and copy the rows. With whole schemas, the database, the
    /// roles and the tables arrive too. The command restarts PostgreSQL once, on one node after the other.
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
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Keep {
    /// The current row version.
    Current,
    /// The losing row version.
    Loser,
}

/// `quorate region`.
pub(crate) async fn region(global: &Global, command: RegionCommand) -> Result<()> {
    match command {
        RegionCommand::Check { database, whole } => schemas::check(global, database, whole).await,
        RegionCommand::Create { name, database, whole } => {
            create(global, name, database, whole).await
        }
        RegionCommand::Convert { whole } => schemas::convert(global, whole).await,
        RegionCommand::Migrate { wait, command } => migrate::run(global, wait, &command).await,
        RegionCommand::Rule { table, rule } => schemas::set_rule(global, table, rule).await,
        RegionCommand::MoveSchema { to } => schemas::move_duty(global, to).await,
        RegionCommand::Resume { yes } => schemas::resume(global, yes).await,
        RegionCommand::Token { minutes } => {
            let request = RegionTokenRequest { minutes };
            api_client::print::<RegionToken>(global, request, |made| made.token).await
        }
        RegionCommand::Join { address, name, token } => join(global, address, name, token).await,
        RegionCommand::Status => {
            api_client::print::<Region>(global, (), |it| text::status(&it)).await
        }
        RegionCommand::Conflicts { table, open, most } => {
            let filter = ConflictFilter { table, open, most };
            api_client::print::<RegionConflicts>(global, filter, |all| text::conflicts(&all)).await
        }
        RegionCommand::Resolve { id, keep } => {
            let keep = match keep {
                Keep::Current => regions::Keep::Current,
                Keep::Loser => regions::Keep::Loser,
            };
            let (request, text) =
                (RegionResolveRequest { id, keep }, |_| format!("you decided conflict {id}"));
            api_client::print::<ResolveRegionConflict>(global, request, text).await
        }
        RegionCommand::Parked { table: Some(table), discard: key, yes, .. } if !key.is_empty() => {
            let row = format!("the parked row ({}) of {table}", key.join(", "));
            confirm(&format!("All regions delete {row}."), yes)?;
            let text =
                |_| format!("you discarded {row}: `quorate region conflicts` shows its values");
            api_client::print::<DiscardParkedRow>(global, RegionDiscardRequest { table, key }, text)
                .await
        }
        RegionCommand::Parked { table, retry, .. } => {
            let request = RegionParkedRequest { table, retry };
            api_client::print::<ListParkedRows>(global, request, |rows| text::parked(&rows)).await
        }
        RegionCommand::Compare => compare(global).await,
        RegionCommand::Remove { name, heir, yes } => remove(global, &name, heir, yes).await,
    }
}

async fn status(global: &Global) -> Result<RegionReport> {
    api_client::call::<Region>(global, ()).await
}

async fn create(global: &Global, name: String, database: String, whole: Whole) -> Result<()> {
    let RegionSchemasRequest { schemas, rules } = whole.into();
    let next = match schemas.is_empty() {
        true => "list the tables to exchange in [regions.tables], then run `quorate region token`",
        false => "run `quorate region token` for each further region",
    };
    let request = RegionCreateRequest { name, database, schemas, rules };
    let created = api_client::call::<CreateRegion>(global, request).await?;
    if created.restart {
        restart_servers(global).await?;
    }
    let text = format!("this cluster is region {}: {next}", created.region);
    print_result(global, &text, json!({ "region": created.region }));
    Ok(())
}

async fn join(global: &Global, address: String, name: String, token: Option<String>) -> Result<()> {
    let token = token.map_or_else(|| read_token("quorate region token"), Ok)?;
    let request = RegionJoinRequest { name: name.clone(), address, token };
    let mut answer = api_client::call::<JoinRegion>(global, request.clone()).await?;
    if answer.restart {
        restart_servers(global).await?;
        answer = api_client::call::<JoinRegion>(global, request).await?;
    }
    if answer.restart {
        let why = "a node's PostgreSQL still runs without track_commit_timestamp: join again";
        return Err(Failure::Refused(why.to_owned()).into());
    }
    let report = wait(global, "join", |report| report.stage == RegionStage::Active).await?;
    let text = format!("region {name} has copied the rows, and takes writes");
    if let Some(problem) = text::unfilled_views(&report) {
        anyhow::bail!("{text}, but {problem}");
    }
    print_result(global, &text, json!(report));
    Ok(())
}

async fn compare(global: &Global) -> Result<()> {
    let begun = Some(api_client::call::<CompareRegions>(global, ()).await?.at);
    let is_done =
        |report: &RegionReport| report.peers.values().all(|peer| peer.compared_at >= begun);
    let report = wait(global, "comparison", is_done).await?;
    print_result(global, &text::status(&report), json!(report));
    Ok(())
}

async fn remove(global: &Global, name: &str, heir: Option<String>, yes: bool) -> Result<()> {
    let report = status(global).await?;
    let heir = heir.unwrap_or_else(|| report.name.clone());
    if let Some(peer) = report.peers.get(name) {
        confirm(&text::removal_question(name, &heir, peer), yes)?;
    }
    let request = RegionRemoveRequest { name: name.to_owned(), heir };
    api_client::call::<RemoveRegion>(global, request).await?;
    let is_done = |report: &RegionReport| report.removed.get(name).is_some_and(|it| it.is_done);
    let report = wait(global, "removal", is_done).await?;
    let removal = &report.removed[name];
    print_result(global, &text::removal(name, removal), json!(removal));
    Ok(())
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

async fn restart_servers(global: &Global) -> Result<()> {
    let restarted = restart(global, None, true, RESTART_WAIT).await;
    restarted.context("cannot restart PostgreSQL: repeat this command")?;
    // The next request needs a writer that serves clients.
    for _ in 0..POLLS_STOPPED_MAX {
        if status(global).await.is_ok() {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
