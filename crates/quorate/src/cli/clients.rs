//! `quorate clients`: lists the clients of all gateways, and ends a role's sessions.

use anyhow::Result;
use clap::{Args, Subcommand};
use quorate_api::clients::{
    COLUMNS, ClientStatements, Clients, ClientsQuery, ClientsReport, Row, TerminateClients,
    TerminateRequest,
};
use quorate_core::human_readable::table;
use quorate_core::visible;
use quorate_server::web::client::read;

use super::Global;
use super::api_client::{self, Failure};
use super::operate::{confirm, print_result};

/// `quorate clients`.
#[derive(Debug, Clone, Args)]
pub struct ClientsArgs {
    #[command(subcommand)]
    command: Option<ClientsCommand>,
    /// Show only this database role's clients, and their blockers.
    #[arg(long)]
    role: Option<String>,
    /// Show statements. With --url, this needs --admin-token.
    #[arg(long)]
    statements: bool,
}

/// `quorate clients …`.
#[derive(Debug, Clone, Subcommand)]
enum ClientsCommand {
    /// End a database role's sessions on all nodes.
    ///
    /// Change a leaked password first, or its clients can log in again.
    ///
    /// The exit code is 4 if sessions may remain on a node.
    Terminate {
        /// The database role of their login.
        #[arg(long)]
        role: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

/// Runs one `clients` command.
pub(super) async fn clients(global: &Global, args: ClientsArgs) -> Result<()> {
    match args.command {
        None => list(global, ClientsQuery { role: args.role }, args.statements).await,
        Some(ClientsCommand::Terminate { role, yes }) => {
            let question = format!(
                "This disconnects all clients of role {role}, and rolls back their transactions."
            );
            confirm(&visible::line(&question), yes)?;
            let request = TerminateRequest { role };
            api_client::print::<TerminateClients>(global, request, |it| visible::line(&it.text))
                .await
        }
    }
}

async fn list(global: &Global, query: ClientsQuery, with_statements: bool) -> Result<()> {
    let answer = if with_statements {
        api_client::call_json::<ClientStatements>(global, query).await?
    } else {
        api_client::call_json::<Clients>(global, query).await?
    };
    let report = read::<Clients>(&answer)?;
    print_result(global, &text(&report), answer);
    if report.problems.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> =
        report.problems.iter().map(|(node, problem)| format!("  {node}: {problem}")).collect();
    Err(Failure::Unreachable(format!("the list is incomplete\n{}", lines.join("\n"))).into())
}

/// The table, with each statement below its row.
fn text(report: &ClientsReport) -> String {
    let rows: Vec<Row<'_>> = report.rows().collect();
    if rows.is_empty() {
        return report.summary();
    }
    let headings = COLUMNS.into_iter().chain(["Locks"]).map(str::to_uppercase).collect();
    let all: Vec<Vec<String>> = [headings].into_iter().chain(rows.iter().map(cells)).collect();
    let statements = [None].into_iter().chain(rows.iter().map(|row| row.statement));
    let mut lines = Vec::new();
    for (line, statement) in table(&all).lines().zip(statements) {
        lines.push(line.to_owned());
        if let Some(statement) = statement {
            let words: Vec<&str> = statement.split_ascii_whitespace().collect();
            lines.push(format!("    {}", visible::line(&words.join(" "))));
        }
    }
    format!("{}\n\n{}", lines.join("\n"), report.summary())
}

fn cells(row: &Row<'_>) -> Vec<String> {
    let or_dash = |cell: &String| if cell.is_empty() { "-".to_owned() } else { cell.clone() };
    let locks: Vec<&str> = row.waits_for.iter().chain(&row.blocks).map(String::as_str).collect();
    row.cells.iter().map(or_dash).chain([locks.join("; ")]).collect()
}
