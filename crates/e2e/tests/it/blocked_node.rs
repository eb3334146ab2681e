//! A log that nobody reads, and a gateway that stands still.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Cluster, limits, needs, process};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal};

use crate::common::wait_finding;
use crate::ended_waits::session;
use crate::probes::probe;

/// Stops one thread with `PTRACE_SEIZE` and `PTRACE_INTERRUPT`, until the input ends.
const STOP_THREAD: &str = "import ctypes, sys
for request in 0x4206, 0x4207:
    assert ctypes.CDLL(None).ptrace(request, int(sys.argv[1]), None, None) == 0
sys.stdin.read()";

/// Lets the gateway log a rejected login, writes, and stops the node.
fn serves_and_stops(cluster: &Cluster, mut node: Child) -> Result<()> {
    let write = || session(cluster, "n1")?.value("SELECT txid_current()");
    cluster.wait_until(limits::RECOVER, "the node serves", || write().ok())?;
    let mistyped = Login { user: "mistyped".to_owned(), ..cluster.login().clone() };
    ensure!(Session::open(cluster.node("n1")?.gateway(), &mistyped).is_err());
    write()?;
    process::signal(Pid::from_child(&node), Signal::TERM);
    let ended = cluster.wait_until(limits::RECOVER, "the node ends", || node.try_wait().ok()?)?;
    ensure!(ended.success(), "{ended}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_node_serves_and_stops_whatever_becomes_of_its_log() -> Result<()> {
    let mut cluster = Cluster::of(1).start()?;
    cluster.stop_quorate("n1")?;
    for collector in ["blocked", "gone", "reads"] {
        let (reader, writer) = std::io::pipe()?;
        let pipe = PathBuf::from(format!("/proc/self/fd/{}", writer.as_raw_fd()));
        if collector == "blocked" {
            let flags = OFlags::WRONLY | OFlags::NONBLOCK;
            let mut filler = File::from(rustix::fs::open(&pipe, flags, Mode::empty())?);
            while filler.write(b"\n").is_ok() {}
        }
        let node = cluster.binary().run(cluster.node("n1")?.dir(), &pipe, &[])?;
        drop(writer);
        let reader = (collector != "gone").then_some(reader);
        serves_and_stops(&cluster, node).context(collector)?;
        if let Some(mut reader) = reader.filter(|_| collector == "reads") {
            let mut log = String::new();
            reader.read_to_string(&mut log)?;
            ensure!(log.contains("mistyped") && log.contains("stopping"), "{log}");
        }
    }
    // The error of a start is its very last line.
    let output = Command::new(cluster.binary().path())
        .arg("run")
        .arg("--dir")
        .arg(cluster.dir().join("none"))
        .output()?;
    ensure!(String::from_utf8(output.stderr)?.contains("quorate: "));
    Ok(())
}

#[test]
#[ignore = "long, root"]
fn a_silent_thread_fails_the_probe_and_a_paused_host_does_not() -> Result<()> {
    needs::root()?;
    let cluster = Cluster::of(1).start()?;
    let node = cluster.node("n1")?;
    let ready = || probe(node.web(), "GET /ready");
    cluster.signal_quorate("n1", Signal::STOP)?;
    sleep(Duration::from_secs(7));
    cluster.signal_quorate("n1", Signal::CONT)?;
    ensure!(ready()? == 200);

    let tasks = format!("/proc/{}/task", node.pid().context("no process")?.as_raw_nonzero());
    let is_gateway = |task: &fs::DirEntry| {
        fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name == "gateway-0\n")
    };
    let thread = fs::read_dir(tasks)?.flatten().find(is_gateway).context("no thread")?.file_name();
    let mut tracer = Command::new("python3")
        .args(["-c", STOP_THREAD])
        .arg(thread)
        .stdin(Stdio::piped())
        .spawn()?;
    wait_finding(&cluster, "n1", "gateway-silent/")?;
    ensure!(ready()? == 503);
    ensure!(cluster.output("n1", &["status"])?.1.contains("stands still"));
    ensure!(tracer.wait()?.success());
    cluster.wait_until(limits::RECOVER, "it is ready", || (ready().ok()? == 200).then_some(()))
}
