//! Lints Python and JavaScript files, and type-checks those that are not tests.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::setup::{command, node_program, python_program, run, target};

/// The files that are older than these checks, and are not checked. Never add a file here.
const EXEMPT: &str = include_str!("scripts.txt");
const PYTHON_TOOLS: [&str; 2] = ["ruff==0.17.8", "mypy==2.5.0"];
const JAVASCRIPT_TOOLS: [&str; 3] = ["oxlint@1.99.0", "typescript@5.9.3", "@types/node@20.9.5"];
/// Ruff's rules for errors, undefined and unused names, likely bugs, and the order of imports.
const PYTHON_RULES: &str = "--select=E,F,B,I";

/// Checks the files below `root`. Installs the tools for a language only if it has a file to check.
pub fn check(root: &Path) -> Result<()> {
    let mut files = Vec::new();
    find(root, "", &mut files)?;
    let tools = target()?.join("lints").display().to_string();
    let python_files = checked(&files, &["py"]);
    if !python_files.is_empty() {
        python(root, &python_files, &format!("{tools}/python"))?;
    }
    let javascript_files = checked(&files, &["js", "mjs", "cjs"]);
    if !javascript_files.is_empty() {
        javascript(root, &javascript_files, &format!("{tools}/node"))?;
    }
    Ok(())
}

fn python(root: &Path, files: &[&str], dir: &str) -> Result<()> {
    let (mypy, ruff) = (python_program(dir, "mypy", &PYTHON_TOOLS)?, format!("{dir}/bin/ruff"));
    let cache = format!("--cache-dir={dir}/cache");
    for file in files {
        let path = root.join(file).display().to_string();
        run(&[&ruff, "check", "--no-cache", "--line-length=100", PYTHON_RULES, &path], &[])?;
        if !is_test(file) {
            // Imports may lead to exempt files, or to packages that are not installed here.
            let imports = ["--follow-imports=silent", "--ignore-missing-imports"];
            run(&[&[&mypy, "--strict", &cache, &path], &imports[..]].concat(), &[])?;
        }
    }
    Ok(())
}

fn javascript(root: &Path, files: &[&str], dir: &str) -> Result<()> {
    let oxlint = node_program(dir, "oxlint", &JAVASCRIPT_TOOLS)?;
    let (tsc, types) =
        (format!("{dir}/node_modules/.bin/tsc"), format!("{dir}/node_modules/@types"));
    let strict = ["--allowJs", "--checkJs", "--strict", "--noEmit", "--skipLibCheck"];
    let setting = ["--module", "nodenext", "--types", "node", "--typeRoots", &types];
    for file in files {
        run(&[&oxlint, "--deny-warnings", &root.join(file).display().to_string()], &[])?;
        if is_test(file) {
            continue;
        }
        let words = [&[&tsc, *file], &strict[..], &setting].concat();
        let output = command(&words, &[]).current_dir(root).output().context("cannot run tsc")?;
        let report = String::from_utf8_lossy(&output.stdout);
        let problems = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() || !report.is_empty(), "tsc failed: {problems}");
        let errors = type_errors(&report);
        ensure!(errors.is_empty(), "correct the types of {file}:\n{}", errors.join("\n"));
    }
    Ok(())
}

/// The first line of each error of tsc, which also checks the exempt files that a file imports.
fn type_errors(report: &str) -> Vec<&str> {
    let is_exempt = |line: &str| EXEMPT.lines().any(|file| line.starts_with(&format!("{file}(")));
    report.lines().filter(|line| !line.starts_with(' ') && !is_exempt(line)).collect()
}

/// Collects the project's files, as paths from its root. `inside` is empty or ends with a slash.
fn find(root: &Path, inside: &str, files: &mut Vec<String>) -> Result<()> {
    let dir = root.join(inside);
    for entry in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_foreign = [".git", ".venv", "node_modules", "target"].contains(&name.as_str())
            || name.starts_with("target-");
        if !entry.file_type()?.is_dir() {
            files.push(format!("{inside}{name}"));
        } else if !is_foreign {
            find(root, &format!("{inside}{name}/"), files)?;
        }
    }
    Ok(())
}

/// The files with these extensions that are not exempt.
fn checked<'a>(files: &'a [String], extensions: &[&str]) -> Vec<&'a str> {
    let is_checked = |file: &&str| {
        file.rsplit_once('.').is_some_and(|(_, extension)| extensions.contains(&extension))
            && !EXEMPT.lines().any(|exempt| exempt == *file)
    };
    files.iter().map(String::as_str).filter(is_checked).collect()
}

/// Whether a file belongs to the end-to-end tests, or has the word `test` or `tests` in its path.
fn is_test(file: &str) -> bool {
    let mut words = file.split(|c: char| !c.is_alphanumeric());
    file.starts_with("crates/e2e/") || words.any(|word| word == "test" || word == "tests")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_files_of_the_language_are_checked() {
        let files = ["tools/api/check.py", "tools/api/new.py", "tools/a.mjs", "tools/numpy"];
        assert_eq!(checked(&files.map(str::to_owned), &["py"]), ["tools/api/new.py"]);
    }

    #[test]
    fn tests_are_known_by_their_paths() {
        let tests = ["crates/e2e/drivers/a.py", "tools/tests/a.py", "test_a.py", "a.test.mjs"];
        assert!(tests.into_iter().all(is_test));
        assert!(!is_test("tools/latest.py"));
    }

    #[test]
    fn type_errors_of_exempt_files_do_not_count() {
        let report = "tools/page/browser.mjs(1,2): error TS1\n  why\ntools/a.mjs(3,4): error TS2\n";
        assert_eq!(type_errors(report), ["tools/a.mjs(3,4): error TS2"]);
    }
}
