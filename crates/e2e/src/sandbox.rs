//! A network and mounts of this process's own, so that faults in the kernel change nothing on the
//! host. A program cannot move its threads there, so it runs itself again.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Names the network namespace from which the sandbox was entered.
const OUTSIDE: &str = "QUORATE_E2E_OUTSIDE";

/// Gives the loopback interface the packets of an Ethernet, and runs the program.
const SET_UP: &str = r#"ip link set lo up mtu 1500 gso_max_segs 1 && exec "$@""#;

/// Whether this process runs in a sandbox.
pub fn is_entered() -> bool {
    let outside = std::env::var_os(OUTSIDE);
    outside.is_some_and(|outside| network().is_ok_and(|own| own != outside))
}

/// Replaces this process by the same command in a sandbox. Returns if it is in one already, or if
/// the host allows none.
pub fn enter() -> Result<()> {
    if is_entered() || !is_allowed() {
        return Ok(());
    }
    let error = command(std::env::current_exe()?)?.args(std::env::args_os().skip(1)).exec();
    Err(error).context("cannot enter a network namespace")
}

/// Runs the body of the test `name` in a sandbox, as another process of the test program.
pub fn test(name: &str, body: impl FnOnce() -> Result<()>) -> Result<()> {
    if is_entered() {
        return body();
    }
    ensure!(
        is_allowed(),
        "this test needs `namespaces`: run it as root, with `unshare`, `ip` and `nft`"
    );
    let mut inside = command(std::env::current_exe()?)?;
    let output = inside.args(["--exact", name, "--include-ignored", "--nocapture"]).output()?;
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let has_passed = String::from_utf8_lossy(&output.stdout).contains(" 1 passed;");
    ensure!(output.status.success() && has_passed, "{name} failed in its sandbox");
    Ok(())
}

fn is_allowed() -> bool {
    command("nft").is_ok_and(|mut trial| {
        trial.args(["list", "ruleset"]).stdout(Stdio::null()).stderr(Stdio::null());
        trial.status().is_ok_and(|status| status.success())
    })
}

fn command(program: impl Into<OsString>) -> Result<Command> {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "sh", "-c", SET_UP, "sh"]).arg(program.into());
    command.env(OUTSIDE, network()?);
    Ok(command)
}

fn network() -> Result<OsString> {
    Ok(std::fs::read_link("/proc/self/ns/net")?.into())
}
