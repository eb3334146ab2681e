//! The first screen of `quorate --help`. Clap itself can list commands only under one heading.

use std::fmt::Write as _;

use clap::builder::Styles;
use clap::{Command, Subcommand};

pub(super) const FOOTER: &str = "\
`quorate help COMMAND` explains a command. Commands use each node's HTTP API, which its web port
describes at /api/openapi.json.

Exit codes: 0 done, 1 failed, 2 wrong usage, 3 refused, 4 no node reached or not done in time";

/// A help template that lists the commands of `C` in groups, each with its first sentence.
pub(super) fn template<C: Subcommand>(groups: &[(&str, &[&str])]) -> String {
    let all = C::augment_subcommands(Command::new("all"));
    let width = all.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let styles = Styles::default();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut out = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in groups {
        let _ = writeln!(out, "\n{header}{title}:{header:#}");
        for command in names.iter().filter_map(|name| all.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let (name, first) = (command.get_name(), about.split(". ").next().unwrap_or_default());
            let _ = writeln!(out, "  {literal}{name:width$}{literal:#}  {first}");
        }
    }
    format!("{out}\n{header}Options:{header:#}\n{{options}}\n\n{FOOTER}")
}
