//! Remembers the damaged pages that a backup has found on this node, until they change.
//!
//! A rebuild, a rewritten page and a dropped table all change or remove the page's bytes. The list
//! is a file beside the data directory, because a restart repairs nothing.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_core::backup::BadPage;
use quorate_core::limits::DATA_PAGE_BYTES;
use serde::{Deserialize, Serialize};

use super::{Backups, fingerprint, lock};
use crate::node::Node;
use crate::shared::durable_file;
use crate::shared::limits::DAMAGE_FILE_MAX;

/// A damaged page, and the fingerprint of its bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    page: BadPage,
    content: Option<u32>,
}

/// Replaces the list by the pages that a backup has just found, or (`None`) drops the pages that
/// have changed. The node then reports the rest.
pub(super) async fn update(backups: &Backups, found: Option<Vec<BadPage>>) {
    let Some(database) = &backups.node.parts.database else { return };
    let (data, list) = (database.options.data_dir.clone(), list_file(&backups.node));
    let updating = backups.damage_list.lock().await;
    match tokio::task::spawn_blocking(move || update_file(&list, &data, found)).await {
        Ok(Ok(pages)) => *lock(&backups.damaged) = pages,
        Ok(Err(error)) => tracing::warn!(%error, "cannot store the list of damaged pages"),
        Err(_) => {}
    }
    drop(updating);
}

fn list_file(node: &Node) -> PathBuf {
    node.parts.archive_env.with_file_name("damaged-pages.json")
}

fn update_file(list: &Path, data: &Path, found: Option<Vec<BadPage>>) -> io::Result<Vec<BadPage>> {
    let mut text = Vec::new();
    let _ = File::open(list).and_then(|file| file.take(DAMAGE_FILE_MAX).read_to_end(&mut text));
    let before: Vec<Known> = serde_json::from_slice(&text).unwrap_or_default();
    let known = |page: BadPage| Known { content: content(data, &page).ok(), page };
    let is_same = |known: &&Known| match content(data, &known.page) {
        Ok(now) => known.content.is_none_or(|content| content == now),
        // A failing disk is no repair.
        Err(e) => !matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof),
    };
    let now: Vec<Known> = match found {
        Some(pages) => pages.into_iter().map(known).collect(),
        None => before.iter().filter(is_same).cloned().collect(),
    };
    if now != before {
        durable_file::replace(list, &serde_json::to_vec(&now)?)?;
    }
    Ok(now.into_iter().map(|known| known.page).collect())
}

fn content(data: &Path, page: &BadPage) -> io::Result<u32> {
    let path = data.join(&page.file);
    // PostgreSQL's user owns the path, and this process may be root.
    if !std::fs::symlink_metadata(&path)?.is_file() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut bytes = vec![0; DATA_PAGE_BYTES as usize];
    File::open(path)?.read_exact_at(&mut bytes, u64::from(page.block) * DATA_PAGE_BYTES)?;
    Ok(fingerprint(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_stays_damaged_until_it_changes_or_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let (data, list) = (dir.path(), dir.path().join("list"));
        let pages = ["a", "b"].map(|file| BadPage { file: file.to_owned(), block: 1 });
        let write = |file: &str, at: usize| {
            let mut bytes = vec![0; 2 * 8192];
            bytes[at] = 1;
            std::fs::write(data.join(file), bytes).unwrap();
        };
        write("a", 0);
        write("b", 0);
        let update = |found| update_file(&list, data, found).unwrap();
        assert_eq!(update(Some(pages.to_vec())), pages);
        write("a", 1);
        assert_eq!(update(None), pages, "another page has changed");
        write("a", 8192);
        assert_eq!(update(None), pages[1..]);
        std::fs::remove_file(data.join("b")).unwrap();
        assert_eq!(update(None), []);
    }
}
