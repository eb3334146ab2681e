//! Puts the benchmarks' tables into the manual's page.
//!
//! A block begins with `<!-- measured: STEP PARTS -->`. A part is `command`, or the number of a table
//! in the step's output. The block `<!-- measured: origin -->` names the build, the host and the date.

use anyhow::{Context, Result};

const BEGIN: &str = "<!-- measured: ";
const END: &str = "<!-- to here -->";
/// The heading of a column that is only for those who tune the program.
const TARGET: &str = "target";
/// The most characters of a command's line.
const WIDTH: usize = 96;

/// What one benchmark has printed.
pub struct Output {
    pub name: &'static str,
    pub words: &'static str,
    pub date: String,
    pub text: String,
}

/// The page with new contents in all its blocks.
pub fn fill(page: &str, origin: &str, outputs: &[Output]) -> Result<String> {
    let (mut filled, mut rest) = (String::new(), page);
    while let Some((before, block)) = rest.split_once(BEGIN) {
        let (label, block) = block.split_once(" -->").context("a block's first line has no end")?;
        let end = block.split_once(END).filter(|(former, _)| !former.contains(BEGIN));
        (_, rest) = end.with_context(|| format!("the block `{label}` lacks the line {END}"))?;
        let contents = match label {
            "origin" => origin.to_owned(),
            _ => contents(label, outputs).with_context(|| format!("in the block `{label}`"))?,
        };
        filled += &format!("{before}{BEGIN}{label} -->\n\n{contents}\n{END}");
    }
    Ok(filled + rest)
}

fn contents(label: &str, outputs: &[Output]) -> Result<String> {
    let (name, parts) = label.split_once(' ').context("name a step and its parts")?;
    let output = outputs.iter().find(|it| it.name == name).context("no step has this name")?;
    let tables = tables(&output.text);
    let part = |part: &str| match part {
        "command" => Ok(command(output.words)),
        number => {
            let at = number.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
            let table = at.and_then(|at| tables.get(at)).cloned();
            table.with_context(|| format!("the step has printed no table {number}"))
        }
    };
    Ok(parts.split(' ').map(part).collect::<Result<Vec<_>>>()?.join("\n"))
}

/// A step's command as a block of code, with long lines broken before an option.
pub fn command(words: &str) -> String {
    let mut text = "cargo xtask bench".to_owned();
    for (at, option) in words.split(" --").enumerate() {
        let line = text.lines().next_back().unwrap_or_default();
        text += match at {
            0 => " ",
            _ if line.len() + option.len() > WIDTH => " \\\n    --",
            _ => " --",
        };
        text += option;
    }
    format!("```sh\n{text}\n```\n")
}

/// The Markdown tables in a text, without their targets.
fn tables(text: &str) -> Vec<String> {
    let lines: Vec<_> = text.lines().collect();
    let is_row = |line: &str| line.starts_with('|');
    let runs = lines.chunk_by(|a, b| is_row(a) == is_row(b)).filter(|run| is_row(run[0]));
    let table = |rows: &[&str]| {
        let target = rows[0].split('|').position(|cell| cell.trim() == TARGET);
        let row = |row: &&str| {
            let cells = row.split('|').enumerate().filter(|(at, _)| Some(*at) != target);
            Vec::from_iter(cells.map(|(_, cell)| cell)).join("|") + "\n"
        };
        rows.iter().map(row).collect()
    };
    runs.map(table).collect()
}

/// When the steps ran.
pub fn dates(outputs: &[Output]) -> String {
    let dates = || outputs.iter().map(|output| output.date.as_str());
    match (dates().min().unwrap_or_default(), dates().max().unwrap_or_default()) {
        (first, last) if first == last => format!("measured on {first}"),
        (first, last) => format!("measured from {first} to {last}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(page: &str) -> Result<String> {
        let text = "host\n\n| a |\n|---|\n| 1 |\n\nnote\n| b | target | c |\n|---|---|---|\n| 2 | 3 | 4 |\n";
        let (date, text) = ("2027-01-03".to_owned(), text.to_owned());
        fill(page, "one build\n", &[Output { name: "idle", words: "idle --seconds 2", date, text }])
    }

    #[test]
    fn only_the_blocks_change_and_targets_stay_out() {
        let page = "A\n<!-- measured: origin -->\nold\n<!-- to here -->\nB\n\
                    <!-- measured: idle command 2 -->\n<!-- to here -->\nC\n";
        let expected = "A\n<!-- measured: origin -->\n\none build\n\n<!-- to here -->\nB\n\
                        <!-- measured: idle command 2 -->\n\n\
                        ```sh\ncargo xtask bench idle --seconds 2\n```\n\n\
                        | b | c |\n|---|---|\n| 2 | 4 |\n\n<!-- to here -->\nC\n";
        assert_eq!(filled(page).unwrap(), expected);
        assert_eq!(filled(expected).unwrap(), expected);
    }

    #[test]
    fn a_block_that_cannot_be_filled_is_an_error() {
        for label in
            ["idle 3", "idle 0", "idle", "busy 1", "idle 1 -->\ntext\n<!-- measured: origin"]
        {
            assert!(filled(&format!("{BEGIN}{label} -->\n{END}")).is_err(), "{label}");
        }
    }
}
