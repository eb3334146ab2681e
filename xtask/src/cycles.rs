//! Import cycles between the top-level folders of a crate. The list of known ones may only shrink.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::check::{production, sources};

mod layers;

/// A line for each folder on a cycle: `crate/folder:` and the folders that it imports on one.
const KNOWN: &str = include_str!("cycles.txt");

/// Which folder imports which, and a file that does.
type Imports = BTreeMap<(String, String), String>;

/// Where the crates below `dir` differ from the list.
pub fn problems(dir: &Path) -> Result<Vec<String>> {
    let mut found = Imports::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let cycles = on_cycles(&imports(&path.join("src"))?).into_iter();
        found.extend(cycles.map(|((from, to), file)| ((format!("{name}/{from}"), to), file)));
    }
    let mut problems = differences(&found, KNOWN);
    for (name, layers) in layers::LAYERED {
        problems.extend(layers::problems(&dir.join(name).join("src"), layers)?);
    }
    Ok(problems)
}

fn differences(found: &Imports, known: &str) -> Vec<String> {
    let lines = known.lines().filter_map(|line| line.split_once(": "));
    let known: BTreeSet<(String, String)> = lines
        .flat_map(|(from, all)| all.split(' ').map(|to| (from.to_owned(), to.to_owned())))
        .collect();
    let new = found.iter().filter(|(import, _)| !known.contains(*import));
    let gone = known.iter().filter(|import| !found.contains_key(*import));
    let new = new.map(|((from, to), file)| {
        format!("{file} imports {to}, which depends on {from}: break this new import cycle")
    });
    let gone = gone.map(|(from, to)| {
        format!("xtask/src/cycles.txt: {from}: {to} is no cycle now: remove it from the list")
    });
    new.chain(gone).collect()
}

fn imports(src: &Path) -> Result<Imports> {
    let mut folders = BTreeSet::new();
    for entry in fs::read_dir(src)? {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with("bin") {
            folders.insert(path.file_name().unwrap_or_default().to_string_lossy().into_owned());
        }
    }
    let mut imports = Imports::new();
    for from in &folders {
        let beside = Some(src.join(format!("{from}.rs"))).filter(|file| file.exists());
        for file in sources(&src.join(from))?.into_iter().chain(beside) {
            if file.to_string_lossy().ends_with("tests.rs") {
                continue;
            }
            let code = production(&file)?;
            for to in imported(&code).into_iter().filter(|to| to != from && folders.contains(*to)) {
                imports.insert((from.clone(), to.to_owned()), file.display().to_string());
            }
        }
    }
    Ok(imports)
}

/// The top-level modules that code names: `crate::a::…` and `crate::{a, b::…}`.
fn imported(code: &str) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for (at, path) in code.match_indices("crate::") {
        let rest = &code[at + path.len()..];
        let Some(group) = rest.strip_prefix('{') else {
            names.insert(first_word(rest));
            continue;
        };
        let mut depth = 0;
        for part in group.split_inclusive(['{', '}', ',']) {
            if depth == 0 {
                names.insert(first_word(part));
            }
            depth += i32::from(part.ends_with('{')) - i32::from(part.ends_with('}'));
            if depth < 0 {
                break;
            }
        }
    }
    names.remove("");
    names
}

fn first_word(code: &str) -> &str {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    code.trim_start().split(|c| !is_part(c)).next().unwrap_or_default()
}

/// The imports whose target leads back to where they are.
fn on_cycles(imports: &Imports) -> Imports {
    let leads = |from: &String, to: &String| {
        let mut reached = BTreeSet::from([from]);
        loop {
            let next = imports.keys().filter(|(a, b)| reached.contains(a) && !reached.contains(b));
            let next: Vec<&String> = next.map(|(_, b)| b).collect();
            if next.is_empty() {
                return reached.contains(to);
            }
            reached.extend(next);
        }
    };
    let cyclic = imports.iter().filter(|((from, to), _)| leads(to, from));
    cyclic.map(|(import, file)| (import.clone(), file.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(imports: &[(&str, &str)]) -> Imports {
        let one = |(from, to): &(&str, &str)| ((from.to_string(), to.to_string()), String::new());
        imports.iter().map(one).collect()
    }

    #[test]
    fn imports_are_read_alone_and_in_groups() {
        let code = "use crate::pool::{Pool, server::Server};\nuse crate::{\n    Error, limits,\n    \
                    relay::{cap, scan}, session};\nfn f() { crate::nodes::ask(a, b) }";
        let names = ["Error", "limits", "nodes", "pool", "relay", "session"];
        assert_eq!(imported(code), BTreeSet::from(names));
    }

    #[test]
    fn cycles_of_any_length_are_found() {
        let cycle = [("a", "b"), ("b", "c"), ("c", "a")];
        let all = [&cycle[..], &[("a", "d"), ("e", "a")]].concat();
        assert_eq!(on_cycles(&made(&all)), made(&cycle));
    }

    #[test]
    fn the_list_only_shrinks() {
        let found = Imports::from([(("gateway/a".into(), "b".into()), "a/x.rs".into())]);
        assert_eq!(differences(&found, "gateway/a: b\n"), Vec::<String>::new());
        let new = "a/x.rs imports b, which depends on gateway/a: break this new import cycle";
        assert_eq!(differences(&found, ""), [new]);
        let gone = differences(&found, "gateway/a: b c\n");
        let gone = gone.iter().map(|line| line.split_once(": ").unwrap().1);
        assert!(gone.eq(["gateway/a: c is no cycle now: remove it from the list"]));
    }
}
