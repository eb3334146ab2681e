//! Relative links between pages. Paths are relative to the repository, or to the site.

/// Whether a link names another site, as `https://…` and `mailto:…` do.
pub fn is_external(link: &str) -> bool {
    let is_scheme = |text: &str| text.chars().all(|it| it.is_ascii_alphabetic());
    link.split_once(':').is_some_and(|(before, _)| is_scheme(before))
}

/// Splits a link into its path and its fragment, which keeps its `#`. Either may be empty.
pub fn split(link: &str) -> (&str, &str) {
    link.split_at(link.find('#').unwrap_or(link.len()))
}

/// The target of a relative path on `page`. `None` if the path is absolute, or leaves the top folder.
pub fn resolve(page: &str, path: &str) -> Option<String> {
    if path.is_empty() {
        return Some(page.to_owned());
    }
    if path.starts_with('/') {
        return None;
    }
    let mut parts = folders(page);
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The path that leads from `page` to `target`.
pub fn relative(page: &str, target: &str) -> String {
    "../".repeat(folders(page).len()) + target
}

/// The last part of a path.
pub fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The part of a file's name after its last dot, or nothing.
pub fn extension(path: &str) -> &str {
    name(path).rsplit_once('.').map_or("", |(_, extension)| extension)
}

fn folders(page: &str) -> Vec<&str> {
    let mut parts = Vec::from_iter(page.split('/'));
    parts.pop();
    parts
}
