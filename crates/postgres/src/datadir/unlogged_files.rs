//! Carries unlogged tables over a clean restart.
//!
//! Every server starts as a standby, and PostgreSQL then deletes the files of unlogged relations. So
//! Quorate keeps hard links to them. If the same WAL ends in a promotion, `recovery_end_command` moves
//! them back: PostgreSQL has made its empty files by then, and no session may open them yet.
//!
//! ```text
//! clean shutdown ─ keep ─▶ KEPT ─ arm: the WAL has not grown ─▶ ARMED ─ promotion ─▶ the rows are back
//!                           └──── other WAL, or a failure ───────┴─ discard ───────▶ empty tables
//! ```
//!
//! A crash at any step leads to another recovery, which empties the tables as usual.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_core::Lsn;

use crate::base::files::{Opened, private_dir, read, remove, remove_tree, replace, sync_dir};
use crate::base::{Error, ServerOptions};
use crate::wal::controldata;
use crate::wal::controldata::ControlData;
use crate::wal::wal_end::log_end;

/// The links, in each database's directory. Base backups, `pg_rewind` and `pg_checksums` skip names
/// that begin with `pgsql_tmp`.
const LINKS: &str = "pgsql_tmp_unlogged";

/// The names of the list in its three states. Its first line has the end of the WAL, and each
/// further line a database's directory.
const KEPT: &str = "pgsql_tmp_unlogged.kept";
const ARMED: &str = "pgsql_tmp_unlogged.armed";
const STALE: &str = "pgsql_tmp_unlogged.stale";

/// `FirstNormalUnloggedLSN`. A standby's start resets the counter to this. Inserts into a GiST index
/// with higher values in its pages can then loop for ever.
const UNUSED_COUNTER: Lsn = Lsn(1000);

/// From this version on, other kinds of indexes use that counter too. They only test whether a page's
/// value has changed during a scan, so they need no order.
const COUNTER_SHARED_SINCE: u32 = 19;

/// `GIST_PAGE_ID`, with which each page of a GiST index ends.
const GIST_PAGE_ID: [u8; 2] = 0xFF81_u16.to_ne_bytes();

/// Call this before each start. It links the files if a primary was shut down cleanly.
///
/// # Errors
/// [`Error::Io`]. The tables will be empty then.
pub async fn keep(options: &ServerOptions, control: &ControlData) -> Result<(), Error> {
    let is_clean = control.state == quorate_wal::ServerState::ShutDown;
    if !is_clean && kept_end(options).is_some() {
        return Ok(());
    }
    discard(options).await?;
    if !is_clean {
        return Ok(());
    }
    if control.unlogged_counter != UNUSED_COUNTER
        && (options.install.major() < COUNTER_SHARED_SINCE || with_files(options, has_gist).await?)
    {
        tracing::warn!("the unlogged tables will be empty, because one has used a GiST index");
        return Ok(());
    }
    // `quorate recover` may have added a later writer's WAL from the archive.
    if log_end(options, control).await?.is_some_and(|(timeline, _)| timeline != control.timeline) {
        return Ok(());
    }
    let linked = with_files(options, link_all).await?;
    if linked.is_empty() {
        return Ok(());
    }
    let mut list = wal_end(options, control).await? + "\n";
    list.extend(linked.iter().map(|dir| format!("{}\n", dir.display())));
    with_files(options, move |options| {
        replace(&options.data_dir.join(KEPT), list.as_bytes(), options.run_as.as_ref())?;
        sync_dir(&options.data_dir)
    })
    .await
}

/// Lets the next promotion put the files back, unless the WAL has grown. Call this when the server
/// can get no more WAL, and [`discard`] after the promotion.
///
/// # Errors
/// [`Error::Io`], [`Error::Tool`]. The tables will be empty then.
pub async fn arm(options: &ServerOptions) -> Result<(), Error> {
    let Some(end) = kept_end(options) else { return Ok(()) };
    if wal_end(options, &controldata::read(options).await?).await? == end {
        tracing::info!(
            "keeping the unlogged tables, because nobody has written since the shutdown"
        );
        with_files(options, |options| rename_list(options, KEPT, ARMED)).await?;
    }
    Ok(())
}

/// Removes the links that are left.
///
/// # Errors
/// [`Error::Io`].
pub async fn discard(options: &ServerOptions) -> Result<(), Error> {
    if ![KEPT, ARMED, STALE].iter().any(|name| options.data_dir.join(name).exists()) {
        return Ok(());
    }
    with_files(options, |options| {
        // First, so that no promotion can use a part of the files.
        rename_list(options, KEPT, STALE)?;
        rename_list(options, ARMED, STALE)?;
        for database in databases(options)? {
            let dir = options.data_dir.join(database);
            if dir.join(LINKS).exists() {
                remove_tree(&dir.join(LINKS))?;
                sync_dir(&dir)?;
            }
        }
        remove(&options.data_dir.join(STALE)).map(drop)
    })
    .await
}

/// The setting that a server needs while files are kept. A status above 125 ends the server, which
/// must not open with a part of them.
pub(crate) fn setting(options: &ServerOptions) -> Option<(&'static str, String)> {
    let command = format!(
        "test ! -e {ARMED} || {{ read end; while read dir; do \
         find $dir/{LINKS} -type f -exec mv -f -t $dir {{}} + || exit 255; done; }} < {ARMED}"
    );
    let has_list = [KEPT, ARMED].iter().any(|name| options.data_dir.join(name).exists());
    has_list.then_some(("recovery_end_command", command))
}

fn kept_end(options: &ServerOptions) -> Option<String> {
    let list = read(&options.data_dir.join(KEPT)).ok()?;
    String::from_utf8_lossy(&list).lines().next().map(str::to_owned)
}

fn rename_list(options: &ServerOptions, from: &str, to: &str) -> Result<(), Error> {
    let dir = &options.data_dir;
    match fs::rename(dir.join(from), dir.join(to)) {
        Ok(()) => sync_dir(dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::io("rename", &dir.join(from))(error)),
    }
}

async fn wal_end(options: &ServerOptions, control: &ControlData) -> Result<String, Error> {
    let end = log_end(options, control).await?;
    let unknown = Error::Unreadable { what: "the end of the WAL", value: "not found".to_owned() };
    end.map(|(timeline, lsn)| format!("{timeline} {lsn}")).ok_or(unknown)
}

/// Whether an unlogged relation is a GiST index. Its init fork then has an empty root page.
fn has_gist(options: &ServerOptions) -> Result<bool, Error> {
    for database in databases(options)? {
        let dir = options.data_dir.join(database);
        for name in names(&dir)?.iter().filter(|name| name.ends_with("_init")) {
            let path = dir.join(name);
            if read(&path).map_err(Error::io("read", &path))?.ends_with(&GIST_PAGE_ID) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the directories that have links now. After a failure, none has.
fn link_all(options: &ServerOptions) -> Result<Vec<PathBuf>, Error> {
    let (mut linked, mut relations) = (Vec::new(), BTreeSet::new());
    for database in databases(options)? {
        let found = link(options, &options.data_dir.join(&database)).inspect_err(|_| {
            for dir in linked.iter().chain([&database]) {
                let _ = remove_tree(&options.data_dir.join(dir).join(LINKS));
            }
        })?;
        if !found.is_empty() {
            linked.push(database);
            relations.extend(found);
        }
    }
    skip_in_autoprewarm(options, &relations)?;
    Ok(linked)
}

/// Links all forks and segments of the relations that have an init fork. Returns their numbers.
fn link(options: &ServerOptions, path: &Path) -> Result<BTreeSet<String>, Error> {
    let dir = Opened::new(path).map_err(Error::io("open", path))?;
    let files = names(&dir.join(""))?;
    let numbers = files.iter().filter_map(|name| name.strip_suffix("_init"));
    let relations: BTreeSet<_> = numbers.map(str::to_owned).collect();
    if relations.is_empty() {
        return Ok(relations);
    }
    // The server's user could have placed a link to a directory that only root may change.
    let owner = fs::metadata(dir.join("")).map_err(Error::io("read", path))?.uid();
    if options.run_as.as_ref().is_some_and(|user| user.uid != owner) {
        let reason = "belongs to another user".to_owned();
        return Err(Error::Directory { path: path.to_owned(), reason });
    }
    remove_tree(&dir.join(LINKS))?;
    let links = private_dir(&dir.join(LINKS), options.run_as.as_ref())?;
    for name in files.iter().filter(|name| !name.contains("_init")) {
        if name.split(['_', '.']).next().is_some_and(|number| relations.contains(number)) {
            fs::hard_link(dir.join(name), links.join(name)).map_err(Error::io("link", path))?;
        }
    }
    sync_dir(&links.join(""))?;
    sync_dir(&dir.join(""))?;
    Ok(relations)
}

/// `pg_prewarm` works during recovery, so it could cache a page of an empty file before the exchange.
/// Its list has a count, and then lines of database, tablespace, relation, fork and block.
fn skip_in_autoprewarm(options: &ServerOptions, relations: &BTreeSet<String>) -> Result<(), Error> {
    let path = options.data_dir.join("autoprewarm.blocks");
    if relations.is_empty() || !path.exists() {
        return Ok(());
    }
    let list = read(&path).map_err(Error::io("read", &path))?;
    let list = String::from_utf8_lossy(&list);
    let is_logged = |line: &&str| line.split(',').nth(2).is_some_and(|it| !relations.contains(it));
    let blocks: Vec<_> = list.split_inclusive('\n').filter(is_logged).collect();
    let list = format!("<<{}>>\n{}", blocks.len(), blocks.concat());
    replace(&path, list.as_bytes(), options.run_as.as_ref()).map(drop)
}

/// The directories of all databases in all tablespaces, relative to the data directory. Their names
/// need no quotes in a shell.
fn databases(options: &ServerOptions) -> Result<Vec<PathBuf>, Error> {
    let numbered = |parents: Vec<PathBuf>, prefix: &str| {
        let mut found = Vec::new();
        for parent in parents {
            let mut all = names(&options.data_dir.join(&parent))?;
            all.retain(|name| {
                name.strip_prefix(prefix).is_some_and(|it| it.parse::<u32>().is_ok())
            });
            found.extend(all.into_iter().map(|name| parent.join(name)));
        }
        Ok::<_, Error>(found)
    };
    let tablespaces = numbered(vec!["pg_tblspc".into()], "")?;
    let mut parents = numbered(tablespaces, &format!("PG_{}_", options.install.major()))?;
    parents.push("base".into());
    numbered(parents, "")
}

fn names(dir: &Path) -> Result<Vec<String>, Error> {
    let name =
        |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    fs::read_dir(dir).and_then(|all| all.map(name).collect()).map_err(Error::io("read", dir))
}

async fn with_files<T: Send + 'static>(
    options: &ServerOptions,
    work: impl FnOnce(&ServerOptions) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (own, lost) = (options.clone(), Error::io("read", &options.data_dir));
    tokio::task::spawn_blocking(move || work(&own)).await.map_err(|error| lost(error.into()))?
}
