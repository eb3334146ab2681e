//! `cargo xtask site`: builds the manual as a web site with search, and checks its links.
//!
//! ```text
//! docs/README.md --contents--> chapters --book--> Markdown --mdBook--> HTML --links--> problems
//! ```
//!
//! The site needs no other server: it includes each file of the repository that a page links to.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::setup::{conda_programs, on_path, root, run, target};
use book::{Book, Repository};
use problem::Problems;

mod book;
mod contents;
mod links;
mod markdown;
mod paths;
mod problem;
#[cfg(test)]
mod tests;

/// The generator's package in conda-forge.
const MDBOOK: &str = "mdbook=0.5";
/// The generator's configuration, by file name.
const CONFIGURATION: [(&str, &str); 2] =
    [("book.toml", include_str!("site/book.toml")), ("site.css", include_str!("site/site.css"))];

/// Builds the site into `target/site`. Fails if a link is broken, or the index omits a page.
pub fn site() -> Result<()> {
    let root = root()?;
    let target = std::path::absolute(target()?)?;
    let (input, output) = (target.join("site-input"), target.join("site"));
    let book = Book::of(&repository(&root)?)?;
    write(&book, &root, &input)?;
    let (from, to) = (input.display().to_string(), output.display().to_string());
    run(&[&mdbook()?, "build", &from, "--dest-dir", &to], &[])?;
    let mut files = BTreeMap::new();
    read_site(&output, &output, &mut files)?;
    Problems::check(links::problems(&files))?;
    println!("the links of {} pages work: open {to}/index.html", book.pages.len());
    Ok(())
}

fn mdbook() -> Result<String> {
    if on_path("mdbook") {
        return Ok("mdbook".to_owned());
    }
    let programs = conda_programs(MDBOOK, "mdbook").context("mdBook 0.5 is not installed")?;
    Ok(format!("{programs}/mdbook"))
}

/// The files that Git does not ignore. Ignored ones may hold secrets, and must not be published.
fn repository(root: &Path) -> Result<Repository> {
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let output = Command::new("git").current_dir(root).args(list).output();
    let output = output.context("cannot run git")?;
    ensure!(output.status.success(), "cannot list the project's files: run this in a Git clone");
    let names = String::from_utf8(output.stdout)?;
    let names = names.split('\0').filter(|name| root.join(name).is_file());
    Ok(Repository { root: root.to_owned(), files: names.map(str::to_owned).collect() })
}

/// Replaces `dir` by the generator's input.
fn write(book: &Book, root: &Path, dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    let put = |name: &str, content: &[u8]| -> Result<()> {
        let file = dir.join(name);
        fs::create_dir_all(file.parent().unwrap_or(dir))?;
        fs::write(&file, content).with_context(|| format!("cannot write {}", file.display()))
    };
    for (name, text) in CONFIGURATION {
        put(name, text.as_bytes())?;
    }
    put("src/SUMMARY.md", book.summary.as_bytes())?;
    for (name, text) in &book.pages {
        put(&format!("src/{name}"), text.as_bytes())?;
    }
    for name in &book.images {
        put(&format!("src/{name}"), &fs::read(root.join(name))?)?;
    }
    Ok(())
}

/// Adds the files below `dir` by their paths in the site. Only pages get their text.
fn read_site(site: &Path, dir: &Path, files: &mut BTreeMap<String, String>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            read_site(site, &path, files)?;
        } else {
            let name = path.strip_prefix(site)?.display().to_string();
            let is_page = name.ends_with(".html");
            files.insert(name, if is_page { fs::read_to_string(&path)? } else { String::new() });
        }
    }
    Ok(())
}
