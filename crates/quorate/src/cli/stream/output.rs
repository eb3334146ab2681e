//! The file of `quorate stream read --output`. Its last resume token is the consumer's position.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use quorate_api::streams::resume_of;

const FIRST_BYTES: &[u8] = br#"{"op":"start""#;
/// Bytes of one step of the search from the end.
const BLOCK: u64 = 64 * 1024;
/// More than a line with a token has.
const OVERLAP: u64 = 256;

/// Opens or creates the file, for this process alone.
pub(super) fn open(path: &Path) -> Result<File> {
    let file = File::options().read(true).append(true).create(true).open(path)?;
    ensure!(file.metadata()?.is_file(), "it is no regular file");
    file.try_lock().context("another process is writing to it")?;
    let mut first = [0; FIRST_BYTES.len()];
    let bytes = file.read_at(&mut first, 0)?;
    ensure!(
        FIRST_BYTES.starts_with(&first[..bytes]),
        "it has other content than a stream's events: name a new file"
    );
    File::open(path.canonicalize()?.parent().unwrap_or(path))?.sync_all()?;
    Ok(file)
}

/// The last resume token, and the end of its line. The stream repeats all that follows.
pub(super) fn position(file: &File) -> Result<(Option<String>, u64)> {
    let mut end = file.metadata()?.len();
    loop {
        let begin = end.saturating_sub(BLOCK);
        let mut block = vec![0; (end - begin) as usize];
        file.read_exact_at(&mut block, begin)?;
        let mut lines = block.split_inclusive(|byte| *byte == b'\n');
        // It may be the rest of a row whose value looks like an event.
        lines.next();
        for line in lines.rev() {
            if let Some(token) =
                str::from_utf8(line).ok().filter(|it| it.ends_with('\n')).and_then(resume_of)
            {
                return Ok((Some(token.to_owned()), end));
            }
            end -= line.len() as u64;
        }
        if begin == 0 {
            return Ok((None, 0));
        }
        end = begin + OVERLAP;
    }
}
