//! The process of a server beside the node's own, which no client reaches: for an upgrade or a rehearsal.

use std::path::Path;
use std::sync::Arc;

use quorate_core::human_readable::bytes;
use quorate_postgres::{Admin, Install, Mode, ServerOptions, Settings, Status};
use quorate_sql::{Error, Server};

use crate::database::Database;
use crate::shared::limits::START_WAIT;
use crate::shared::progress::{Progress, failed};

/// A spare. Dropping it stops its server at once.
pub struct Spare {
    /// Its directories and programs.
    pub options: Arc<ServerOptions>,
    /// Starts and stops it.
    pub process: quorate_postgres::Server,
    /// Runs Quorate's fixed statements there.
    pub admin: Admin,
    /// Opens sessions there.
    pub server: Server,
}

impl Spare {
    /// The node's spare with these programs.
    pub async fn new(database: &Database, install: Install) -> Result<Self, Error> {
        let options = quorate_postgres::spare::server(&database.options, install);
        Self::at(database, options.map_err(failed)?).await
    }

    /// A server in any directory, with the superuser of the node's own.
    pub async fn at(database: &Database, options: ServerOptions) -> Result<Self, Error> {
        let name = format!("PostgreSQL {}", options.install.major());
        let options = Arc::new(options);
        let admin = database.admin.beside(Arc::clone(&options)).await;
        let server = Server::local(name, admin.superuser_login("postgres"));
        Ok(Self {
            process: quorate_postgres::Server::new(Arc::clone(&options)).map_err(failed)?,
            options,
            admin,
            server,
        })
    }

    /// Its system identifier, if it has data.
    pub async fn system_id(&self) -> Option<u64> {
        quorate_postgres::read_control_data(&self.options)
            .await
            .ok()
            .map(|control| control.system_id)
    }

    /// Replaces its data by a copy of the server behind a socket directory.
    pub async fn copy(&self, from: &Path, progress: &Progress) -> Result<(), Error> {
        self.process.stop(Mode::Immediate).await;
        let on_progress = |done, total| {
            progress.step(format!(
                "copying the data directory: {} of {}",
                bytes(done),
                bytes(total)
            ))
        };
        let copied = quorate_postgres::clone_from(
            &self.options,
            &Settings::default(),
            from,
            None,
            on_progress,
        )
        .await;
        copied.map(drop).map_err(failed)
    }

    /// Single-user mode has given Quorate's table OIDs below 16384, which the new version may use for
    /// its own catalogs. The upgraded directory gets a new table.
    pub async fn prepare_for_pg_upgrade(&self) -> Result<(), Error> {
        self.server.open().await?.batch("DROP TABLE IF EXISTS quorate.term").await
    }

    /// Starts it unless it runs: as a standby under a name, or else as a primary.
    pub async fn start(
        &self,
        database: &Database,
        upstream: Option<(&Path, &str)>,
    ) -> Result<(), Error> {
        let started = async {
            if matches!(*self.process.status().borrow(), Status::NotRunning { .. }) {
                let control = quorate_postgres::read_control_data(&self.options).await?;
                quorate_postgres::kill_leftovers(&self.options)?;
                quorate_postgres::write_settings(
                    &self.options,
                    &database.config.spare_settings(Some(&control)),
                )?;
                self.process.start_spare(upstream).await?;
            }
            self.admin.wait_ready(&self.process.status(), START_WAIT).await
        };
        started.await.map_err(|error| {
            Error::Refused(format!("{} does not start: {}", self.server.name, failed(error)))
        })
    }
}
