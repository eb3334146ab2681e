//! Reads and writes the few forms of Markdown that the site's build needs.
//!
//! This is no parser, and knows only links of the form `[text](target)`. A link of another form
//! stays as it is, and is checked in the finished HTML.

/// The shortest fence of a block of code.
const FENCE: &str = "```";

/// The page with each link's target replaced. Code stays as it is.
pub fn map_links(page: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let mut text = String::new();
    let mut open_fence = None;
    for line in page.split_inclusive('\n') {
        let fence = backticks(line.trim_start());
        match open_fence {
            None if fence.len() < FENCE.len() => {
                text += &map_line(line, &mut replace);
                continue;
            }
            None => open_fence = Some(fence),
            Some(open) if fence.len() >= open.len() => open_fence = None,
            Some(_) => {}
        }
        text += line;
    }
    text
}

fn map_line(mut line: &str, replace: &mut impl FnMut(&str) -> String) -> String {
    let mut text = String::new();
    while let Some(at) = line.find(['`', ']']) {
        text += &line[..at];
        line = &line[at..];
        if let Some((link, rest)) = line.strip_prefix("](").and_then(|it| it.split_once(')')) {
            text += &format!("]({})", replace(link));
            line = rest;
        } else {
            let (kept, rest) = line.split_at(code_span_length(line).max(1));
            text += kept;
            line = rest;
        }
    }
    text + line
}

/// The length of the code with which a text begins, including its backticks.
fn code_span_length(text: &str) -> usize {
    let ticks = backticks(text);
    text[ticks.len()..].find(ticks).map_or(ticks.len(), |code| code + 2 * ticks.len())
}

fn backticks(text: &str) -> &str {
    &text[..text.len() - text.trim_start_matches('`').len()]
}

/// The text and the target of each link in a line without code.
pub fn links(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split('[').skip(1).filter_map(|rest| {
        let (text, rest) = rest.split_once("](")?;
        Some((text, rest.split_once(')')?.0))
    })
}

/// A page's first heading, and the paragraph after it.
pub fn opening(page: &str) -> (&str, String) {
    let mut blocks = page.split("\n\n");
    let title = blocks.next().unwrap_or_default().trim_start_matches('#').trim();
    (title, blocks.next().unwrap_or_default().trim().replace('\n', " "))
}

/// A block that shows this code, whatever backticks the code contains.
pub fn code_block(language: &str, code: &str) -> String {
    let mut fence = FENCE.to_owned();
    while code.contains(&fence) {
        fence.push('`');
    }
    format!("{fence}{language}\n{}\n{fence}\n", code.trim_end())
}
