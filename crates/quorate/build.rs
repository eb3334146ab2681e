//! Finds the commit for `quorate --version`.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The project's directory, seen from this crate's.
const ROOT: &str = "../..";
/// `git archive` replaces this file's placeholder with the commit.
const ARCHIVED: &str = include_str!("commit.txt");
/// Crates that are no part of the program.
const TEST_CRATES: [&str; 4] = ["e2e", "fixture", "history", "sim"];

fn main() {
    let archived = Some(ARCHIVED.trim().to_owned()).filter(|text| !text.starts_with('$'));
    let commit = archived.or_else(|| git(&["rev-parse", "--short=8", "HEAD"]));
    println!("cargo::rustc-env=QUORATE_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    // Cargo compiles this crate again after each run of this script. A commit alone is not worth
    // that in a debug build, which therefore names the commit at which its sources last changed.
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let watched = if is_release { head_files() } else { sources() };
    // Cargo counts a missing file as changed.
    for path in watched.iter().filter(|path| path.exists()) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    println!("cargo::rerun-if-changed=commit.txt");
}

/// Git's answer, unless Git is missing or the project has no repository of its own.
fn git(args: &[&str]) -> Option<String> {
    if !Path::new(ROOT).join(".git").exists() {
        return None;
    }
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The files that a commit or a checkout changes, also in a worktree.
fn head_files() -> Vec<PathBuf> {
    let branch = git(&["symbolic-ref", "HEAD"]);
    let names = ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref());
    names.filter_map(|name| git(&["rev-parse", "--git-path", name])).map(PathBuf::from).collect()
}

/// The source directories of the program's crates.
fn sources() -> Vec<PathBuf> {
    let crates = std::fs::read_dir("..").into_iter().flatten().flatten().map(|entry| entry.path());
    let is_part = |dir: &PathBuf| !TEST_CRATES.iter().any(|name| dir.ends_with(name));
    crates.filter(is_part).map(|dir| dir.join("src")).collect()
}
