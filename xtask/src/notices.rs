//! Collects the licences of the libraries in the program, for the package.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::setup::{command, root};

const HEADER: &str = "\
Quorate is built with Rust's standard library (MIT OR Apache-2.0, by the Rust Project Developers)
and the libraries below. Each is a published Rust crate. The licence files that come with them
follow the list.\n\n";
/// How the names of licence files begin.
const NAMES: [&str; 6] = ["copying", "copyright", "licence", "license", "notice", "unlicense"];

/// Each library with its licence and authors, and then each distinct licence file once. `machine`
/// is the compiler's name for the program's platform.
pub fn notices(machine: &str) -> Result<String> {
    let words =
        ["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", machine];
    let output = command(&words, &[]).current_dir(root()?).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "cargo metadata failed: {}", output.status);
    render(&serde_json::from_slice(&output.stdout)?)
}

fn render(metadata: &Value) -> Result<String> {
    let mut notices = HEADER.to_owned();
    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for library in libraries(metadata)? {
        let name = format!("{} {}", text(&library["name"]), text(&library["version"]));
        let licence = library["license"].as_str();
        let licence = licence.with_context(|| format!("{name} names no licence"))?;
        writeln!(notices, "{name}: {licence}")?;
        for author in list(&library["authors"]) {
            writeln!(notices, "    {}", text(author))?;
        }
        let dir = Path::new(text(&library["manifest_path"])).parent().context("no directory")?;
        for file in licence_files(dir)? {
            users.entry(file).or_default().insert(name.clone());
        }
    }
    for (file, names) in users {
        write!(notices, "\n======== {}\n\n{file}\n", Vec::from_iter(names).join(", "))?;
    }
    Ok(notices)
}

/// The packages of others on which `quorate` depends, except for tests and build scripts.
fn libraries(metadata: &Value) -> Result<Vec<&Value>> {
    let packages = || list(&metadata["packages"]);
    let program = packages().find(|package| package["name"] == "quorate");
    let mut waiting = vec![text(&program.context("cargo does not list quorate")?["id"])];
    let mut used = BTreeSet::new();
    while let Some(id) = waiting.pop() {
        if used.insert(id) {
            let node = list(&metadata["resolve"]["nodes"]).filter(|node| node["id"] == id);
            let is_linked = |it: &&Value| list(&it["dep_kinds"]).any(|it| it["kind"].is_null());
            let linked = node.flat_map(|node| list(&node["deps"])).filter(is_linked);
            waiting.extend(linked.map(|dependency| text(&dependency["pkg"])));
        }
    }
    Ok(packages().filter(|it| !it["source"].is_null() && used.contains(text(&it["id"]))).collect())
}

/// Also reads subdirectories, because C code that a library bundles has licences of its own.
fn licence_files(dir: &Path) -> Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if entry.file_type()?.is_dir() {
            files.extend(licence_files(&entry.path())?);
        } else if NAMES.iter().any(|start| name.starts_with(start)) && !name.ends_with(".rs") {
            files.push(String::from_utf8_lossy(&fs::read(entry.path())?).trim_end().to_owned());
        }
    }
    Ok(files)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn indirect_libraries_and_bundled_code_count_but_those_of_tests_do_not() {
        let dir = std::env::temp_dir().join(format!("quorate-notices-{}", std::process::id()));
        fs::create_dir_all(dir.join("bundled")).unwrap();
        fs::write(dir.join("bundled/COPYING"), "the terms").unwrap();
        let library = |id| {
            json!({ "id": id, "name": id, "version": "1", "license": "MIT", "source": "registry",
                    "manifest_path": dir.join("Cargo.toml") })
        };
        let on = |id, kind: Option<&str>| json!({ "pkg": id, "dep_kinds": [{ "kind": kind }] });
        let notices = render(&json!({
            "packages": [{ "id": "q", "name": "quorate" }, library("a"), library("b"), library("t")],
            "resolve": { "nodes": [
                { "id": "q", "deps": [on("a", None), on("t", Some("dev"))] },
                { "id": "a", "deps": [on("b", None)] },
            ] },
        }));
        fs::remove_dir_all(&dir).unwrap();
        let expected = "a 1: MIT\nb 1: MIT\n\n======== a 1, b 1\n\nthe terms\n";
        assert_eq!(notices.unwrap().strip_prefix(HEADER), Some(expected));
    }
}
