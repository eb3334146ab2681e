//! The files that every format installs: the program, its service, completions and the manual.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::program::Program;
use super::{output, put, read};
use crate::setup::root;

/// What differs between the formats.
#[derive(Debug)]
pub struct Layout {
    /// Where the files will be installed.
    pub prefix: &'static str,
    /// The directory below `share/zsh` in which that shell looks.
    pub zsh: &'static str,
}

/// Files of the project, and their places below the package's documentation.
const DOCUMENTS: [(&str, &str); 4] = [
    ("CHANGELOG.md", "changelog"),
    ("LICENSE", "LICENSE"),
    ("packaging/haproxy.cfg", "examples/haproxy.cfg"),
    ("packaging/keepalived.conf", "examples/keepalived.conf"),
];

/// The manual and the pages that it links to. They keep their paths, which error messages name.
const MANUAL: [&str; 7] = [
    "docs",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "README.md",
    "SECURITY.md",
    "TESTS.md",
];

const COPYRIGHT: &str = "Quorate is licensed under the Apache License, Version 2.0: see LICENSE, or \
                         on Debian\n/usr/share/common-licenses/Apache-2.0\n";

/// Writes into `dir` what belongs below the layout's prefix.
pub fn add(dir: &Path, program: &Program, layout: &Layout) -> Result<()> {
    fs::create_dir_all(dir.join("bin"))?;
    fs::copy(&program.file, dir.join("bin/quorate"))?;
    let share = dir.join("share");
    let completions = [
        ("bash", "bash-completion/completions/quorate"),
        ("zsh", &format!("zsh/{}/_quorate", layout.zsh)),
        ("fish", "fish/vendor_completions.d/quorate.fish"),
    ];
    for (shell, place) in completions {
        put(&share.join(place), program.completions(shell)?.as_bytes())?;
    }
    program.write_manual_pages(&share.join("man/man1"))?;
    add_documents(&share.join("doc/quorate"), program)?;
    let service = fs::read_to_string(root()?.join("packaging/quorate.service"))?;
    let service = packaged_service(&service, layout.prefix)?;
    put(&dir.join("lib/systemd/system/quorate.service"), service.as_bytes())
}

fn add_documents(dir: &Path, program: &Program) -> Result<()> {
    for (file, place) in DOCUMENTS {
        put(&dir.join(place), &read(&root()?.join(file))?)?;
    }
    output(Command::new("cp").arg("-R").args(MANUAL).arg(dir).current_dir(root()?))?;
    // Of all documentation, slim container images keep only this file.
    put(&dir.join("copyright"), format!("{COPYRIGHT}\n{}", program.notices).as_bytes())?;
    output(Command::new("gzip").arg("-9n").arg(dir.join("changelog")))?;
    Ok(())
}

/// The service without the advice for installing it by hand, and with the package's program.
fn packaged_service(service: &str, prefix: &str) -> Result<String> {
    let settings = service.find("[Unit]").map(|at| &service[at..]).context("no [Unit]")?;
    let by_hand = "ExecStart=/usr/local/bin/quorate";
    ensure!(settings.contains(by_hand), "quorate.service lacks {by_hand}");
    Ok(settings.replace(by_hand, &format!("ExecStart={prefix}/bin/quorate")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packaged_service_runs_the_packaged_program() {
        let service = include_str!("../../../packaging/quorate.service");
        let service = packaged_service(service, "/usr").unwrap();
        assert!(service.contains("\nExecStart=/usr/bin/quorate run\n"), "{service}");
        assert!(!service.contains("/usr/local"), "{service}");
    }
}
