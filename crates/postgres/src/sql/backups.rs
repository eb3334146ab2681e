//! Marks in the WAL for restores, and the checks of a restored server.

use quorate_core::Lsn;
use quorate_core::backup::drill::Integrity;
use quorate_sql::SessionSettings;

use super::{Admin, is_true, literal, need, without_event_triggers};
use crate::base::limits::AMCHECK_LINES_MAX;
use crate::base::{Error, PORT, tool};

impl Admin {
    /// Writes a named restore point into this writer's WAL, and returns its position.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn restore_point(&self, name: &str) -> Result<Lsn, Error> {
        let sql = format!("SELECT pg_create_restore_point({})", literal(name));
        let row = self.superuser().await.row("create a restore point", &sql).await?;
        need(&row, 0, "a restore point's position")
    }

    /// Sets the password of a restored server's first superuser, and returns that role's name.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn set_superuser_password(&self, verifier: &str) -> Result<String, Error> {
        let sql = format!(
            "BEGIN READ WRITE; ALTER ROLE CURRENT_USER PASSWORD {}; SELECT current_user; COMMIT",
            literal(verifier)
        );
        need(&self.superuser().await.row("set the superuser's password", &sql).await?, 0, "a role")
    }

    /// Ends this writer's current WAL segment.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn end_segment(&self) -> Result<(), Error> {
        self.slow.row("end the WAL segment", "SELECT pg_switch_wal()").await.map(drop)
    }

    /// Checks all tables and B-tree indexes of a restored server with `pg_amcheck`. Installs the
    /// extension `amcheck` into its databases.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Io`].
    pub async fn amcheck(&self) -> Result<Integrity, Error> {
        let sql = "SELECT current_user, EXISTS (SELECT FROM pg_available_extensions \
                   WHERE name = 'amcheck')";
        let row = self.superuser().await.row("look for the extension amcheck", sql).await?;
        if !is_true(&row, 1) || !self.options.install.tool("pg_amcheck").exists() {
            return Ok(Integrity::NotInstalled);
        }
        let mut command = tool::command(&self.options, "pg_amcheck");
        command.args(["--all", "--install-missing", "--no-password", "--host"]);
        command.arg(&self.options.run_dir).arg(format!("--port={PORT}"));
        command.arg(format!("--username={}", row.get(0).unwrap_or_default()));
        // Limits of roles and databases are meant for applications.
        let unlimited = SessionSettings::of_version(self.options.install.major()).switches();
        let unlimited = format!("{unlimited} {}", without_event_triggers(&self.options));
        command.env("PGOPTIONS", unlimited).current_dir(&self.options.data_dir);
        // Warnings about collations come first, and would take the place of the damaged index.
        let asides = [
            "query was",
            "WARNING:",
            "NOTICE:",
            "HINT:",
            "DETAIL:  The database was",
            "DETAIL:  The collation",
        ];
        let mut lines = Vec::new();
        let outcome = tool::run(command, None, |line| {
            if lines.len() < AMCHECK_LINES_MAX
                && !asides.iter().any(|aside| line.starts_with(aside))
            {
                lines.push(line.trim().to_owned());
            }
        })
        .await?;
        Ok(match outcome.status.success() {
            true => Integrity::Intact,
            false => Integrity::Corrupt(lines.join(" ")),
        })
    }
}
