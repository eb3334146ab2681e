//! The process of a server beside the node's own, which no client reaches: for an upgrade or a rehearsal.

use std::path::Path;
use std::sync::Arc;

use quorate_core::human_readable::bytes;
use quorate_core::slots::DiskSpec;
use quorate_postgres::transfer::{Transfers, free_for_copy, may_compress};
use quorate_postgres::{Admin, Install, Mode, ServerOptions, Settings, Status};
use quorate_sql::{Error, Server};
use tokio::sync::watch;

use crate::database::Database;
use crate::shared::limits::{SPARE_COPY_RETRY, START_WAIT};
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

    /// Replaces its data by a copy of the server behind a socket directory. If that does not fit, the
    /// old data goes, so that the next attempt has its space.
    pub async fn copy(&self, from: &Path, progress: &Progress) -> Result<(), Error> {
        self.process.stop(Mode::Immediate).await;
        let held = Transfers::new(Arc::clone(&self.options)).hold().await;
        held.discard_copy().await.map_err(failed)?;
        let room = self.room_for_copy(from).await.map_err(failed)?;
        let (sizes, mut size) = watch::channel(0);
        let on_progress = |done, total| {
            sizes.send_replace(total);
            progress.step(format!(
                "copying the data directory: {} of {}",
                bytes(done),
                bytes(total)
            ));
        };
        let settings = Settings::default();
        let copy = quorate_postgres::clone_from(&self.options, &settings, from, None, on_progress);
        let too_large = async { size.wait_for(|total| *total > room).await.map(|total| *total) };
        let needed = tokio::select! {
            copied = Box::pin(copy) => return copied.map(drop).map_err(failed),
            Ok(needed) = too_large => needed,
        };
        quorate_postgres::spare::discard(&self.options).await.map_err(failed)?;
        let problem = format!(
            "a copy for {} needs {}, but the disk of {} has room for {}: add space",
            self.server.name,
            bytes(needed),
            self.options.data_dir.display(),
            bytes(room)
        );
        progress.problem(Some(problem.clone()));
        tokio::time::sleep(SPARE_COPY_RETRY).await;
        Err(Error::Refused(problem))
    }

    /// The greatest copy that leaves the node's own server its writes. Unlimited if the size of a
    /// copy does not show what it takes of this disk.
    async fn room_for_copy(&self, from: &Path) -> Result<u64, quorate_postgres::Error> {
        if may_compress(&self.options.data_dir) || quorate_postgres::has_tablespaces(from).await? {
            return Ok(u64::MAX);
        }
        let disk = free_for_copy(&self.options)?;
        Ok(disk.free.saturating_sub(DiskSpec::default().limits(disk.total).resume))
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
                    &database.config.spare_settings(Some((&control, self.options.install.major()))),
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
