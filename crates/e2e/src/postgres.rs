//! Runs PostgreSQL's own programs as an operator would.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

/// Directory of the programs that nodes use: `QUORATE_E2E_POSTGRES_BIN`, else Debian's newest.
pub fn bin_dir() -> Result<PathBuf> {
    if let Some(other) = std::env::var_os("QUORATE_E2E_POSTGRES_BIN") {
        return Ok(other.into());
    }
    debian_bin_dir()
}

/// Directory of Debian's newest programs. Unlike some of conda-forge's, they support LDAP.
pub fn debian_bin_dir() -> Result<PathBuf> {
    let all = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    // A version may have only its client installed.
    let all = all.filter(|version| version.path().join("bin/initdb").exists());
    let newest = all.max_by_key(|e| e.file_name().to_string_lossy().parse::<u32>().unwrap_or(0));
    let newest = newest.context(
        "found no PostgreSQL: `cargo xtask test` installs it, or set QUORATE_E2E_POSTGRES_BIN",
    )?;
    Ok(newest.path().join("bin"))
}

/// One of them, run as the user `postgres` when we are root.
pub fn program(name: &str) -> Result<Command> {
    as_postgres(&bin_dir()?.join(name))
}

/// Any program, run as the user `postgres` when we are root.
pub fn as_postgres(program: &Path) -> Result<Command> {
    let mut command = Command::new(program);
    if rustix::process::getuid().is_root() {
        let passwd = fs::read_to_string("/etc/passwd")?;
        let line =
            passwd.lines().find(|l| l.starts_with("postgres:")).context("no postgres user")?;
        let ids: Vec<u32> = line.split(':').filter_map(|f| f.parse().ok()).collect();
        command.uid(ids[0]).gid(ids[1]);
    }
    command.current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(command)
}

/// Fills `dir` with links to the programs in `real`, but replaces one program with a shell script.
/// The script finds the replaced program in `$real`.
pub fn replace_program(dir: &Path, real: &Path, name: &str, script: &str) -> Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    for program in fs::read_dir(real)?.flatten() {
        let (path, place) = (program.path(), dir.join(program.file_name()));
        let script = match program.file_name() {
            own if own == name => script,
            // Quorate would follow a link to `postgres`, and use the programs beside its target.
            own if own == "postgres" => r#"exec "$real" "$@""#,
            _ => {
                symlink(path, place)?;
                continue;
            }
        };
        fs::write(&place, format!("#!/bin/sh\nreal='{}'\n{script}\n", path.display()))?;
        fs::set_permissions(&place, Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// The newest timeline of the WAL in a data directory.
pub fn newest_timeline(data: &Path) -> Result<u32> {
    let names = fs::read_dir(data.join("pg_wal"))?.flatten();
    let segments = names.filter_map(|e| e.file_name().into_string().ok()).filter(|n| n.len() == 24);
    let timelines = segments.filter_map(|n| u32::from_str_radix(n.get(..8)?, 16).ok());
    timelines.max().context("no WAL")
}

/// Directory of PostgreSQL 16 or newer, which can decode on standbys: the nodes' programs if new
/// enough, otherwise those of the mark `pg18`.
pub fn decoding_bin_dir() -> Result<PathBuf> {
    let usual = bin_dir()?;
    if major(&usual)? >= 16 {
        return Ok(usual);
    }
    crate::needs::pg18()
}

/// The major version of the programs in a directory.
pub(crate) fn major(bin: &Path) -> Result<u32> {
    let said = Command::new(bin.join("postgres")).arg("--version").output()?.stdout;
    let said = String::from_utf8_lossy(&said).into_owned();
    let version = said.split_whitespace().find(|w| w.starts_with(|c: char| c.is_ascii_digit()));
    let digits = version.and_then(|v| v.split(|c: char| !c.is_ascii_digit()).next());
    digits.and_then(|d| d.parse().ok()).with_context(|| format!("no version in {said}"))
}
