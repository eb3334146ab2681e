//! Checks the document's settings about logins, and reports this node's problems with them.

use std::fmt;
use std::sync::{Arc, OnceLock};

use futures_util::future::{BoxFuture, join_all};
use quorate_agent::Node;
use quorate_api::status::ClusterStatus;
use quorate_core::document::Document;
use quorate_core::finding::Finding;
use quorate_core::gateway::Gateway;
use tokio::sync::watch;

use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::Out;
use crate::ldap::{self, Directories};
use crate::tls::ClientTrust;
use crate::web::problem::{Problem, refused};

pub(crate) struct Logins {
    node: Arc<Node>,
    sources: OnceLock<(watch::Receiver<Vec<Finding>>, Arc<Directories>)>,
}

impl Logins {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::clone(node), sources: OnceLock::new() }
    }

    /// Begins to report the problems of TLS and of the directories.
    pub(crate) fn watch(&self, tls: watch::Receiver<Vec<Finding>>, directories: Arc<Directories>) {
        let _ = self.sources.set((tls, directories));
    }
}

impl Subsystem for Logins {
    fn start(self: Arc<Self>) {}

    fn routes() -> Routes {
        Routes::default()
    }

    fn findings(&self) -> Vec<Finding> {
        let Some((tls, directories)) = self.sources.get() else { return Vec::new() };
        let (mut all, state) = (tls.borrow().clone(), self.node.parts.consensus.state());
        if let Some(newest) = state.documents.back() {
            all.extend(directories.findings(self.node.parts.me, &newest.document.gateway.ldap));
        }
        all
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }

    fn check_document<'a>(
        &'a self,
        _: &'a Api,
        before: &'a Document,
        after: &'a Document,
    ) -> BoxFuture<'a, Result<Vec<String>, Problem>> {
        let (before, after) = (&before.gateway, &after.gateway);
        Box::pin(async move {
            ClientTrust::of_document(after).map_err(|error| refused(format!("{error:#}")))?;
            let mut notes = check_directories(before, after).await?;
            if before.access != after.access {
                notes.extend(words_of_pg_hba(after));
            }
            Ok(notes)
        })
    }
}

/// A server that does not answer is only a note, because it may return.
async fn check_directories(before: &Gateway, after: &Gateway) -> Result<Vec<String>, Problem> {
    let changed = after.ldap.iter().filter(|(name, it)| before.ldap.get(*name) != Some(it));
    let (mut notes, mut checks) = (Vec::new(), Vec::new());
    for (name, directory) in changed {
        let path = format!("gateway.ldap.{name}");
        ldap::check_settings(directory).map_err(|error| refused(format!("{path}: {error:#}")))?;
        if before.ldap.get(name).is_some_and(|it| it.bind_password != directory.bind_password) {
            notes.push(format!("{path}.bind_password changes"));
        }
        if !directory.start_tls && directory.servers.iter().any(|it| it.starts_with("ldap:")) {
            notes.push(format!("{path} gets passwords in clear: use ldaps:// or start_tls = true"));
        }
        checks.push(async move {
            let failures = ldap::Client::new(directory).check().await.into_iter();
            failures.map(|why| format!("{path}: this node cannot use {why}")).collect::<Vec<_>>()
        });
    }
    notes.extend(join_all(checks).await.concat());
    Ok(notes)
}

/// Notes about names that mean more in `pg_hba.conf`. Here, a rule with one would match nobody.
fn words_of_pg_hba(gateway: &Gateway) -> Vec<String> {
    let instead = |list: &str, name: &str| match (list, name) {
        (_, "all") => Some("\"*\"".to_owned()),
        ("database", "sameuser" | "samerole") => Some("database_is".to_owned()),
        ("role", _) if name.starts_with('+') => Some("member_of".to_owned()),
        _ => name.starts_with('/').then(|| format!("{list}_regex")),
    };
    let mut notes = Vec::new();
    for (at, rule) in gateway.access.iter().enumerate() {
        for (list, names) in [("database", &rule.database), ("role", &rule.role)] {
            notes.extend(names.iter().filter_map(|name| {
                let other = instead(list, name)?;
                Some(format!(
                    "gateway.access[{at}]: {name:?} matches only a {list} of that very name. For \
                     the meaning that it has in pg_hba.conf, use {other}"
                ))
            }));
        }
    }
    notes
}
