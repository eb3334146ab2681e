//! The environment of PostgreSQL's programs. They inherit nothing else from Quorate, whose own
//! variables may hold the archive's credentials.

use std::collections::BTreeMap;
use std::process::Command;

use quorate_core::Secret;

/// The variables that an operator gives to PostgreSQL.
pub type Environment = BTreeMap<String, Secret>;

/// With these, the service lets backends give up its protection from the OOM killer ("Linux Memory
/// Overcommit" in PostgreSQL's manual).
const INHERITED: [&str; 2] = ["PG_OOM_ADJUST_FILE", "PG_OOM_ADJUST_VALUE"];

/// The postmaster and its own processes write translated messages in the character set of their
/// environment. With `C`, every other letter than ASCII's would become a question mark.
pub(crate) const LOCALE: &str = "C.UTF-8";

pub(crate) fn set(command: &mut Command, tool: &str, environment: &Environment) {
    command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").env("LANG", LOCALE);
    command.envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    // libpq's variables would redirect the connections that Quorate makes with other programs.
    let is_server = matches!(tool, "postgres" | "pg_ctl");
    let given = environment.iter().filter(|(name, _)| is_server || !name.starts_with("PG"));
    command.envs(given.map(|(name, value)| (name, &value.0)));
}
