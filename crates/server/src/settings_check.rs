//! Checks the PostgreSQL settings of a new cluster document before it is proposed. PostgreSQL's own
//! program checks them even while no server runs, so that a wrong setting is rejected, and an
//! earlier mistake can be corrected. A running server also reports which settings need a restart.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_agent::database::{Database, Part};
use quorate_core::because::list;
use quorate_core::document::Document;
use quorate_core::human_readable::bytes;
use quorate_core::sizing::{Host, buffer_bytes};
use quorate_core::state::{DocumentVersion, NodeKind, State};
use quorate_core::upgrade::Upgrade;
use quorate_postgres::{
    Error, SHARED_PRELOAD, Setting, Settings, Status, Trial, host, preloaded_libraries,
};
use quorate_upgrade::check::settings_of_spare;

use crate::context::Api;
use crate::web::problem::{Problem, refused, unavailable};

/// Checks the changed PostgreSQL settings of a document. Returns notes for the user.
///
/// # Errors
/// The reason why PostgreSQL rejects a setting.
pub(crate) async fn check(
    api: &Api,
    now: &Document,
    new: &Document,
) -> Result<Vec<String>, Problem> {
    let known = &now.postgresql;
    let changed: BTreeMap<&String, &String> =
        new.postgresql.iter().filter(|(name, value)| known.get(*name) != Some(value)).collect();
    let of_server = |it: &Document| (it.defaults.sized, Vec::from_iter(it.defaults.shared()));
    let is_resized = of_server(now) != of_server(new);
    if changed.is_empty() && !is_resized {
        return Ok(Vec::new());
    }
    let Some(database) = &api.node.parts.database else {
        return Err(refused(
            "a witness cannot check PostgreSQL settings: run the command on a data node",
        ));
    };
    let me = api.node.parts.me;
    let runs = matches!(*database.server.status().borrow(), Status::Running { .. });
    let trial = match Trial::prepare(&database.options).await {
        Ok(trial) => Some(trial),
        // For example on a full disk. Each setting can still be checked alone.
        Err(e) if runs => {
            tracing::debug!(error = %message(&e), "cannot test all settings together");
            None
        }
        Err(e) => {
            let text =
                format!("{me} cannot check the settings ({}): try on another node", message(&e));
            return Err(unavailable(text));
        }
    };
    let catalog = if runs { database.admin.settings_catalog().await.ok() } else { None };
    let mut notes = Vec::new();
    if is_resized {
        notes.push("[defaults] takes effect at a restart: run `quorate restart --rolling`".into());
    }
    for (name, value) in &changed {
        let refuse = |e: Error| refused(format!("in [postgresql]: {}", message(&e)));
        quorate_postgres::check_setting(&database.options, name, value).map_err(refuse)?;
        // A name with a dot belongs to an extension, which checks the value only when it is loaded.
        if !name.contains('.') {
            let judged = match &trial {
                Some(trial) => trial.judge(name, value).await,
                None => quorate_postgres::judge_setting(&database.options, name, value).await,
            };
            judged.map_err(refuse)?;
        }
        if catalog.as_deref().is_some_and(|catalog| needs_restart(catalog, name)) {
            notes
                .push(format!("{name} takes effect at a restart: run `quorate restart --rolling`"));
        }
    }
    check_libraries(api, database, [now, new]).await?;
    if catalog.is_none() {
        notes.push(format!(
            "PostgreSQL does not answer on {me}: run `quorate status` later to see which settings \
             need a restart"
        ));
    }
    let settings = |document: &Document| {
        let version = DocumentVersion { version: 0, at: 0, document: document.clone().into() };
        let state = State { documents: VecDeque::from([version]), ..State::default() };
        database.config.settings(&state, me, Part::Writer)
    };
    // Only one trial can exist at a time, so this one ends here.
    if let Some(trial) = trial {
        notes.extend(
            check_together(api, &trial, runs, new, [&settings(now), &settings(new)]).await?,
        );
    }
    check_with_spare(api, database, &changed, new).await?;
    Ok(notes)
}

/// While an upgrade can still switch, its other version must accept the settings too.
async fn check_with_spare(
    api: &Api,
    database: &Database,
    changed: &BTreeMap<&String, &String>,
    new: &Document,
) -> Result<(), Problem> {
    let state = api.node.parts.consensus.state();
    let can_switch = |it: &&Upgrade| !it.is_ending && it.lost(&state.authority).is_none();
    let Some(upgrade) = state.upgrade.as_ref().filter(can_switch) else { return Ok(()) };
    let changed = changed.iter().map(|(name, value)| ((*name).clone(), (*value).clone())).collect();
    let checked = settings_of_spare(database, upgrade, &changed, &new.postgresql).await;
    checked.map_err(|error| refused(format!("in [postgresql]: {error}")))
}

/// Fails if no server would start with all settings of the new document, unless none starts with
/// the current settings either. Returns notes for the user.
async fn check_together(
    api: &Api,
    trial: &Trial,
    runs: bool,
    document: &Document,
    [now, new]: [&Settings; 2],
) -> Result<Vec<String>, Problem> {
    let me = api.node.parts.me;
    let memory = match check_start(trial, new).await {
        Ok(memory) => memory,
        Err(why) => match check_start(trial, now).await {
            Ok(_) => {
                return Err(refused(format!("in [postgresql]: PostgreSQL would not start: {why}")));
            }
            // The current settings are wrong too: allow the user to correct one mistake after
            // another.
            Err(_) if !runs => {
                return Ok(vec![format!("PostgreSQL would still fail to start on {me}: {why}")]);
            }
            // A server runs with the current settings, so the trial itself is unreliable here.
            Err(_) => {
                tracing::debug!(why, "cannot test all settings together");
                return Ok(Vec::new());
            }
        },
    };
    let peers = api.node.parts.health.peers().into_iter().filter(|(node, _)| *node != me);
    // Each node sizes its own buffers, unless the document sets them.
    let buffers = |host: Option<Host>| {
        let sized = document.sized_for(&host?).into_iter().find(|it| it.name == "shared_buffers");
        buffer_bytes(&sized?.value)
    };
    let own = buffers(api.node.parts.database.as_ref().and_then(|database| database.host));
    let hosts = peers.filter_map(|(node, peer)| {
        let vitals = peer.status.filter(|status| status.kind == NodeKind::Data)?.vitals;
        Some((node, memory_elsewhere(memory, own.zip(buffers(vitals.size()))), vitals.memory?))
    });
    let note = |(node, memory, there)| {
        let (memory, there) = (bytes(memory), bytes(there));
        format!(
            "PostgreSQL would not start on {node}: it would need {memory} of shared memory, \
             but the host of {node} has {there} of memory"
        )
    };
    Ok(hosts.filter(|(_, memory, there)| there < memory).map(note).collect())
}

/// The shared memory of another node, from this one's and the buffers of both.
fn memory_elsewhere(here: u64, buffers: Option<(u64, u64)>) -> u64 {
    // Descriptors, hash tables and queues add about 2 % to the buffers.
    let whole = |buffers: u64| buffers + buffers / 50;
    buffers.map_or(here, |(own, other)| here.saturating_sub(whole(own)) + whole(other))
}

/// Refuses new libraries for sessions that this host lacks. The server would start, and then fail
/// every login.
async fn check_libraries(
    api: &Api,
    database: &Database,
    documents: [&Document; 2],
) -> Result<(), Problem> {
    let [now, new] = documents.map(|document| {
        let mut settings = document.postgresql.clone();
        settings.retain(|name, _| !name.eq_ignore_ascii_case(SHARED_PRELOAD));
        BTreeSet::from_iter(preloaded_libraries(&settings))
    });
    let (added, me) = (&new - &now, api.node.parts.me);
    if added.is_empty() {
        return Ok(());
    }
    let path = documents[1].postgresql.get("dynamic_library_path").map(String::as_str);
    match database.admin.missing_libraries(&added, path).await {
        Ok(missing) if missing.is_empty() => Ok(()),
        Ok(missing) => Err(refused(format!(
            "in [postgresql]: every login would fail, because {me} has no library {}. Correct the \
             name, or install the library on all hosts first",
            list(missing)
        ))),
        Err(error) => Err(unavailable(format!(
            "{me} cannot look for the libraries ({error}): try on another node. If a wrong \
             library stops all logins, run `quorate config unset` first"
        ))),
    }
}

/// Refuses to stop a running server that would lack a preloaded library at its next start.
pub(crate) async fn check_restart(api: &Api) -> Result<(), Problem> {
    let settings = api.node.parts.consensus.state().document().postgresql.clone();
    let needed = BTreeSet::from_iter(preloaded_libraries(&settings));
    let database = api.node.parts.database.as_ref().filter(|_| !needed.is_empty());
    let Some(database) = database else { return Ok(()) };
    let path = settings.get("dynamic_library_path").map(String::as_str);
    match database.admin.missing_libraries(&needed, path).await {
        Ok(missing) if !missing.is_empty() => Err(refused(format!(
            "PostgreSQL would not come back on {}, which lacks the preloaded library {}. Install it \
             there, then try again",
            api.node.parts.me,
            list(missing)
        ))),
        // A server that does not answer has nothing to lose.
        Ok(_) | Err(_) => Ok(()),
    }
}

fn needs_restart(catalog: &[Setting], name: &str) -> bool {
    catalog.iter().any(|s| s.name.eq_ignore_ascii_case(name) && s.context == "postmaster")
}

/// The shared memory that a server with these settings needs, or the reason why no server starts.
async fn check_start(trial: &Trial, settings: &Settings) -> Result<u64, String> {
    let memory = trial.start(settings).await.map_err(|e| message(&e))?;
    if let Some(huge) =
        host::huge_pages().filter(|huge| *huge < memory && needs_huge_pages(settings))
    {
        return Err(format!(
            "PostgreSQL would need {} in huge pages, and this host has {}: raise vm.nr_hugepages on \
             each host, or set huge_pages to try",
            bytes(memory),
            bytes(huge)
        ));
    }
    match host_memory() {
        Some(host) if host < memory => Err(format!(
            "PostgreSQL would need {} of shared memory, and this host has {}, swap included",
            bytes(memory),
            bytes(host)
        )),
        Some(_) | None => Ok(memory),
    }
}

/// Whether the server starts only with huge pages of the kernel's default size.
fn needs_huge_pages(settings: &Settings) -> bool {
    let value = |name| {
        let found = settings.parameters.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.to_ascii_lowercase())
    };
    matches!(value("huge_pages").as_deref(), Some("on" | "true" | "yes" | "1"))
        && value("huge_page_size").is_none_or(|size| size == "0")
}

/// PostgreSQL's message, without the name of its program.
fn message(error: &Error) -> String {
    match error {
        Error::Tool { output, .. } => output.clone(),
        Error::Io { source, .. } => format!("{error}: {source}"),
        other => other.to_string(),
    }
}

/// Memory and swap of this host, in bytes: the most that PostgreSQL can use.
fn host_memory() -> Option<u64> {
    Some(host::memory()? + host::swap())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_smaller_host_needs_less_memory_only_if_it_sizes_its_buffers() {
        assert_eq!(memory_elsewhere(2100, Some((2000, 250))), 315);
        assert_eq!(memory_elsewhere(2100, None), 2100);
    }
}
