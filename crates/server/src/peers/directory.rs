//! Turns an empty directory into a node, in one step as far as a crash can tell.
//!
//! The file `unfinished` is on disk before the node's first file, and is removed after its last
//! one. While it exists, the node has never run, so the next start discards the files and begins
//! again. Without it, no file is ever discarded.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use quorate_agent::node::wall_millis;
use quorate_agent::{disk_mark, durable_file};
use quorate_core::document::Document;
use quorate_link::{Authority, Identity};

use super::options::Options;
use crate::config::{self, Config, passable_dir};
use crate::lock::{self, Lock};
use crate::random::random_hex;

/// The file that exists until the node has seen its cluster complete.
pub(super) const FORMING: &str = "forming";
/// The file that exists while the node's files are written.
const UNFINISHED: &str = "unfinished";
const IDENTITY: &str = "identity";
/// Files that only a node's directory has. An unfinished start may have left them.
const NODE_FILES: [&str; 4] = [IDENTITY, "consensus.redb", "promise", "disk"];
/// Directories that only a node with data has.
const DATA: [&str; 3] = ["pg/data", "tables", "before-quorate"];
/// Random bytes in the admin token, in a generated password and in the name of the CA.
const RANDOM_BYTES: usize = 16;

/// Whether the directory holds a node. `false`: it counts as empty.
///
/// # Errors
/// If it holds only a part of a node, which may be the last copy of some commits.
pub(super) fn holds_node(dir: &Path) -> Result<bool> {
    let has = |name: &str| {
        let path = dir.join(name);
        path.try_exists().with_context(|| format!("cannot read {}", path.display()))
    };
    let is_unfinished = has(UNFINISHED)?;
    if !is_unfinished && has(config::FILE)? && has(IDENTITY)? {
        return Ok(true);
    }
    for name in DATA.iter().chain(NODE_FILES.iter().filter(|_| !is_unfinished)) {
        ensure!(
            !has(name)?,
            "{} has {name}, but no whole node, so Quorate changed nothing. If other nodes have \
             the data, empty the directory and start again",
            dir.display()
        );
    }
    if has(config::FILE)?
        && let Some(data) = Config::load(dir)?.file.postgres.data_dir
    {
        bail!(
            "{} names the data directory {}, but holds no whole node, so Quorate changed nothing. \
             Use --take-over with `quorate init` or `quorate join`, or remove postgres.data_dir",
            dir.join(config::FILE).display(),
            data.display()
        );
    }
    Ok(false)
}

/// Writes changed options into the `quorate.toml` of an existing node.
pub(super) fn update(options: &Options) -> Result<()> {
    let (before, after) = (Config::load(&options.dir)?, options.config()?);
    let (dir, name) = (options.dir.display(), before.file.name);
    ensure!(
        (name, before.file.witness) == (after.file.name, after.file.witness),
        "{dir} holds node {name}, whose --name and --witness cannot change: correct the options, \
         or choose another --dir"
    );
    if toml::to_string(&before.file)? != toml::to_string(&after.file)? {
        let _lock = lock::take(&options.dir)?;
        write_config(&after)?;
        tracing::info!("wrote the changed options to quorate.toml");
    }
    Ok(())
}

/// An empty directory that is becoming a node.
pub(super) struct Unfinished<'a> {
    config: &'a Config,
    _lock: Lock,
}

impl<'a> Unfinished<'a> {
    /// Locks the directory, and discards what an interrupted start has left.
    pub(super) fn begin(config: &'a Config) -> Result<Self> {
        let dir = &config.dir;
        // A container's volume may be writable for this user, and belong to another.
        let me = rustix::process::geteuid();
        if me.is_root() || !dir.metadata().is_ok_and(|found| found.uid() != me.as_raw()) {
            passable_dir(dir)?;
        }
        let lock = lock::take(dir)?;
        if holds_node(dir)? {
            bail!("another process has just created a node in {}: start again", dir.display());
        }
        write(&dir.join(UNFINISHED), "")?;
        for name in NODE_FILES.into_iter().chain([FORMING]) {
            remove_durably(&dir.join(name)).with_context(|| format!("cannot remove {name}"))?;
        }
        remove_durably(&config.password_file())?;
        Ok(Self { config, _lock: lock })
    }

    /// Makes the node the only member of a new cluster. Returns the cluster's ID.
    pub(super) async fn create(
        self,
        document: Document,
        password: Option<String>,
    ) -> Result<String> {
        let (config, name) = (self.config, self.config.file.name);
        let password = password.map_or_else(|| random_hex(RANDOM_BYTES), Ok)?;
        write(&config.password_file(), &format!("{password}\n"))?;
        let authority = Authority::create(&random_hex(RANDOM_BYTES / 2)?)?;
        crate::offline::found(config, &authority, document, []).await?;
        self.finish(&Identity::issued_by(&authority, name)?, true)?;
        Ok(authority.cluster_id().to_owned())
    }

    /// Writes the files that every node has. From then on, the directory holds a node.
    pub(super) fn finish(self, identity: &Identity, forming: bool) -> Result<()> {
        let config = self.config;
        identity.save(&config.identity_dir())?;
        disk_mark::create(&config.disk_file(), wall_millis())?;
        write(&config.admin_token_file(), &format!("{}\n", random_hex(RANDOM_BYTES)?))?;
        if forming {
            write(&config.dir.join(FORMING), "")?;
        }
        write_config(config)?;
        Ok(remove_durably(&config.dir.join(UNFINISHED))?)
    }
}

/// Keeps a file that has these settings already: it may have comments, or be mounted read-only.
fn write_config(config: &Config) -> Result<()> {
    let text = toml::to_string_pretty(&config.file)?;
    let before = Config::load(&config.dir).ok().and_then(|c| toml::to_string_pretty(&c.file).ok());
    if before.as_ref() == Some(&text) {
        return Ok(());
    }
    write(&config.dir.join(config::FILE), &text)
}

/// The program's umask makes the file private.
fn write(path: &Path, text: &str) -> Result<()> {
    let written = durable_file::replace(path, text.as_bytes());
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Removes a file or directory, if it exists. The removal is on disk when this returns.
pub(super) fn remove_durably(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path)?,
        Ok(_) => fs::remove_file(path)?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(test: &str) -> Options {
        let dir = std::env::temp_dir().join(format!("quorate-{test}-{}", std::process::id()));
        let (name, advertise) = ("n1".parse().ok(), Some("127.0.0.1".to_owned()));
        Options { dir, name, advertise, ..Options::default() }
    }

    #[tokio::test]
    async fn a_start_continues_after_a_kill_at_any_file() {
        let options = options("unfinished");
        let (dir, config) = (&options.dir, options.config().unwrap());
        let create = async || {
            assert!(!holds_node(dir).unwrap());
            let id = Unfinished::begin(&config).unwrap().create(Document::default(), None).await;
            assert!(holds_node(dir).unwrap() && Unfinished::begin(&config).is_err());
            assert_eq!(crate::offline::read_state(&config).await.unwrap().cluster_id, id.unwrap());
        };
        create().await;
        let written =
            ["consensus.redb", "promise", IDENTITY, "disk", "admin.token", FORMING, config::FILE];
        for done in 0..=written.len() {
            write(&dir.join(UNFINISHED), "").unwrap();
            written[done..].iter().for_each(|name| remove_durably(&dir.join(name)).unwrap());
            create().await;
        }
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_part_of_a_node_never_counts_as_empty() {
        const TAKEN_OVER: &str = "postgres.data_dir = '/var/lib/postgresql/15/main'";
        let dir = options("part").dir;
        for (names, expected) in [
            (&["lost+found", "pg", config::FILE][..], Some(false)),
            (&[config::FILE, IDENTITY], Some(true)),
            (&[config::FILE, IDENTITY, UNFINISHED], Some(false)),
            (&["pg/data"], None),
            (&["pg/data", UNFINISHED], None),
            (&[config::FILE, "consensus.redb"], None),
            (&[IDENTITY], None),
            (&[TAKEN_OVER], None),
            (&[TAKEN_OVER, IDENTITY], Some(true)),
        ] {
            fs::create_dir_all(&dir).unwrap();
            for name in names {
                let file = "name = 'n1'\nadvertise = 'db1'\n";
                match *name {
                    config::FILE => fs::write(dir.join(name), file),
                    TAKEN_OVER => fs::write(dir.join(config::FILE), [file, name].concat()),
                    _ => fs::create_dir_all(dir.join(name)),
                }
                .unwrap();
            }
            assert_eq!(holds_node(&dir).ok(), expected, "{names:?}");
            fs::remove_dir_all(&dir).unwrap();
        }
    }
}
