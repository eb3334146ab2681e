//! Starts `quorate demo` for commands that need a running cluster.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::setup::{install_programs, quiet};

/// How long the demo may take until it has three copies of the data.
const START_WAIT: Duration = Duration::from_secs(120);
/// How long a node may take to stop. A writer switches over first.
const END_WAIT: Duration = Duration::from_secs(90);
/// Pause between two checks while waiting.
const LOOK: Duration = Duration::from_millis(200);
/// The demo prints this when its cluster is complete.
const READY: &str = "end: Ctrl-C";

/// A running demo. Dropping it stops the demo, and keeps the logs.
pub struct Demo {
    child: Child,
    /// Contains a directory for each node.
    pub dir: PathBuf,
    /// Where to copy the nodes' logs at the end.
    logs: PathBuf,
}

impl Demo {
    /// Starts a demo, and waits until its cluster is complete.
    pub fn start(program: &Path, port: u16, logs: &Path, env: &[(&str, &str)]) -> Result<Self> {
        install_programs(&[("kill", "procps")])?;
        // Not in `target`, which PostgreSQL's user may not be able to read.
        let dir = std::env::temp_dir().join(format!("quorate-xtask-{}", std::process::id()));
        println!("$ {} demo --dir {} --port {port}", program.display(), dir.display());
        let log = logs.join("demo.log");
        let output = File::create(&log)?;
        let child = Command::new(program)
            .args(["demo", "--port", &port.to_string(), "--dir"])
            .arg(&dir)
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stderr(output.try_clone()?)
            .stdout(output)
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        let mut demo = Self { child, dir, logs: logs.to_owned() };
        let began = Instant::now();
        loop {
            let printed = fs::read_to_string(&log)?;
            if printed.contains(READY) {
                return Ok(demo);
            }
            if let Some(status) = demo.child.try_wait()? {
                bail!("the demo failed ({status}): {}", printed.trim());
            }
            if began.elapsed() > START_WAIT {
                bail!("the demo is not ready after {} s: {}", START_WAIT.as_secs(), printed.trim());
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Stops the nodes in an orderly way, so that they write their profiles. The demo would kill
    /// them.
    pub fn end_nodes(&self) -> Result<()> {
        let nodes = self.nodes()?;
        for pid in &nodes {
            quiet(&["kill", "-TERM", pid]);
        }
        let began = Instant::now();
        while nodes.iter().any(|pid| Path::new("/proc").join(pid).exists()) {
            let logs = self.dir.display();
            ensure!(began.elapsed() < END_WAIT, "a node does not stop: see the logs in {logs}");
            std::thread::sleep(LOOK);
        }
        Ok(())
    }

    /// The process ids of the nodes.
    fn nodes(&self) -> Result<Vec<String>> {
        let words = format!("\0run\0--dir\0{}/", fs::canonicalize(&self.dir)?.display());
        let is_node = |command: &[u8]| String::from_utf8_lossy(command).contains(&words);
        let processes = fs::read_dir("/proc")?.flatten();
        let nodes = processes
            .filter(|p| fs::read(p.path().join("cmdline")).is_ok_and(|command| is_node(&command)));
        Ok(nodes.map(|p| p.file_name().to_string_lossy().into_owned()).collect())
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // On SIGTERM the demo ends its nodes. On SIGKILL it could not.
        quiet(&["kill", "-TERM", &self.child.id().to_string()]);
        let _ = self.child.wait();
        for node in ["n1.log", "n2.log", "n3.log"] {
            let _ = fs::copy(self.dir.join(node), self.logs.join(node));
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}
