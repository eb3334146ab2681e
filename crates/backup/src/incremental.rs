//! The extra steps of an incremental backup: PostgreSQL gets the parent's manifest before the copy,
//! and `pg_combinebackup` joins the chain after the download.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use quorate_core::backup::{BackupId, BackupRecord, Object};
use quorate_replication::local_connection::Connection;
use quorate_wire::backend::READY;

use crate::codec::Unpacker;
use crate::contents::MANIFEST;
use crate::limits::{CHUNK, SERVER_SILENT_MAX, TOOL_LINES};
use crate::listing::plain_name;
use crate::{Error, Store, apart};

const DOING: &str = "sending the newest backup's manifest";

/// Tag of CopyInResponse.
const COPY_IN: u8 = b'G';

/// The first major version whose `pg_combinebackup` can link files instead of copying them.
const LINKS_SINCE: u32 = 18;

/// Gives the server the manifest of the backup that the next `BASE_BACKUP` builds on.
pub(crate) async fn upload_manifest(
    server: &mut Connection,
    store: Arc<dyn Store>,
    parent: BackupId,
) -> Result<(), Error> {
    let name = plain_name(&Object::Part { backup: parent, file: MANIFEST.to_owned() });
    let mut manifest = apart(move || Unpacker::new(&*store, &name)).await?;
    in_time(server.send_query("UPLOAD_MANIFEST", DOING)).await?;
    while in_time(server.message(DOING)).await?.tag != COPY_IN {}
    loop {
        let chunk;
        (manifest, chunk) = in_time(apart(move || next_chunk(manifest))).await?;
        if chunk.is_empty() {
            break;
        }
        in_time(server.send_copy_data(&chunk, DOING)).await?;
    }
    in_time(server.send_copy_done(DOING)).await?;
    while in_time(server.message(DOING)).await?.tag != READY {}
    Ok(())
}

/// Limits one step, so that a large manifest may take any time.
async fn in_time<T>(step: impl Future<Output = Result<T, impl Into<Error>>>) -> Result<T, Error> {
    let late = quorate_replication::Error::TimedOut { doing: DOING };
    tokio::time::timeout(SERVER_SILENT_MAX, step).await.map_err(|_| late)?.map_err(Into::into)
}

fn next_chunk(mut manifest: Unpacker) -> Result<(Unpacker, Vec<u8>), Error> {
    let mut chunk = vec![0; CHUNK];
    let filled = manifest.fill(&mut chunk)?;
    chunk.truncate(filled);
    Ok((manifest, chunk))
}

/// Whether the combined directory shares its files with the chain.
pub(crate) fn links(backup: &BackupRecord) -> bool {
    backup.major() >= Some(LINKS_SINCE)
}

/// Prepares `pg_combinebackup` with a clean environment. It runs as PostgreSQL's user.
pub(crate) fn combiner(bin: &Path, owner: Option<(u32, u32)>) -> Command {
    let mut command = Command::new(bin.join("pg_combinebackup"));
    command.env_clear().env("LC_ALL", "C").current_dir("/").stdin(Stdio::null());
    if let Some((uid, gid)) = owner {
        command.uid(uid).gid(gid);
    }
    command
}

/// Runs the program to its end.
pub(crate) fn run(command: &mut Command, backup: &BackupRecord) -> Result<(), Error> {
    let program = Path::new(command.get_program()).display().to_string();
    let reason = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stderr);
            let lines: Vec<&str> = text.lines().collect();
            let last = lines[lines.len().saturating_sub(TOOL_LINES)..].join("; ");
            format!("{last} ({})", output.status)
        }
        Err(error) => format!("cannot run {program}: {error}"),
    };
    Err(Error::Combine { id: backup.id.to_string(), reason })
}

/// The value of `--tablespace-mapping`. A backslash protects an equals sign within a path.
pub(crate) fn mapping(from: &Path, to: &Path) -> OsString {
    let escape = |path: &Path| {
        let parts: Vec<&[u8]> = path.as_os_str().as_bytes().split(|byte| *byte == b'=').collect();
        parts.join(&b"\\="[..])
    };
    OsString::from_vec([escape(from), escape(to)].join(&b'='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapping_has_one_plain_equals_sign() {
        assert_eq!(mapping(Path::new("/a=b"), Path::new("/c")), "/a\\=b=/c");
    }
}
