//! An operator's wish to keep a backup for longer than others.

use quorate_core::backup::{BackupId, Kept, Object};

use super::{Archive, Backups, writable};
use crate::shared::limits::ARCHIVE_FLUSH_WAIT;

/// Keeps a backup for longer than others, or no longer, in each archive that has it.
///
/// # Errors
/// One sentence about the failure.
pub async fn keep(backups: &Backups, id: BackupId, kept: Option<Kept>) -> Result<(), String> {
    backups.archives[0].place()?;
    let kept = kept.map(|kept| serde_json::to_vec_pretty(&kept)).transpose();
    let kept = kept.map_err(|e| e.to_string())?;
    let (mut is_there, mut failure) = (false, None);
    for archive in backups.existing() {
        match keep_in(archive, id, kept.clone()).await {
            Ok(has_it) => is_there |= has_it,
            Err(why) => failure = Some(archive.id.label(why)),
        }
    }
    match (failure, is_there) {
        (Some(why), true) => Err(format!("the change has reached only one archive: {why}")),
        (Some(why), false) => Err(why),
        (None, true) => Ok(()),
        (None, false) => Err(format!("the archive has no backup {id}: see `quorate backup list`")),
    }
}

/// Returns whether the archive has the backup's record.
async fn keep_in(archive: &Archive, id: BackupId, kept: Option<Vec<u8>>) -> Result<bool, String> {
    let place = writable(archive, ARCHIVE_FLUSH_WAIT).await?;
    let change = move || {
        let store = place.open()?;
        // These names do not depend on the size of a segment.
        let [record, name] = [Object::Record(id), Object::Kept(id)].map(|it| it.name(1 << 20));
        let there = store.list(&format!("backup/{id}"))?.iter().any(|found| found.name == record);
        match kept.filter(|_| there) {
            Some(kept) => store.replace(&name, &kept)?,
            None => store.remove(&name)?,
        }
        Ok(there)
    };
    archive.asked(change).await
}
