//! A host's credentials, endpoints and keys for an archive.
//!
//! Secrets come from `archive.env` or from the process's environment. No message contains one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_core::backup::ArchiveId;

use crate::StoreError;
use crate::limits::ENV_FILE_MAX;

/// The name of the file with a node's credentials, in the node's directory.
pub const ENV_FILE: &str = "archive.env";

/// The name of the file with other credentials for the second archive. For a provider that it does not
/// mention, [`ENV_FILE`] applies.
const SECOND_ENV_FILE: &str = "second-archive.env";

/// The name of the file with the credentials for an archive.
pub fn env_file(id: ArchiveId) -> &'static str {
    match id {
        ArchiveId::First => ENV_FILE,
        ArchiveId::Second => SECOND_ENV_FILE,
    }
}

/// The beginnings of all names that concern an archive.
const FAMILIES: [&str; 4] = ["AWS_", "AZURE_", "GOOGLE_", "QUORATE_ARCHIVE_"];

/// How this host uses an archive. Files are read when they are needed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// The host's [`ENV_FILE`] or `second-archive.env`, which need not exist.
    pub env_file: Option<PathBuf>,
    /// The file with secret age keys; `None`: the one that `QUORATE_ARCHIVE_KEY_FILE` names.
    pub key_file: Option<PathBuf>,
    /// The public keys that new WAL and backups are encrypted to; none: they stay plain.
    pub encrypt_to: Vec<String>,
}

/// Names and values, none of them empty.
pub(crate) type Variables = BTreeMap<String, String>;

impl Access {
    /// Reads the file and the process's environment.
    pub(crate) fn variables(&self) -> Result<Variables, StoreError> {
        let mut file = self.env_file.as_deref().map(read).transpose()?.unwrap_or_default();
        if let Some(second) = self.env_file.as_ref().filter(|path| path.ends_with(SECOND_ENV_FILE))
        {
            file = merge(file, read(&second.with_file_name(ENV_FILE))?.into_iter());
        }
        let process = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Ok(merge(file, process))
    }
}

/// A family of names comes from one source: a key of the file must not meet the process's session
/// token or endpoint.
fn merge(mut file: Variables, process: impl Iterator<Item = (String, String)>) -> Variables {
    let is_free = |family: &&str| !file.keys().any(|name| name.starts_with(family));
    let free: Vec<&str> = FAMILIES.into_iter().filter(is_free).collect();
    file.extend(process.filter(|(name, _)| free.iter().any(|family| name.starts_with(family))));
    file.retain(|_, value| !value.is_empty());
    file
}

fn read(path: &Path) -> Result<Variables, StoreError> {
    let wrong = |problem: String| StoreError::EnvFile { path: path.to_owned(), problem };
    let variables = read_env_file(path).map_err(wrong)?.into_iter();
    Ok(variables.map(|(name, value)| (name.to_ascii_uppercase(), value)).collect())
}

/// Reads a private file of variables, which need not exist.
///
/// # Errors
/// What is wrong with the file.
pub fn read_env_file(path: &Path) -> Result<Variables, String> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Variables::new()),
        Err(e) => return Err(e.to_string()),
    };
    let mode = file.metadata().map_err(|e| e.to_string())?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(format!("mode {mode:04o} opens the file to other users"));
    }
    parse(&text(file)?)
}

/// The text of a small file, without the byte order mark of some editors.
pub(crate) fn text(file: File) -> Result<String, String> {
    let mut text = String::new();
    file.take(ENV_FILE_MAX + 1).read_to_string(&mut text).map_err(|e| e.to_string())?;
    if text.len() as u64 > ENV_FILE_MAX {
        return Err(format!("the file is longer than {ENV_FILE_MAX} bytes"));
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Reads lines of `NAME=value`.
///
/// # Errors
/// The number of a wrong line, but not its text, which may hold a secret.
pub fn parse(text: &str) -> Result<Variables, String> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| assignment(line).ok_or(format!("line {number} is not NAME=value")))
        .collect()
}

fn assignment(line: &str) -> Option<(String, String)> {
    let exported = line.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
    let (name, value) = exported.unwrap_or(line).split_once('=')?;
    let (name, value) = (name.trim(), value.trim());
    if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
        return None;
    }
    let value = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            let (value, rest) = value[1..].split_once(quote)?;
            (rest.is_empty() || rest.trim_start().starts_with('#')).then_some(value)?
        }
        _ => value.split_once(" #").map_or(value, |(value, _)| value.trim_end()),
    };
    Some((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    fn pairs(pairs: &[(&str, &str)]) -> Variables {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_file_may_come_from_any_editor_or_shell() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(ENV_FILE);
        assert_eq!(read(&path).unwrap(), Variables::new());
        let text =
            "\u{feff}export A=1\r\n\r\n# note\r\n b = \"x y#=\" # why\r\nC='q\"'\nD=k#ey== # z\n";
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("mode 0640 opens the file"));
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        let expected = pairs(&[("A", "1"), ("B", "x y#="), ("C", "q\""), ("D", "k#ey==")]);
        assert_eq!(read(&path).unwrap(), expected);
    }

    #[test]
    fn a_wrong_line_is_not_repeated() {
        for wrong in ["secret", "se/cret=", "A='secret", "A='sec'ret", "=secret"] {
            assert_eq!(parse(&format!("A=1\n{wrong}")).unwrap_err(), "line 2 is not NAME=value");
        }
    }

    #[test]
    fn one_provider_has_one_source() {
        let file = pairs(&[("AWS_ACCESS_KEY_ID", "file"), ("AWS_REGION", "")]);
        let process = pairs(&[("AWS_SESSION_TOKEN", "t"), ("AZURE_X", "y"), ("HOME", "/")]);
        let expected = pairs(&[("AWS_ACCESS_KEY_ID", "file"), ("AZURE_X", "y")]);
        assert_eq!(merge(file, process.into_iter()), expected);
    }
}
