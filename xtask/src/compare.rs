//! `cargo xtask compare` and `calm-day`: provide the programs for the comparisons with PostgreSQL.

use anyhow::{Context, Result};

use crate::setup::{build, other_version, postgis, postgresql, run};

/// Runs `quorate-compare calm-day`.
pub fn calm_day(args: &[String]) -> Result<()> {
    compare(&[&["calm-day".to_owned()], args].concat())
}

/// Runs `quorate-compare`. Builds Quorate, unless `--bin` or `QUORATE_BIN` names a program.
pub fn compare(args: &[String]) -> Result<()> {
    postgresql()?;
    postgis()?;
    let mut passed = Vec::new();
    let mut rest = args.iter().map(String::as_str);
    while let Some(arg) = rest.next() {
        if arg == "--postgres" || arg.starts_with("--postgres=") {
            let major = arg.strip_prefix("--postgres=").or_else(|| rest.next());
            let major = major.and_then(|major| major.parse().ok());
            let major = major.context("--postgres needs a major version, such as 18")?;
            passed.push(format!("--postgres-bin={}", other_version(major)?));
        } else {
            passed.push(arg.to_owned());
        }
    }
    let needs_no_build = |arg: &String| arg.starts_with("--bin") || arg == "--help" || arg == "-h";
    if !args.iter().any(needs_no_build) && std::env::var_os("QUORATE_BIN").is_none() {
        passed.push(format!("--bin={}", build(false)?.display()));
    }
    let mut words = vec!["cargo", "run", "-p", "quorate-e2e", "--bin", "quorate-compare", "--"];
    words.extend(passed.iter().map(String::as_str));
    run(&words, &[])
}
