//! Takes over the node's PostgreSQL, and releases it.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use quorate_agent::Node;
use quorate_api::cluster::Released;
use quorate_postgres::{Claim, Install, ServerOptions, User};

use crate::config::{Config, passable_dir, with_hint};

/// Paths and user of the node's PostgreSQL. Changes nothing: the node may be running.
pub fn server_options(config: &Config) -> Result<ServerOptions> {
    let file = &config.file.postgres;
    let hint = |e: quorate_postgres::Error| with_hint(&e, e.hint());
    let home = config.postgres_dir();
    let install = Install::for_data(file.bin.as_deref(), &home.join("data")).map_err(hint)?;
    let run_as = User::for_server(file.user.as_deref()).map_err(hint)?;
    if released_mark(&home).exists() {
        bail!(
            "`quorate standalone` released the data directory {}, and Quorate no longer manages \
             that directory. Choose another --dir to use this host again",
            home.display()
        );
    }
    let sockets = file.socket_dir.as_ref().unwrap_or(&home);
    let options = ServerOptions {
        install,
        data_dir: home.join("data"),
        run_dir: sockets.join("run"),
        relay_dir: sockets.join("relay"),
        log_file: home.join("postgresql.log"),
        wal_dir: file.wal_dir.clone(),
        run_as,
    };
    options.check().map_err(hint)?;
    Ok(options)
}

/// Takes over the node's PostgreSQL: creates its directories, and ends a server that an earlier
/// process left running.
pub(crate) fn claim(config: &Config) -> Result<(ServerOptions, Claim)> {
    let options = server_options(config)?;
    let home = config.postgres_dir();
    std::fs::create_dir_all(&home)?;
    if let Some(dir) = &config.file.postgres.socket_dir {
        passable_dir(dir)?;
    }
    let claim = Claim::take(&options).map_err(|e| with_hint(&e, e.hint()))?;
    if let Some(user) = &options.run_as {
        std::os::unix::fs::chown(&home, Some(user.uid), Some(user.gid))?;
    }
    std::fs::set_permissions(&home, std::fs::Permissions::from_mode(0o700))?;
    quorate_postgres::place_wal(&options).map_err(|e| with_hint(&e, e.hint()))?;
    Ok((options, claim))
}

/// File whose existence means that `quorate standalone` released the database.
fn released_mark(home: &Path) -> PathBuf {
    home.join("released")
}

/// Stops the local server and gives it ordinary settings, so that PostgreSQL's own tools can start
/// it.
pub(crate) async fn release(node: &Node) -> Result<Released> {
    let database = node.parts.database.as_ref().context("no database")?;
    database.retire().await;
    quorate_postgres::release(&database.options)?;
    if let Some(home) = database.options.data_dir.parent() {
        quorate_agent::durable_file::replace(&released_mark(home), b"")?;
    }
    let dir = database.options.data_dir.display().to_string();
    let text = format!(
        "this node left the cluster. {dir} holds an ordinary PostgreSQL server now: stop Quorate \
         here, then start the server with `pg_ctl -D {dir} start`. The file \
         {dir}/postgresql.conf sets the listening address."
    );
    Ok(Released { text, data_dir: dir })
}
