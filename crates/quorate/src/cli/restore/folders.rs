//! Plans a restore in the folder that has its moment, if the database has had several.

use std::path::Path;

use anyhow::{Result, anyhow};
use quorate_backup::Plan;
use quorate_core::TimelineId;
use quorate_wal::Goal;

use super::Recovery;
use super::source::{plan, with_earlier_folders};
use crate::cli::Global;
use crate::cli::api_client::Failure;
use crate::cli::archive::{self, ArchiveArgs, Located, Opened, Superseded};

const INSIST: &str = "To restore that folder without the later commits, add --this-folder";

/// A folder to try.
struct Candidate {
    folder: String,
    /// What the operator should know, if the restore uses this folder.
    note: Option<String>,
}

/// Plans in the first folder that can show the moment. Fails with the obstacle in the first folder.
pub(super) async fn find(
    global: &Global,
    (location, args): (&Path, &ArchiveArgs),
    recovery: &Recovery,
) -> Result<(Opened, Plan)> {
    let access = &args.access(global, args.id());
    let located = archive::locate(location, access).await?;
    let mut failure = None;
    for Candidate { folder, note } in candidates(&located, recovery)? {
        let planned = async {
            let opened = archive::read_quickly(located.to.clone(), &folder, access).await?;
            let opened = match &recovery.fallback_archive {
                Some(other) => {
                    let access = args.access(global, args.id().other());
                    let to = archive::normal(other)?;
                    let to = to.strip_suffix(&format!("/{folder}")).unwrap_or(&to).to_owned();
                    opened.with_fallback(archive::read_quickly(to, &folder, &access).await?).await?
                }
                None => opened.patient(),
            };
            let opened = opened.on_timeline(recovery.timeline.map(TimelineId)).await?;
            anyhow::Ok((plan(global, &opened, recovery.request()).await?, opened))
        };
        let notes = located.notes.iter().cloned().chain(note);
        match planned.await {
            Ok((mut plan, opened)) => {
                plan.notes.splice(..0, notes);
                return Ok((opened, plan));
            }
            Err(error) => {
                let notes: Vec<_> = notes.collect();
                failure.get_or_insert_with(|| match notes.is_empty() {
                    true => with_earlier_folders(error, &located.to, &folder),
                    false => with_notes(&error, &notes),
                });
            }
        }
    }
    Err(failure.unwrap_or_else(|| anyhow!("{} has no archive", located.to)))
}

/// The folders that may have the moment. Only a time means the same in all folders.
fn candidates(located: &Located, recovery: &Recovery) -> Result<Vec<Candidate>, Failure> {
    let Located { to, folder, earlier, .. } = located;
    let is_time = matches!(recovery.to, Some(Goal::Time(_)));
    let Some(Superseded { sentence, newest }) = &located.superseded else {
        let before = earlier.iter().filter(|_| is_time).map(|folder| Candidate {
            folder: folder.clone(),
            note: Some(format!("that moment is in {to}/{folder}")),
        });
        let own = Candidate { folder: folder.clone(), note: None };
        return Ok([own].into_iter().chain(before).collect());
    };
    let own = Candidate { folder: folder.clone(), note: Some(sentence.clone()) };
    let successor = newest.as_ref().map(|newest| Candidate {
        folder: newest.clone(),
        note: Some(format!("{sentence}. Quorate restores from {to}/{newest} instead. {INSIST}")),
    });
    let is_moment = recovery.request().goal != Goal::End || recovery.timeline.is_some();
    match successor {
        Ok(successor) if is_time && !recovery.this_folder => Ok(vec![own, successor]),
        _ if is_moment || recovery.this_folder => Ok(vec![own]),
        Ok(successor) => Ok(vec![successor]),
        Err(why) => Err(Failure::Refused(format!(
            "{sentence}. Quorate cannot follow it within {to}: {why}. Name the archive of the \
             cluster that led last. {INSIST}"
        ))),
    }
}

/// Adds the notes to an error, and keeps its exit code.
fn with_notes(error: &anyhow::Error, notes: &[String]) -> anyhow::Error {
    let text = format!("{error:#}\nnote: {}", notes.join("\nnote: "));
    match error.downcast_ref() {
        Some(Failure::Refused(_)) => Failure::Refused(text).into(),
        _ => anyhow!(text),
    }
}
