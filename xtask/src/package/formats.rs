//! Packs a program in each format. Each function works in `work`, and adds one file to `out`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::contents::{self, Layout};
use super::program::Program;
use super::{output, put, read};
use crate::setup::root;

pub fn debian(program: &Program, maintainer: &str, work: &Path, out: &Path) -> Result<()> {
    add_system_files(work, program, "vendor-completions")?;
    let source = root()?.join("packaging/debian");
    let size = output(Command::new("du").args(["-sk", "--apparent-size"]).arg(work))?;
    let values = [
        ("@VERSION@", program.version.as_str()),
        ("@SIZE@", size.split_whitespace().next().context("du printed no size")?),
        ("@ARCHITECTURE@", program.architecture.debian()),
        ("@MAINTAINER@", maintainer),
    ];
    let mut control = fs::read_to_string(source.join("control"))?;
    for (name, value) in values {
        control = control.replace(name, value);
    }
    put(&work.join("DEBIAN/control"), control.as_bytes())?;
    put(&work.join("DEBIAN/conffiles"), &read(&source.join("conffiles"))?)?;
    let sums = "find usr -type f | sort | xargs md5sum > DEBIAN/md5sums";
    output(Command::new("sh").args(["-c", sums]).current_dir(work))?;
    for script in ["postinst", "prerm", "postrm"] {
        let place = work.join("DEBIAN").join(script);
        put(&place, &read(&source.join(script))?)?;
        fs::set_permissions(place, fs::Permissions::from_mode(0o755))?;
    }
    make_readable(work)?;
    let options = ["--root-owner-group", "-Zxz", "--build"];
    output(Command::new("dpkg-deb").args(options).args([work, out]))?;
    Ok(())
}

pub fn rpm(program: &Program, maintainer: &str, work: &Path, out: &Path) -> Result<()> {
    let tree = work.join("tree");
    add_system_files(&tree, program, "site-functions")?;
    make_readable(&tree)?;
    let packaging = root()?.join("packaging");
    let macros = [
        format!("_topdir {}", work.display()),
        format!("_dbpath {}", work.join("database").display()),
        format!("_rpmdir {}", out.display()),
        format!("quorate_tree {}", tree.display()),
        format!("quorate_scripts {}", packaging.join("debian").display()),
        format!("quorate_version {}", program.version),
        format!("quorate_maintainer {maintainer}"),
        "_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm".to_owned(),
    ];
    let mut command = Command::new("rpmbuild");
    command.args(["-bb", "--quiet", "--target", program.architecture.processor()]);
    for definition in macros {
        command.arg("--define").arg(definition);
    }
    output(command.arg(packaging.join("rpm/quorate.spec")))?;
    Ok(())
}

/// The tar file has one directory, whose content belongs in `/usr/local`.
pub fn tar(program: &Program, work: &Path, out: &Path) -> Result<()> {
    let name = format!("quorate-{}-linux-{}", program.version, program.architecture.debian());
    let layout = Layout { prefix: "/usr/local", zsh: "site-functions" };
    contents::add(&work.join(&name), program, &layout)?;
    make_readable(work)?;
    let options = ["--create", "--gzip", "--sort=name", "--owner=root:0", "--group=root:0"];
    let file = out.join(format!("{name}.tar.gz"));
    output(Command::new("tar").args(options).arg("--file").arg(file).arg(name).current_dir(work))?;
    Ok(())
}

/// The files of a package that the system's package manager installs.
fn add_system_files(tree: &Path, program: &Program, zsh: &'static str) -> Result<()> {
    contents::add(&tree.join("usr"), program, &Layout { prefix: "/usr", zsh })?;
    let exemption = read(&root()?.join("packaging/debian/needrestart.conf"))?;
    put(&tree.join("etc/needrestart/conf.d/quorate.conf"), &exemption)
}

/// Keeps the builder's umask out of a package.
fn make_readable(tree: &Path) -> Result<()> {
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(tree))?;
    Ok(())
}
