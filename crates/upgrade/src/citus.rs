//! Carries the metadata of Citus through `pg_upgrade`, which leaves out the rows of `pg_catalog`.
//!
//! Both steps run on spares. The relay lets no spare reach another group.

use quorate_sql::{Error, Server, Session};

use crate::pairs::databases;

const IS_INSTALLED: &str = "EXISTS (SELECT FROM pg_extension WHERE extname = 'citus')";

/// Citus does not carry these.
const JOBS: &str = "
    SELECT format('Citus would forget its unfinished job %1$s: wait for it, or run SELECT citus_job_cancel(%1$s)', job_id)
    FROM pg_dist_background_job WHERE state IN ('scheduled', 'running', 'cancelling', 'failing')";

/// The obstacles in a database.
pub(crate) async fn obstacles(db: &Session, is_simple: bool) -> Result<Vec<String>, Error> {
    match db.value(IS_INSTALLED, &[]).await? {
        false => Ok(Vec::new()),
        true if is_simple => db.list(JOBS, &[]).await,
        true => Ok(vec!["no stream carries the metadata of Citus: use --simple".to_owned()]),
    }
}

/// Before `pg_upgrade`: moves the metadata into ordinary tables.
pub(crate) async fn save(old: &Server) -> Result<(), Error> {
    run(old, "SELECT citus_prepare_pg_upgrade()").await
}

/// Moves it back. Statistics come first, because `ANALYZE` of a distributed table needs the workers.
pub(crate) async fn restore(new: &Server) -> Result<(), Error> {
    run(new, "SELECT citus_finish_pg_upgrade()").await
}

async fn run(server: &Server, sql: &str) -> Result<(), Error> {
    for (name, _) in databases(&server.open().await?).await? {
        let db = server.database(&name).open().await?;
        if db.value(IS_INSTALLED, &[]).await? {
            db.batch(sql).await?;
        }
    }
    Ok(())
}
