//! `quorate queries`: lists the costly statements of all nodes.

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};
use quorate_api::queries::{
    MINUTES_MAX, Order, Queries, QueriesQuery, QueriesReport, QueryTexts, STATEMENT_COLUMNS,
    TRANSACTION_COLUMNS,
};
use quorate_core::NodeId;
use quorate_server::web::client::read;

use super::Global;
use super::api_client::{self, Failure};
use super::operate::print_result;
use super::statement_table::statement_table;

/// `quorate queries`.
#[derive(Debug, Clone, Args)]
pub struct QueriesArgs {
    /// The cost that counts. `wal` shows what makes standbys lag.
    #[arg(long, value_enum, ignore_case = true, default_value = "time")]
    by: By,
    /// Count the last so many minutes, at most 60.
    #[arg(long, default_value_t = MINUTES_MAX)]
    #[arg(value_parser = value_parser!(u32).range(1..=i64::from(MINUTES_MAX)))]
    minutes: u32,
    /// Count everything since the statistics' last reset instead.
    #[arg(long, conflicts_with = "minutes")]
    total: bool,
    /// Show so many statements, at most 100.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    limit: u16,
    /// Show only this node's PostgreSQL.
    #[arg(long)]
    node: Option<NodeId>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum By {
    Time,
    Calls,
    Reads,
    Wal,
}

pub(super) async fn queries(global: &Global, args: QueriesArgs) -> Result<()> {
    let by = match args.by {
        By::Time => Order::Time,
        By::Calls => Order::Calls,
        By::Reads => Order::Reads,
        By::Wal => Order::Wal,
    };
    let minutes = if args.total { 0 } else { args.minutes };
    let query = QueriesQuery { by, minutes, limit: args.limit.into(), node: args.node };
    let answer = if global.url.is_none() || global.admin_token.is_some() {
        api_client::call_json::<QueryTexts>(global, query).await?
    } else {
        eprintln!("The statements' text needs --admin-token.");
        api_client::call_json::<Queries>(global, query).await?
    };
    let report = read::<Queries>(&answer)?;
    let text = text(&report, by);
    if global.json || !text.is_empty() {
        print_result(global, &text, answer);
    }
    let mut lines = report.remedies();
    lines.extend(report.problems.iter().map(|(node, problem)| format!("{node}: {problem}")));
    if lines.is_empty() {
        return Ok(());
    }
    let failure = if report.disabled.is_empty() { Failure::Unreachable } else { Failure::Refused };
    Err(failure(format!("statements are missing\n  {}", lines.join("\n  "))).into())
}

fn text(report: &QueriesReport, by: Order) -> String {
    let mut parts = Vec::new();
    let (cost, period) = (by.word(), report.period());
    if !report.statements.is_empty() {
        let rows =
            report.statements.iter().map(|it| (report.cells(it, by).into(), it.text.as_deref()));
        parts.push(format!("Statements by {cost}, {period}:"));
        parts.push(statement_table(&STATEMENT_COLUMNS, rows));
    } else if !period.is_empty() {
        parts
            .push(format!("No statements with any {cost} {period}. --total reaches further back."));
    }
    if !report.transactions.is_empty() {
        let rows = report.transactions.iter().map(|it| (it.cells().into(), it.text.as_deref()));
        parts.push(
            "The oldest open transactions. A running statement counts only when it ends:"
                .to_owned(),
        );
        parts.push(statement_table(&TRANSACTION_COLUMNS, rows));
    }
    parts.join("\n\n")
}
