//! `cargo xtask package`: builds a release's files from `packaging`: a Debian package, an RPM and a
//! tar file for each architecture, and their checksums.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use self::architecture::Architecture;
use self::program::Program;
use crate::setup::{install_programs, target};

mod architecture;
mod contents;
mod formats;
mod glibc;
mod program;

/// Options of `cargo xtask package`.
#[derive(Debug, Args)]
pub struct Package {
    /// The architectures, with commas between. Default: those of --bin, or else both.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    architecture: Vec<Architecture>,
    /// Package this program, instead of building one for its architecture. Repeatable.
    #[arg(long, value_name = "FILE")]
    bin: Vec<PathBuf>,
    /// Cargo's profile for the programs that this command builds.
    #[arg(long, default_value = "dist")]
    profile: String,
    /// The packages' maintainer, as `Name <address>`.
    #[arg(long, default_value = "Local build <root@localhost>")]
    maintainer: String,
}

const CHECKSUMS: &str = "SHA256SUMS";

/// Builds the files, and prints their paths.
pub fn package(options: &Package) -> Result<()> {
    install_programs(&[("dpkg-deb", "dpkg"), ("readelf", "binutils"), ("rpmbuild", "rpm")])?;
    let given = options.bin.iter().map(|file| Ok((Architecture::of(file)?, file.as_path())));
    let given = given.collect::<Result<Vec<_>>>()?;
    let sources = sources(&options.architecture, &given)?;
    let work = std::path::absolute(target()?.join("package-work"))?;
    let _ = fs::remove_dir_all(&work);
    let made = work.join("made");
    fs::create_dir_all(&made)?;
    for (architecture, file) in sources {
        let file = match file {
            Some(file) => file.to_owned(),
            None => architecture.build(&options.profile)?,
        };
        let dir = work.join(architecture.debian());
        let program = Program::prepare(&file, architecture, &dir)?;
        formats::debian(&program, &options.maintainer, &dir.join("deb"), &made)?;
        formats::rpm(&program, &options.maintainer, &dir.join("rpm"), &made)?;
        formats::tar(&program, &dir.join("tar"), &made)?;
    }
    let names = file_names(&made)?;
    let sums = output(Command::new("sha256sum").args(&names).current_dir(&made))?;
    put(&made.join(CHECKSUMS), sums.as_bytes())?;
    // The Containerfile and the workflow take what they find here, so no former version may stay.
    let out = target()?.join("package");
    let _ = fs::remove_dir_all(&out);
    fs::rename(&made, &out).with_context(|| format!("cannot replace {}", out.display()))?;
    fs::remove_dir_all(&work)?;
    for name in file_names(&out)? {
        println!("built {}", out.join(name).display());
    }
    Ok(())
}

/// The architectures to package, each with its program unless that must be built.
fn sources<'a>(
    named: &[Architecture],
    given: &[(Architecture, &'a Path)],
) -> Result<Vec<(Architecture, Option<&'a Path>)>> {
    let mut sources = Vec::new();
    for &architecture in Architecture::value_variants() {
        let name = architecture.debian();
        let mut files = given.iter().filter(|it| it.0 == architecture).map(|it| it.1);
        let file = files.next();
        ensure!(files.next().is_none(), "--bin names two programs for {name}: name one");
        let is_wanted = match named {
            [] => given.is_empty() || file.is_some(),
            named => named.contains(&architecture),
        };
        ensure!(
            is_wanted || file.is_none(),
            "--bin names a program for {name}: add {name} to --architecture"
        );
        if is_wanted {
            sources.push((architecture, file));
        }
    }
    Ok(sources)
}

fn file_names(dir: &Path) -> Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|it| Ok(it?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

fn read(file: &Path) -> Result<Vec<u8>> {
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

fn put(file: &Path, content: &[u8]) -> Result<()> {
    fs::create_dir_all(file.parent().context("no directory")?)?;
    fs::write(file, content).with_context(|| format!("cannot write {}", file.display()))
}

/// Runs a command, and returns what it prints, untranslated.
fn output(command: &mut Command) -> Result<String> {
    let done = command.env("LC_ALL", "C").stderr(Stdio::inherit()).output();
    let done = done.with_context(|| format!("cannot run {command:?}"))?;
    ensure!(done.status.success(), "{command:?} failed: {}", done.status);
    Ok(String::from_utf8(done.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::Architecture::{Amd64, Arm64};
    use super::*;

    #[test]
    fn given_programs_replace_builds() {
        let file = Path::new("quorate");
        let given = [(Amd64, file)];
        assert_eq!(sources(&[], &[]).unwrap(), [(Amd64, None), (Arm64, None)]);
        assert_eq!(sources(&[Arm64], &[]).unwrap(), [(Arm64, None)]);
        assert_eq!(sources(&[], &given).unwrap(), [(Amd64, Some(file))]);
        assert_eq!(sources(&[Arm64, Amd64], &given).unwrap(), [(Amd64, Some(file)), (Arm64, None)]);
    }

    #[test]
    fn no_given_program_is_ignored() {
        let given = (Amd64, Path::new("quorate"));
        assert!(sources(&[Arm64], &[given]).is_err());
        assert!(sources(&[], &[given, given]).is_err());
    }
}
