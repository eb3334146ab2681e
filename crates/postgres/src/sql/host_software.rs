//! What a host offers to any database, so that equal hosts need no check of each one.

use quorate_core::platform;
use tokio::process::Command;
use tokio::time::timeout;

use super::access::{DATABASE, TEMPLATE};
use super::connection::Pool;
use super::host_needs::{LOCK_WAIT, STEP_WAIT, step};
use super::{Admin, literal};

/// The version of ICU, which is empty without it, and that of PostgreSQL.
const VERSIONS: &str = "
SELECT concat((SELECT pg_collation_actual_version(min(oid)) FROM pg_collation
               WHERE collprovider = 'i')), version()";

/// Only a tailored collation's version includes that of ICU's locale data.
const TAILORED_VERSION: &str = "
SELECT pg_collation_actual_version(min(oid)) FROM pg_collation WHERE collname = 'zh-x-icu'";

/// The variables that add places for locales and libraries.
const SEARCH_PATHS: [&str; 2] = ["LOCPATH", "LD_LIBRARY_PATH"];

const LIBRARY_FILES: &str = "
SELECT string_agg(file, ' ' ORDER BY file COLLATE \"C\")
FROM pg_config,
    string_to_table(concat_ws(':', '$libdir', current_setting('dynamic_library_path'), :paths), ':') directory,
    pg_ls_dir(replace(directory, '$libdir', setting), true, false) file
WHERE name = 'PKGLIBDIR' AND directory <> ''";

/// The software of a host that a database may depend on.
#[derive(Debug, Clone)]
pub struct HostSoftware {
    /// The versions of glibc and of ICU's collations.
    pub collation_libraries: String,
    /// A digest of those, and of the names of all locales and libraries.
    pub digest: Option<String>,
    /// The processor for which PostgreSQL was built.
    pub architecture: Option<String>,
}

impl Admin {
    /// Describes this host, without opening a user's database.
    pub async fn host_software(&self) -> Option<HostSoftware> {
        // PostgreSQL reports glibc's version only for a collation, and a catalog may have none.
        // This prints nothing with another C library, whose collations have no versions.
        let glibc = self.output_of("getconf", "GNU_LIBC_VERSION").await?;
        let sql = format!("{LOCK_WAIT}{VERSIONS}");
        for database in [DATABASE, TEMPLATE] {
            let pool = Pool::of_database(&self.options, &self.superuser, database).unlogged();
            if let Ok(row) = step(pool.row("find the version of ICU", &sql)).await {
                let collation_libraries = format!("{}, ICU {}", glibc.trim(), row.get(0)?);
                let digest = self.digest(&pool, &collation_libraries).await;
                let architecture = row.get(1).and_then(platform::architecture).map(str::to_owned);
                return Some(HostSoftware { collation_libraries, digest, architecture });
            }
        }
        None
    }

    async fn digest(&self, pool: &Pool, versions: &str) -> Option<String> {
        let locales = self.output_of("locale", "-a").await?;
        let paths =
            SEARCH_PATHS.map(|name| self.options.environment.get(name).map_or("", |it| &it.0));
        let known = literal(&format!("{versions} {locales} {paths:?}"));
        let files = LIBRARY_FILES.replace(":paths", &literal(&paths.join(":")));
        let all = format!("concat({known}, ({TAILORED_VERSION}), ({files}))");
        let sql = format!("SELECT left(encode(sha256(convert_to({all}, 'UTF8')), 'hex'), 16)");
        step(pool.row("list the host's libraries", &sql)).await.ok()?.get(0).map(str::to_owned)
    }

    /// Runs a program as PostgreSQL's user, with its variables.
    async fn output_of(&self, program: &str, argument: &str) -> Option<String> {
        let mut command = Command::new(program);
        crate::base::environment::set(command.as_std_mut(), program, &self.options.environment);
        crate::base::tool::become_user(command.as_std_mut(), self.options.run_as.as_ref());
        command.arg(argument).kill_on_drop(true);
        let output = timeout(STEP_WAIT, command.output()).await.ok()?.ok()?;
        Some(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
