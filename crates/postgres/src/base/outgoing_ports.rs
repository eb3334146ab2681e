//! Finds the TCP connections that PostgreSQL's processes have opened, as `postgres_fdw` does.

use std::collections::BTreeSet;
use std::fs;

/// The local ports of these processes' TCP connections. PostgreSQL itself listens on no port, so each
/// belongs to a connection that a session has opened.
pub fn outgoing_ports(pids: &[i32]) -> BTreeSet<u16> {
    let inodes: BTreeSet<String> = pids.iter().flat_map(|pid| socket_inodes(*pid)).collect();
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let lines = tables.iter().flatten().flat_map(|table| table.lines());
    lines.filter_map(|line| port_of(line, &inodes)).collect()
}

fn socket_inodes(pid: i32) -> impl Iterator<Item = String> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.filter_map(|descriptor| {
        let target = fs::read_link(descriptor.path()).ok()?;
        Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())
    })
}

/// The second field of a line is the local address, and the tenth the inode. See proc_net(5).
fn port_of(line: &str, inodes: &BTreeSet<String>) -> Option<u16> {
    let mut fields = line.split_whitespace();
    let (_, port) = fields.nth(1)?.split_once(':')?;
    fields.nth(7).filter(|inode| inodes.contains(*inode))?;
    u16::from_str_radix(port, 16).ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_connection_is_found_only_in_its_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let port = stream.local_addr().unwrap().port();
        assert!(outgoing_ports(&[std::process::id().cast_signed()]).contains(&port));
        assert!(
            !outgoing_ports(&[std::os::unix::process::parent_id().cast_signed()]).contains(&port)
        );
    }
}
