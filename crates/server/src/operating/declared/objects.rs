//! Creates and alters the declared roles and databases on the writer.
//!
//! The table `quorate.declared` has each object's declaration as it was last applied. It is in
//! PostgreSQL and not in the cluster's state, so that it returns to the past together with the objects.
//! An object whose declaration has changed is altered. Any other difference comes from SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use quorate_api::documents::HashedFiles;
use quorate_core::because::list;
use quorate_core::declared::{DatabaseSpec, RoleSpec};
use quorate_core::finding::{Finding, Severity};
use quorate_core::state::State;
use quorate_core::{NodeId, Secret};
use quorate_sql::{Error, Server, Session};
use serde::Deserialize;
use serde_json::json;

use super::differences::{self, Difference, Role};
use super::{AREA, hashes};
use crate::context::Api;

/// Longest comparison with its changes. `CREATE DATABASE` copies a template.
const APPLY_WAIT: Duration = Duration::from_secs(600);

/// Keeps verifiers out of PostgreSQL's log and statistics, and users' locks from stopping the work.
const SETTINGS: &str = "
    SET log_statement = none; SET log_min_error_statement = panic; SET log_min_duration_statement = -1;
    SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0; SET track_activities = off;
    SET debug_print_parse = off; SET debug_print_rewritten = off; SET debug_print_plan = off;
    SET pg_stat_statements.track = none; SET pgaudit.log = none; SET lock_timeout = '5s'";

/// Whether the table belongs to a superuser. `NULL`: there is none.
const IS_OURS: &str = "
    SELECT rolsuper FROM pg_class c JOIN pg_roles r ON r.oid = relowner WHERE c.oid = to_regclass('quorate.declared')";

const CREATE: &str = "
    CREATE SCHEMA IF NOT EXISTS quorate AUTHORIZATION quorate;
    CREATE TABLE quorate.declared (object text PRIMARY KEY, declaration text NOT NULL)";

/// Which objects are altered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Those whose declarations have changed.
    Changed,
    /// Also those that SQL has changed.
    All,
}

/// The result of `catalogs.sql`.
#[derive(Deserialize)]
struct Catalogs {
    roles: BTreeMap<String, Role>,
    owners: BTreeMap<String, String>,
    applied: BTreeMap<String, String>,
}

/// Whether the document declares objects, or did just before, so that their records must go.
pub(super) fn are_declared(state: &State) -> bool {
    let mut latest = state.documents.iter().rev().take(2);
    latest.any(|it| !it.document.roles.is_empty() || !it.document.databases.is_empty())
}

/// Returns a finding for each object that is not as declared afterwards.
pub(super) async fn apply(api: &Api, mode: Mode) -> Vec<Finding> {
    let state = api.node.parts.consensus.state();
    let Some(database) = api.node.parts.database.as_ref().filter(|_| are_declared(&state)) else {
        return Vec::new();
    };
    let server = Server::local("the writer", database.admin.superuser_login("postgres"));
    let applied = async {
        let db = server.open().await?;
        let catalogs = prepare(&db, &state).await?;
        Box::pin(Pass { db, state: &state, catalogs, mode }.run(api)).await
    };
    let late = || Error::Refused(format!("it took more than {} s", APPLY_WAIT.as_secs()));
    let applied = tokio::time::timeout(APPLY_WAIT, applied).await.unwrap_or_else(|_| Err(late()));
    applied.unwrap_or_else(|error| vec![failed("the roles and databases", &error)])
}

async fn prepare(db: &Session, state: &State) -> Result<Catalogs, Error> {
    db.batch(SETTINGS).await?;
    match db.value(IS_OURS, &[]).await? {
        Some(true) => {}
        // Its triggers would run with a superuser's rights.
        Some(false) => {
            let why = "an ordinary role owns the table quorate.declared: drop that table";
            return Err(Error::Refused(why.to_owned()));
        }
        None => db.batch(CREATE).await?,
    }
    let names = json!(Vec::from_iter(state.document().roles.keys())).to_string();
    db.value(include_str!("catalogs.sql"), &[&names]).await
}

struct Pass<'a> {
    db: Session,
    state: &'a State,
    catalogs: Catalogs,
    mode: Mode,
}

type Outcome = Result<Option<Finding>, Error>;

impl Pass<'_> {
    async fn run(mut self, api: &Api) -> Result<Vec<Finding>, Error> {
        let document = self.state.document();
        let mut outcomes: BTreeMap<String, Outcome> = BTreeMap::new();
        // All roles exist before the first one becomes a member of another.
        for (name, spec) in &document.roles {
            let outcome = self.create_role(name, spec).await;
            outcomes.insert(format!("role {name}"), outcome.map(|()| None));
        }
        for (name, spec) in &document.roles {
            if let Some(outcome @ Ok(_)) = outcomes.get_mut(&format!("role {name}")) {
                *outcome = self.role(name, spec).await;
            }
        }
        let passwords = hashes::passwords(self.state).await;
        let mut others = BTreeMap::new();
        if !passwords.is_empty() {
            others = hashes::of_other_nodes(api).await;
            others.retain(|node, _| self.state.data_nodes().any(|other| other == *node));
        }
        for (name, password) in passwords {
            let outcome = match password {
                Ok(password) => self.password(&name, &password, &others).await,
                Err(error) => Err(Error::Refused(format!("{} {error:#}", api.node.parts.me))),
            };
            outcomes.insert(password_of(&name), outcome);
        }
        for (name, spec) in &document.databases {
            outcomes.insert(format!("database {name}"), Box::pin(self.database(name, spec)).await);
        }
        if self.catalogs.applied.keys().any(|object| !outcomes.contains_key(object)) {
            let declared = json!(Vec::from_iter(outcomes.keys())).to_string();
            let forget = "DELETE FROM quorate.declared WHERE NOT $1::jsonb ? object";
            self.db.run(forget, &[&declared]).await?;
        }
        let finding = |(object, outcome): (String, Outcome)| {
            outcome.unwrap_or_else(|error| Some(failed(&object, &error)))
        };
        Ok(outcomes.into_iter().filter_map(finding).collect())
    }

    /// Whether an object is to be altered now.
    fn is_due(&self, object: &str, declaration: &str) -> Result<bool, Error> {
        let is_applied = self.catalogs.applied.get(object).is_some_and(|it| it == declaration);
        let is_due = !is_applied || self.mode == Mode::All;
        // The other version would lack the change, and the upgrade could no longer switch.
        if is_due && self.state.upgrade.is_some() {
            return Err(Error::Refused("a major upgrade is under way: finish it".to_owned()));
        }
        Ok(is_due)
    }

    async fn create_role(&mut self, name: &str, spec: &RoleSpec) -> Result<(), Error> {
        let is_missing = !self.catalogs.roles.contains_key(name);
        if is_missing && self.is_due(&format!("role {name}"), &declaration(spec))? {
            self.db.batch(&format!("CREATE ROLE {}", escape_identifier(name))).await?;
            self.catalogs.roles.insert(name.to_owned(), Role::default());
        }
        Ok(())
    }

    async fn role(&self, name: &str, spec: &RoleSpec) -> Outcome {
        let object = format!("role {name}");
        let Some(role) = self.catalogs.roles.get(name) else { return Ok(Some(dropped(&object))) };
        let differences = |is_revoked: &dyn Fn(&str) -> bool| {
            differences::of_role((name, spec), role, self.db.major, is_revoked)
        };
        if !self.is_due(&object, &declaration(spec))? {
            return Ok(changed(&object, &differences(&|_| true)));
        }
        // A membership that no declaration has given may be one that an application needs.
        let former = self.catalogs.applied.get(&object);
        let former: RoleSpec =
            former.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
        let removed =
            differences(&|group| self.mode == Mode::All || former.member_of.contains(group));
        let mut remaining = differences(&|_| true);
        remaining.retain(|difference| !removed.contains(difference));
        self.record(&object, &declaration(spec), &statements(&removed)).await?;
        Ok(changed(&object, &remaining))
    }

    /// The record has keyed hashes of the file's password, and of the verifier that Quorate has set.
    async fn password(
        &self,
        name: &str,
        password: &Secret,
        others: &BTreeMap<NodeId, HashedFiles>,
    ) -> Outcome {
        let object = password_of(name);
        let Some(role) = self.catalogs.roles.get(name) else { return Ok(None) };
        let hash = hashes::of_password(self.state, name, password);
        // The next writer would set its own.
        let differing = others.iter().filter(|(_, it)| it.passwords.get(name) != Some(&hash));
        let differing: Vec<NodeId> = differing.map(|(node, _)| *node).collect();
        if !differing.is_empty() {
            return Ok(Some(differs(&object, &differing)));
        }
        let record = |verifier: &str| format!("{hash} {}", hashes::keyed(self.state, verifier));
        let applied = self.catalogs.applied.get(&object).map_or("", String::as_str);
        if applied == record(role.verifier.as_deref().unwrap_or_default()) {
            return Ok(None);
        }
        if applied.starts_with(&hash) && self.mode == Mode::Changed {
            return Ok(Some(changed_by_sql(&object, "is not that of its file")));
        }
        let verifier = postgres_protocol::password::scram_sha_256(password.0.as_bytes());
        let role = escape_identifier(name);
        let statement = format!("ALTER ROLE {role} PASSWORD {};", escape_literal(&verifier));
        self.record(&object, &record(&verifier), &statement).await.map(|()| None)
    }

    async fn database(&self, name: &str, spec: &DatabaseSpec) -> Outcome {
        let (object, declaration) = (format!("database {name}"), json!(spec).to_string());
        let is_due = self.is_due(&object, &declaration)?;
        let mut of_owner = Vec::new();
        match self.catalogs.owners.get(name) {
            Some(owner) => of_owner.extend(differences::of_owner((name, spec), owner)),
            None if is_due => {
                let owner = spec.owner.as_deref().map_or("DEFAULT".to_owned(), escape_identifier);
                let name = escape_identifier(name);
                self.db.batch(&format!("CREATE DATABASE {name} OWNER {owner}")).await?;
            }
            None => return Ok(Some(dropped(&object))),
        }
        let mut of_extensions = Vec::new();
        if !spec.extensions.is_empty() {
            let db = self.db.server.database(name).open().await?;
            let present = db.list("SELECT extname FROM pg_extension", &[]).await?;
            of_extensions = differences::of_extensions(spec, &BTreeSet::from_iter(present));
            if is_due && !of_extensions.is_empty() {
                db.batch(&format!("BEGIN; {} COMMIT", statements(&of_extensions))).await?;
            }
        }
        if is_due {
            return self.record(&object, &declaration, &statements(&of_owner)).await.map(|()| None);
        }
        of_owner.extend(of_extensions);
        Ok(changed(&object, &of_owner))
    }

    /// Runs the statements and records the declaration, in one transaction.
    async fn record(&self, object: &str, declaration: &str, statements: &str) -> Result<(), Error> {
        let values = [object, declaration].map(escape_literal).join(", ");
        let sql = format!(
            "{statements} INSERT INTO quorate.declared VALUES ({values})
             ON CONFLICT (object) DO UPDATE SET declaration = excluded.declaration"
        );
        self.db.batch(&sql).await?;
        tracing::info!("{object} is as the cluster document declares it");
        Ok(())
    }
}

/// The password has a record of its own.
fn declaration(spec: &RoleSpec) -> String {
    json!(RoleSpec { password_file: None, ..spec.clone() }).to_string()
}

fn password_of(role: &str) -> String {
    format!("the password of role {role}")
}

fn statements(differences: &[Difference]) -> String {
    differences.iter().map(|difference| format!("{};", difference.statement)).collect()
}

fn changed(object: &str, differences: &[Difference]) -> Option<Finding> {
    let clauses = list(differences.iter().map(|difference| &difference.what));
    (!differences.is_empty()).then(|| changed_by_sql(object, &clauses))
}

fn dropped(object: &str) -> Finding {
    changed_by_sql(object, "no longer exists")
}

fn changed_by_sql(object: &str, what: &str) -> Finding {
    let sentence = format!("{object} {what}, unlike its declaration in the cluster document");
    let remedy = "Change the declaration, or apply it again with `quorate config reapply`";
    Finding::new(AREA, "declared-object-changed", sentence).about(object).remedy(remedy)
}

fn differs(object: &str, nodes: &[NodeId]) -> Finding {
    let sentence = format!(
        "Quorate does not set {object}, because its file is missing or another on {}",
        list(nodes)
    );
    let finding = Finding::new(AREA, hashes::DIFFER, sentence).about(object);
    finding.remedy("Give every data node the same file").severity(Severity::Info)
}

fn failed(object: &str, error: &Error) -> Finding {
    let sentence = format!("Quorate cannot apply the declaration of {object}: {error}");
    let remedy = "Remove the cause, or change the declaration. Quorate tries again";
    Finding::new(AREA, "declared-object-failed", sentence).about(object).remedy(remedy)
}
