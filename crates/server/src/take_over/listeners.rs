//! Gives the gateway the former server's addresses and Unix sockets.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};

use quorate_core::because::list;
use quorate_postgres::{PORT, ServerOptions};

use super::facts::Facts;
use super::report::{Kind, Report, some};
use crate::config::{Listen, Paths};
use crate::ports::socket_path;

/// Programs that copy the files of their own host while they hold a session, by a word in their
/// command or `application_name`, with their name and their settings for a socket and a port.
const BACKUP_PROGRAMS: [(&str, &str, [&str; 2]); 5] = [
    ("pgbackrest", "pgBackRest", ["pg1-socket-path", "pg1-port"]),
    ("wal-g", "WAL-G", ["PGHOST", "PGPORT"]),
    ("wal-e", "WAL-E", ["PGHOST", "PGPORT"]),
    ("barman", "Barman, unless it streams its backups,", ["host", "port"]),
    ("pg_probackup", "pg_probackup", ["pghost", "pgport"]),
];

/// Listens on exactly the addresses on which the server does.
pub(super) fn keep_addresses(facts: &Facts, port: u16, listen: &mut Listen, report: &mut Report) {
    let resolve = |name: String| match name.as_str() {
        "*" => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
        name => (name, 0).to_socket_addrs().into_iter().flatten().map(|at| at.ip()).collect(),
    };
    let all = items(facts.setting("listen_addresses")).flat_map(resolve);
    // PostgreSQL, too, passes over an address that the host lacks.
    let mut all: Vec<IpAddr> = all.filter(|ip| TcpListener::bind((*ip, 0)).is_ok()).collect();
    let whole: Vec<bool> =
        all.iter().filter(|ip| ip.is_unspecified()).map(IpAddr::is_ipv4).collect();
    all.retain(|ip| ip.is_unspecified() || !whole.contains(&ip.is_ipv4()));
    all.sort_by_key(|ip| (ip.is_ipv6(), ip.is_loopback(), *ip));
    all.dedup();
    let first = all.first().copied().unwrap_or(Ipv4Addr::LOCALHOST.into());
    listen.gateway = SocketAddr::new(first, port);
    listen.gateway_also = all.iter().skip(1).map(|ip| SocketAddr::new(*ip, port)).collect();
    let admits = facts.hba.iter().any(|line| line.kind() != "local" && line.method() != "reject");
    if admits && (all.is_empty() || first == Ipv6Addr::UNSPECIFIED) {
        let text = format!(
            "the server has no IPv4 port, but the gateway's {} is one, so lines of pg_hba.conf could \
             begin to admit clients. Check them, and name the address with --gateway",
            listen.gateway
        );
        report.loss("address", text);
    }
}

/// Gives the gateway's sockets the former permissions, and the former directories unless the operator
/// has chosen others.
pub(super) fn keep_sockets(
    (facts, options): (&Facts, &ServerOptions),
    keeps_directories: bool,
    listen: &mut Listen,
    report: &mut Report,
) {
    let mode = facts.setting("unix_socket_permissions");
    listen.socket_mode =
        Some(mode.to_owned()).filter(|mode| !["", "0777"].contains(&mode.as_str()));
    listen.socket_group =
        Some(facts.setting("unix_socket_group").to_owned()).filter(|it| !it.is_empty());
    let (mut kept, mut lost) = (Vec::new(), Vec::new());
    for name in items(facts.setting("unix_socket_directories")) {
        match usable(&name, &options.data_dir) {
            Some(dir) => kept.push(dir),
            None => lost.push(name),
        }
    }
    if keeps_directories {
        listen.socket = Paths(kept);
    }
    let sockets = listen.socket.0.iter().map(|dir| socket_path(dir, listen.gateway.port()));
    let sockets: Vec<_> = sockets.map(|path| path.display().to_string()).collect();
    if !sockets.is_empty() {
        report.add(Kind::Ok, format!("the gateway listens on {}", list(sockets)));
    }
    let admits = facts.hba.iter().any(|line| line.kind() == "local" && line.method() != "reject");
    if keeps_directories && admits && !lost.is_empty() {
        let local = facts.clients.iter().filter(|client| client.address.is_none());
        let roles: BTreeSet<&str> = local.map(|client| client.role.as_str()).collect();
        let text = format!(
            "the gateway cannot have a socket that is abstract, or in the data directory: {}. Roles on \
             a socket now: {}. Name another directory with --socket, and change the clients",
            some(lost),
            some(roles)
        );
        report.loss("socket", text);
    }
}

/// A socket's directory, unless a new copy of the data would replace it.
fn usable(name: &str, data_dir: &Path) -> Option<PathBuf> {
    let real = data_dir.join(name).canonicalize().ok();
    let real = real.filter(|real| !name.starts_with('@') && !real.starts_with(data_dir))?;
    Some(if name.starts_with('/') { name.into() } else { real })
}

/// The items of a setting that is a list.
fn items(setting: &str) -> impl Iterator<Item = String> {
    let all = setting.split(',').map(|item| item.trim().trim_matches('"').to_owned());
    all.filter(|item| !item.is_empty())
}

/// Reports the TCP ports, and those that are in use.
pub(super) fn check_ports(listen: &Listen, port: u16, report: &mut Report) {
    let all = list([&listen.gateway].into_iter().chain(&listen.gateway_also));
    match listen.gateway.port() == port {
        true => report.add(Kind::Ok, format!("the gateway listens on {all}")),
        false => report.add(
            Kind::Warning,
            format!("the gateway listens on {all}: clients and standbys that use port {port} fail"),
        ),
    }
    busy_ports(listen, Some(port)).into_iter().for_each(|text| report.obstacle(text));
}

/// A sentence for each port that the node could not open. The former server's port will be free.
pub(super) fn busy_ports(listen: &Listen, former: Option<u16>) -> Vec<String> {
    let ports = [("--gateway", listen.gateway), ("--link", listen.link), ("--web", listen.web)];
    let further = listen.gateway_also.iter().map(|at| ("--gateway", *at));
    let busy = ports.into_iter().chain(further).filter_map(|(option, mut at)| {
        if option == "--gateway" && Some(at.port()) == former {
            at.set_port(0);
        }
        let error = TcpListener::bind(at).err()?;
        Some(format!("cannot listen on {at} ({error}): choose another {option}"))
    });
    busy.collect()
}

/// Through the gateway, such a program could pair this host's files with another host's WAL positions.
pub(super) fn check_backup_programs(facts: &Facts, options: &ServerOptions, report: &mut Report) {
    let commands = ["archive_command", "restore_command"].map(|name| facts.setting(name));
    let applications = facts.clients.iter().map(|client| client.application.as_str());
    let traces: Vec<_> = commands.into_iter().chain(applications).map(str::to_lowercase).collect();
    let dir = options.run_dir.display();
    for (word, name, [host, port]) in BACKUP_PROGRAMS {
        if traces.iter().any(|trace| trace.contains(word)) {
            let text = format!(
                "{name} needs the server of its own host, but the gateway's socket and port lead to \
                 the writer, wherever that is. With the take-over, give it this server's private \
                 socket: {host}={dir} and {port}={PORT}"
            );
            report.loss("backups", text);
        }
    }
    let text = format!(
        "sessions go to the writer, wherever that is. A program that needs this host's own server, \
         such as an exporter or a snapshot script, uses the socket in {dir} with port {PORT}"
    );
    report.add(Kind::Differs, text);
}
