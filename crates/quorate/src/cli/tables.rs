//! `quorate tables`: quorum tables, which applications use with DynamoDB's clients.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Subcommand;
use quorate_api::tables::{
    CreateTablesKey, NewTablesKey, RevokeTablesKey, SetTablesDefault, Status, Tables,
    TablesDefault, TablesKey, TablesKeyRequest, TablesOff, TablesOn,
};
use quorate_core::because::list;
use quorate_core::human_readable::bytes;
use quorate_core::tables::{DefaultKind, Step};
use serde_json::json;

use super::operate::print_result;
use super::{Global, api_client};

pub(super) mod restore;

/// Longest time that `on` waits for all nodes to listen.
const START_WAIT: Duration = Duration::from_secs(10);
/// Pause between polls of the status.
const POLL: Duration = Duration::from_millis(100);

/// The commands of `quorate tables`.
#[derive(Debug, Subcommand)]
pub enum TablesCommand {
    /// Let every node listen for DynamoDB's protocol, by default on port 8000.
    On,
    /// Close the port for DynamoDB's protocol on every node. The tables and their items stay.
    Off,
    /// Show the tables, each node's copies and hints, and the progress of repairs and moves.
    Status,
    /// Choose the kind of future tables that have no quorate: tag. Existing tables keep theirs.
    Default {
        /// Conditional tables work as in DynamoDB. Plain tables reject conditions and counters.
        #[arg(value_parser = ["conditional", "plain"])]
        kind: String,
    },
    /// Restore tables with their indexes from a backup. Overwrites no table.
    Restore(restore::RestoreArgs),
    /// Create or revoke the access keys of applications.
    Key {
        #[command(subcommand)]
        command: KeyCommand,
    },
}

/// The commands of `quorate tables key`.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create an access key, and print its secret once.
    Create {
        /// A name for the access key, such as the application's name.
        name: String,
        /// Limit the key to this table, or to a prefix such as 'shop-*'. Can be repeated.
        #[arg(long = "table", value_name = "NAME")]
        tables: Vec<String>,
        /// Limit the key to reading.
        #[arg(long)]
        read_only: bool,
    },
    /// Make an access key invalid.
    Revoke {
        /// The access key's name.
        name: String,
    },
}

/// `quorate tables`.
pub(crate) async fn tables(global: &Global, command: TablesCommand) -> Result<()> {
    match command {
        TablesCommand::On => {
            let status = switch_on(global).await?;
            print_result(global, &text(&status), json!(status));
            Ok(())
        }
        TablesCommand::Off => {
            let text = |_| "quorum tables are off; their items stay on the nodes".to_owned();
            api_client::print::<TablesOff>(global, (), text).await
        }
        TablesCommand::Status => api_client::print::<Tables>(global, (), |it| text(&it)).await,
        TablesCommand::Default { kind } => {
            let text = format!("new tables without a quorate: tag are {kind}");
            let kind = if kind == "plain" { DefaultKind::Plain } else { DefaultKind::Conditional };
            api_client::print::<SetTablesDefault>(global, TablesDefault { kind }, |_| text).await
        }
        TablesCommand::Restore(args) => restore::restore(global, args).await,
        TablesCommand::Key { command: KeyCommand::Create { name, tables, read_only } } => {
            api_client::print::<CreateTablesKey>(
                global,
                NewTablesKey { name, tables, read_only },
                exports,
            )
            .await
        }
        TablesCommand::Key { command: KeyCommand::Revoke { name } } => {
            let text = format!("revoked the access key {name}");
            api_client::print::<RevokeTablesKey>(global, TablesKeyRequest { name }, |_| text).await
        }
    }
}

pub(super) async fn fetch(global: &Global) -> Result<Status> {
    api_client::call::<Tables>(global, ()).await
}

/// Switches tables on. Waits up to [`START_WAIT`] until each node listens or reports why it cannot.
pub(super) async fn switch_on(global: &Global) -> Result<Status> {
    api_client::call::<TablesOn>(global, ()).await?;
    let deadline = Instant::now() + START_WAIT;
    loop {
        let status = fetch(global).await?;
        let mut reports = status.nodes.values().map(|node| node.report.as_ref());
        let have_tried =
            reports.all(|r| r.is_some_and(|r| r.address.is_some() || r.problem.is_some()));
        if status.serving && have_tried || Instant::now() > deadline {
            return Ok(status);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// A new key as an `export` line for the shell. Clients need some region, and Quorate accepts any.
pub(super) fn exports(TablesKey { id, secret, .. }: TablesKey) -> String {
    format!("export AWS_ACCESS_KEY_ID={id} AWS_SECRET_ACCESS_KEY={secret} AWS_DEFAULT_REGION=local")
}

fn text(status: &Status) -> String {
    if status.nodes.is_empty() {
        return "quorum tables are off: switch them on with `quorate tables on`".to_owned();
    }
    let keys = match status.keys.len() {
        0 => "none, create one with `quorate tables key create NAME`".to_owned(),
        _ => list(status.keys.keys()),
    };
    let state = if status.serving { "on" } else { "off" };
    let mut head = vec![format!("quorum tables are {state} · access keys: {keys}")];
    head.extend(
        status.scopes.iter().map(|(name, scope)| format!("the key {name} only {}", scope.words())),
    );
    head.push(format!("new tables without a quorate: tag are {}", status.default_kind.name()));
    let mut parts = vec![head.join("\n")];
    let row =
        |cells: &[&dyn ToString]| cells.iter().map(|cell| cell.to_string()).collect::<Vec<_>>();
    let mut rows =
        vec![row(&[&"TABLE", &"KIND", &"N", &"W", &"R", &"COPIES UP", &"ITEMS", &"SIZE"])];
    rows.extend(status.tables.iter().map(|(name, t)| {
        let [items, size] = [t.items.to_string(), bytes(t.bytes)].map(|figure| t.if_known(figure));
        row(&[name, &t.kind_words(), &t.n, &t.w, &t.r, &(t.n - t.down), &items, &size])
    }));
    parts.extend((rows.len() > 1).then(|| quorate_core::human_readable::table(&rows)));
    let mut rows = vec![row(&[&"INDEX", &"TABLE", &"KIND", &"KEYS", &"STATE"])];
    for (of, table) in &status.tables {
        rows.extend(
            table
                .indexes
                .iter()
                .map(|(name, index)| [row(&[name, of]), index.words().into()].concat()),
        );
    }
    parts.extend((rows.len() > 1).then(|| quorate_core::human_readable::table(&rows)));
    let mut rows = vec![row(&[&"NODE", &"ADDRESS", &"PARTITIONS", &"HINTS FOR IT", &"STATE"])];
    rows.extend(status.nodes.iter().map(|(name, node)| {
        let address =
            node.report.as_ref().and_then(|report| report.address.as_deref()).unwrap_or("-");
        row(&[name, &address, &node.partitions, &status.hints_for(*name), &status.activity(*name)])
    }));
    parts.push(quorate_core::human_readable::table(&rows));
    let awaited = || format!("copies are moving; the move waits for {}", list(&status.awaited));
    let moving = (status.step != Step::Stable).then(awaited);
    let restores = status.tables.iter().filter_map(|(name, table)| table.restore_words(name));
    let notes: Vec<_> = restores
        .chain(moving)
        .chain(status.problems.iter().map(|p| format!("PROBLEM: {p}")))
        .collect();
    parts.extend((!notes.is_empty()).then(|| notes.join("\n")));
    parts.iter().map(|part| part.trim_end()).collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_shows_progress_and_problems() {
        let text = text(&quorate_fixture::tables());
        for words in [
            "keep-all, sloppy",
            "backfilling, 40 %",
            "copying, 25 % of 4",
            "unreachable",
            "the move waits for n2",
            "PROBLEM: n3",
        ] {
            assert!(text.contains(words), "{words}\n{text}");
        }
    }
}
