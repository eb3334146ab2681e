//! Reads from Git what decides the order of long tests.

use std::process::Command;

use anyhow::Result;

use crate::setup::root;

/// The number of commits that count as new. Commits that change no crate are not counted.
const NEWEST: &str = "10";

/// The newest commits.
#[derive(Debug, Default)]
pub struct Commits {
    /// A number that differs from commit to commit.
    pub turn: usize,
    /// The changed files below `crates/`, once for each commit that changed them.
    pub changed: Vec<String>,
}

impl Commits {
    /// Without a repository, nothing has changed.
    pub fn read() -> Result<Self> {
        let root = root()?;
        let git = |args: &[&str]| {
            let output = Command::new("git").current_dir(&root).args(args).output();
            output.map(|o| String::from_utf8_lossy(&o.stdout).into_owned()).unwrap_or_default()
        };
        let head = git(&["rev-parse", "HEAD"]);
        let turn = head.get(..7).and_then(|digits| usize::from_str_radix(digits, 16).ok());
        let log = git(&["log", "-n", NEWEST, "--name-only", "--format=", "--", "crates"]);
        let changed = log.lines().filter_map(|path| path.strip_prefix("crates/"));
        Ok(Self { turn: turn.unwrap_or_default(), changed: changed.map(str::to_owned).collect() })
    }
}
