//! Installs and builds what a test needs on this machine.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::XTASK;
use super::cases::{Case, Server, Tool, Work};
use super::process::Launch;
use crate::setup::{self, Unavailable};
use crate::test::needs::{Need, Run, Supplies, Unmet, Variables};
use crate::test::suites::{self, Test};
use crate::test::templates::Templates;

pub struct Host {
    supplies: Supplies,
    program: String,
    /// The variables of all tests.
    variables: Variables,
    psycopg: Option<String>,
    /// The directory and the exact version of each major version.
    servers: BTreeMap<u32, Result<(String, String), Unmet>>,
    /// The optimized program of each suite.
    optimized: BTreeMap<String, Result<String, Unmet>>,
}

impl Host {
    pub fn new(program: &Path, templates: &Templates, psycopg: Option<String>) -> Self {
        let program = program.display().to_string();
        Self {
            supplies: Supplies::new(Run { postgres: None, is_extended: true, installs_all: true }),
            variables: vec![
                ("QUORATE_BIN", program.clone()),
                ("QUORATE_E2E_SOAK", "1".to_owned()),
                ("QUORATE_E2E_TEMPLATES", templates.0.clone()),
            ],
            program,
            psycopg,
            servers: BTreeMap::new(),
            optimized: BTreeMap::new(),
        }
    }

    /// Supplies a test's needs, and returns how to start it.
    pub fn prepare(&mut self, case: &Case) -> Result<Launch, Unmet> {
        let mut launch = Launch { variables: self.variables.clone(), ..Launch::default() };
        if let Server::Major(major) = case.server {
            let found = self.servers.entry(major).or_insert_with(|| server(major).map_err(unmet));
            let (bin, version) = found.clone()?;
            launch.variables.push(("QUORATE_E2E_POSTGRES_BIN", bin));
            launch.version = version;
        }
        launch.words = match &case.work {
            Work::Test(test) => {
                launch.variables.extend(self.supplies.get(&test.mark.needs)?);
                vec![self.program_of(test)?]
            }
            Work::Page(test) => page(&["--program", &self.program_of(test)?])?,
            Work::Tool(tool) => self.tool(*tool)?,
        };
        Ok(launch)
    }

    fn program_of(&mut self, test: &Test) -> Result<String, Unmet> {
        if !test.mark.needs.contains(&Need::Optimized) {
            return Ok(test.suite.program.display().to_string());
        }
        let build = || Ok(suites::optimized(&test.suite).map_err(unmet)?.display().to_string());
        self.optimized.entry(test.suite.name.clone()).or_insert_with(build).clone()
    }

    /// Tools without `--program` here read `QUORATE_BIN`.
    fn tool(&mut self, tool: Tool) -> Result<Vec<String>, Unmet> {
        let skip = |reason: &str| Err(Unmet::Unavailable(reason.to_owned()));
        match tool {
            Tool::Api => Ok(xtask(&["api"])),
            Tool::ByHand => skip("runs only by hand"),
            Tool::Drivers => Ok(xtask(&["drivers", "--built", "--no-suite"])),
            Tool::LivePage => page(&["--live", "--program", &self.program]),
            Tool::Psycopg => match &self.psycopg {
                Some(source) => Ok(xtask(&["drivers", "--built", "--psycopg", source])),
                None => skip("needs psycopg's source for its own tests: pass --psycopg"),
            },
            Tool::Regress => {
                let source = self.supplies.get(&Need::of_word("regress"))?;
                Ok(xtask(&["regress", &source[0].1]))
            }
            Tool::Seeds => Ok(xtask(&["fuzz", "--seeds"])),
        }
    }
}

fn xtask(args: &[&str]) -> Vec<String> {
    [XTASK.as_str()].iter().chain(args).map(|&word| word.to_owned()).collect()
}

/// The page's limits on durations are for optimized builds.
fn page(args: &[&str]) -> Result<Vec<String>, Unmet> {
    crate::page::install_browser().map_err(unmet)?;
    Ok(xtask(&[&["page", "--lenient"], args].concat()))
}

/// Installs a major version, and returns its directory and the version that it reports.
fn server(major: u32) -> Result<(String, String)> {
    let bin = setup::other_version(major)?;
    let output = Command::new(format!("{bin}/postgres")).arg("--version").output();
    let output = output.with_context(|| format!("cannot run {bin}/postgres"))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let version = printed.split_whitespace().nth(2).unwrap_or_default();
    // Such as `18.6` or `19rc1`.
    let is_right = version.split(|c: char| !c.is_ascii_digit()).next() == Some(&major.to_string());
    ensure!(is_right, "{bin} has no working PostgreSQL {major}: remove that installation");
    Ok((bin, version.to_owned()))
}

fn unmet(error: anyhow::Error) -> Unmet {
    let reason = format!("{error:#}");
    if error.is::<Unavailable>() { Unmet::Unavailable(reason) } else { Unmet::Failed(reason) }
}
