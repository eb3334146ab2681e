//! Checks the links of the finished site, as a browser would follow them.
//!
//! It reads the HTML, because only the generator knows which anchor a heading gets. It does not
//! follow links to other sites, so it needs no network.

use std::collections::{BTreeMap, BTreeSet};

use super::paths;
use super::problem::Problem;

/// The broken links among these files, which map each path in the site to its HTML, if it has any.
pub fn problems(files: &BTreeMap<String, String>) -> Vec<Problem> {
    let anchors: BTreeMap<&str, BTreeSet<&str>> =
        files.iter().map(|(name, html)| (name.as_str(), values(html, "id").collect())).collect();
    let mut problems = Vec::new();
    for (page, html) in files {
        let links = values(html, "href").chain(values(html, "src"));
        for link in links.filter(|link| !paths::is_external(link)) {
            let (path, fragment) = paths::split(link);
            let anchor = fragment.trim_start_matches('#');
            let target = paths::resolve(page, path).and_then(|it| anchors.get(it.as_str()));
            let (page, link) = (page.clone(), link.to_owned());
            match target {
                None => problems.push(Problem::NoTarget { page, link }),
                Some(anchors) if anchor.is_empty() || anchors.contains(anchor) => {}
                Some(_) => problems.push(Problem::NoHeading { page, link }),
            }
        }
    }
    problems
}

/// The values of an attribute in all tags. Text and code do not count, because their `<` is escaped.
fn values<'a>(html: &'a str, attribute: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let start = format!(" {attribute}=\"");
    let tags = html.split('<').skip(1).filter_map(|rest| rest.split('>').next());
    tags.filter_map(move |tag| tag.split_once(&start)?.1.split('"').next())
}
