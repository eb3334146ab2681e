//! Scrubs that follow one another while nothing damages a page. So each finding is a false alarm, or a
//! wrong patch or copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Result, anyhow, ensure};

use crate::scrub::{self, Tally};
use crate::{Cluster, limits};

/// What a node logs when a page enters its list. The log also has the scrubs whose command has failed.
const FOUND: &str = "found damaged pages on this node";

/// Scrubs in the background.
pub struct Scrubs {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Result<Vec<Tally>>>,
}

impl Scrubs {
    /// Begins the first one.
    pub fn start(cluster: &Cluster) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let program = cluster.binary().path().to_owned();
        let dirs: Vec<PathBuf> = cluster.nodes().iter().map(|node| node.dir().to_owned()).collect();
        let end = Arc::clone(&is_over);
        Self { is_over, thread: std::thread::spawn(move || repeat(&program, &dirs, &end)) }
    }

    /// Fails unless a scrub has ended, and none has found anything.
    pub fn finish(self, cluster: &Cluster) -> Result<()> {
        self.is_over.store(true, Ordering::Relaxed);
        let tallies = self.thread.join().map_err(|_| anyhow!("the scrubs have panicked"))??;
        let whole = tallies.iter().filter(|tally| tally.missed.is_empty()).count();
        eprintln!("{} scrubs have ended, {whole} of them on all nodes", tallies.len());
        ensure!(!tallies.is_empty(), "no scrub has ended");
        for node in cluster.nodes() {
            let log = node.log();
            let found = log.lines().find(|line| line.contains(FOUND));
            ensure!(found.is_none(), "{}: {}", node.name(), found.unwrap_or_default());
        }
        tallies.iter().try_for_each(Tally::check)
    }
}

/// Each command asks the next node, because a fault may have hit the last one.
fn repeat(program: &Path, dirs: &[PathBuf], is_over: &AtomicBool) -> Result<Vec<Tally>> {
    let mut tallies = Vec::new();
    for dir in dirs.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let mut child = scrub::command(program, dir).spawn()?;
        while child.try_wait()?.is_none() {
            if is_over.load(Ordering::Relaxed) {
                child.kill()?;
            }
            std::thread::sleep(limits::POLL);
        }
        tallies.extend(Tally::of(&child.wait_with_output()?));
    }
    Ok(tallies)
}
