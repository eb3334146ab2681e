use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::book::{Book, FOLDER_FILES_MAX, Repository};
use super::problem::{Problem, Problems};
use super::{links, markdown};

const INDEX: &str = "# Manual\n\n## Guides\n\n### Back up\n\n| page | covers |\n|---|---|\n\
                     | [Backups](guides/backups.md) | as in [the README](../README.md) |\n\n\
                     ## Reference\n\n| [Runbooks](runbooks/) | alerts |\n";

/// The book of a small repository with these further or changed files, or its problems.
fn book(changes: &[(&str, &str)]) -> Result<Book, Vec<Problem>> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let name = format!("site-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let root = std::env::temp_dir().join(name);
    let usual = [
        ("README.md", "# Quorate\n"),
        ("docs/README.md", INDEX),
        ("docs/guides/backups.md", "# Backups\n"),
        ("docs/runbooks/disk.md", "# disk\n\nA disk is full.\n\nFree it.\n"),
    ];
    let files = BTreeMap::from_iter(usual.iter().chain(changes).copied());
    for (name, text) in &files {
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::write(root.join(name), text).unwrap();
    }
    let files = files.into_keys().filter(|it| !it.ends_with(".ignored")).map(str::to_owned);
    let book = Book::of(&Repository { root: root.clone(), files: files.collect() });
    fs::remove_dir_all(root).unwrap();
    book.map_err(|error| error.downcast::<Problems>().unwrap().0)
}

#[test]
fn the_navigation_follows_the_index() {
    let book = book(&[]).unwrap();
    let expected = [
        "- [Quorate](README.md)",
        "- [The manual](docs/README.md)",
        "- [Guides](contents/guides.md)",
        "  - [Back up](contents/back-up.md)",
        "    - [Backups](docs/guides/backups.md)",
        "- [Reference](contents/reference.md)",
        "  - [Runbooks](docs/runbooks/README.md)",
        "    - [disk](docs/runbooks/disk.md)",
        "- [Source files](files/README.md)",
    ];
    assert_eq!(Vec::from_iter(book.summary.lines()), expected);
    assert!(book.pages["contents/guides.md"].contains("[Backups](../docs/guides/backups.md)"));
    assert!(book.pages["docs/runbooks/README.md"].ends_with("disk.md)**\\\nA disk is full.\n\n"));
}

#[test]
fn files_outside_the_manual_become_pages() {
    let page = "[a](../../etc/a.cfg) [all](../../etc) [b](../../tools/b.md#use) ![c](../c.png)";
    let book = book(&[
        ("docs/guides/backups.md", page),
        ("docs/c.png", ""),
        ("etc/a.cfg", "```\n[no](link)"),
        ("etc/password.ignored", "secret"),
        ("tools/b.md", "[licence](../LICENSE)"),
        ("LICENSE", "Apache"),
    ])
    .unwrap();
    assert_eq!(
        book.pages["docs/guides/backups.md"],
        "[a](../../files/etc/a.cfg.md) [all](../../files/etc.md) \
         [b](../../files/tools/b.md#use) ![c](../../docs/c.png)"
    );
    let folder = "# `etc`\n\n## `a.cfg`\n\n````cfg\n```\n[no](link)\n````\n";
    assert_eq!(book.pages["files/etc.md"], folder);
    assert!(book.summary.contains("[LICENSE](files/LICENSE.md)"));
    assert!(book.images.contains("docs/c.png"));
}

#[test]
fn a_link_to_no_file_fails_the_build() {
    for link in ["docs/guides/backup.md", "docs/guide", "../README.md", "/README.md", "a.ignored"] {
        let found = book(&[("README.md", &format!("[a]({link})")), ("a.ignored", "secret")]);
        let expected = Problem::NoTarget { page: "README.md".into(), link: link.into() };
        assert_eq!(found.unwrap_err(), [expected]);
    }
}

#[test]
fn a_link_to_a_large_folder_fails_the_build() {
    let names = Vec::from_iter((0..=FOLDER_FILES_MAX).map(|number| format!("src/{number}.rs")));
    let mut files = Vec::from_iter(names.iter().map(|name| (name.as_str(), "")));
    files.push(("README.md", "[code](src)"));
    assert!(matches!(book(&files).unwrap_err()[..], [Problem::LargeFolder { .. }]));
}

#[test]
fn the_index_must_list_each_page_once() {
    let index = format!("{INDEX}| [Again](guides/backups.md) | |\n");
    let found = book(&[("docs/README.md", &index), ("docs/new.md", "# New")]);
    let expected = [
        Problem::Unlisted { page: "docs/new.md".into() },
        Problem::ListedTwice { page: "docs/guides/backups.md".into() },
    ];
    assert_eq!(found.unwrap_err(), expected);
}

#[test]
fn code_has_no_links() {
    let page = "`a[0](x)` [`b`](y) ``c`[0](x)`` [d] é\n  ```\n[e](x)\n  ```\n[![f](y)](y)";
    assert_eq!(markdown::map_links(page, str::to_uppercase), page.replace('y', "Y"));
}

#[test]
fn a_broken_link_in_the_finished_site_is_reported() {
    let problems = |link: &str| {
        let page = format!("<p id=\"top\"><a href=\"{link}\">a</a> <code>a href=\"no\"</code>");
        let files = [("a/page.html", page.as_str()), ("b.html", "<h2 id=\"restore\">")];
        links::problems(&files.map(|(name, html)| (name.to_owned(), html.to_owned())).into())
    };
    for link in ["#top", "../b.html", "../b.html#restore", "https://example.org/#a"] {
        assert_eq!(problems(link), [], "{link}");
    }
    for link in ["#restore", "../b.html#restores"] {
        assert_eq!(
            problems(link),
            [Problem::NoHeading { page: "a/page.html".into(), link: link.into() }]
        );
    }
    for link in ["b.html", "../../b.html"] {
        assert_eq!(
            problems(link),
            [Problem::NoTarget { page: "a/page.html".into(), link: link.into() }]
        );
    }
}
