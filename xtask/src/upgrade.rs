//! Builds earlier releases from the repository's history, for tests that upgrade a cluster.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::setup::{quiet, require, root, run, target};

/// An earlier release. Later versions must read its files and work with its nodes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    pub version: &'static str,
    /// It refuses to start any later major version of PostgreSQL.
    pub newest_postgresql: u32,
    commit: &'static str,
    /// Options of cargo that shorten the build.
    options: &'static [&'static str],
}

const RELEASES: &[Release] = &[
    Release {
        version: "0.1.0",
        newest_postgresql: 18,
        commit: "2612401",
        // This release uses these dependencies with other features than today's version.
        // Optimizing them again would take a minute.
        options: &[
            "--config=profile.dev.package.bytes.opt-level=0",
            "--config=profile.dev.package.postgres-protocol.opt-level=0",
            "--config=profile.dev.package.rustls.opt-level=0",
            "--config=profile.dev.package.tokio.opt-level=0",
            "--config=profile.dev.package.tokio-postgres.opt-level=0",
        ],
    },
    Release {
        version: "0.2.0",
        newest_postgresql: 18,
        commit: "136570d0",
        // Today's tests use this feature. With it, both versions share nearly all dependencies.
        options: &["--features=tokio/test-util"],
    },
    Release {
        version: "0.3.0",
        newest_postgresql: 18,
        commit: "9f512431",
        options: &["--features=tokio/test-util"],
    },
    Release {
        version: "0.4.0",
        newest_postgresql: 18,
        commit: "f293d67e",
        options: &["--features=tokio/test-util"],
    },
    Release {
        version: "0.5.0",
        newest_postgresql: 18,
        commit: "ca76b968",
        options: &["--features=tokio/test-util"],
    },
    Release {
        version: "0.6.0",
        newest_postgresql: 18,
        commit: "eed7f653",
        options: &["--features=tokio/test-util"],
    },
];

impl Release {
    /// Whether it is the release before today's version.
    pub fn is_last(&self) -> bool {
        RELEASES.last() == Some(self)
    }
}

/// The release with this version.
pub fn release(version: &str) -> Result<&'static Release> {
    let found = RELEASES.iter().find(|release| release.version == version);
    found.with_context(|| format!("release {version} is unknown: add it to xtask/src/upgrade.rs"))
}

/// Builds the program of a release, unless it exists already.
pub fn released(release: &Release) -> Result<PathBuf> {
    let Release { commit, options, .. } = *release;
    let (root, target) = (root()?, target()?);
    let name = format!("quorate-{commit}");
    let program = target.join("debug").join(&name);
    if program.exists() {
        return Ok(program);
    }
    let repository = root.display().to_string();
    let has_commit =
        quiet(&["git", "-C", &repository, "cat-file", "-e", &format!("{commit}^{{commit}}")]);
    require(has_commit, &format!("this clone lacks commit {commit}: run `git fetch --unshallow`"))?;
    let source = target.join("upgrade");
    if source.exists() {
        fs::remove_dir_all(&source)
            .with_context(|| format!("cannot remove the unfinished build {}", source.display()))?;
    }
    fs::create_dir_all(&source)?;
    let unpack = "git -C \"$1\" archive \"$2\" | tar -x -C \"$3\"";
    run(&["sh", "-c", unpack, "sh", &repository, commit, &source.display().to_string()], &[])?;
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
    run(&[&build[..], &["--target-dir", &into], options].concat(), &[])?;
    fs::remove_dir_all(&source)?;
    Ok(program)
}
