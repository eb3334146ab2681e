//! Servers without rows, on which a check tries a schema before anything changes.
//!
//! Each has a directory beside the node's data, such as `data.rehearsal18`. Only one runs at a time.

use std::path::PathBuf;

use crate::base::files::{private_dir, with_suffix};
use crate::base::install::Install;
use crate::base::limits::{VERSION_MAX, VERSION_MIN};
use crate::base::{Error, ServerOptions, tool};
use crate::transfer::bootstrap;
use crate::upgrade::spare;

/// The server with these programs.
///
/// # Errors
/// [`Error::SocketPath`].
pub fn server(node: &ServerOptions, install: Install) -> Result<ServerOptions, Error> {
    let server = ServerOptions {
        data_dir: directory(node, install.major()),
        run_dir: with_suffix(&node.run_dir, "-try"),
        relay_dir: with_suffix(&node.relay_dir, "-try"),
        log_file: node.log_file.with_file_name("rehearsal.log"),
        wal_dir: None,
        run_as: node.run_as.clone(),
        environment: node.environment.clone(),
        install,
    };
    server.check().map(|()| server)
}

fn directory(node: &ServerOptions, major: u32) -> PathBuf {
    with_suffix(&node.data_dir, &format!(".rehearsal{major}"))
}

/// Creates a server's empty databases, and Quorate's role.
///
/// # Errors
/// [`Error::Tool`], [`Error::Io`].
pub async fn create(server: &ServerOptions, superuser: &str) -> Result<(), Error> {
    private_dir(&server.run_dir, server.run_as.as_ref())?;
    tool::run(spare::initdb(server, superuser)?, None, |_| {}).await?.success("initdb")?;
    bootstrap::set_up(server, &server.data_dir).await
}

/// The directories of these servers that exist, also incomplete ones.
fn leftovers(node: &ServerOptions) -> impl Iterator<Item = PathBuf> {
    let all = (VERSION_MIN..=VERSION_MAX).map(|major| directory(node, major));
    all.filter(|dir| dir.exists() || with_suffix(dir, ".removing").exists())
}

/// Whether a rehearsal has left files.
pub fn has_leftovers(node: &ServerOptions) -> bool {
    leftovers(node).next().is_some()
}

/// Ends the processes of all these servers, and removes their files.
///
/// # Errors
/// [`Error::Leftover`], [`Error::Io`].
pub async fn clear(node: &ServerOptions) -> Result<(), Error> {
    for data_dir in Vec::from_iter(leftovers(node)) {
        spare::discard(&ServerOptions { data_dir, ..server(node, node.install.clone())? }).await?;
    }
    Ok(())
}
