//! The architectures of a release: their names, and how this host builds and runs their programs.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::output;
use crate::setup::{install, install_programs, on_path, run, target};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Architecture {
    Amd64,
    Arm64,
}

/// The bytes of an ELF header up to the end of `e_machine`.
const HEADER_BYTES: usize = 20;

impl Architecture {
    /// Reads it from a program's header.
    pub fn of(program: &Path) -> Result<Self> {
        let name = program.display();
        let mut header = Vec::new();
        File::open(program)
            .and_then(|file| file.take(HEADER_BYTES as u64).read_to_end(&mut header))
            .with_context(|| format!("cannot read {name}"))?;
        Self::of_header(&header).with_context(|| {
            format!("{name} is no Linux program for amd64 or arm64: name a build of quorate")
        })
    }

    fn of_header(header: &[u8]) -> Option<Self> {
        let is_little_endian_64 = header.starts_with(b"\x7fELF\x02\x01");
        match header.get(HEADER_BYTES - 2..HEADER_BYTES).filter(|_| is_little_endian_64)? {
            [62, 0] => Some(Self::Amd64),
            [183, 0] => Some(Self::Arm64),
            _ => None,
        }
    }

    pub fn debian(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Its name for the kernel, RPM, compilers and QEMU.
    pub fn processor(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.processor())
    }

    /// Builds Quorate, and returns the program's path. Installs a cross compiler if it needs one.
    pub fn build(self, profile: &str) -> Result<PathBuf> {
        let words = ["cargo", "build", "--profile", profile, "--locked", "-p", "quorate"];
        let dir = if profile == "dev" { "debug" } else { profile };
        if self.is_native() {
            run(&words, &[])?;
            return Ok(target()?.join(dir).join("quorate"));
        }
        let rust_target = self.rust_target();
        self.install_standard_library()?;
        let linker = self.tool("gcc")?;
        let variable =
            format!("CARGO_TARGET_{}_LINKER", rust_target.to_uppercase().replace('-', "_"));
        run(&[&words[..], &["--target", &rust_target]].concat(), &[(&variable, &linker)])?;
        Ok(target()?.join(rust_target).join(dir).join("quorate"))
    }

    /// The name of `gcc` or `strip` for this architecture. Installs it if it is missing.
    pub fn tool(self, name: &str) -> Result<String> {
        if self.is_native() {
            return Ok(name.to_owned());
        }
        let tool = format!("{}-linux-gnu-{name}", self.processor());
        if !on_path(&tool) || !self.cross_root().join("include/stdio.h").exists() {
            let compiler = format!("gcc-{}-linux-gnu", self.processor().replace('_', "-"));
            install(&[&compiler, &format!("libc6-dev-{}-cross", self.debian())])?;
        }
        Ok(tool)
    }

    /// A command that runs a program of this architecture, under emulation if necessary.
    pub fn command(self, program: &Path) -> Result<Command> {
        if self.is_native() {
            return Ok(Command::new(program));
        }
        let emulator = format!("qemu-{}-static", self.processor());
        install_programs(&[(&emulator, "qemu-user-static")])?;
        let mut command = Command::new(emulator);
        command.arg("-L").arg(self.cross_root()).arg(program);
        Ok(command)
    }

    fn is_native(self) -> bool {
        self.processor() == std::env::consts::ARCH
    }

    /// Where Debian's cross compiler has its C library.
    fn cross_root(self) -> PathBuf {
        format!("/usr/{}-linux-gnu", self.processor()).into()
    }

    fn install_standard_library(self) -> Result<()> {
        let name = self.rust_target();
        let dir = output(Command::new("rustc").args(["--print=target-libdir", "--target", &name]))?;
        if Path::new(dir.trim()).exists() {
            return Ok(());
        }
        let remedy = format!(
            "Rust lacks the standard library for {name}: install it, or leave {} out with \
             --architecture",
            self.debian()
        );
        ensure!(on_path("rustup"), remedy);
        run(&["rustup", "target", "add", &name], &[]).context(remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_names_its_architecture() {
        assert!(Architecture::of(&std::env::current_exe().unwrap()).unwrap().is_native());
        let header = |machine| [&b"\x7fELF\x02\x01"[..], &[0; 12], &[machine, 0]].concat();
        assert_eq!(Architecture::of_header(&header(183)), Some(Architecture::Arm64));
        assert_eq!(Architecture::of_header(&header(243)), None);
        assert_eq!(Architecture::of_header(b"#!/bin/sh\n"), None);
    }
}
