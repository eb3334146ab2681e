//! Opens the TCP ports and Unix sockets for applications.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, lchown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use quorate_gateway::{Listener, Port};
use quorate_postgres::User;
use rustix::fs::{Mode, OFlags};
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};

use crate::config::{Config, cannot_listen};

/// Connections that wait to be accepted. Linux lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// The file of a listening socket. Dropping this removes the file, unless it is another one by then.
pub(crate) struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if self.path.symlink_metadata().is_ok_and(|found| found.ino() == self.inode) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// All ports of the gateway, and the files of those that are Unix sockets.
pub(crate) fn open(config: &Config) -> Result<(Vec<Port>, Vec<SocketFile>)> {
    let listen = &config.file.listen;
    let (mut ports, mut files, proxies) = (Vec::new(), Vec::new(), listen.proxies()?);
    let mut add = |listener, writes_at: &Option<Arc<str>>| {
        let (writes_at, proxies) = (writes_at.clone(), proxies.clone());
        ports.push(Port { listener, writes_at, proxies, is_owners: false });
    };
    let for_writes = Some(config.node().gateway.into());
    let read_only = listen.read_only.map(|at| (at, "read-only applications", for_writes));
    for (at, what, writes_at) in
        [(listen.gateway, "applications", None)].into_iter().chain(read_only)
    {
        let listener = bind(at).with_context(|| cannot_listen(what, at))?;
        add(Listener::Tcp(listener), &writes_at);
        for dir in &listen.socket.0 {
            let path = socket_path(dir, at.port());
            let failed = || format!("cannot listen on {} (listen.socket)", path.display());
            let (listener, file) = bind_socket(config, &path).with_context(failed)?;
            add(listener, &writes_at);
            files.push(file);
        }
    }
    for at in &listen.gateway_also {
        let listener = bind_one_family(*at).with_context(|| cannot_listen("applications", *at))?;
        add(Listener::Tcp(listener), &None);
    }
    // Its path may be too long, and applications do not need it.
    match bind_owners_socket(&config.owners_socket()) {
        Ok((listener, file)) => {
            ports.push(Port {
                listener,
                writes_at: None,
                proxies: Default::default(),
                is_owners: true,
            });
            files.push(file);
        }
        Err(error) => {
            tracing::warn!(%error, "cannot create the socket for `quorate psql`, which will ask for a password")
        }
    }
    Ok((ports, files))
}

/// Like the control socket, it admits only this process's user and root. Nobody can connect before it
/// has its permissions.
fn bind_owners_socket(path: &Path) -> Result<(Listener, SocketFile)> {
    remove_stale(path)?;
    let socket =
        net::socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    net::listen(&socket, BACKLOG)?;
    let inode = path.symlink_metadata()?.ino();
    Ok((Listener::Unix(socket.into()), SocketFile { path: path.to_owned(), inode }))
}

/// The file that libpq uses for a directory and a port.
pub(crate) fn socket_path(dir: &Path, port: u16) -> PathBuf {
    dir.join(format!(".s.PGSQL.{port}"))
}

/// The standard library's queue holds 128 connections, and the clients of a lost gateway all come at
/// once. Each that finds no room waits a second for its next SYN. A second `listen` changes the size.
fn bind(at: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(at)?;
    net::listen(&listener, BACKLOG)?;
    Ok(listener)
}

/// `[::]` would otherwise claim the port of `0.0.0.0` too.
fn bind_one_family(at: SocketAddr) -> std::io::Result<TcpListener> {
    if at.is_ipv4() {
        return bind(at);
    }
    let socket =
        net::socket_with(AddressFamily::INET6, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_ipv6_v6only(&socket, true)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &at)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// The socket belongs to PostgreSQL's user, as that of a server would. Nobody can connect before it
/// has its permissions.
fn bind_socket(config: &Config, path: &Path) -> Result<(Listener, SocketFile)> {
    let listen = &config.file.listen;
    // A witness may lack that user.
    let owner = User::for_server(config.file.postgres.user.as_deref()).ok().flatten();
    let (uid, own_group) = owner.map(|user| (user.uid, user.gid)).unzip();
    let group = listen.socket_group.as_deref().map(|name| {
        quorate_postgres::group_id(name).with_context(|| format!("there is no group {name}"))
    });
    // A directory below /run is gone after a reboot.
    if let Some(dir) = path.parent().filter(|dir| !dir.exists()) {
        crate::config::passable_dir(dir)?;
        lchown(dir, uid, own_group)?;
    }
    remove_stale(path)?;
    let socket =
        net::socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    // Others can write to the directory, and could make root change the owner of a link's target.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let found = file.metadata()?;
    ensure!(found.file_type().is_socket() && found.nlink() == 1, "another program has replaced it");
    let opened = format!("/proc/self/fd/{}", file.as_raw_fd());
    chown(&opened, uid, group.transpose()?.or(own_group))?;
    fs::set_permissions(&opened, Permissions::from_mode(listen.socket_mode()?))?;
    net::listen(&socket, BACKLOG)?;
    Ok((Listener::Unix(socket.into()), SocketFile { path: path.to_owned(), inode: found.ino() }))
}

fn remove_stale(path: &Path) -> Result<()> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => ensure!(found?.file_type().is_socket(), "another kind of file has that name"),
    }
    let is_dead =
        UnixStream::connect(path).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused);
    ensure!(is_dead, "another server uses it. Stop that, or choose another port or directory");
    Ok(fs::remove_file(path)?)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_port_queues_hundreds_of_connections() -> Result<()> {
        let allowed: usize = fs::read_to_string("/proc/sys/net/core/somaxconn")?.trim().parse()?;
        let listener = bind("127.0.0.1:0".parse()?)?;
        for queued in 0..allowed.min(300) {
            let client =
                TcpStream::connect_timeout(&listener.local_addr()?, Duration::from_secs(5));
            ensure!(client.is_ok(), "the queue is full with {queued} connections");
        }
        Ok(())
    }
}
