//! Carries over the variables that Debian's file `environment` gave to the former server.

use std::path::Path;

use quorate_core::because::list;
use quorate_postgres::{ServerOptions, read_owned};

use super::report::{Kind, Report};
use crate::config::Config;
use crate::database::ENVIRONMENT_FILE;

/// The content for the node's own file, if the one beside `config_file` sets anything.
pub(super) fn carry(
    (config, options): (&Config, &ServerOptions),
    config_file: &Path,
    report: &mut Report,
) -> Option<Vec<u8>> {
    let (from, to) = (config_file.with_file_name("environment"), config.dir.join(ENVIRONMENT_FILE));
    if !from.is_file() || to.exists() {
        return None;
    }
    let text = crate::tls::pem::read(&from).map_err(|error| format!("{error:#}"));
    let parsed = text.and_then(|it| quorate_backup::parse_env_file(&String::from_utf8_lossy(&it)));
    if parsed.as_ref().is_ok_and(|variables| variables.is_empty()) {
        return None;
    }
    // Root must not hand to PostgreSQL what a link of PostgreSQL's user points to.
    let owned = read_owned(options, &from).map_err(|error| error.to_string());
    let (from, to) = (from.display(), to.display());
    match owned.and_then(|(content, _)| Ok((content, parsed?))) {
        Ok((content, variables)) => {
            let names = list(variables.keys());
            report.add(
                Kind::Differs,
                format!("{to} sets {names}, as {from} did. Give each node that file"),
            );
            Some(content)
        }
        Err(why) => {
            report.obstacle(format!(
                "cannot carry over {from}: {why}. Write its variables to {to}, with mode 600"
            ));
            None
        }
    }
}
