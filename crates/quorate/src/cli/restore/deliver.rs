//! `quorate restore --table`, `--schema` and `--database`: brings a part of the past into the live cluster.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use quorate_core::visible;
use quorate_sql::Server;
use quorate_undo::{Delivered, Delivery, Name, Wanted};

use super::RestoreArgs;
use super::live::Live;
use super::partial::{self, Scratch};
use super::source::Source;
use crate::cli::Global;
use crate::cli::api_client::Failure;
use crate::cli::backup::show;

/// The part of the data to restore.
#[derive(Debug, Clone, clap::Args)]
pub struct PartArgs {
    /// Restore only this table, with its partitions. Write its name as in SQL, such as orders or
    /// shop.orders.
    #[arg(long, value_name = "NAME")]
    table: Option<Name>,
    /// Restore only this schema.
    #[arg(long, value_name = "NAME", conflicts_with = "table")]
    schema: Option<Name>,
    /// Restore only this database. With --table or --schema: their database, if several have that name.
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
    /// The name that the table, schema or database gets in the cluster. Without it, a dropped one returns
    /// under its own name. Nothing is ever overwritten.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// A directory for the temporary restored server. Default: beside the node's data directory.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
}

impl PartArgs {
    pub(super) fn wanted(&self) -> Result<Option<Wanted>> {
        let database = self.database.clone();
        Ok(match (&self.table, &self.schema) {
            (Some(table), _) => Some(Wanted::Table(database, table.clone())),
            (None, Some(Name { schema, name })) => {
                ensure!(
                    schema.is_none(),
                    "--schema takes one name: name its database with --database"
                );
                Some(Wanted::Schema(database, name.clone()))
            }
            (None, None) => database.map(Wanted::Database),
        })
    }

    /// A database's name is taken as it is, like that of `--database`.
    fn new_name(&self, wanted: &Wanted) -> Result<Option<Name>> {
        let Some(text) = &self.new_name else { return Ok(None) };
        let quoted = format!("\"{}\"", text.replace('"', "\"\""));
        let text = if matches!(wanted, Wanted::Database(_)) { &quoted } else { text };
        let name: Name = text.parse().map_err(anyhow::Error::msg).context("--as")?;
        ensure!(name.schema.is_none() || self.table.is_some(), "--as takes one name for a schema");
        Ok(Some(name))
    }
}

pub(super) async fn deliver(global: &Global, args: &RestoreArgs, wanted: &Wanted) -> Result<()> {
    let new = args.part.new_name(wanted)?;
    let live = Live::find(global).await?;
    check_free(&live.gateway, wanted, new.as_ref()).await?;
    let mut source = Source::find(global, &args.archive, &args.recovery).await?;
    let (parent, bin) = (args.part.scratch.as_deref(), args.postgres_bin.as_deref());
    let scratch = Scratch::claim(&live.options, parent, &source.plan.backup, bin).await?;
    let work = async {
        let (shown, listed) =
            partial::restore(global, &mut source, &scratch.destination, wanted).await?;
        let delivery = Delivery {
            past: &partial::login(&shown.past.options).await,
            live: &live.gateway,
            bin: &shown.past.options.install.bin_dir(),
            progress: &|step| show(global, &visible::line(step)),
        };
        let delivered = Box::pin(delivery.deliver(wanted, &listed, new.as_ref())).await;
        show(global, "");
        partial::discard(&shown.past.options, &shown).await.ok();
        Ok((delivered.map_err(undelivered)?, shown))
    };
    let (delivered, shown) = scratch.during(work).await?;
    if global.json {
        let (mut result, restored) = (serde_json::to_value(&delivered)?, shown.json());
        for field in ["backup", "replayed", "last_commit", "target", "notes", "archive"] {
            result[field] = restored[field].clone();
        }
        println!("{result}");
    } else {
        println!("{}", visible::lines(&words(&delivered)));
    }
    Ok(())
}

/// Refuses a name that is taken, where that is certain before the restore. The delivery checks it again.
async fn check_free(gateway: &Server, wanted: &Wanted, new: Option<&Name>) -> Result<()> {
    let (sql, old, database) = match wanted {
        Wanted::Database(name) => {
            ("SELECT FROM pg_database WHERE datname = $1", name.clone(), "postgres")
        }
        Wanted::Schema(Some(database), name) => {
            ("SELECT FROM pg_namespace WHERE nspname = $1", name.clone(), &**database)
        }
        Wanted::Table(Some(database), name) if new.unwrap_or(name).schema.is_some() => {
            ("SELECT WHERE to_regclass($1) IS NOT NULL", name.to_string(), &**database)
        }
        // Shows that the cluster has a writer.
        Wanted::Table(..) | Wanted::Schema(..) | Wanted::Files(_) => {
            return Ok(gateway.open().await.map(drop)?);
        }
    };
    let is_table = matches!(wanted, Wanted::Table(..));
    let name = new.map_or(old, |new| if is_table { new.to_string() } else { new.name.clone() });
    match gateway
        .database(database)
        .open()
        .await?
        .value(&format!("EXISTS ({sql})"), &[&name])
        .await?
    {
        true => {
            Err(Failure::Refused(format!("{name} exists: choose another name with --as")).into())
        }
        false => Ok(()),
    }
}

/// A refusal gets its exit code.
pub(in crate::cli) fn failed(error: quorate_undo::Error) -> anyhow::Error {
    match error {
        quorate_undo::Error::Refused(_) => Failure::Refused(error.to_string()).into(),
        quorate_undo::Error::Archive(error) => crate::cli::archive::failed(error),
        other => other.into(),
    }
}

fn undelivered(error: quorate_undo::Error) -> anyhow::Error {
    use quorate_sql::Error::{Connection, Sql};
    use tokio_postgres::error::SqlState;
    let taken =
        [SqlState::DUPLICATE_TABLE, SqlState::DUPLICATE_SCHEMA, SqlState::DUPLICATE_DATABASE];
    let advice = match &error {
        quorate_undo::Error::Sql(Connection { .. }) => {
            return anyhow::Error::from(error).context("look whether it has arrived");
        }
        quorate_undo::Error::Sql(Sql { code, .. }) if taken.contains(code) => {
            "Choose another name with --as"
        }
        _ => "--table with --as restores only the rows, and --into a server to look at",
    };
    Failure::Refused(format!("{error}. Nothing has changed. {advice}")).into()
}

fn words(Delivered { database, object, rows, not_returned, unlogged }: &Delivered) -> String {
    let mut text = match rows {
        Some(rows) => format!("restored {object} in database {database}: {rows} rows"),
        None => format!("restored {object}"),
    };
    let lists = [
        ("These depended on it, and have not returned:", not_returned),
        ("These tables are unlogged, and so are empty:", unlogged),
    ];
    for (title, all) in lists.into_iter().filter(|(_, all)| !all.is_empty()) {
        text += &format!("\n{title}\n  {}", all.join("\n  "));
    }
    text
}
