//! Compresses and stores the files of a backup.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_core::backup::{BackupId, Object};
use quorate_wire::backend::COPY_DATA;
use tokio::sync::{mpsc, oneshot};

use super::{Part, unexpected};
use crate::contents::MANIFEST;
use crate::frames::FramePacker;
use crate::large_files::{LargeFile, TarPacker};
use crate::limits::{MESSAGES_QUEUED, NICE};
use crate::listing::plain_name;
use crate::{Error, Store};

/// The objects of a backup, by their names.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// The bytes that each takes.
    pub(super) files: BTreeMap<String, u64>,
    pub(super) large: BTreeMap<String, Vec<LargeFile>>,
}

/// The thread that compresses and stores. It ends, and leaves no unfinished file, when this is dropped.
pub(super) struct Files {
    pub(super) parts: mpsc::Sender<Part>,
    result: oneshot::Receiver<Result<Stored, Error>>,
}

impl Files {
    pub(super) fn begin(
        store: Arc<dyn Store>,
        id: BackupId,
        sizes: BTreeMap<String, u64>,
        threads: usize,
    ) -> Result<Self, Error> {
        let (parts, received) = mpsc::channel(MESSAGES_QUEUED);
        let (done, result) = oneshot::channel();
        let run = move || {
            let own = rustix::thread::gettid();
            // The server has priority. The backup also works if this call fails.
            let _ = rustix::process::setpriority_process(Some(own), NICE);
            let _ = done.send(store_files(&*store, id, &sizes, threads, received));
        };
        let thread = std::thread::Builder::new().name("quorate-backup".to_owned()).spawn(run);
        thread.map_err(Error::io("start a thread for", Path::new("the backup")))?;
        Ok(Self { parts, result })
    }

    /// Waits until the thread has ended. If all parts were sent, returns what it has stored.
    pub(super) async fn end(self, is_whole: bool) -> Result<Stored, Error> {
        if is_whole {
            let _ = self.parts.send(Part::End).await;
        }
        drop(self.parts);
        self.result.await.map_err(|_| ended())?
    }
}

fn ended() -> Error {
    let why = std::io::Error::other("the thread ended");
    Error::io("store", Path::new("the backup"))(why)
}

fn store_files(
    store: &dyn Store,
    id: BackupId,
    sizes: &BTreeMap<String, u64>,
    threads: usize,
    mut parts: mpsc::Receiver<Part>,
) -> Result<Stored, Error> {
    let mut stored = Stored::default();
    let mut open: Option<(String, TarPacker)> = None;
    loop {
        // Without an end the copy was given up.
        let part = parts.blocking_recv().ok_or_else(ended)?;
        match (part, &mut open) {
            (Part::Data(data), Some((_, packer))) => packer.write(&data)?,
            (Part::Data(_), None) => return Err(unexpected(COPY_DATA)),
            (Part::Progress, _) => {}
            (part @ (Part::Begin(_) | Part::End), _) => {
                if let Some((file, packer)) = open.take() {
                    let (bytes, large) = packer.finish()?;
                    stored.files.insert(file.clone(), bytes);
                    stored.large.insert(file, large);
                }
                let Part::Begin(file) = part else { return Ok(stored) };
                let name = plain_name(&Object::Part { backup: id, file: file.clone() });
                let packer = FramePacker::new(
                    store,
                    &name,
                    sizes.get(&file).copied().unwrap_or(0),
                    threads,
                )?;
                let packer = TarPacker::new(packer, file != MANIFEST);
                open = Some((file, packer));
            }
        }
    }
}
