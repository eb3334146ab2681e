//! The directories, programs and user of one local server.

use std::path::{Path, PathBuf};

use crate::base::install::Install;
use crate::base::limits::SOCKET_PATH_MAX;
use crate::base::{Error, PORT};

/// The properties in which local servers differ.
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// The PostgreSQL programs.
    pub install: Install,
    /// PostgreSQL's data directory. Not a mount point: clones are renamed over it.
    pub data_dir: PathBuf,
    /// Directory of the private socket. Made with mode 0700, owned by the run-as user.
    pub run_dir: PathBuf,
    /// Directory of the relay socket that the walreceiver connects to. Other code listens there.
    pub relay_dir: PathBuf,
    /// PostgreSQL's log file.
    pub log_file: PathBuf,
    /// The directory for WAL, if it is to be on a disk of its own.
    pub wal_dir: Option<PathBuf>,
    /// The user that PostgreSQL runs as; `None` means this process's own.
    pub run_as: Option<User>,
    /// Its further variables.
    pub environment: crate::base::environment::Environment,
}

/// A user of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Name.
    pub name: String,
}

/// The user that runs PostgreSQL when Quorate is started as root and no other is configured.
const DEFAULT_USER: &str = "postgres";

impl User {
    /// The user that PostgreSQL must run as, `None` when it is this process's own.
    ///
    /// # Errors
    /// [`Error::RunAs`] when Quorate runs as root and the user does not exist or is root, too. Also
    /// when Quorate runs as another user than the configured one.
    pub fn for_server(configured: Option<&str>) -> Result<Option<Self>, Error> {
        let own = rustix::process::geteuid();
        if !own.is_root() {
            let me = Self::current()?;
            return match configured {
                Some(name) if name != me.name => Err(Error::RunAs {
                    name: name.to_owned(),
                    reason: format!("Quorate runs as {}, and only root can change users", me.name),
                }),
                _ => Ok(None),
            };
        }
        let name = configured.unwrap_or(DEFAULT_USER);
        let bad = |reason: &str| Error::RunAs { name: name.to_owned(), reason: reason.to_owned() };
        let user = Self::by_field(0, name).ok_or_else(|| bad("there is no such user"))?;
        if user.uid == 0 {
            return Err(bad("that user is root"));
        }
        Ok(Some(user))
    }

    /// The user of this process.
    ///
    /// # Errors
    /// [`Error::RunAs`] when its user id has no name: peer authentication needs one.
    pub fn current() -> Result<Self, Error> {
        let uid = rustix::process::geteuid().as_raw().to_string();
        Self::by_field(2, &uid).ok_or_else(|| Error::RunAs {
            name: uid,
            reason: "this user ID has no entry in the user database".to_owned(),
        })
    }

    /// The user with this ID.
    pub fn with_id(uid: u32) -> Option<Self> {
        Self::by_field(2, &uid.to_string())
    }

    fn by_field(field: usize, value: &str) -> Option<Self> {
        let fields = entry("passwd", field, value)?;
        Some(Self {
            uid: fields.get(2)?.parse().ok()?,
            gid: fields.get(3)?.parse().ok()?,
            name: fields.into_iter().next()?,
        })
    }
}

/// The ID of the system's group with this name or number.
pub fn group_id(name: &str) -> Option<u32> {
    name.parse().ok().or_else(|| entry("group", 0, name)?.get(2)?.parse().ok())
}

/// Finds the fields of a user or group in `/etc`, or by `getent` if a directory service has it.
fn entry(database: &str, field: usize, value: &str) -> Option<Vec<String>> {
    let parse = |text: &str| {
        let line = text.lines().find(|line| line.split(':').nth(field) == Some(value))?;
        Some(line.split(':').map(str::to_owned).collect())
    };
    let file = std::fs::read_to_string(Path::new("/etc").join(database)).unwrap_or_default();
    parse(&file).or_else(|| {
        let out = std::process::Command::new("getent").args([database, value]).output().ok()?;
        parse(&String::from_utf8_lossy(&out.stdout))
    })
}

impl ServerOptions {
    /// A server of the oldest version that exists nowhere.
    pub(crate) fn imagined(dir: &Path) -> Self {
        Self {
            install: Install::imagined(),
            data_dir: dir.to_owned(),
            run_dir: dir.join("run"),
            relay_dir: dir.join("relay"),
            log_file: dir.join("log"),
            wal_dir: None,
            environment: Default::default(),
            run_as: None,
        }
    }

    /// The private socket.
    pub fn socket(&self) -> PathBuf {
        socket_in(&self.run_dir)
    }

    /// The relay socket.
    pub fn relay_socket(&self) -> PathBuf {
        socket_in(&self.relay_dir)
    }

    /// The standby's `primary_conninfo`. It never changes, because the relay socket leads to the
    /// present writer.
    pub fn primary_conninfo(&self) -> String {
        conninfo(&self.relay_dir, "quorate")
    }

    /// Checks the options without access to any file.
    ///
    /// # Errors
    /// [`Error::SocketPath`], [`Error::Directory`] for relative paths, [`Error::RunAs`].
    pub fn check(&self) -> Result<(), Error> {
        let paths = [&self.data_dir, &self.run_dir, &self.relay_dir, &self.log_file];
        for dir in paths.into_iter().chain(&self.wal_dir) {
            if !dir.is_absolute() || dir.to_str().is_none_or(|p| p.contains(['\n', '\r'])) {
                let reason = "must be an absolute UTF-8 path without line breaks".to_owned();
                return Err(Error::Directory { path: dir.clone(), reason });
            }
        }
        for socket in [self.socket(), self.relay_socket()] {
            if socket.as_os_str().len() > SOCKET_PATH_MAX {
                return Err(Error::SocketPath { path: socket });
            }
        }
        if self.run_as.is_none() && rustix::process::geteuid().is_root() {
            let reason = "PostgreSQL refuses to run as root".to_owned();
            return Err(Error::RunAs { name: "root".to_owned(), reason });
        }
        Ok(())
    }
}

/// The socket that PostgreSQL makes, or looks for, in a directory.
pub(crate) fn socket_in(dir: &Path) -> PathBuf {
    dir.join(format!(".s.PGSQL.{PORT}"))
}

/// A libpq connection string to the server behind a socket directory, as role [`ROLE`].
pub(crate) fn conninfo(dir: &Path, application: &str) -> String {
    let dir = dir.to_string_lossy();
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let host = if dir.chars().all(plain) {
        dir.into_owned()
    } else {
        format!("'{}'", dir.replace('\\', "\\\\").replace('\'', "\\'"))
    };
    format!(
        "host={host} port={} user={} application_name={application}",
        crate::base::PORT,
        crate::base::ROLE
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_socket_paths_are_refused_with_advice() {
        let deep = PathBuf::from("/tmp").join("d".repeat(100));
        let options = ServerOptions {
            install: Install::imagined(),
            data_dir: "/tmp/d".into(),
            run_dir: deep,
            relay_dir: "/tmp/r".into(),
            log_file: "/tmp/l".into(),
            wal_dir: None,
            environment: Default::default(),
            run_as: Some(User { uid: 1, gid: 1, name: "x".into() }),
        };
        let err = options.check().unwrap_err();
        assert!(err.to_string().contains("107"), "{err}");
        assert!(err.hint().contains("shorter"));
    }

    #[test]
    #[ignore = "root"]
    fn root_needs_another_user_for_postgresql() {
        assert!(rustix::process::geteuid().is_root(), "this test needs `root`: run it as root");
        assert!(User::for_server(Some("root")).is_err());
        assert!(User::for_server(Some("nobody-of-this-name")).is_err());
        assert_eq!(User::for_server(None).unwrap().unwrap().name, "postgres");
    }

    #[test]
    fn only_root_runs_postgresql_as_another_user() {
        assert_eq!(User::for_server(None).unwrap().is_some(), rustix::process::geteuid().is_root());
    }
}
