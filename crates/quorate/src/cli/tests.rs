use std::collections::BTreeSet;

use clap::CommandFactory;

use super::{Cli, GROUPS};

#[test]
fn each_visible_command_is_in_one_group() {
    let cli = Cli::command();
    let visible = cli.get_subcommands().filter(|command| !command.is_hide_set());
    let mut commands: Vec<&str> = visible.map(clap::Command::get_name).collect();
    let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands, "correct GROUPS in cli/mod.rs");
}

#[test]
fn the_help_fits_100_columns() {
    // The values of environment variables may have any length.
    let mut cli = Cli::command().mut_args(|arg| arg.hide_env(true));
    for line in cli.render_help().to_string().lines() {
        assert!(line.chars().count() <= 100, "shorten the first sentence: {line}");
    }
}

/// Adds a line for a command and each of its parts, in the form of `release-0.2.0.txt`.
fn add_lines(command: &clap::Command, path: &str, lines: &mut BTreeSet<String>) {
    lines.insert(path.to_owned());
    let positionals = command.get_positionals().zip(1..).map(|(arg, at)| (arg, format!("<{at}>")));
    let flags = command.get_arguments().flat_map(|arg| {
        let names = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        names.map(move |name| (arg, format!("--{name}")))
    });
    for (arg, name) in positionals.chain(flags) {
        lines.insert(format!("{path} {name}"));
        lines
            .extend(arg.get_env().map(|variable| format!("{path} {name} ${}", variable.display())));
        for value in arg.get_possible_values() {
            lines
                .extend(value.get_name_and_aliases().map(|value| format!("{path} {name}={value}")));
        }
    }
    for inner in command.get_subcommands() {
        for name in [inner.get_name()].into_iter().chain(inner.get_all_aliases()) {
            add_lines(inner, &format!("{path} {name}"), lines);
        }
    }
}

#[test]
fn every_released_command_and_flag_still_exists() {
    let mut today = BTreeSet::new();
    add_lines(&Cli::command(), "quorate", &mut today);
    let released = [
        include_str!("release-0.2.0.txt"),
        include_str!("release-0.3.0.txt"),
        include_str!("release-0.4.0.txt"),
        include_str!("release-0.5.0.txt"),
        include_str!("release-0.6.0.txt"),
    ];
    let released = released.into_iter().flat_map(str::lines).filter(|line| !line.starts_with('#'));
    let gone: Vec<&str> = released.filter(|line| !today.contains(*line)).collect();
    assert!(gone.is_empty(), "scripts for earlier releases rely on these:\n{}", gone.join("\n"));
}
