//! Prepares one architecture's program, and the files that come from it, once for all formats.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::architecture::Architecture;
use super::{glibc, output};
use crate::notices::notices;

/// A stripped program that has started on this host.
#[derive(Debug)]
pub struct Program {
    pub file: PathBuf,
    pub architecture: Architecture,
    /// As dpkg and RPM sort it: `1.0.0~rc1` comes before `1.0.0`.
    pub version: String,
    /// The licences of its libraries.
    pub notices: String,
}

impl Program {
    /// Checks `source`, and copies it into `dir`.
    pub fn prepare(source: &Path, architecture: Architecture, dir: &Path) -> Result<Self> {
        glibc::check(source)?;
        fs::create_dir_all(dir)?;
        let file = dir.join("quorate");
        output(Command::new(architecture.tool("strip")?).arg("-o").arg(&file).arg(source))?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755))?;
        let printed = output(architecture.command(&file)?.arg("--version"))?;
        let version = printed.strip_prefix("quorate ").and_then(|it| it.split_whitespace().next());
        let version = version.with_context(|| {
            format!("{} prints no version of Quorate: name a build of quorate", source.display())
        })?;
        let notices = notices(&architecture.rust_target())?;
        Ok(Self { file, architecture, version: version.replace('-', "~"), notices })
    }

    pub fn completions(&self, shell: &str) -> Result<String> {
        output(self.architecture.command(&self.file)?.args(["completions", shell]))
    }

    pub fn write_manual_pages(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        output(self.architecture.command(&self.file)?.arg("manual-pages").arg(dir))?;
        output(Command::new("gzip").arg("-9nr").arg(dir))?;
        Ok(())
    }
}
