//! Creates the directory of a tablespace on hosts that lack it.
//!
//! `CREATE TABLESPACE` needs a directory that the server's user owns, and so does each standby that
//! replays it. Without the directory a standby's PostgreSQL ends, again at each start. So Quorate
//! creates it before the next start, as the server's user where that is possible.
//!
//! The name of the directory comes from the WAL, which the server's user writes. This user must
//! gain no other right from it. So root creates the directory only among data, and only where no
//! other user could have changed the path.

use std::fs::{self, DirBuilder, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};

use crate::base::files::open_dir;
use crate::base::{Error, ServerOptions, User, tool};
use crate::datadir::conf;

/// A directory that an empty file system may contain.
const FOUND: &str = "lost+found";

/// Top directories that hold programs, settings or system files.
const SYSTEM: [&str; 18] = [
    "bin", "boot", "dev", "etc", "home", "lib", "lib32", "lib64", "libx32", "nix", "opt", "proc",
    "root", "run", "sbin", "sys", "usr", "var",
];

/// Finds the missing tablespace directory for which the startup process ended, in its part of
/// PostgreSQL's log file. PostgreSQL's messages may be in any language, but the names of WAL
/// records are not.
pub(crate) fn missing_directory(log: &str) -> Option<PathBuf> {
    let startup = log.lines().rev().filter(|line| conf::is_of(line, "startup "));
    startup.into_iter().find_map(|line| {
        let record = line.split_once("Tablespace/CREATE: ").and_then(|(_, record)| {
            let (_, quoted) = record.split_once('"')?;
            quoted.rsplit_once('"')
        });
        // With `log_error_verbosity = terse` the log file does not name WAL records.
        let message = || {
            let mut begins =
                ["FATAL:  directory \"", "FATAL:  could not set permissions on directory \""]
                    .iter();
            let quoted = begins.find_map(|begin| Some(line.split_once(begin)?.1))?;
            quoted.rsplit_once('"')
        };
        let path = Path::new(record.or_else(message)?.0);
        path.is_absolute().then(|| path.to_owned())
    })
}

/// Creates the directory of a tablespace unless it exists. Returns whether it did.
///
/// # Errors
/// [`Error::Place`] when an operator must create it.
pub(crate) fn provide(options: &ServerOptions, place: &Path) -> Result<bool, Error> {
    let user = match &options.run_as {
        Some(user) => user.clone(),
        None => User::current()?,
    };
    let refuse = |reason: String| {
        Err(Error::Place { path: place.to_owned(), owner: user.name.clone(), reason })
    };
    let made = match fs::metadata(place) {
        Ok(found) if !found.is_dir() => return refuse("that path is not a directory".to_owned()),
        Ok(found) if found.uid() == user.uid => return Ok(false),
        Ok(found) => {
            // Only a directory of root may be given away. Another user's may be in use even while
            // it is empty.
            let ours = rustix::process::geteuid().is_root() && found.uid() == 0;
            if !(ours && is_empty(place) && is_for_data(place)) {
                return refuse("another user owns the directory".to_owned());
            }
            give(place, &user)
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            make_as(options, place).or_else(|error| match is_for_data(place) {
                true if options.run_as.is_some() => make(place).and_then(|()| give(place, &user)),
                _ => Err(error),
            })
        }
        Err(e) => Err(e),
    };
    match made {
        Ok(()) => {
            tracing::warn!(
                place = %place.display(),
                "created the directory of a tablespace: mount a disk on the directory if necessary"
            );
            Ok(true)
        }
        Err(e) => refuse(format!("Quorate cannot create the directory ({e})")),
    }
}

fn is_empty(place: &Path) -> bool {
    let Ok(mut entries) = fs::read_dir(place) else { return false };
    entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == FOUND))
}

/// Creates the directory as the server's user, who may lack the permission.
fn make_as(options: &ServerOptions, place: &Path) -> io::Result<()> {
    let mut command = Command::new("mkdir");
    tool::become_user(&mut command, options.run_as.as_ref());
    command.args(["-p", "-m", "700", "--"]).arg(place).current_dir("/").env("LC_ALL", "C");
    let output = command.stdin(Stdio::null()).output()?;
    match output.status.success() {
        true => Ok(()),
        false => {
            // "mkdir: cannot create directory '/mnt/fast': Permission denied"
            let said = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(said.trim().rsplit(": ").next().unwrap_or_default().to_owned()))
        }
    }
}

/// Whether root may create a directory here or give it away: only root can change the path above
/// it, and it is no system directory.
fn is_for_data(place: &Path) -> bool {
    let plain = |part| matches!(part, Component::RootDir | Component::Normal(_));
    if !place.components().all(plain) {
        return false;
    }
    let Some(parent) = place.ancestors().skip(1).find(|dir| dir.exists()) else { return false };
    let (Ok(real), Ok(rest)) = (fs::canonicalize(parent), place.strip_prefix(parent)) else {
        return false;
    };
    let real = real.join(rest);
    let top = real.components().nth(1).map(|part| part.as_os_str().to_owned());
    if top.is_none_or(|top| SYSTEM.iter().any(|name| top == *name)) {
        return false;
    }
    real.ancestors()
        .skip(1)
        .filter(|dir| dir.exists())
        .all(|dir| fs::metadata(dir).is_ok_and(|m| is_roots(&m)))
}

/// Whether only root can rename or remove root's files in this directory.
fn is_roots(dir: &Metadata) -> bool {
    const OTHERS_WRITE: u32 = 0o022;
    const STICKY: u32 = 0o1000;
    dir.uid() == 0 && (dir.mode() & OTHERS_WRITE == 0 || dir.mode() & STICKY != 0)
}

fn make(place: &Path) -> io::Result<()> {
    let missing: Vec<_> = place.ancestors().take_while(|dir| !dir.exists()).collect();
    // Only root can enter the new directory until it is given away.
    let mode = |dir| if dir == place { 0o700 } else { 0o755 };
    missing.into_iter().rev().try_for_each(|dir| {
        DirBuilder::new().mode(mode(dir)).create(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(mode(dir)))
    })
}

fn give(place: &Path, user: &User) -> io::Result<()> {
    fchown(open_dir(place)?, Some(user.uid), Some(user.gid))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::install::Install;

    fn options(run_as: Option<User>) -> ServerOptions {
        ServerOptions {
            install: Install::imagined(),
            data_dir: "/x/data".into(),
            run_dir: "/x/run".into(),
            relay_dir: "/x/relay".into(),
            log_file: "/x/log".into(),
            wal_dir: None,
            environment: Default::default(),
            run_as,
        }
    }

    #[test]
    fn the_directory_is_taken_from_the_startup_processs_lines_only() {
        let head = "2026-12-22 05:00:00.1 UTC [7] startup ";
        let record = "WAL-Redo bei 0/5000060 f\u{fc}r Tablespace/CREATE: 16390 \"/mnt/a b\"";
        let german = format!(
            "{head}FATAL:  Verzeichnis \u{bb}/mnt/a b\u{ab} existiert nicht\n{head}KONTEXT:  {record}\n\
             2026-12-22 05:00:00.2 UTC [6] postmaster LOG:  startup process (PID 7) exited\n"
        );
        assert_eq!(missing_directory(&german), Some("/mnt/a b".into()));
        let terse = format!("{head}FATAL:  directory \"/mnt/fast\" does not exist\n");
        assert_eq!(missing_directory(&terse), Some("/mnt/fast".into()));
        // PostgreSQL puts a tab before each further line of a client's text.
        let client = format!("x [9] client backend u@d psql ERROR:  a\n\t{record}\n");
        assert_eq!(missing_directory(&client), None);
        let chosen = "FATAL:  directory \"/mnt/b\" does not exist";
        let client =
            format!("x [9] client backend u@d psql ERROR:  no relation \"] startup {chosen}\"\n");
        assert_eq!(missing_directory(&client), None, "clients choose no directories");
        assert_eq!(
            missing_directory(&format!("{head}FATAL:  could not load library \"/x\"\n")),
            None
        );
    }

    #[test]
    fn a_directory_is_created_where_the_servers_user_may() {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().join("disk/fast");
        assert!(provide(&options(None), &place).unwrap());
        assert!(!provide(&options(None), &place).unwrap());
        assert_eq!(fs::metadata(&place).unwrap().mode() & 0o777, 0o700);
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(provide(&options(None), &file).is_err());
    }

    #[test]
    #[ignore = "root"]
    fn root_creates_directories_only_among_data() {
        assert!(rustix::process::geteuid().is_root(), "this test needs `root`: run it as root");
        let user = User::for_server(None).unwrap().unwrap();
        let options = options(Some(user.clone()));
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o711)).unwrap();
        let place = dir.path().join("disk/fast");
        assert!(provide(&options, &place).unwrap());
        assert_eq!(fs::metadata(&place).unwrap().uid(), user.uid);
        assert_eq!(fs::metadata(place.parent().unwrap()).unwrap().uid(), 0);
        // An empty directory of root: an operator forgot to change its owner.
        let forgotten = dir.path().join("forgotten");
        fs::create_dir_all(forgotten.join(FOUND)).unwrap();
        assert!(provide(&options, &forgotten).unwrap());
        let used = dir.path().join("used");
        fs::create_dir_all(used.join("precious")).unwrap();
        assert!(provide(&options, &used).is_err());
        let others = dir.path().join("others");
        fs::create_dir(&others).unwrap();
        std::os::unix::fs::chown(&others, Some(user.uid + 1), None).unwrap();
        assert!(provide(&options, &others).is_err());

        let error = provide(&options, Path::new("/etc/quorate-none/fast")).unwrap_err();
        assert!(
            error.to_string().contains("-o postgres /etc/quorate-none/fast")
                && !Path::new("/etc/quorate-none").exists()
        );
        // The parent's owner could replace the path by a link to another place.
        std::os::unix::fs::chown(dir.path(), Some(user.uid), Some(user.gid)).unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o511)).unwrap();
        assert!(provide(&options, &dir.path().join("another")).is_err());
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/etc", &link).unwrap();
        assert!(provide(&options, &link.join("quorate-none")).is_err());
    }
}
