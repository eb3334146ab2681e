//! Reads and writes PEM text. Errors name the usual mistakes and their remedies.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

/// The largest file that Quorate reads: a revocation list with about a million entries.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Characters in a line of PEM text.
const LINE: usize = 64;

/// The content of an ordinary file. A pipe would never end.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    let unreadable = || format!("cannot read {}", path.display());
    let found = std::fs::metadata(path).with_context(unreadable)?;
    ensure!(found.is_file(), "{} is no ordinary file", path.display());
    ensure!(found.len() <= FILE_BYTES_MAX, "{} has over {FILE_BYTES_MAX} bytes", path.display());
    std::fs::read(path).with_context(unreadable)
}

/// A file, or those files of a directory that have revocation lists.
pub(crate) fn revocation_files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries =
        std::fs::read_dir(path).with_context(|| format!("cannot read {}", path.display()));
    let mut files = Vec::new();
    for file in entries?.flatten().map(|entry| entry.path()).filter(|it| it.is_file()) {
        if contains(&read(&file)?, "BEGIN X509 CRL") {
            files.push(file.canonicalize()?);
        }
    }
    ensure!(!files.is_empty(), "{} has no revocation list in PEM form", path.display());
    files.sort();
    files.dedup();
    Ok(files)
}

/// At least one certificate.
pub(crate) fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let all = all.context("its PEM text is damaged")?;
    ensure!(
        !all.is_empty(),
        "it has no section BEGIN CERTIFICATE. Convert it with `openssl x509 -in FILE`, or with \
         `openssl pkcs12 -in FILE -nokeys`"
    );
    all.iter().try_for_each(|der| parse(der).map(drop))?;
    Ok(all)
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>> {
    Ok(X509Certificate::from_der(der).context("a certificate is damaged")?.1)
}

/// A key in the form of PKCS #8, PKCS #1 or SEC 1.
pub(super) fn private_key(text: &[u8]) -> Result<PrivateKeyDer<'static>> {
    let convert = "`openssl pkey -in FILE -out NEW`";
    if contains(text, "ENCRYPTED PRIVATE KEY") || contains(text, "Proc-Type: 4,ENCRYPTED") {
        bail!("the key has a passphrase. Remove that with {convert}");
    }
    let key = PrivateKeyDer::from_pem_slice(text).ok();
    key.with_context(|| format!("it has no private key in PEM form. Convert it with {convert}"))
}

/// PEM text with one section for each value.
pub(crate) fn write<'a>(label: &str, values: impl Iterator<Item = &'a [u8]>) -> String {
    let section = |der: &[u8]| {
        let text = BASE64_STANDARD.encode(der);
        let lines: Vec<_> = text.as_bytes().chunks(LINE).map(String::from_utf8_lossy).collect();
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
    };
    values.map(section).collect()
}

fn contains(text: &[u8], words: &str) -> bool {
    text.windows(words.len()).any(|part| part == words.as_bytes())
}
