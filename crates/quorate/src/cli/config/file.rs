//! `quorate config check`, `wait` and `reapply`: the commands for a cluster that follows a file.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use quorate_api::documents::{Applied, Reapply, Unapplied};
use quorate_core::finding::Finding;
use quorate_core::visible;
use quorate_server::{document_check, text_file};
use serde_json::json;

use crate::cli::Global;
use crate::cli::api_client::{self, Failure};
use crate::cli::operate::print_result;
use crate::cli::waiting::{Wait, Waiting};

/// Pause between two questions of `wait`.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The findings that no wait ends.
const FINAL: [&str; 1] = ["document-file-invalid"];

/// What only a cluster can check.
const UNCHECKED: &str = "Only a cluster can check the names and values in [postgresql], the archive, \
                         the nodes' names and the password files: `quorate config apply --dry-run \
                         FILE` checks the first three";

pub(super) fn check(global: &Global, file: &Path) -> Result<()> {
    let text = text_file::read(file)?;
    let refused = |why: String| Failure::Refused(format!("{} is invalid:\n{why}", file.display()));
    if text.trim().is_empty() {
        return Err(refused("it is empty: a comment is enough for the defaults".to_owned()).into());
    }
    document_check::check(&text).map_err(|error| refused(format!("{error:#}")))?;
    let result = format!("{} is a valid cluster document. {UNCHECKED}", file.display());
    print_result(global, &visible::line(&result), json!({ "notes": [UNCHECKED] }));
    Ok(())
}

pub(super) async fn wait(global: &Global, timeout: u64) -> Result<()> {
    let mut waiting = Waiting::new(Wait::InAll(timeout));
    loop {
        // The node may be starting, or the cluster electing.
        let reasons = match api_client::call::<Applied>(global, ()).await {
            Ok(answer) if answer.findings.iter().all(|it| FINAL.contains(&it.id.as_str())) => {
                return conclude(global, &answer);
            }
            Ok(answer) => answer.findings.iter().map(Finding::text).collect(),
            Err(error) => vec![format!("{error:#}")],
        };
        if waiting.expired().is_some() {
            bail!("not applied after {timeout} s:\n{}", reasons.join("\n"));
        }
        waiting.observe(reasons);
        tokio::time::sleep(ASK_EVERY).await;
    }
}

pub(super) async fn reapply(global: &Global) -> Result<()> {
    conclude(global, &api_client::call::<Reapply>(global, ()).await?)
}

fn conclude(global: &Global, answer: &Unapplied) -> Result<()> {
    if !answer.findings.is_empty() {
        let reasons: Vec<String> = answer.findings.iter().map(Finding::text).collect();
        return Err(Failure::Refused(reasons.join("\n")).into());
    }
    print_result(global, "the cluster is as it is declared", json!(answer));
    Ok(())
}
