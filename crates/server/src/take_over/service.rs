//! Keeps the former service from starting a data directory that is Quorate's.
//!
//! A server that it started would take writes beside the cluster's writer. If the configuration is
//! in the directory, such a server gets Quorate's settings, and so listens on no port. Debian keeps
//! the configuration elsewhere, so that file gets a line that includes these settings.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use quorate_postgres::{FormerServer, ServerOptions, change_owned, include_line, read_owned};
use serde::{Deserialize, Serialize};

use super::debian::Debian;
use super::report::{Kind, Report};

/// Debian's `pg_ctlcluster` neither starts nor stops a cluster with this `start.conf`.
const DISABLED: &[u8] =
    b"# Quorate runs this cluster. `quorate standalone` hands it back.\ndisabled\n";

/// What started the server.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Service {
    /// The main configuration file, if it is outside the data directory and needs the line.
    config_file: Option<PathBuf>,
    /// Debian's `start.conf`, and its former content.
    start_file: Option<(PathBuf, String)>,
}

impl Service {
    pub(super) fn find(
        options: &ServerOptions,
        server: &FormerServer,
        config_file: &Path,
        report: &mut Report,
    ) -> Self {
        let mut service = Self::default();
        if config_file != options.data_dir.join("postgresql.conf") {
            let (line, file) = (include_line(&options.data_dir), config_file.display());
            let has_line = std::fs::read(config_file)
                .is_ok_and(|text| text.trim_ascii_end().ends_with(line.as_bytes()));
            match read_owned(options, config_file) {
                Ok(_) => service.config_file = Some(config_file.to_owned()),
                Err(_) if has_line => {}
                Err(error) => report.obstacle(format!("{error}. End {file} with the line: {line}")),
            }
            let start = config_file.with_file_name("start.conf");
            match read_owned(options, &start) {
                Ok((text, _)) => {
                    report.add(
                        Kind::Differs,
                        format!(
                            "{} says `disabled`, and Debian's tools do not list the cluster, until \
                             Quorate hands the directory back",
                            start.display()
                        ),
                    );
                    // An earlier take-over has ended without handing back.
                    let text = if text == DISABLED { b"auto\n".to_vec() } else { text };
                    service.start_file = Some((start, String::from_utf8_lossy(&text).into_owned()));
                }
                Err(error) if start.exists() => {
                    report.obstacle(format!("{error}. Give it to that user"))
                }
                Err(_) => {}
            }
        }
        let is_about_postgres =
            |unit: &String| ["postgres", "pgsql", "patroni"].iter().any(|word| unit.contains(word));
        let unit =
            server.service().filter(|unit| service.start_file.is_none() && is_about_postgres(unit));
        if let Some(unit) = unit.filter(|unit| is_enabled(unit)) {
            report.obstacle(format!("systemd would start {unit} at the next boot. Run `systemctl disable {unit}`, which leaves it running"));
        }
        service
    }

    pub(super) fn hold(&self, options: &ServerOptions) -> Result<()> {
        if let Some(file) = &self.config_file {
            let line = include_line(&options.data_dir) + "\n";
            change(options, file, |text| {
                let mut text = without(text, &line);
                text.extend(text.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
                [&text, line.as_bytes()].concat()
            })?;
        }
        self.start_file.iter().try_for_each(|(file, _)| change(options, file, |_| DISABLED.into()))
    }

    pub(crate) fn restore(&self, options: &ServerOptions) -> Result<()> {
        self.debian(&options.data_dir).reveal()?;
        let line = include_line(&options.data_dir) + "\n";
        self.config_file
            .iter()
            .try_for_each(|file| change(options, file, |text| without(text, &line)))?;
        let Some((file, former)) = &self.start_file else { return Ok(()) };
        change(options, file, |now| if now == DISABLED { former.as_bytes() } else { now }.into())
    }

    /// The places in which Debian's tools may know the directory.
    pub(super) fn debian(&self, data_dir: &Path) -> Debian {
        Debian::find(data_dir, self.start_file.as_ref().and_then(|(file, _)| file.parent()))
    }

    /// How a person starts the server, for the end of a sentence. `pg_ctl` does it without a service.
    pub(crate) fn start_command(&self, pg_ctl: &str) -> String {
        let names = |(file, _): &(PathBuf, String)| {
            let mut names = file.ancestors().skip(1).filter_map(|dir| dir.file_name()?.to_str());
            let (cluster, version) = (names.next()?, names.next()?);
            Some(format!("`pg_ctlcluster {version} {cluster} start`"))
        };
        let other = || format!("its former service, or `{pg_ctl}`");
        self.start_file.as_ref().and_then(names).unwrap_or_else(other)
    }
}

fn change(
    options: &ServerOptions,
    file: &Path,
    change: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Result<()> {
    change_owned(options, file, change).with_context(|| format!("cannot change {}", file.display()))
}

fn without(text: &[u8], line: &str) -> Vec<u8> {
    text.split_inclusive(|byte| *byte == b'\n')
        .filter(|l| *l != line.as_bytes())
        .flatten()
        .copied()
        .collect()
}

fn is_enabled(unit: &str) -> bool {
    let asked = Command::new("systemctl").args(["is-enabled", "--", unit]).output();
    asked.is_ok_and(|answer| answer.stdout.starts_with(b"enabled"))
}
