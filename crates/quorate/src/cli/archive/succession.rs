//! Chooses among the folders of a place, so that a superseded one never passes for the newest.

use std::path::Path;

use anyhow::{Result, bail};
use quorate_backup::{Access, Error};
use quorate_core::backup::{Outline, newest_of_all};
use quorate_core::human_readable::{clock, table};

use super::{failed, normal, parts, reason};
use crate::cli::api_client::Failure;

/// The folder that a location means.
pub(in crate::cli) struct Located {
    pub(in crate::cli) to: String,
    pub(in crate::cli) folder: String,
    /// The folders that it has superseded, newest first, if the location is the place of them all.
    pub(in crate::cli) earlier: Vec<String>,
    /// Set if the database went on in another folder.
    pub(in crate::cli) superseded: Option<Superseded>,
    /// What the operator should know about the choice.
    pub(in crate::cli) notes: Vec<String>,
}

/// The end of a folder.
pub(in crate::cli) struct Superseded {
    /// That the folder is superseded, and why.
    pub(in crate::cli) sentence: String,
    /// The newest folder in the same place, or why it is not known.
    pub(in crate::cli) newest: Result<String, String>,
}

/// Finds the archive at a location, or the only or newest one below it.
pub(in crate::cli) async fn locate(archive: &Path, access: &Access) -> Result<Located> {
    let (named, access) = (normal(archive)?, access.clone());
    let find = move || {
        let folders = quorate_backup::folders(&named, &access).map_err(|e| failed(e.into()))?;
        match folders.as_deref() {
            None => parts(&named).and_then(|(to, folder)| examine(to, folder, &access)),
            Some([]) => bail!(
                "{named} has no archive: name the value of archive.to, or a cluster's folder there"
            ),
            Some([folder]) => examine(named, folder.clone(), &access),
            Some(folders) => choose(named, folders, &access),
        }
    };
    tokio::task::spawn_blocking(find).await?
}

/// Finds out whether one folder is superseded.
fn examine(to: String, folder: String, access: &Access) -> Result<Located> {
    let (mut notes, earlier) = (Vec::new(), Vec::new());
    let store = quorate_backup::open(&to, &folder, access).map_err(|e| failed(e.into()))?;
    // A note that cannot be read may be that of a new leader.
    if let Err(error @ Error::Damaged { .. }) = quorate_backup::superseded(&*store) {
        let sentence = format!("{to}/{folder} may be superseded");
        let superseded = Some(Superseded { sentence, newest: Err(reason(&error)) });
        return Ok(Located { to, folder, earlier, superseded, notes });
    }
    let own = quorate_backup::outline(&to, &folder, access).map_err(failed)?;
    // The credentials may be good for this folder only.
    let mut all = quorate_backup::related(&to, &own, access).unwrap_or_else(|error| {
        notes.push(format!("Quorate cannot look for newer folders in {to}: {}", reason(&error)));
        Vec::new()
    });
    all.push(own.clone());
    let superseded = own.ending(&all).map(|ending| Superseded {
        sentence: format!("{to}/{folder} is superseded, because {ending}"),
        newest: own.newest(&all).map(|newest| newest.folder.clone()),
    });
    Ok(Located { to, folder, earlier, superseded, notes })
}

/// Chooses the newest of several folders, if all others lead to it.
fn choose(to: String, folders: &[String], access: &Access) -> Result<Located> {
    let read = |folder: &String| quorate_backup::outline(&to, folder, access).ok();
    let mut all: Vec<Outline> = folders.iter().filter_map(read).collect();
    all.sort_by_key(|it| std::cmp::Reverse(it.timeline));
    let Some(newest) = newest_of_all(&all).filter(|_| all.len() == folders.len()) else {
        return Err(Failure::Refused(choices(&to, folders, &all, access)).into());
    };
    let folder = newest.folder.clone();
    let earlier: Vec<_> = all.into_iter().map(|it| it.folder).filter(|it| *it != folder).collect();
    let notes = vec![format!(
        "{to}/{folder} is the newest folder of this database. These are superseded: {}",
        earlier.join(", ")
    )];
    Ok(Located { to, folder, earlier, superseded: None, notes })
}

/// Lists the clusters that archive in one place.
fn choices(to: &str, folders: &[String], all: &[Outline], access: &Access) -> String {
    let row = |folder: &String| {
        let store = quorate_backup::open(to, folder, access).ok();
        let head = store.as_ref().and_then(|store| quorate_backup::head(&**store).ok()?);
        let backups = store.and_then(|store| store.names("backup").ok()).unwrap_or_default();
        let superseded = match all.iter().find(|it| it.folder == *folder).map(|it| it.ending(all)) {
            Some(Some(ending)) => format!("yes: {ending}"),
            Some(None) => "no".to_owned(),
            None => "not known".to_owned(),
        };
        vec![
            format!("{to}/{folder}"),
            head.as_ref().map_or("not known".to_owned(), |head| clock(head.at)),
            head.map_or("not known".to_owned(), |head| head.writer.to_string()),
            backups.last().map_or("none", |id| id.trim_end_matches('/')).to_owned(),
            superseded,
        ]
    };
    let head = ["ARCHIVE", "LAST WRITTEN", "BY", "NEWEST BACKUP", "SUPERSEDED"];
    let head = head.map(str::to_owned).to_vec();
    let rows: Vec<_> = [head].into_iter().chain(folders.iter().map(row)).collect();
    format!("{to} holds several clusters. Name one of these:\n{}", table(&rows).trim_end())
}
