//! Checks a host that has no data yet against a cluster's needs, in an empty database of its own.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use quorate_core::fitness::{Collation, Defect};
use quorate_core::platform::{self, Platform, SAMPLES};

use crate::base::{Error, ServerOptions, environment, tool};
use crate::sql::{literal, missing_libraries};

/// The defects that the programs of `options` would have with these collations and libraries.
/// `library_path` is the cluster's `dynamic_library_path`.
///
/// # Errors
/// [`Error::Io`], [`Error::Tool`].
pub async fn try_host(
    options: &ServerOptions,
    collations: &BTreeSet<Collation>,
    (libraries, library_path): (&BTreeSet<String>, &str),
) -> Result<Vec<Defect>, Error> {
    let scratch = tempfile::tempdir().map_err(Error::io("write to", &std::env::temp_dir()))?;
    let dir = scratch.path();
    if let Some(user) = &options.run_as {
        let given = std::os::unix::fs::chown(dir, Some(user.uid), Some(user.gid));
        given.map_err(Error::io("make", dir))?;
    }
    let mut initdb = tool::command(options, "initdb");
    initdb.args(["--no-sync", "--locale=C", "-E", "UTF8", "-D"]).arg(dir).current_dir(dir);
    tool::run(initdb, None, |_| {}).await?.success("initdb")?;
    let mut defects = Vec::new();
    for needed in collations {
        defects.extend(try_collation(options, dir, needed).await?);
    }
    let path = literal(library_path);
    let sql = format!("SET dynamic_library_path = {path}; {}", missing_libraries(libraries));
    let missing = ask(options, dir, &sql).await?;
    let failed = |output| Error::Tool { tool: "postgres", status: "an error".to_owned(), output };
    defects.extend(missing.map_err(failed)?.into_iter().map(|name| Defect::Library { name }));
    Ok(defects)
}

/// The defects that this host would have with data from another [`Platform`]. Every cluster has one,
/// so this creates no database: it takes Quorate's own architecture, and the order of `sort`.
///
/// # Errors
/// [`Error::Io`], [`Error::Tool`].
pub async fn try_platform(
    options: &ServerOptions,
    source: &[Collation],
) -> Result<Vec<Defect>, Error> {
    let mut defects = Vec::new();
    for needed in source {
        let actual = match Platform::of(needed) {
            Some(Platform::Architecture) => std::env::consts::ARCH.to_owned(),
            Some(Platform::CUtf8Order) => c_utf8_order(options).await?,
            None => continue,
        };
        if needed.version.as_ref().is_some_and(|it| *it != actual) {
            defects.push(Defect::Collation { needed: needed.clone(), actual: Some(actual) });
        }
    }
    Ok(defects)
}

async fn c_utf8_order(options: &ServerOptions) -> Result<String, Error> {
    let mut sort = Command::new("sort");
    environment::set(&mut sort, "sort", &options.environment);
    tool::become_user(&mut sort, options.run_as.as_ref());
    sort.env("LC_ALL", "C.UTF-8").current_dir("/");
    let lines = SAMPLES.iter().flat_map(|sample| [*sample, '\n']).collect();
    let mut sorted = String::new();
    tool::run(sort, Some(lines), |line| sorted.push_str(line)).await?.success("sort")?;
    Ok(platform::order(&sorted))
}

async fn try_collation(
    options: &ServerOptions,
    dir: &Path,
    needed: &Collation,
) -> Result<Option<Defect>, Error> {
    let sql = format!(
        "BEGIN; CREATE COLLATION tried (provider = {}, locale = {}); \
         SELECT collversion AS answer FROM pg_collation WHERE collname = 'tried'; ROLLBACK",
        literal(&needed.provider),
        literal(&needed.locale)
    );
    Ok(match ask(options, dir, &sql).await?.map(|mut rows| rows.pop()) {
        Ok(actual) if actual == needed.version || needed.version.is_none() => None,
        Ok(actual) => Some(Defect::Collation { needed: needed.clone(), actual }),
        // The locale exists, for databases of another encoding.
        Err(error) if error.starts_with("encoding ") => None,
        Err(error) => Some(Defect::Locale { subject: format!("locale {}", needed.locale), error }),
    })
}

/// The values in the column `answer` that are not null, or PostgreSQL's error.
async fn ask(
    options: &ServerOptions,
    dir: &Path,
    sql: &str,
) -> Result<Result<Vec<String>, String>, Error> {
    let mut command = tool::command(options, "postgres");
    command.args(["--single", "-F", "-D"]).arg(dir).arg("postgres").current_dir(dir);
    let (mut values, mut error) = (Vec::new(), None);
    let read = |line: &str| {
        let value = line.split_once("1: answer = \"").and_then(|(_, it)| it.rsplit_once("\"\t"));
        values.extend(value.map(|(value, _)| value.to_owned()));
        if let Some((_, message)) = line.split_once("ERROR:  ") {
            error = Some(message.to_owned());
        }
    };
    // A line break would end the statement, even within a name that a user chose.
    let line = format!("{}\n", sql.replace('\n', " "));
    tool::run(command, Some(line), read).await?.success("postgres")?;
    Ok(error.map_or(Ok(values), Err))
}
