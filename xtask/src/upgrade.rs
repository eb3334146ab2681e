//! Builds the first release from the repository's history, for tests that upgrade a cluster.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::setup::{quiet, root, run, target};

/// Commit of the first release. Later versions must read its files and work with its nodes.
const RELEASED: &str = "2612401";
/// Optimized dependencies that the two versions use with different features. Optimizing them again
/// would take a minute.
const UNSHARED: [&str; 5] = ["bytes", "postgres-protocol", "rustls", "tokio", "tokio-postgres"];

/// Builds the program of that commit, unless it exists already. Returns `None` and prints a hint if
/// the clone lacks the commit.
pub fn released() -> Result<Option<PathBuf>> {
    let (root, target) = (root()?, target()?);
    let name = format!("quorate-{RELEASED}");
    let program = target.join("debug").join(&name);
    if program.exists() {
        return Ok(Some(program));
    }
    let repository = root.display().to_string();
    if !quiet(&["git", "-C", &repository, "cat-file", "-e", &format!("{RELEASED}^{{commit}}")]) {
        println!(
            "upgrades from the first release are NOT TESTED, because this clone lacks commit \
             {RELEASED}: run `git fetch --unshallow`"
        );
        return Ok(None);
    }
    let source = target.join("upgrade");
    if source.exists() {
        fs::remove_dir_all(&source)
            .with_context(|| format!("cannot remove the unfinished build {}", source.display()))?;
    }
    fs::create_dir_all(&source)?;
    let unpack = "git -C \"$1\" archive \"$2\" | tar -x -C \"$3\"";
    run(&["sh", "-c", unpack, "sh", &repository, RELEASED, &source.display().to_string()], &[])?;
    // Both versions share a target directory, so that cargo builds their dependencies only once. To
    // tell the crates of this project apart, cargo needs different paths, and different names of
    // programs.
    fs::rename(source.join("crates"), source.join("released"))?;
    let manifest = source.join("Cargo.toml");
    let workspace = fs::read_to_string(&manifest)?.replace("crates/", "released/");
    let today = fs::read_to_string(root.join("Cargo.toml"))?;
    // Cargo shares a dependency only if both versions compile it with the same profile, so this
    // uses today's profiles.
    let members = workspace.split_once("[profile.").map_or(&*workspace, |(members, _)| members);
    let profiles = today.find("[profile.").map_or("", |at| &today[at..]);
    fs::write(&manifest, [members, profiles].concat())?;
    let package = source.join("released/quorate/Cargo.toml");
    let bin = format!("\n[[bin]]\nname = \"{name}\"\npath = \"src/main.rs\"\n");
    fs::write(&package, fs::read_to_string(&package)? + &bin)?;
    let (manifest, into) = (manifest.display().to_string(), target.display().to_string());
    let build = ["cargo", "build", "--locked", "-p", "quorate", "--manifest-path", &manifest];
    let quick = UNSHARED.map(|name| format!("--config=profile.dev.package.{name}.opt-level=0"));
    let quick = quick.each_ref().map(String::as_str);
    run(&[&build[..], &["--target-dir", &into], &quick].concat(), &[])?;
    fs::remove_dir_all(&source)?;
    Ok(Some(program))
}
