//! `cargo xtask package`: builds the Debian package from `packaging/debian`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::notices::notices;
use crate::setup::{install, on_path, root, run, target};

/// Options of `cargo xtask package`.
#[derive(Debug, Args)]
pub struct Package {
    /// Package this program, instead of building the profile `dist`.
    #[arg(long, value_name = "FILE")]
    bin: Option<PathBuf>,
    /// The package's maintainer, as `Name <address>`.
    #[arg(long, default_value = "Local build <root@localhost>")]
    maintainer: String,
}

/// Each shell, and the place where it looks for a package's completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/quorate"),
    ("zsh", "usr/share/zsh/vendor-completions/_quorate"),
    ("fish", "usr/share/fish/vendor_completions.d/quorate.fish"),
];

/// Files of the project, and their places below the package's documentation.
const DOCUMENTS: [(&str, &str); 3] = [
    ("CHANGELOG.md", "changelog"),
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

const COPYRIGHT: &str = "Quorate is licensed under the Apache License, Version 2.0:\n\
                         /usr/share/common-licenses/Apache-2.0\n";

/// Builds the package, and prints its path.
pub fn package(options: &Package) -> Result<()> {
    if !on_path("dpkg-shlibdeps") {
        install(&["dpkg-dev"])?;
    }
    let program = match &options.bin {
        Some(program) => program.clone(),
        None => {
            run(&["cargo", "build", "--profile", "dist", "--locked", "-p", "quorate"], &[])?;
            target()?.join("dist/quorate")
        }
    };
    let (out, tree) = (target()?.join("package"), target()?.join("package/tree"));
    // A Containerfile takes the only package in this directory.
    let _ = fs::remove_dir_all(&out);
    add_files(&tree, &program)?;
    add_control(&tree, &options.maintainer)?;
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;
    output(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zxz", "--build"])
            .args([&tree, &out]),
    )?;
    fs::remove_dir_all(&tree)?;
    let built = fs::read_dir(&out)?.next().context("dpkg-deb wrote no file")??;
    println!("built {}", built.path().display());
    Ok(())
}

fn add_files(tree: &Path, program: &Path) -> Result<()> {
    let installed = tree.join("usr/bin/quorate");
    put(&installed, &read(program)?)?;
    fs::set_permissions(&installed, fs::Permissions::from_mode(0o755))?;
    output(Command::new("strip").arg(&installed))?;
    for (shell, place) in COMPLETIONS {
        let script = output(Command::new(&installed).args(["completions", shell]))?;
        put(&tree.join(place), script.as_bytes())?;
    }
    let (pages, documents) = (tree.join("usr/share/man/man1"), tree.join("usr/share/doc/quorate"));
    fs::create_dir_all(&pages)?;
    output(Command::new(&installed).arg("manual-pages").arg(&pages))?;
    for (file, place) in DOCUMENTS {
        put(&documents.join(place), &read(&root()?.join(file))?)?;
    }
    let into = std::path::absolute(&documents)?;
    output(Command::new("cp").arg("-R").args(MANUAL).arg(into).current_dir(root()?))?;
    // Of all documentation, slim container images keep only this file.
    put(&documents.join("copyright"), format!("{COPYRIGHT}\n{}", notices()?).as_bytes())?;
    output(Command::new("gzip").arg("-9nr").arg(pages).arg(documents.join("changelog")))?;
    let exemption = read(&root()?.join("packaging/debian/needrestart.conf"))?;
    put(&tree.join("etc/needrestart/conf.d/quorate.conf"), &exemption)?;
    let service = fs::read_to_string(root()?.join("packaging/quorate.service"))?;
    put(
        &tree.join("usr/lib/systemd/system/quorate.service"),
        packaged_service(&service)?.as_bytes(),
    )
}

/// The service without the advice for installing it by hand, and with the package's program.
fn packaged_service(service: &str) -> Result<String> {
    let settings = service.find("[Unit]").map(|at| &service[at..]).context("no [Unit]")?;
    let by_hand = "ExecStart=/usr/local/bin/quorate";
    ensure!(settings.contains(by_hand), "quorate.service lacks {by_hand}");
    Ok(settings.replace(by_hand, "ExecStart=/usr/bin/quorate"))
}

fn add_control(tree: &Path, maintainer: &str) -> Result<()> {
    let (source, program) = (root()?.join("packaging/debian"), tree.join("usr/bin/quorate"));
    let version = output(Command::new(&program).arg("--version"))?;
    let size = output(Command::new("du").args(["-sk", "--apparent-size"]).arg(tree))?;
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?;
    // dpkg-shlibdeps insists on a source package, and needs nothing from it.
    put(&tree.join("debian/control"), b"")?;
    let libraries =
        output(Command::new("dpkg-shlibdeps").arg("-O").arg(&program).current_dir(tree))?;
    fs::remove_dir_all(tree.join("debian"))?;
    let values = [
        ("@VERSION@", version.split_whitespace().nth(1)),
        ("@SIZE@", size.split_whitespace().next()),
        ("@ARCHITECTURE@", Some(architecture.trim())),
        ("@LIBRARIES@", libraries.trim().strip_prefix("shlibs:Depends=")),
        ("@MAINTAINER@", Some(maintainer)),
    ];
    let mut control = fs::read_to_string(source.join("control"))?;
    for (name, value) in values {
        control = control.replace(name, value.with_context(|| format!("found no {name}"))?);
    }
    put(&tree.join("DEBIAN/control"), control.as_bytes())?;
    put(&tree.join("DEBIAN/conffiles"), &read(&source.join("conffiles"))?)?;
    let sums = "find usr -type f | sort | xargs md5sum > DEBIAN/md5sums";
    output(Command::new("sh").args(["-c", sums]).current_dir(tree))?;
    for script in ["postinst", "prerm", "postrm"] {
        let place = tree.join("DEBIAN").join(script);
        put(&place, &read(&source.join(script))?)?;
        fs::set_permissions(place, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

fn read(file: &Path) -> Result<Vec<u8>> {
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

fn put(file: &Path, content: &[u8]) -> Result<()> {
    fs::create_dir_all(file.parent().context("no directory")?)?;
    fs::write(file, content).with_context(|| format!("cannot write {}", file.display()))
}

/// Runs a command, and returns what it prints.
fn output(command: &mut Command) -> Result<String> {
    let done = command.stderr(Stdio::inherit()).output();
    let done = done.with_context(|| format!("cannot run {command:?}"))?;
    ensure!(done.status.success(), "{command:?} failed: {}", done.status);
    Ok(String::from_utf8(done.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packaged_service_runs_the_packaged_program() {
        let service = packaged_service(include_str!("../../packaging/quorate.service")).unwrap();
        assert!(service.contains("\nExecStart=/usr/bin/quorate run\n"), "{service}");
        assert!(!service.contains("/usr/local"), "{service}");
    }
}
