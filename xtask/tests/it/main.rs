//! Tests that need the program `xtask` itself.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

#[test]
fn no_server_outlives_a_supervised_test() -> Result<()> {
    for (end, is_stopped) in [("exit 0", false), ("exit 1", false), ("sleep 100", true)] {
        let mut supervisor = Command::new(env!("CARGO_BIN_EXE_xtask"))
            .args(["supervise", "--", "sh", "-c", &format!("(setsid sleep 100 & echo $!); {end}")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let mut server = String::new();
        BufReader::new(supervisor.stdout.take().context("no output")?).read_line(&mut server)?;
        // `wait` closes an input that was not taken.
        let _open_input = if is_stopped { None } else { supervisor.stdin.take() };
        assert_eq!(supervisor.wait()?.success(), end == "exit 0");
        assert!(!Path::new("/proc").join(server.trim()).exists(), "{end}");
    }
    Ok(())
}
