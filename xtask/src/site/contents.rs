//! Reads the site's navigation from the manual's index, so that there is one list of pages.

use super::markdown;

/// The manual's index.
pub const INDEX: &str = "docs/README.md";

/// A heading of the index below its title.
pub struct Section<'a> {
    pub title: &'a str,
    /// 0 for `##`, and 1 for `###`.
    pub depth: usize,
    /// The lines up to the next heading that is not below this one.
    pub text: String,
    /// The title and the target of each link in the first column of its own tables.
    pub entries: Vec<(&'a str, &'a str)>,
}

/// The sections of the index, in its order.
pub fn sections(index: &str) -> Vec<Section<'_>> {
    let lines = Vec::from_iter(index.lines());
    let section = |(at, line)| {
        let (depth, title) = heading(line)?;
        let rest = || lines.iter().copied().skip(at + 1);
        let inner = rest().take_while(|it| heading(it).is_none_or(|(other, _)| other > depth));
        let own = rest().take_while(|it| heading(it).is_none());
        let first_cells = own.filter_map(|it| it.strip_prefix('|')?.split('|').next());
        let entries = first_cells.flat_map(markdown::links).collect();
        Some(Section { title, depth, text: Vec::from_iter(inner).join("\n"), entries })
    };
    lines.iter().copied().enumerate().filter_map(section).collect()
}

fn heading(line: &str) -> Option<(usize, &str)> {
    let (marks, title) = line.strip_prefix("##")?.split_once(' ')?;
    Some((marks.len(), title))
}
