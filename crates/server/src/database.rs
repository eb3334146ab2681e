//! Finds and claims the node's PostgreSQL.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, anyhow, bail};
use quorate_core::Secret;
use quorate_postgres::{Claim, Environment, Install, ServerOptions, User};

use crate::config::{Config, passable_dir, with_hint};

/// The file with variables for PostgreSQL, in the node's directory.
pub(crate) const ENVIRONMENT_FILE: &str = "postgresql.env";

/// Paths and user of the node's PostgreSQL. Changes nothing: the node may be running.
pub fn server_options(config: &Config) -> Result<ServerOptions> {
    if config.released_file().exists() {
        bail!(
            "`quorate standalone` released the data directory {}, and Quorate no longer manages \
             that directory. Choose another --dir to use this host again",
            config.data_dir().display()
        );
    }
    options_of_any(config)
}

/// The same, even if Quorate has released the data.
pub(crate) fn options_of_any(config: &Config) -> Result<ServerOptions> {
    let file = &config.file.postgres;
    let hint = |e: quorate_postgres::Error| with_hint(&e, e.hint());
    let home = config.postgres_dir();
    let install =
        Install::for_data(file.bin.as_deref(), file.upgrade_bin.as_deref(), &config.data_dir())
            .map_err(hint)?;
    let run_as = User::for_server(file.user.as_deref()).map_err(hint)?;
    let sockets = file.socket_dir.as_ref().unwrap_or(&home);
    let options = ServerOptions {
        install,
        data_dir: config.data_dir(),
        run_dir: sockets.join("run"),
        relay_dir: sockets.join("relay"),
        log_file: config.postgres_log(),
        wal_dir: file.wal_dir.clone(),
        run_as,
        environment: environment(config)?,
    };
    options.check().map_err(hint)?;
    Ok(options)
}

fn environment(config: &Config) -> Result<Environment> {
    let path = config.dir.join(ENVIRONMENT_FILE);
    let variables = quorate_backup::read_env_file(&path).map_err(|why| {
        anyhow!("cannot use {}: {why}. It needs mode 600, and lines of NAME=value", path.display())
    })?;
    Ok(variables.into_iter().map(|(name, value)| (name, Secret(value))).collect())
}

/// Finds other versions' programs by the present `quorate.toml`, so that a change needs no restart.
pub(crate) fn find_programs(config: &Config) -> quorate_agent::database::FindPrograms {
    let (dir, at_start) = (config.dir.clone(), config.file.postgres.clone());
    std::sync::Arc::new(move |major| {
        let file = Config::load(&dir).map_or_else(|_| at_start.clone(), |now| now.file.postgres);
        Install::of_major(major, file.bin.as_deref(), file.upgrade_bin.as_deref())
    })
}

/// Claims the node's PostgreSQL: creates its directories, and ends a server that an earlier
/// process left running.
pub(crate) fn claim(config: &Config) -> Result<(ServerOptions, Claim)> {
    crate::mounts::check(config)?;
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
