//! Splits a line of `pg_hba.conf` or `pg_ident.conf` into words, as PostgreSQL's `hba.c` does.
//!
//! PostgreSQL's views of these files omit `clientname`, and do not show quotes, which decide whether
//! `all` is a keyword or a name.

use std::path::Path;

/// How deep `@file` may nest, as in PostgreSQL 16.
const DEPTH_MAX: usize = 10;
/// Files that one line may read, which bounds the work of files that name each other.
const READS_MAX: usize = 100;

/// Returns a file's text, or why it cannot.
pub(in crate::take_over) type Read<'a> = &'a dyn Fn(&Path) -> Result<String, String>;

/// A word without its quotes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Token {
    pub text: String,
    /// Whether it began with a quote, which makes it a plain name.
    pub is_quoted: bool,
}

impl Token {
    pub(super) fn is_keyword(&self, word: &str) -> bool {
        !self.is_quoted && self.text == word
    }

    /// The name after the `+` of a group.
    pub(super) fn group(&self) -> Option<&str> {
        self.text.strip_prefix('+').filter(|_| !self.is_quoted)
    }
}

/// The fields of the line with this number. Each is a list of words, with those of each `@file`.
pub(super) fn fields(file: &Path, number: u32, read: Read<'_>) -> Result<Vec<Vec<Token>>, String> {
    let text = read(file)?;
    let lines = text.lines().skip((number as usize).saturating_sub(1));
    let (line, mut reads) = (joined(lines).next().unwrap_or_default(), 0);
    let each = split(&line).into_iter().map(|field| expand(field, (file, 0), read, &mut reads));
    each.filter(|field| !field.as_ref().is_ok_and(Vec::is_empty)).collect()
}

/// Joins each line that ends with a backslash to the next one.
fn joined<'a>(mut lines: impl Iterator<Item = &'a str>) -> impl Iterator<Item = String> {
    std::iter::from_fn(move || {
        let (mut whole, mut line) = (String::new(), lines.next()?);
        while let Some(begun) = line.trim_end_matches('\r').strip_suffix('\\') {
            whole.push_str(begun);
            line = lines.next().unwrap_or_default();
        }
        Some(whole + line)
    })
}

fn expand(
    field: Vec<Token>,
    (file, depth): (&Path, usize),
    read: Read<'_>,
    reads: &mut usize,
) -> Result<Vec<Token>, String> {
    let mut all = Vec::new();
    for token in field {
        let name = token.text.strip_prefix('@').filter(|name| !token.is_quoted && !name.is_empty());
        let Some(name) = name else {
            all.push(token);
            continue;
        };
        *reads += 1;
        if depth == DEPTH_MAX || *reads > READS_MAX {
            return Err(format!("@{name} leads to too many files"));
        }
        let inner = file.parent().unwrap_or(file).join(name);
        let text = read(&inner)?;
        let words = joined(text.lines()).flat_map(|line| split(&line)).flatten().collect();
        all.extend(expand(words, (&inner, depth + 1), read, reads)?);
    }
    Ok(all)
}

/// A comma directly after a word continues its field.
fn split(line: &str) -> Vec<Vec<Token>> {
    let is_blank = |c: char| matches!(c, ' ' | '\t' | '\r');
    let (mut fields, mut continues) = (Vec::<Vec<Token>>::new(), false);
    let mut letters = line.chars().peekable();
    loop {
        while letters.next_if(|c| is_blank(*c) || *c == ',').is_some() {}
        let mut token = match letters.peek() {
            None | Some('#') => return fields,
            Some(first) => Token { text: String::new(), is_quoted: *first == '"' },
        };
        let mut in_quotes = false;
        while let Some(c) = letters.next_if(|c| in_quotes || !is_blank(*c) && !",#".contains(*c)) {
            match c {
                '"' if in_quotes && letters.next_if_eq(&'"').is_some() => token.text.push('"'),
                '"' => in_quotes = !in_quotes,
                _ => token.text.push(c),
            }
        }
        match fields.last_mut().filter(|_| continues) {
            Some(field) => field.push(token),
            None => fields.push(vec![token]),
        }
        continues = letters.peek() == Some(&',');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str, number: u32) -> Result<String, String> {
        let read = |path: &Path| match path.to_str() {
            Some("/etc/main") => Ok(text.to_owned()),
            Some("/etc/people") => Ok("ann, \"+bob\" # left: eve\n+staff\n".to_owned()),
            _ => Ok("@loop @loop".to_owned()),
        };
        let word =
            |it: &Token| if it.is_quoted { format!("<{}>", it.text) } else { it.text.clone() };
        let field = |words: &Vec<Token>| words.iter().map(word).collect::<Vec<_>>().join("|");
        let fields = fields(Path::new("/etc/main"), number, &read)?;
        Ok(fields.iter().map(field).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn quotes_lists_comments_continuations_and_files_are_read() {
        let text =
            "# first\r\nhost \"all\",a, b \\\r\n\t@people,\"x \"\"#y\" ,c o=\"a b\"# d\nnext";
        let expected = "host <all>|a|b ann|<+bob>|+staff|<x \"#y> c o=a b";
        assert_eq!(shown(text, 2).unwrap(), expected);
        assert!(shown("@loop", 1).is_err());
    }

    #[test]
    fn no_short_text_keeps_it_from_ending() {
        let letters = ['"', ',', ' ', '#', '\\', '\n', '@', 'é'];
        for number in 0..letters.len().pow(5) {
            let text: String = (0..5).map(|at| letters[number / 8usize.pow(at) % 8]).collect();
            assert!(split(&text).iter().flatten().count() <= 3, "{text:?}");
            assert!(joined(text.lines()).count() <= 5, "{text:?}");
        }
    }
}
