//! The archive's settings in the cluster document.

use std::fmt;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ArchiveId;
use crate::limits::ARCHIVE_EVERY_MS;

/// Keys that an archive is encrypted to. Each one adds 100 bytes to every object.
const ENCRYPT_TO_MAX: usize = 16;

/// The section `[archive]` of the cluster document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ArchiveSpec {
    /// Where WAL and backups are stored: an absolute directory, `s3://bucket/prefix`, `az://…` or `gs://…`.
    /// Every node must reach the same store. Unset: nowhere. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Milliseconds after which new WAL is stored at the latest. Changes live.
    pub every_ms: u64,
    /// Public age keys. Each one's secret key decrypts new WAL and backups. None: no encryption.
    /// Changes live.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub encrypt_to: Vec<String>,
    /// A second archive, which gets the same WAL and backups. Changes live.
    #[serde(skip_serializing_if = "SecondSpec::is_default")]
    pub second: SecondSpec,
}

/// The section `[archive.second]` of the cluster document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "SecondArchiveSpec")]
pub struct SecondSpec {
    /// Where the second archive is, in the form of `archive.to`. Unset: there is none. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Replaces `backup.keep_days` for the second archive. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_days: Option<u16>,
    /// Replaces `backup.keep_weekly` for the second archive. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_weekly: Option<u16>,
    /// Replaces `backup.keep_monthly` for the second archive. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_monthly: Option<u16>,
    /// Replaces `backup.keep_yearly` for the second archive. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_yearly: Option<u16>,
}

impl SecondSpec {
    /// Whether no setting is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The store that `archive.to` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A directory that all nodes share.
    Directory(PathBuf),
    /// A folder in an object store.
    Bucket(Bucket),
}

/// A folder in an object store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// The protocol of the store.
    pub provider: Provider,
    /// The bucket, which Azure calls a container.
    pub name: String,
    /// The folder, without a slash at either end. It may be empty.
    pub prefix: String,
}

/// The protocol of an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3 and its imitations.
    S3,
    /// Azure Blob Storage.
    Azure,
    /// Google Cloud Storage.
    Google,
}

impl Provider {
    /// The scheme of the provider's URLs.
    pub fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Azure => "az",
            Self::Google => "gs",
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = format!("{}://{}/{}", self.provider.scheme(), self.name, self.prefix);
        f.write_str(url.trim_end_matches('/'))
    }
}

impl Default for ArchiveSpec {
    fn default() -> Self {
        let (encrypt_to, second) = Default::default();
        Self { to: None, every_ms: ARCHIVE_EVERY_MS, encrypt_to, second }
    }
}

impl ArchiveSpec {
    /// Whether all settings have their defaults.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Where one of the archives is; `None` if the cluster does not have it.
    pub fn place(&self, id: ArchiveId) -> Option<&String> {
        match id {
            ArchiveId::First => self.to.as_ref(),
            ArchiveId::Second => self.second.to.as_ref(),
        }
    }

    /// The archives that the cluster has.
    pub fn ids(&self) -> impl Iterator<Item = ArchiveId> + '_ {
        ArchiveId::BOTH.into_iter().filter(|id| self.place(*id).is_some())
    }

    /// Reports each wrong setting with its problem.
    pub(super) fn validate(&self, bad: &mut impl FnMut(&str, String)) {
        if let Some(Err(problem)) = self.to.as_deref().map(location) {
            bad("archive.to", problem);
        }
        match (self.to.as_deref().map(location), self.second.to.as_deref().map(location)) {
            (_, Some(Err(problem))) => bad("archive.second.to", problem),
            (None, Some(_)) => bad("archive.second.to", "set archive.to, too".to_owned()),
            (Some(first), Some(second)) if first == second => {
                bad("archive.second.to", "use another place than archive.to".to_owned());
            }
            _ => {}
        }
        if !(100..=3_600_000).contains(&self.every_ms) {
            bad("archive.every_ms", "use 100 to 3600000 milliseconds".to_owned());
        }
        if self.encrypt_to.len() > ENCRYPT_TO_MAX {
            bad("archive.encrypt_to", format!("use at most {ENCRYPT_TO_MAX} keys"));
        }
        // The message leaves the text out: it may be a secret key.
        if let Some(at) = self.encrypt_to.iter().position(|key| !is_public_key(key)) {
            let problem = "is not a public key: use the line age1… that `age-keygen -y` prints";
            bad("archive.encrypt_to", format!("entry {} {problem}", at + 1));
        }
    }
}

/// The store that `archive.to` names.
///
/// # Errors
/// The problem with the value, and a valid form.
pub fn location(to: &str) -> Result<Location, String> {
    let path = match to.split_once("://") {
        None => to,
        Some(("file", path)) => path,
        Some((scheme, rest)) => return bucket(scheme, rest).map(Location::Bucket),
    };
    let is_plain = !path.contains(char::is_control) && !path.split('/').any(|part| part == "..");
    if path.starts_with('/') && is_plain {
        return Ok(Location::Directory(path.into()));
    }
    Err("use an absolute directory that all nodes share, such as /mnt/backups".to_owned())
}

fn bucket(scheme: &str, rest: &str) -> Result<Bucket, String> {
    let providers = [Provider::S3, Provider::Azure, Provider::Google];
    let provider = providers.into_iter().find(|provider| provider.scheme() == scheme);
    let provider = provider.ok_or(
        "use s3://, az://, gs:// or an absolute directory; an endpoint belongs in archive.env",
    )?;
    let rest = rest.trim_end_matches('/');
    let is_plain = |part: &str| {
        !matches!(part, "" | "." | "..")
            && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-=".contains(&b))
    };
    if !rest.split('/').all(is_plain) {
        return Err(format!(
            "use {scheme}://bucket/prefix, with letters, digits and . _ - = only; credentials and \
             endpoints belong in archive.env"
        ));
    }
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    Ok(Bucket { provider, name: name.to_owned(), prefix: prefix.to_owned() })
}

/// Whether a text is an X25519 recipient of age: 32 bytes in Bech32 (BIP 173). The checksum finds a
/// typing error, which would otherwise stop archiving.
fn is_public_key(key: &str) -> bool {
    const DIGITS: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
    const GENERATOR: [u32; 5] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3];
    /// `age`, as the checksum covers it.
    const PREFIX: [usize; 7] = [3, 3, 3, 0, 1, 7, 5];
    let digits = key.strip_prefix("age1").filter(|digits| digits.len() == 58);
    let values: Option<Vec<usize>> =
        digits.and_then(|digits| digits.chars().map(|digit| DIGITS.find(digit)).collect());
    let step = |sum: u32, value: usize| {
        let terms = (25..).zip(GENERATOR).filter(|(bit, _)| (sum >> bit) & 1 == 1);
        terms.fold(((sum & 0x1ff_ffff) << 5) ^ value as u32, |sum, (_, term)| sum ^ term)
    };
    values.is_some_and(|values| PREFIX.into_iter().chain(values).fold(1, step) == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_a_directory_or_a_bucket() {
        for (to, path) in [("/mnt/backups", "/mnt/backups"), ("file:///mnt/b", "/mnt/b")] {
            assert_eq!(location(to), Ok(Location::Directory(path.into())));
        }
        for (to, provider, prefix) in [
            ("s3://acme/shop/eu/", Provider::S3, "shop/eu"),
            ("az://acme", Provider::Azure, ""),
            ("gs://acme/", Provider::Google, ""),
        ] {
            let bucket = Bucket { provider, name: "acme".to_owned(), prefix: prefix.to_owned() };
            assert_eq!(bucket.to_string(), to.trim_end_matches('/'));
            assert_eq!(location(to), Ok(Location::Bucket(bucket)));
        }
        for (to, words) in [
            ("https://minio/acme", "use s3://"),
            ("s3://key:secret@acme", "belong in archive.env"),
            ("az://acme/x?sig=secret", "belong in archive.env"),
            ("s3://", "s3://bucket/prefix"),
            ("s3://acme//x", "s3://bucket/prefix"),
            ("gs://acme/../x", "gs://bucket/prefix"),
            ("backups", "an absolute directory"),
            ("file://host/b", "an absolute directory"),
            ("/mnt/../etc", "an absolute directory"),
            ("", "an absolute directory"),
        ] {
            assert!(location(to).unwrap_err().contains(words), "{to}");
        }
    }

    #[test]
    fn a_mistyped_key_is_no_key() {
        let key = "age1tcxv0pnrzndzwpm0zdvf2whuzl8pf40w43wy22tzrhygrpw2yvysxva3j3";
        assert!(is_public_key(key));
        for at in 0..key.len() {
            let other = if &key[at..=at] == "q" { "p" } else { "q" };
            assert!(!is_public_key(&[&key[..at], other, &key[at + 1..]].concat()), "{at}");
        }
        assert!(!is_public_key(&key[..61]) && !is_public_key("AGE-SECRET-KEY-1"));
    }
}
