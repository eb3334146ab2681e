//! Clients on the former Unix socket go on working, wherever the writer is.

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, limits, needs};

use super::debian::{Debian, output};

#[test]
#[ignore = "root"]
fn peer_logins_and_dumps_work_as_before_and_after_a_switchover() -> Result<()> {
    // The clients run as several system users.
    needs::root()?;
    let mut cluster = Cluster::of(2).without_nodes()?;
    let server = Debian::create(&cluster, "n1", &["--auth-local=peer"])?;
    server.append("conf.d/socket.conf", "unix_socket_permissions = 0770")?;
    server.append("conf.d/backup.conf", "archive_command = 'pgbackrest archive-push %p'")?;
    server.append("conf.d/backup.conf", "archive_mode = on")?;
    server.control("start")?;
    server.sql(&["CREATE TABLE orders AS SELECT 'first order' AS item"])?;
    let check = cluster.take_over_command("n1", &server.data)?.arg("--check").output()?;
    let said = String::from_utf8(check.stdout)?;
    let private = format!("pg1-socket-path={}", cluster.node("n1")?.socket_dir().display());
    ensure!(check.status.code() == Some(3) && said.contains(&private), "{said}");
    server.append("conf.d/backup.conf", "archive_command = 'true'")?;
    server.control("reload")?;

    let dir = server.data.parent().context("no directory")?;
    let socket = dir.join(format!(".s.PGSQL.{}", server.port));
    let rights = || std::fs::metadata(&socket).map(|it| (it.uid(), it.gid(), it.mode()));
    let before = rights()?;
    cluster.take_over("n1", &server.data)?;
    cluster.wait_writer_within(limits::START)?;
    ensure!(rights()? == before, "the socket has other rights");
    cluster.join("n2")?;
    cluster.wait_healthy()?;
    cluster.command_until_done("n1", &["switchover", "--to", "n2"])?;
    server.sql(&["INSERT INTO orders VALUES ('second order')"])?;
    let to_socket = ["-U", "postgres", "-p", &server.port, "-h", dir.to_str().context("no text")?];
    let dump = output(server.tool("pg_dump")?.args(to_socket))?;
    ensure!(dump.contains("first order\nsecond order"), "{dump}");

    let mut as_root = std::process::Command::new(server.tool("psql")?.get_program());
    let refusal =
        output(as_root.args(to_socket).args(["-wc", "SELECT 1"])).err().context("root is in")?;
    ensure!(refusal.to_string().contains("Peer authentication failed"), "{refusal}");
    cluster.kill_quorate("n1")?;
    cluster.restart("n1")?;
    cluster.wait_until(limits::REJOIN, "the socket is back", || server.sql(&["SELECT 1"]).ok())?;
    cluster.stop_quorate("n1")?;
    ensure!(!socket.exists(), "the socket is left over");
    cluster.check_logs()
}
