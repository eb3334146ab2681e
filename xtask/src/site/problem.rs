//! The mistakes in the manual for which the site's build fails.

use std::fmt;

use super::contents::INDEX;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// A link leads to no file or folder.
    NoTarget { page: String, link: String },
    /// A link leads to a page that lacks the heading.
    NoHeading { page: String, link: String },
    /// A link leads to a folder with more than `files_max` files.
    LargeFolder { page: String, link: String, files_max: usize },
    /// The index does not list a page of the manual, so the navigation would lack it.
    Unlisted { page: String },
    /// The index lists a page twice, but the navigation has one place for each.
    ListedTwice { page: String },
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTarget { page, link } => write!(f, "{page}: the link {link} leads to no file"),
            Self::NoHeading { page, link } => {
                write!(f, "{page}: the link {link} names a heading that its page lacks")
            }
            Self::LargeFolder { page, link, files_max } => {
                write!(f, "{page}: {link} has more than {files_max} files: link to one of them")
            }
            Self::Unlisted { page } => write!(f, "{page}: add a row for this page to {INDEX}"),
            Self::ListedTwice { page } => write!(f, "{page}: keep only one row for it in {INDEX}"),
        }
    }
}

/// All problems that one step has found, so that one run shows them together.
#[derive(Debug)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// Fails unless there are none.
    pub fn check(mut problems: Vec<Problem>) -> Result<(), Self> {
        problems.sort();
        problems.dedup();
        if problems.is_empty() { Ok(()) } else { Err(Self(problems)) }
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("correct the manual:")?;
        self.0.iter().try_for_each(|problem| write!(f, "\n{problem}"))
    }
}

impl std::error::Error for Problems {}
