//! Rejects a program that would not start on the oldest supported distribution, Red Hat 9.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::output;

/// Red Hat 9's glibc. `packaging/debian/control` names it too.
const GLIBC_MAX: [u32; 2] = [2, 34];
/// How the names of the libraries begin on which the packages depend.
const LIBRARIES: [&str; 4] = ["ld-linux-", "libc.so.", "libgcc_s.so.", "libm.so."];

pub fn check(program: &Path) -> Result<()> {
    let options = ["--wide", "--dynamic", "--version-info"];
    let report = output(Command::new("readelf").args(options).arg(program))?;
    check_report(&report).with_context(|| format!("cannot package {}", program.display()))
}

fn check_report(report: &str) -> Result<()> {
    let versions = values(report, "Name: GLIBC_", ' ');
    let too_new: Vec<_> = versions.filter(|version| !is_old_enough(version)).collect();
    let [major, minor] = GLIBC_MAX;
    ensure!(
        too_new.is_empty(),
        "it needs glibc {}, but Red Hat 9 has {major}.{minor}. Build it on Debian 12, such as in the \
         container rust:1-bookworm. If you did, `objdump -T` names the functions to avoid",
        too_new.join(" and ")
    );
    for library in values(report, "Shared library: [", ']') {
        ensure!(
            LIBRARIES.iter().any(|start| library.starts_with(start)),
            "it needs {library}, on which the packages do not depend: link that statically"
        );
    }
    Ok(())
}

/// Names without a number, such as `ABI_DT_RELR`, are newer than [`GLIBC_MAX`] or private.
fn is_old_enough(version: &str) -> bool {
    let numbers: Result<Vec<u32>, _> = version.split('.').map(str::parse).collect();
    numbers.is_ok_and(|numbers| numbers[..] <= GLIBC_MAX[..])
}

fn values<'a>(report: &'a str, before: &'a str, end: char) -> impl Iterator<Item = &'a str> {
    report.lines().filter_map(move |line| line.split_once(before)?.1.split(end).next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_that_red_hat_9_has_pass() {
        let check = |it| check_report(&format!("  0x0010:   Name: {it}  Flags: none  Version: 7"));
        for old in ["GLIBC_2.2.5", "GLIBC_2.9", "GLIBC_2.34", "GCC_4.2.0"] {
            assert!(check(old).is_ok(), "{old}");
        }
        for new in ["GLIBC_2.35", "GLIBC_2.100", "GLIBC_3.0", "GLIBC_ABI_DT_RELR"] {
            assert!(check(new).is_err(), "{new}");
        }
    }

    #[test]
    fn a_further_library_is_rejected() {
        let check = |it| check_report(&format!(" 0x01 (NEEDED)   Shared library: [{it}]"));
        assert!(check("ld-linux-aarch64.so.1").is_ok());
        assert!(check("libzstd.so.1").is_err());
    }

    #[test]
    fn the_debian_package_depends_on_that_version() {
        let [major, minor] = GLIBC_MAX;
        let control = include_str!("../../../packaging/debian/control");
        assert!(control.contains(&format!("libc6 (>= {major}.{minor})")));
    }
}
