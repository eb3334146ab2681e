//! The layers of two crates: each uses only those below it, and the agent's features form no cycle.
//!
//! This rule has no list of exceptions. Single files count like folders, and a path through a
//! re-export is rejected, because it hides which module it uses.

use std::path::Path;

use anyhow::Result;

use super::{Imports, first_word, on_cycles};
use crate::check::{production, sources};

/// Each layered crate, with its top-level modules, lowest first.
pub(super) const LAYERED: [(&str, &[&str]); 2] = [("agent", AGENT), ("postgres", POSTGRES)];
const AGENT: &[&str] =
    &["shared", "database", "node", "wal", "hooks", "term", "run", FEATURES, "assembly"];
const POSTGRES: &[&str] =
    &["base", "wal", "datadir", "process", "sql", "transfer", "restore", "upgrade"];
const FEATURES: &str = "features";

/// The violations in a crate's sources.
pub(super) fn problems(src: &Path, layers: &[&str]) -> Result<Vec<String>> {
    let mut files = Vec::new();
    for file in sources(src)?.into_iter().filter(|file| !file.ends_with("tests.rs")) {
        files.push((file.strip_prefix(src)?.display().to_string(), production(&file)?));
    }
    Ok(judge(&files, layers).iter().map(|problem| format!("{}/{problem}", src.display())).collect())
}

/// Each file is a path below `src`, and its code.
fn judge(files: &[(String, String)], layers: &[&str]) -> Vec<String> {
    let rank = |path: &[&str]| layers.iter().position(|layer| path.first() == Some(layer));
    let is_feature = |name| files.iter().any(|(file, _)| module_of(file) == [FEATURES, name]);
    let (mut problems, mut features) = (Vec::new(), Imports::new());
    for (file, code) in files.iter().filter(|(file, _)| file != "lib.rs") {
        let from = module_of(file);
        if rank(&from).is_none() {
            problems.push(format!("{file} is in no layer: move it into one of {layers:?}"));
            continue;
        }
        for to in paths(&from, code) {
            let why = match (&from[..], &to[..]) {
                ([FEATURES, a, ..], [FEATURES, b, ..]) if is_feature(*b) => {
                    features
                        .extend((a != b).then(|| ((a.to_string(), b.to_string()), file.clone())));
                    continue;
                }
                ([FEATURES, ..], [FEATURES, ..]) => "name the feature that defines it",
                _ if rank(&to).is_none() => "name the layer that defines it",
                _ if rank(&to) > rank(&from) => "that is a higher layer: see the crate's lib.rs",
                _ => continue,
            };
            problems.push(format!("{file} uses crate::{}: {why}", to.join("::")));
        }
    }
    problems.extend(on_cycles(&features).iter().map(|((from, to), file)| {
        format!("{file} imports {to}, which depends on {from}: break this import cycle")
    }));
    problems
}

fn module_of(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// The paths in a module's code that begin with `crate` or `super`, from the crate's root.
fn paths<'a>(module: &[&'a str], mut code: &'a str) -> Vec<Vec<&'a str>> {
    let mut found = Vec::new();
    while let Some(at) = ["crate::", "super::"].iter().filter_map(|start| code.find(start)).min() {
        code = read_tree(&code[at..], module.to_vec(), &mut found);
    }
    found
}

/// Reads a path with its groups, such as `a::{b, c::d}`, and returns the code after it.
fn read_tree<'a>(code: &'a str, mut path: Vec<&'a str>, found: &mut Vec<Vec<&'a str>>) -> &'a str {
    let mut code = code.trim_start();
    if code.starts_with('{') {
        while let Some(item) = code.strip_prefix(['{', ',']).map(str::trim_start) {
            code = if item.starts_with('}') { item } else { read_tree(item, path.clone(), found) };
            code = code.trim_start_matches(|c| c != ',' && c != '}');
        }
        return code.strip_prefix('}').unwrap_or(code);
    }
    let word = first_word(code);
    match word {
        "crate" => path.clear(),
        "super" => path.truncate(path.len().saturating_sub(1)),
        "self" | "" => {}
        name => path.push(name),
    }
    if let Some(rest) = code[word.len()..].strip_prefix("::") {
        return read_tree(rest, path, found);
    }
    found.push(path);
    &code[word.len()..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(files: &[(&str, &str)]) -> Vec<String> {
        let files = files.iter().map(|(file, code)| (file.to_string(), code.to_string()));
        judge(&Vec::from_iter(files), AGENT)
    }

    #[test]
    fn groups_and_relative_paths_are_resolved() {
        let code =
            "use crate::{a::{self, b as c},\n d,\n};\nfn f() { super::super::e::g::<u8>(h, i) }";
        let found = paths(&["x", "y", "z"], code);
        assert_eq!(found, [vec!["a"], vec!["a", "b"], vec!["d"], vec!["x", "e", "g"]]);
    }

    #[test]
    fn a_layer_uses_only_those_below() {
        assert!(judged(&[("run/jobs.rs", "use crate::hooks::A; use super::B;")]).is_empty());
        for code in ["crate::features::warm::f()", "use super::run::A;"] {
            assert!(judged(&[("hooks.rs", code)])[0].contains("higher layer"), "{code}");
        }
    }

    #[test]
    fn neither_a_single_file_nor_a_re_export_hides_a_cycle() {
        assert!(judged(&[("between.rs", "")])[0].contains("in no layer"));
        for code in ["use crate::Agent;", "use crate::*;", "use super::Agent;"] {
            assert!(judged(&[("node.rs", code)])[0].contains("name the layer"), "{code}");
        }
        assert!(judged(&[("features/a.rs", "use super::B;")])[0].contains("name the feature"));
    }

    #[test]
    fn features_form_no_cycle() {
        let files = [
            ("features/a.rs", "use super::b::B;"),
            ("features/b.rs", ""),
            ("features/b/c.rs", "use super::B; use crate::features::{a::A};"),
        ];
        assert!(judged(&files[..2]).is_empty());
        assert_eq!(judged(&files).len(), 2);
    }
}
