//! Generates `docs/reference/commands.md` from the definition of the command line.

use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory};

use super::help::FOOTER;
use super::{Cli, GROUPS};

const HEADER: &str = "# Commands

<!-- Generated from crates/quorate/src/cli: UPDATE_EXPECT=1 cargo test -p quorate reference -->";

#[test]
fn the_manual_lists_todays_commands() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/commands.md");
    expect_test::expect_file![file].assert_eq(&page());
}

fn page() -> String {
    let mut cli = Cli::command().disable_help_subcommand(true);
    cli.build();
    let mut page = format!("{HEADER}\n\n{FOOTER}.\n\n| to | use |\n|---|---|\n");
    for (title, names) in GROUPS {
        let links = names.iter().map(|name| format!("[`{name}`](#quorate-{name})"));
        let _ = writeln!(page, "| {title} | {} |", Vec::from_iter(links).join(", "));
    }
    page += "\n## Options of every command\n";
    page += &table(cli.get_arguments().filter(|arg| arg.is_global_set()));
    for name in GROUPS.iter().flat_map(|(_, names)| *names) {
        page += &section(cli.find_subcommand(name).unwrap(), &cli, "##");
    }
    page
}

/// A command and its subcommands, without the options that it inherits.
fn section(command: &Command, parent: &Command, level: &str) -> String {
    let name = command.get_bin_name().unwrap();
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let usage = command.clone().render_usage().to_string().replace("Usage:", "");
    let usage = Vec::from_iter(usage.lines().map(str::trim)).join("\n");
    let mut text = format!("\n{level} {name}\n\n{}\n\n```text\n{usage}\n```\n", prose(&about));
    let is_inherited =
        |arg: &Arg| arg.is_global_set() && parent.get_arguments().any(|it| it == arg);
    text += &table(command.get_arguments().filter(|arg| !is_inherited(arg)));
    if let Some(more) = command.get_after_long_help().or(command.get_after_help()) {
        let _ = writeln!(text, "\n```text\n{more}\n```");
    }
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        text += &section(inner, command, "###");
    }
    text
}

fn table<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let visible = args.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help");
    let rows: String = visible.map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | meaning |\n|---|---|\n{rows}") }
}

fn row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut parts = Vec::from_iter(help.map(|help| prose(&help.to_string())));
    if arg.get_action().takes_values() {
        let mut values = arg.get_possible_values();
        values.retain(|value| !value.is_hide_set());
        if !values.is_empty() {
            let names = values.iter().map(|value| format!("`{}`", value.get_name()));
            parts.push(format!("One of {}.", Vec::from_iter(names).join(", ")));
        }
        parts.extend(values.iter().filter_map(|value| {
            Some(format!("`{}`: {}", value.get_name(), prose(&value.get_help()?.to_string())))
        }));
        let defaults = arg.get_default_values().iter().map(|value| value.to_string_lossy());
        let default = Vec::from_iter(defaults).join(",");
        if !default.is_empty() && !arg.is_hide_default_value_set() {
            parts.push(format!("Default: `{default}`."));
        }
    }
    parts.extend(arg.get_short().map(|letter| format!("Short: `-{letter}`.")));
    parts.extend(arg.get_env().map(|name| format!("Variable: `{}`.", name.display())));
    format!("| `{}` | {} |\n", cell(&arg.to_string()), cell(&parts.join(" ")))
}

/// Text in one line. Help texts indent a value by two spaces, and put two more before its meaning.
fn cell(text: &str) -> String {
    let lines = text.lines().map(|line| {
        match line.strip_prefix("  ").map(|line| line.split_once("  ").unwrap_or((line, ""))) {
            None | Some(("", _)) => line.trim().to_owned(),
            Some((value, meaning)) => format!("<br>`{value}` {}", meaning.trim()),
        }
    });
    Vec::from_iter(lines).join(" ").replace('|', "\\|")
}

/// A help text as Markdown, with the full stop that clap has removed.
fn prose(help: &str) -> String {
    let parts = help.trim_end_matches('.').split('`').enumerate().map(|(index, part)| {
        let is_code = index % 2 == 1;
        if is_code { part.to_owned() } else { part.replace('<', "\\<").replace('*', "\\*") }
    });
    Vec::from_iter(parts).join("`") + "."
}
