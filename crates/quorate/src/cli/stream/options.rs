//! The options that several commands of `quorate stream` share.

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_api::streams::StreamTable;
use quorate_core::Secret;

/// Tables, with their rows and columns.
#[derive(Debug, Args)]
pub struct TableArgs {
    /// The tables, as TABLE or SCHEMA.TABLE, with commas in between.
    #[arg(long, required = true, value_delimiter = ',')]
    tables: Vec<String>,
    /// Send only some rows of a table: "orders: region = 'eu'". You can repeat this option.
    #[arg(long = "where", value_name = "TABLE: CONDITION")]
    filters: Vec<String>,
    /// Send only some columns of a table: "users: id, name". You can repeat this option.
    #[arg(long, value_name = "TABLE: COLUMNS")]
    columns: Vec<String>,
}

impl TableArgs {
    pub(super) fn chosen(&self) -> Result<Vec<StreamTable>> {
        let new = |name: &String| StreamTable {
            name: name.trim().to_owned(),
            columns: Vec::new(),
            filter: None,
        };
        let mut tables: Vec<_> = self.tables.iter().map(new).collect();
        for option in &self.filters {
            let (table, condition) = of_table(&mut tables, "--where", option)?;
            ensure!(
                table.filter.replace(condition).is_none(),
                "--where names table {} twice: combine the conditions",
                table.name
            );
        }
        for option in &self.columns {
            let (table, columns) = of_table(&mut tables, "--columns", option)?;
            table
                .columns
                .extend(columns.split(',').map(|it| it.trim().trim_matches('"').to_owned()));
        }
        Ok(tables)
    }
}

/// The headers that `--header` names, with the lines of each `@FILE`.
pub(super) fn headers(options: &[String]) -> Result<Vec<Secret>> {
    let mut all = Vec::new();
    for option in options {
        let Some(path) = option.strip_prefix('@') else {
            all.push(Secret(option.clone()));
            continue;
        };
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
        ensure!(!text.trim().is_empty(), "{path} is empty: write `Name: value` into it");
        all.extend(text.lines().filter(|it| !it.trim().is_empty()).map(|it| Secret(it.to_owned())));
    }
    Ok(all)
}

/// Splits an option of the form `TABLE: VALUE`.
fn of_table<'a>(
    tables: &'a mut [StreamTable],
    option: &str,
    text: &str,
) -> Result<(&'a mut StreamTable, String)> {
    let (name, value) = text
        .split_once(':')
        .with_context(|| format!("begin {option} with its table: \"TABLE: …\""))?;
    let short = |name: &str| name.trim().trim_start_matches("public.").to_owned();
    let table = tables.iter_mut().find(|it| short(&it.name) == short(name));
    Ok((
        table.with_context(|| format!("{option} names {name}, which is not in --tables"))?,
        value.trim().to_owned(),
    ))
}
