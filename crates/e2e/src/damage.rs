//! Damages the files of a node as a bad disk does, while its PostgreSQL runs or not.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result};

use crate::{Cluster, limits, local};

/// Bytes of a page.
pub const PAGE: u64 = 8192;

/// What a disk does to a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Damage {
    /// One bit changes, so the checksum is wrong.
    FlippedBit,
    /// The page has only zeros.
    ZeroedPage,
    /// The page has these bytes again, which [`read_page`] has returned before a change.
    LostWrite(Vec<u8>),
    /// The file ends before the page.
    ShortenedFile,
}

/// A page of a file, whose path is relative to the data directory.
pub fn read_page(cluster: &Cluster, node: &str, file: &str, block: u64) -> Result<Vec<u8>> {
    let mut page = vec![0; PAGE as usize];
    let path = cluster.node(node)?.data_dir().join(file);
    let read = File::open(&path).and_then(|file| file.read_exact_at(&mut page, block * PAGE));
    read.with_context(|| format!("block {block} of {}", path.display()))?;
    Ok(page)
}

/// Damages a page. PostgreSQL's buffers may still have it intact.
pub fn plant(cluster: &Cluster, node: &str, file: &str, block: u64, damage: &Damage) -> Result<()> {
    let opened = File::options().write(true).open(cluster.node(node)?.data_dir().join(file))?;
    match damage {
        Damage::FlippedBit => {
            let mut page = read_page(cluster, node, file, block)?;
            page[5000] ^= 4;
            opened.write_all_at(&page, block * PAGE)?;
        }
        Damage::ZeroedPage => opened.write_all_at(&[0; PAGE as usize], block * PAGE)?,
        Damage::LostWrite(page) => opened.write_all_at(page, block * PAGE)?,
        Damage::ShortenedFile => opened.set_len(block * PAGE)?,
    }
    Ok(opened.sync_all()?)
}

/// Lets every running node write all changes so far to its files.
pub fn flush_pages(cluster: &Cluster) -> Result<()> {
    let home = cluster.node(&cluster.wait_writer()?)?.socket_dir();
    local::query_within(&home, "CHECKPOINT", limits::REJOIN)?;
    let redo = local::one(&home, "SELECT redo_lsn FROM pg_control_checkpoint()")?;
    let has_written = format!("SELECT redo_lsn >= '{redo}' FROM pg_control_checkpoint()");
    for node in cluster.data_nodes_up() {
        cluster.wait_until(limits::REJOIN, "the node has written its pages", || {
            if local::one(&node.socket_dir(), &has_written).ok()? == "t" {
                return Some(());
            }
            local::query_within(&node.socket_dir(), "CHECKPOINT", limits::REJOIN).ok().and(None)
        })?;
    }
    Ok(())
}
