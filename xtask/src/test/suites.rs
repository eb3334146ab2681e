//! Builds test programs, and lists their tests.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::areas::Area;
use super::mark::Mark;
use crate::setup::command;

/// The test program whose tests start whole clusters.
const END_TO_END: &str = "e2e::it";

/// A test program that cargo built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suite {
    /// `gateway` for the unit tests of this crate, `gateway::it` for those in its directory
    /// `tests/it`.
    pub name: String,
    pub program: PathBuf,
    /// The package's directory, where cargo runs its tests.
    pub dir: PathBuf,
}

/// One test of a test program.
#[derive(Debug, Clone)]
pub struct Test {
    pub suite: Suite,
    /// With its modules, such as `regions::latest::two_regions_end_equal`.
    pub name: String,
    pub mark: Mark,
}

impl Suite {
    /// The name of the package's directory.
    pub fn package(&self) -> &str {
        self.name.split_once("::").map_or(&self.name, |(package, _)| package)
    }
}

impl Test {
    pub fn is_end_to_end(&self) -> bool {
        self.suite.name == END_TO_END
    }

    pub fn top_module(&self) -> &str {
        self.name.split_once("::").map_or("", |(module, _)| module)
    }

    /// The area of the test's crate or modules. The function's own name does not count.
    pub fn area(&self) -> Area {
        let modules = self.name.rsplit_once("::").map_or("", |(modules, _)| modules);
        Area::of(&format!("{}::{modules}", self.suite.name))
    }

    #[cfg(test)]
    pub fn example(suite: &str, name: &str, mark: Option<&str>) -> Self {
        let suite = Suite { name: suite.into(), program: "it".into(), dir: "/".into() };
        let mark = mark.map(|reason| Mark::parse(reason).unwrap()).unwrap_or_default();
        Self { suite, name: name.into(), mark }
    }
}

/// Runs a `cargo build` or `cargo test --no-run`, and returns the test programs that it built.
pub fn build(words: &[&str]) -> Result<Vec<Suite>> {
    let words = [words, &["--message-format", "json-render-diagnostics"]].concat();
    let mut child =
        command(&words, &[]).stdout(Stdio::piped()).spawn().context("cannot run cargo")?;
    let output = child.stdout.take().context("cannot read cargo's output")?;
    let mut suites = Vec::new();
    for line in BufReader::new(output).lines() {
        let message =
            serde_json::from_str(&line?).context("cargo printed a line that is not JSON")?;
        suites.extend(suite(&message));
    }
    let status = child.wait()?;
    ensure!(status.success(), "{} failed: {status}", words.join(" "));
    Ok(suites)
}

/// Builds a test program again, with the profile `test`. The models and the simulator come from one
/// build, so that cargo optimizes `core` only once.
pub fn optimized(suite: &Suite) -> Result<PathBuf> {
    let words =
        ["cargo", "test", "--no-run", "--test=it", "-p", "quorate-core", "-p", "quorate-sim"];
    let built = build(&words)?.into_iter().find(|built| built.name == suite.name);
    Ok(built.with_context(|| format!("cargo did not build {}", suite.name))?.program)
}

/// Asks a test program for its tests.
pub fn list(suite: Suite) -> Result<Vec<Test>> {
    let mut command = Command::new(&suite.program);
    // Only the unstable format has the reasons of `#[ignore]`.
    command.args(["--list", "-Z", "unstable-options", "--format", "json"]);
    let program = suite.program.display();
    let list = command.env("RUSTC_BOOTSTRAP", "1").output();
    let list = list.with_context(|| format!("cannot run {program}"))?;
    ensure!(list.status.success(), "{program} --list failed: {}", list.status);
    listed(&suite, &String::from_utf8_lossy(&list.stdout))
}

fn listed(suite: &Suite, list: &str) -> Result<Vec<Test>> {
    let mut tests = Vec::new();
    for line in list.lines() {
        let entry: Value = serde_json::from_str(line)
            .with_context(|| format!("{} lists a line that is not JSON: {line}", suite.name))?;
        let Some(name) = entry["name"].as_str() else { continue };
        let mark = if entry["ignore"] == true {
            let reason = entry["ignore_message"].as_str().unwrap_or_default();
            Mark::parse(reason).with_context(|| format!("test {name} of {}", suite.name))?
        } else {
            Mark::default()
        };
        tests.push(Test { suite: suite.clone(), name: name.to_owned(), mark });
    }
    Ok(tests)
}

/// The test program in a message of cargo, if there is one.
fn suite(message: &Value) -> Option<Suite> {
    if message["profile"]["test"] != true {
        return None;
    }
    let program = message["executable"].as_str()?.into();
    let dir = Path::new(message["manifest_path"].as_str()?).parent()?;
    let package = dir.file_name()?.to_str()?;
    let target = &message["target"];
    let name = match target["kind"][0].as_str()? {
        "test" => format!("{package}::{}", target["name"].as_str()?),
        _ => package.to_owned(),
    };
    Some(Suite { name, program, dir: dir.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(test: bool, kind: &str) -> Value {
        serde_json::json!({
            "reason": "compiler-artifact",
            "manifest_path": "/q/crates/gateway/Cargo.toml",
            "target": { "kind": [kind], "name": "it" },
            "profile": { "test": test },
            "executable": "/q/target/debug/deps/it-1",
        })
    }

    #[test]
    fn the_name_of_a_suite_contains_its_package() {
        assert_eq!(suite(&message(true, "test")).unwrap().name, "gateway::it");
        assert_eq!(suite(&message(true, "lib")).unwrap().name, "gateway");
    }

    #[test]
    fn a_list_has_the_marks() {
        let list = r#"{ "type": "suite", "event": "discovery" }
            { "type": "test", "name": "a::short", "ignore": false, "ignore_message": "" }
            { "type": "test", "name": "a::slow", "ignore": true, "ignore_message": "long" }
            { "type": "suite", "event": "completed", "tests": 2 }"#;
        let tests = listed(&suite(&message(true, "test")).unwrap(), list).unwrap();
        let found = tests.iter().map(|test| (test.name.as_str(), test.mark.is_long));
        assert!(found.eq([("a::short", false), ("a::slow", true)]));
    }

    #[test]
    fn ordinary_programs_are_ignored() {
        assert_eq!(suite(&message(false, "bin")), None);
    }
}
