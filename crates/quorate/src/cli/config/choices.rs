//! Records that `config set` has named a value which the document already has, perhaps as a default.

use anyhow::Result;
use quorate_api::cluster::Status;
use quorate_core::compatibility::CHOICES_FORMAT;
use quorate_core::document::Document;
use quorate_core::gateway::Choice;

use super::to_toml;
use crate::cli::{Global, api_client};

/// The choice for a key, unless a node runs a release that would reject its record.
pub(super) async fn of_key(global: &Global, key: &str) -> Result<Option<Choice>> {
    let Some(choice) = Choice::of_key(key) else { return Ok(None) };
    let members = api_client::call::<Status>(global, ()).await?.nodes;
    let mut formats = members.values().map(|it| it.status.as_ref().map(|status| status.format));
    Ok(formats.all(|format| format >= Some(CHOICES_FORMAT)).then_some(choice))
}

/// Adds the choice to the text of the next document, if that keeps the value. The node itself records
/// a value that changes.
pub(super) fn confirm(now: &Document, choice: Option<Choice>, text: String) -> Result<String> {
    let Some(choice) = choice.filter(|choice| now.gateway.is_unchosen(*choice)) else {
        return Ok(text);
    };
    if !choice.is_in(&toml::from_str::<Document>(&text)?.gateway) {
        return Ok(text);
    }
    let mut next = now.clone();
    next.gateway.chosen.insert(choice);
    to_toml(&next)
}
