//! Writes the definitions of a database's objects as SQL, with PostgreSQL's own programs.

use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use super::Admin;
use crate::base::{Error, PORT, tool};

/// `pg_dump` leaves out the objects that belong to one cluster, and waits this long for a lock.
const DUMP: [&str; 8] = [
    "--schema-only",
    "--format=custom",
    "--encoding=UTF8",
    "--no-publications",
    "--no-subscriptions",
    "--no-security-labels",
    "--no-password",
    "--lock-wait-timeout=10000",
];

/// What a dump reads.
#[derive(Default)]
pub struct Dump<'a> {
    /// The database of the local server.
    pub database: &'a str,
    /// libpq's environment for another server and its database.
    pub elsewhere: Option<Vec<(&'static str, String)>>,
    /// The schemas to leave out.
    pub without: &'a [String],
    /// If any: only these relations, quoted for SQL, and without their owners and grants.
    pub only: &'a [String],
}

impl Admin {
    /// The SQL that creates the objects of a database. `is_wanted` gets each
    /// object as `pg_restore --list` describes it, such as `TABLE public orders shop`.
    ///
    /// # Errors
    /// [`Error::Tool`], [`Error::Io`].
    pub async fn dump_schemas(
        &self,
        Dump { database, elsewhere, without, only }: Dump<'_>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<String, Error> {
        let (options, run_dir) = (&self.options, &self.options.run_dir);
        let private = std::fs::Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix("dump").permissions(private).tempdir_in(run_dir);
        let dir = dir.map_err(Error::io("create a directory in", run_dir))?;
        let give = |path: &Path| {
            let owner = options.run_as.as_ref();
            chown(path, owner.map(|user| user.uid), owner.map(|user| user.gid))
                .map_err(Error::io("change the owner of", path))
        };
        give(dir.path())?;
        let [dump, list, script] = ["dump", "list", "script"].map(|name| dir.path().join(name));
        let read = |path: &Path| std::fs::read_to_string(path).map_err(Error::io("read", path));

        let mut command = tool::command(options, "pg_dump");
        match elsewhere {
            Some(environment) => command.envs(environment),
            None => {
                command.arg("--host").arg(run_dir).arg(format!("--port={PORT}"));
                command.env("PGUSER", self.superuser.name()).env("PGDATABASE", database)
            }
        };
        command.args(DUMP).args(only.iter().map(|name| format!("--table={name}")));
        // Quotes turn the pattern into a plain name.
        let quoted = |name: &String| format!("--exclude-schema=\"{}\"", name.replace('"', "\"\""));
        command.args(without.iter().map(quoted)).arg("--file").arg(&dump).current_dir(dir.path());
        tool::run(command, None, |_| {}).await?.success("pg_dump")?;

        let restore = |how: &[&str], to: &Path| {
            let mut command = tool::command(options, "pg_restore");
            command.args(how).arg("--file").arg(to).arg(&dump).current_dir(dir.path());
            async { tool::run(command, None, |_| {}).await?.success("pg_restore") }
        };
        restore(&["--list"], &list).await?;
        // An entry begins with three numbers.
        let keeps = |line: &&str| line.splitn(4, ' ').nth(3).is_some_and(&is_wanted);
        let kept = read(&list)?.lines().filter(keeps).collect::<Vec<_>>().join("\n");
        std::fs::write(&list, kept).map_err(Error::io("write", &list))?;
        let bare: &[&str] = if only.is_empty() { &[] } else { &["--no-owner", "--no-acl"] };
        restore(&[&["--use-list=list", "--no-tablespaces"], bare].concat(), &script).await?;
        read(&script)
    }
}
