//! Checks the manual against the program: its quoted messages exist, and the game day runs the
//! commands of its runbooks.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::check::{production, sources};

/// Words of a quoted text from which it counts as a message. A part of a message must also be found
/// in runs of this length, because the program composes messages from several strings.
const RUN_WORDS: usize = 3;

/// Texts that begin with one of these words are commands.
const PROGRAMS: &str = include_str!("manual/programs.txt");
/// Names in examples, which the program fills in.
const NAMES: &str = include_str!("manual/names.txt");
/// Messages of other programs, one on each line.
const FOREIGN: &str = include_str!("manual/foreign.txt");

/// The runbook whose rows belong to many features. Their own tests run its commands.
const OF_FEATURES: &str = "attention.md";

/// The messages and commands of the manual that nothing backs.
pub fn problems(root: &Path) -> Result<Vec<String>> {
    let strings = Strings::of(&program_text(root)?);
    let mut game_day = String::new();
    for file in sources(&root.join("crates/e2e/tests/it/game_day"))? {
        game_day += &joined_lines(&fs::read_to_string(file)?).replace("\\\"", "\"");
    }
    let mut problems = Vec::new();
    for page in pages(&root.join("docs"))? {
        let text = fs::read_to_string(&page)?;
        let name = page.strip_prefix(root)?.display().to_string();
        let is_runbook = name.contains("runbooks/");
        for message in messages(&text, is_runbook) {
            if let Some(words) = strings.lacks(message) {
                problems.push(format!("{name}: the program has no \"{words}\", in `{message}`"));
            }
        }
        if is_runbook && !name.ends_with(OF_FEATURES) {
            let unrun = commands(&text).filter(|it| !game_day.contains(&format!("\"{it}\"")));
            problems.extend(unrun.map(|it| format!("{name}: the game day does not run `{it}`")));
        }
    }
    Ok(problems)
}

fn program_text(root: &Path) -> Result<String> {
    let mut text = String::new();
    for entry in fs::read_dir(root.join("crates"))? {
        for file in sources(&entry?.path().join("src"))? {
            let is_test = file.strip_prefix(root)?.to_string_lossy().contains("tests");
            if !is_test && !file.starts_with(root.join("crates/fixture")) {
                text += &joined_lines(&production(&file)?);
                text.push('\n');
            }
        }
    }
    Ok(text)
}

/// Joins the lines of Rust's strings that end with a backslash.
fn joined_lines(source: &str) -> String {
    source.split("\\\n").map(str::trim_start).collect()
}

fn pages(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(pages(&path)?);
        } else if path.extension().is_some_and(|it| it == "md") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// The texts between backticks, outside of blocks.
fn spans(page: &str) -> impl Iterator<Item = &str> {
    let prose = page.split("```").step_by(2).flat_map(str::lines);
    prose.flat_map(|line| line.split('`').skip(1).step_by(2))
}

/// The quoted messages of a page. In a runbook, the lines of blocks of text are messages too.
fn messages(page: &str, is_runbook: bool) -> impl Iterator<Item = &str> {
    let blocks = page.split("```").skip(1).step_by(2).filter(move |_| is_runbook);
    let lines = blocks.filter_map(|block| block.strip_prefix("text\n")).flat_map(str::lines);
    spans(page).filter(|span| is_message(span)).chain(lines)
}

fn is_message(text: &str) -> bool {
    let first = text.split(' ').next().unwrap_or_default();
    let is_code = text.contains(['=', '[', '{', '*', '$', '|'])
        || text.contains(" --")
        || first.starts_with(['-', '\\', '/', '"', '#'])
        || is_placeholder(first)
        || text.rsplit(' ').next().is_some_and(is_placeholder)
        || PROGRAMS.split_whitespace().any(|program| program == first);
    !is_code && text.split(' ').count() >= RUN_WORDS && !FOREIGN.lines().any(|it| it == text)
}

/// A keyword of SQL, or a command's argument such as `FILE`.
fn is_placeholder(word: &str) -> bool {
    word.len() > 1 && word != "WAL" && word.chars().all(|it| it.is_ascii_uppercase())
}

/// The commands of Quorate that a runbook tells its reader to run.
fn commands(page: &str) -> impl Iterator<Item = &str> {
    let is_mention = |span: &str| page.contains(&format!("[`{span}`](")) || *span == *"quorate run";
    spans(page).filter(move |span| span.starts_with("quorate ") && !is_mention(span))
}

/// The runs of words in the program's source.
struct Strings {
    /// All runs of up to [`RUN_WORDS`] words.
    runs: HashSet<String>,
    /// The shorter strings, or parts between two placeholders, that the program has as a whole.
    whole: HashSet<String>,
}

impl Strings {
    fn of(source: &str) -> Self {
        let (mut runs, mut whole) = (HashSet::new(), HashSet::new());
        let source = source.replace("\\n", " ").replace("\\\"", " ");
        for (number, part) in source.lines().flat_map(|line| line.split('"').enumerate()) {
            for words in part.split(['{', '}']).step_by(2).flat_map(word_runs) {
                for length in 1..=RUN_WORDS {
                    runs.extend(words.windows(length).map(|run| run.join(" ")));
                }
                if number % 2 == 1 {
                    whole.insert(words.join(" "));
                }
            }
        }
        Self { runs, whole }
    }

    /// The first words of a message that the program cannot have written.
    fn lacks(&self, message: &str) -> Option<String> {
        word_runs(message).into_iter().find_map(|words| {
            let mut is_found = vec![self.runs.contains(&words.join(" ")); words.len()];
            for length in 1..=RUN_WORDS {
                let known = if length == RUN_WORDS { &self.runs } else { &self.whole };
                for (at, run) in words.windows(length).enumerate() {
                    if known.contains(&run.join(" ")) {
                        is_found[at..at + length].fill(true);
                    }
                }
            }
            let first = is_found.iter().position(|is_found| !is_found)?;
            let unknown = is_found[first..].iter().take_while(|is_found| !**is_found).count();
            Some(words[first..first + unknown].join(" "))
        })
    }
}

/// The runs of ordinary words in a text, in lower case. A number, a name or a sentence's end ends one.
fn word_runs(text: &str) -> Vec<Vec<String>> {
    let mut runs = vec![Vec::new()];
    for token in text.split_whitespace() {
        let word = token.trim_matches(|it: char| it.is_ascii_punctuation()).to_lowercase();
        let is_ordinary = !word.is_empty()
            && word.chars().all(|it| it.is_ascii_alphabetic() || it == '\'' || it == '-')
            && !NAMES.split_whitespace().any(|name| name == word);
        if let Some(run) = runs.last_mut().filter(|_| is_ordinary) {
            run.push(word);
        }
        if !is_ordinary || token.ends_with([':', ';', '.']) {
            runs.push(Vec::new());
        }
    }
    runs.retain(|run| !run.is_empty());
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_may_be_composed_but_not_reworded() {
        let strings = Strings::of(
            r#"format!("{node} is gone: {why}"); "its host answers, but Quorate is not running""#,
        );
        assert_eq!(strings.lacks("n3 is gone: its host answers, but Quorate is not running"), None);
        assert_eq!(strings.lacks("Quorate is not running there").as_deref(), Some("there"));
        assert!(strings.lacks("the node's last heartbeat was 40 s ago").is_some());
    }

    #[test]
    fn commands_and_settings_are_no_messages() {
        let page = "Run `quorate slots drop NAME` or `ALTER ROLE x RESET y` with `a = 1 + 2` if it \
                    reports `the slot is lost`.";
        assert_eq!(Vec::from_iter(messages(page, false)), ["the slot is lost"]);
        assert_eq!(Vec::from_iter(commands(page)), ["quorate slots drop NAME"]);
    }
}
