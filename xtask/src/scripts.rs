//! Lints the files in other languages than Rust, and type-checks Python and JavaScript files that
//! are not tests.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::attack_drivers::{self, GO_ENV};
use crate::setup::{command, node_program, python_program, run, target};

const PYTHON_TOOLS: [&str; 2] = ["ruff==0.17.8", "mypy==2.5.0"];
const JAVASCRIPT_TOOLS: [&str; 4] =
    ["oxlint@1.101.0", "typescript@7.1.2", "@types/node@26.6.13", "@types/pg@8.23.1"];
/// Ruff's rules for errors, undefined and unused names, likely bugs, and the order of imports.
const PYTHON_RULES: &str = "--select=E,F,B,I";
/// Directories that hold only tests: the end-to-end tests with those of drivers, and the tests of
/// the HTTP API, the page and quorum tables.
const TEST_DIRS: [&str; 4] = ["crates/e2e/", "tools/api/", "tools/page/", "tools/tables/"];
/// The programs of the attack, which are type-checked although they are among the tests.
const ATTACK_DIR: &str = "crates/e2e/drivers/attack/";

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
        javascript(root, &javascript_files, &format!("{tools}/javascript"))?;
    }
    let driver_files = checked(&files, &["php", "pl", "rb", "java", "go"]);
    if !driver_files.is_empty() {
        attack_drivers::install()?;
    }
    driver_files.iter().try_for_each(|file| compiler_checks(&root.join(file), &tools))
}

/// Checks a PHP, Perl, Ruby, Java or Go file with the tools that come with its language.
fn compiler_checks(file: &Path, dir: &str) -> Result<()> {
    let path = file.display().to_string();
    match file.extension().and_then(|extension| extension.to_str()) {
        Some("php") => {
            let php = ["php", "-n", "-d", "error_reporting=-1", "-l", &path];
            prints_only(&php, &format!("No syntax errors detected in {path}"))
        }
        Some("pl") => prints_only(&["/usr/bin/perl", "-wc", &path], &format!("{path} syntax OK")),
        Some("rb") => prints_only(&["ruby", "-wc", &path], "Syntax OK"),
        Some("java") => {
            run(&["javac", "-Xlint", "-Werror", "-d", &format!("{dir}/java"), &path], &[])
        }
        Some("go") => {
            prints_only(&["gofmt", "-d", &path], "")?;
            run(&["go", "vet", &path], &GO_ENV)
        }
        _ => bail!("{path} has no lint: add one for its language"),
    }
}

/// Runs a tool whose exit code ignores warnings, and fails if it prints anything but `expected`.
fn prints_only(words: &[&str], expected: &str) -> Result<()> {
    let output =
        command(words, &[]).output().with_context(|| format!("cannot run {}", words[0]))?;
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    let is_clean = output.status.success() && printed.trim() == expected;
    ensure!(is_clean, "correct what `{}` reports:\n{printed}", words.join(" "));
    Ok(())
}

fn python(root: &Path, files: &[&str], dir: &str) -> Result<()> {
    let (mypy, ruff) = (python_program(dir, "mypy", &PYTHON_TOOLS)?, format!("{dir}/bin/ruff"));
    run_on(&[&ruff, "check", "--no-cache", "--line-length=100", PYTHON_RULES], root, files)?;
    let cache = format!("--cache-dir={dir}/cache");
    // One run for each file, because mypy rejects two modules with the same name.
    for file in files.iter().copied().filter(|file| !is_test(file)) {
        // Imports may lead to packages that are not installed here.
        run_on(&[&mypy, "--strict", &cache, "--ignore-missing-imports"], root, &[file])?;
    }
    Ok(())
}

fn javascript(root: &Path, files: &[&str], dir: &str) -> Result<()> {
    let oxlint = node_program(dir, "oxlint", &JAVASCRIPT_TOOLS)?;
    run_on(&[&oxlint, "--deny-warnings"], root, files)?;
    let tsc = format!("{dir}/node_modules/.bin/tsc");
    // postgres.js brings its own types.
    let drivers = attack_drivers::node_modules()?;
    let types = format!("{dir}/node_modules/@types,{}", drivers.display());
    let strict = ["--allowJs", "--checkJs", "--strict", "--noEmit", "--skipLibCheck"];
    let setting = ["--module", "nodenext", "--types", "node", "--typeRoots", &types];
    let words = [&[tsc.as_str()], &strict[..], &setting].concat();
    // One run for each file, because the scripts of one run share their global names.
    for file in files.iter().copied().filter(|file| !is_test(file)) {
        run_on(&words, root, &[file])?;
    }
    Ok(())
}

/// Runs a command once, with the files below `root` as its last arguments.
fn run_on(words: &[&str], root: &Path, files: &[&str]) -> Result<()> {
    let paths: Vec<_> = files.iter().map(|file| root.join(file).display().to_string()).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    run(&[words, &paths[..]].concat(), &[])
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

/// The files with one of these extensions.
fn checked<'a>(files: &'a [String], extensions: &[&str]) -> Vec<&'a str> {
    let is_checked = |file: &&str| {
        file.rsplit_once('.').is_some_and(|(_, extension)| extensions.contains(&extension))
    };
    files.iter().map(String::as_str).filter(is_checked).collect()
}

/// Whether a file is in a directory of tests, or has the word `test` or `tests` in its path.
fn is_test(file: &str) -> bool {
    if file.starts_with(ATTACK_DIR) {
        return false;
    }
    let mut words = file.split(|c: char| !c.is_alphanumeric());
    TEST_DIRS.iter().any(|dir| file.starts_with(dir))
        || words.any(|word| word == "test" || word == "tests")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_the_language_are_checked() {
        let files = ["tools/api/check.py", "tools/a.mjs", "tools/numpy"];
        assert_eq!(checked(&files.map(str::to_owned), &["py"]), ["tools/api/check.py"]);
    }

    #[test]
    fn a_warning_fails_despite_the_exit_code() {
        assert!(prints_only(&["echo", "fine"], "fine").is_ok());
        assert!(prints_only(&["sh", "-c", "echo fine; echo warning >&2"], "fine").is_err());
    }

    #[test]
    fn tests_are_known_by_their_paths() {
        let tests = ["crates/e2e/drivers/a.py", "tools/tests/a.py", "test_a.py", "a.test.mjs"];
        assert!(tests.into_iter().all(is_test));
        assert!(is_test("tools/page/browser.mjs"));
        assert!(!is_test("crates/e2e/drivers/attack/a.py"));
        let sources = ["tools/latest.py", "tools/pages/a.mjs", "crates/server/src/page/script.js"];
        assert!(!sources.into_iter().any(is_test));
    }
}
