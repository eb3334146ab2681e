//! Makes mdBook's input from the repository: the navigation, the pages and their images.
//!
//! A page that the index lists keeps its path, because error messages name those paths. Any other
//! file or folder that a page links to becomes a page below [`FILES`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::contents::{self, INDEX};
use super::problem::{Problem, Problems};
use super::{markdown, paths};

/// The site's first page.
const HOME: &str = "README.md";
/// The folder whose pages must all be in the navigation.
const MANUAL: &str = "docs";
/// The site's folder for the sections of the index. `book.toml` excludes it from the search.
const SECTIONS: &str = "contents";
/// The site's folder for linked files. `book.toml` excludes it from the search.
const FILES: &str = "files";
/// The name of a folder's index. On any `index.html`, mdBook would also highlight its first chapter.
const FOLDER_INDEX: &str = "README.md";
/// Most files of a linked folder, because one page shows them all.
pub const FOLDER_FILES_MAX: usize = 50;
/// Extensions of the files that are copied as they are.
const IMAGES: [&str; 3] = ["jpg", "png", "svg"];

/// The files that the site may show.
pub struct Repository {
    pub root: PathBuf,
    pub files: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub struct Book {
    /// The navigation, as mdBook's `SUMMARY.md`.
    pub summary: String,
    /// The Markdown of each page, by its path in the site.
    pub pages: BTreeMap<String, String>,
    pub images: BTreeSet<String>,
}

impl Book {
    /// Fails with [`Problems`] if a link has no target, or the index does not list each page once.
    pub fn of(repository: &Repository) -> Result<Self> {
        let mut draft = Draft {
            repository,
            book: Self::default(),
            unlinked: Vec::new(),
            places: BTreeMap::new(),
            linked_files: BTreeSet::new(),
            problems: Vec::new(),
        };
        draft.add_index()?;
        while let Some(page) = draft.unlinked.pop() {
            draft.link(page)?;
        }
        draft.list_linked_files();
        Problems::check(draft.problems)?;
        Ok(draft.book)
    }
}

struct Draft<'a> {
    repository: &'a Repository,
    book: Book,
    /// Pages whose links still have the repository's paths.
    unlinked: Vec<Page>,
    /// The page of the site that shows each file or folder.
    places: BTreeMap<String, String>,
    /// The files and folders that are shown only because a page links to them.
    linked_files: BTreeSet<String>,
    problems: Vec<Problem>,
}

struct Page {
    /// The path in the repository to which its links are relative.
    origin: String,
    /// Its path in the site.
    place: String,
    text: String,
}

impl Draft<'_> {
    fn add_index(&mut self) -> Result<()> {
        self.add_listed(0, "Quorate", HOME)?;
        self.add_listed(0, "The manual", INDEX)?;
        let index = self.repository.read(INDEX)?;
        for section in contents::sections(&index) {
            let words = section.title.split(|it: char| !it.is_alphanumeric());
            let name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
            let place = format!("{SECTIONS}/{}.md", name.to_lowercase());
            self.add_chapter(section.depth, section.title, &place);
            let text = format!("# {}\n{}\n", section.title, section.text);
            self.unlinked.push(Page { origin: INDEX.to_owned(), place, text });
            // `link` reports an entry that leads nowhere, like any other link of the index.
            for (title, link) in section.entries {
                if let Some(path) = paths::resolve(INDEX, paths::split(link).0) {
                    self.add_listed(section.depth + 1, title, &path)?;
                }
            }
        }
        let unlisted = self.repository.pages(MANUAL).filter(|it| !self.places.contains_key(*it));
        self.problems.extend(unlisted.map(|page| Problem::Unlisted { page: page.to_owned() }));
        Ok(())
    }

    /// Adds a page, or the pages of a folder below an index that is made from their openings.
    fn add_listed(&mut self, depth: usize, title: &str, path: &str) -> Result<()> {
        let repository = self.repository;
        if self.places.contains_key(path) {
            self.problems.push(Problem::ListedTwice { page: path.to_owned() });
        } else if repository.files.contains(path) {
            self.add_chapter(depth, title, path);
            self.add_page(path, path, path, repository.read(path)?);
        } else if repository.pages(path).next().is_some() {
            let place = format!("{path}/{FOLDER_INDEX}");
            self.add_chapter(depth, title, &place);
            let mut index = format!("# {title}\n\n");
            for page in repository.pages(path) {
                let text = repository.read(page)?;
                let (title, paragraph) = markdown::opening(&text);
                index += &format!("**[{title}]({})**\\\n{paragraph}\n\n", paths::name(page));
                self.add_listed(depth + 1, title, page)?;
            }
            self.add_page(path, &place, &place, index);
        }
        Ok(())
    }

    fn add_chapter(&mut self, depth: usize, title: &str, place: &str) {
        self.book.summary += &format!("{}- [{title}]({place})\n", "  ".repeat(depth));
    }

    /// Adds the page that shows the file or folder `path`.
    fn add_page(&mut self, path: &str, origin: &str, place: &str, text: String) {
        self.places.insert(path.to_owned(), place.to_owned());
        self.unlinked.push(Page { origin: origin.to_owned(), place: place.to_owned(), text });
    }

    /// Points the page's links at pages of the site, and adds those that are missing.
    fn link(&mut self, page: Page) -> Result<()> {
        let mut failure = Ok(());
        let text = markdown::map_links(&page.text, |link| {
            let place = self.place_of(&page.origin, link).unwrap_or_else(|error| {
                failure = Err(error);
                None
            });
            match place {
                Some(place) => paths::relative(&page.place, &place) + paths::split(link).1,
                None => link.to_owned(),
            }
        });
        self.book.pages.insert(page.place, text);
        failure
    }

    /// The site's path for the target of a link on `page`. `None` if the link is external or broken.
    fn place_of(&mut self, page: &str, link: &str) -> Result<Option<String>> {
        if paths::is_external(link) {
            return Ok(None);
        }
        let path = paths::resolve(page, paths::split(link).0).unwrap_or_default();
        if let Some(place) = self.places.get(&path) {
            return Ok(Some(place.clone()));
        }
        let (page, link) = (page.to_owned(), link.to_owned());
        let problem = match self.repository.at(&path).count() {
            0 => Problem::NoTarget { page, link },
            1..=FOLDER_FILES_MAX => return self.add_linked(&path).map(Some),
            _ => Problem::LargeFolder { page, link, files_max: FOLDER_FILES_MAX },
        };
        self.problems.push(problem);
        Ok(None)
    }

    /// Adds a file or folder that the index does not list, and returns its path in the site.
    fn add_linked(&mut self, path: &str) -> Result<String> {
        let (place, text) = match paths::extension(path) {
            extension if IMAGES.contains(&extension) => {
                self.book.images.insert(path.to_owned());
                return Ok(path.to_owned());
            }
            "md" => (format!("{FILES}/{path}"), self.repository.read(path)?),
            _ => (format!("{FILES}/{path}.md"), self.repository.listing(path)?),
        };
        self.add_page(path, path, &place, text);
        self.linked_files.insert(path.to_owned());
        Ok(place)
    }

    /// Adds the last chapter, because mdBook builds only the pages that its navigation has.
    fn list_linked_files(&mut self) {
        let index = format!("{FILES}/{FOLDER_INDEX}");
        self.add_chapter(0, "Source files", &index);
        let mut text =
            "# Source files\n\nThe manual links to these files of Quorate.\n\n".to_owned();
        for path in std::mem::take(&mut self.linked_files) {
            let place = self.places[&path].clone();
            self.add_chapter(1, &path, &place);
            text += &format!("- [`{path}`]({})\n", paths::relative(&index, &place));
        }
        self.book.pages.insert(index, text);
    }
}

impl Repository {
    fn read(&self, file: &str) -> Result<String> {
        fs::read_to_string(self.root.join(file)).with_context(|| format!("cannot read {file}"))
    }

    /// The file with this path, or all files below the folder with this path.
    fn at<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a str> {
        let is_within = move |file: &&str| {
            file.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.files.iter().map(String::as_str).filter(is_within)
    }

    fn pages<'a>(&'a self, folder: &'a str) -> impl Iterator<Item = &'a str> {
        self.at(folder).filter(|file| paths::extension(file) == "md")
    }

    /// A page that shows a file, or each file of a folder, as code.
    fn listing(&self, path: &str) -> Result<String> {
        let mut text = format!("# `{path}`\n\n");
        for file in self.at(path) {
            if let Some(name) = file[path.len()..].strip_prefix('/') {
                text += &format!("## `{name}`\n\n");
            }
            text += &markdown::code_block(paths::extension(file), &self.read(file)?);
        }
        Ok(text)
    }
}
