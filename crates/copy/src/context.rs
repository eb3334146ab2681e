//! What the steps of a copy share.

use quorate_agent::database::Database;
use quorate_agent::node::Node;
use quorate_agent::node::records::{Job, Jobs};
use quorate_agent::shared::progress::Progress;
use quorate_api::copies::ComparedTable;
use quorate_core::copies::{ChosenTable, TableCopy};
use quorate_core::limits::COPY_SLOT_BYTES;
use quorate_core::slots::{DropPolicy, SlotSpec};
use quorate_core::state::Change;
use quorate_core::{Because, Moment, Term};
use quorate_sql::{Conninfo, Error, Server, Session};
use quorate_subscription::subscription::Subscription;
use quorate_subscription::{Table, definitions, publication, truncation};
use tokio::time::sleep;

use crate::limits::COPY_LOOK;

/// The first step of each revision.
pub(crate) const CONNECTING: &str = "connecting";

/// Ends the session of a former writer, which may be cut off but still run a step.
const CLAIM: [&str; 2] = [
    "SELECT pg_terminate_backend(pid) FROM pg_locks
     WHERE locktype = 'advisory' AND (classid, objid) = (hashtext('quorate')::oid, hashtext($1)::oid)",
    "SELECT FROM pg_advisory_lock(hashtext('quorate'), hashtext($1))",
];

/// This node's work for all copies, by their names.
pub type CopyJobs = Jobs<String, Memory>;

/// What outlives the revisions of a copy's record on this node.
#[derive(Debug, Default)]
pub struct Memory {
    /// The revision that the progress is about.
    pub(crate) revision: u64,
    /// The last comparison, and the revision of its task.
    pub(crate) compared: Option<(u64, Vec<ComparedTable>)>,
    /// Since when both sides reject writes.
    pub(crate) closed: Option<Moment>,
}

/// One revision of one copy.
pub(crate) struct Context<'a> {
    pub(crate) node: &'a Node,
    pub(crate) database: &'a Database,
    pub(crate) name: &'a str,
    pub(crate) term: Term,
    pub(crate) copy: &'a TableCopy,
    pub(crate) job: &'a Job<Memory>,
    pub(crate) progress: &'a Progress,
}

/// The side that takes writes, and the side that follows.
pub(crate) struct Sides {
    pub(crate) source: Session,
    pub(crate) target: Session,
    stream: String,
}

impl Sides {
    pub(crate) fn subscription(&self) -> Subscription<'_> {
        Subscription { source: &self.source, target: &self.target, name: &self.stream }
    }
}

impl Context<'_> {
    /// Connects to a database of this cluster.
    pub(crate) async fn here(&self, database: &str) -> Result<Session, Error> {
        here(self.database, database).open().await
    }

    /// Connects to the other server, as the only one who changes it for this copy.
    pub(crate) async fn other(&self) -> Result<Session, Error> {
        let other = Conninfo::parse(&self.copy.other.0)?.server()?.open().await?;
        for statement in CLAIM {
            other.run(statement, &[&self.copy.id]).await?;
        }
        let state =
            self.node.parts.consensus.read().await.map_err(|e| Error::Refused(e.to_string()))?;
        match state.authority.term == self.term && state.copies.get(self.name) == Some(self.copy) {
            true => Ok(other),
            false => std::future::pending().await,
        }
    }

    pub(crate) fn sides(&self, here: Session, other: Session) -> Sides {
        let (source, target) = if self.copy.writes_here() { (here, other) } else { (other, here) };
        Sides { source, target, stream: self.copy.stream(self.copy.round) }
    }

    /// The login with which the opposite side reaches this one.
    pub(crate) fn login(&self, side: &Session) -> Result<Conninfo, Error> {
        if !side.server.is_local() {
            return Conninfo::parse(&self.copy.other.0);
        }
        let state = self.node.parts.consensus.state();
        let copy = self.copy;
        let advertised =
            state.nodes.values().map(|node| &node.gateway).filter(|_| copy.gateways.is_empty());
        let login = Conninfo::default()
            .with_hosts(copy.gateways.iter().chain(advertised).map(String::as_str));
        Ok(login
            .with("dbname", &copy.database)
            .with("user", &self.role())
            .with("password", &copy.password.0))
    }

    /// The role of the other server in this cluster.
    pub(crate) fn role(&self) -> String {
        format!("copy_{}", self.copy.id)
    }

    /// The name of the triggers that reject a `TRUNCATE`, and of their schema.
    pub(crate) fn truncation_guard(&self) -> String {
        format!("{}_keys", self.copy.prefix())
    }

    /// Lets a stream's target subscribe to these tables.
    pub(crate) async fn publish(
        &self,
        Subscription { source: side, target, .. }: Subscription<'_>,
        tables: &[Table],
    ) -> Result<(), Error> {
        truncation::guard(side, target, &self.truncation_guard(), tables).await?;
        if side.server.is_local() {
            definitions::admit(side, &self.login(side)?, tables).await?;
        }
        publication::publish(side, &self.copy.prefix(), tables).await
    }

    /// Adopts the slot of this round if it is here, so that standbys carry it, and disowns all others.
    pub(crate) async fn adopt_slot(&self, is_kept: bool) -> Result<(), Error> {
        let copy = self.copy;
        let slot = (is_kept && copy.writes_here()).then(|| copy.stream(copy.round));
        let changed = self.node.change_document(|document| {
            document
                .slots
                .retain(|name, _| !name.starts_with(&copy.prefix()) || Some(name) == slot.as_ref());
            if let Some(slot) = slot {
                document.slots.entry(slot).or_insert_with(|| SlotSpec {
                    owner: "Quorate".to_owned(),
                    consumer: format!("copy {}", self.name),
                    max_bytes: COPY_SLOT_BYTES,
                    drop: DropPolicy::Approval,
                    ..SlotSpec::default()
                });
            }
        });
        changed.await.map_err(Error::Refused)
    }

    /// Replaces the record, which ends the work on this revision. After an unknown outcome, nothing but
    /// the same proposal is safe.
    pub(crate) async fn put(&self, next: Option<TableCopy>, text: String) -> ! {
        loop {
            let put = put(
                self.node,
                self.name,
                (self.term, Some(self.copy.revision)),
                next.clone(),
                &text,
            )
            .await;
            self.progress.problem(put.err().map(|error| error.to_string()));
            sleep(COPY_LOOK).await;
        }
    }
}

/// A database of this cluster.
pub(crate) fn here(database: &Database, name: &str) -> Server {
    Server::local("this cluster", database.admin.superuser_login(name))
}

/// The tables that travel. An extension fills its own.
pub(crate) async fn tables(db: &Session, chosen: &[ChosenTable]) -> Result<Vec<Table>, Error> {
    let mut tables = Table::list(db, chosen).await?;
    tables.retain(|table| !chosen.is_empty() || !table.is_of_extension);
    Ok(tables)
}

/// Replaces the record of a revision, within a term.
pub(crate) async fn put(
    node: &Node,
    name: &str,
    (term, expect): (Term, Option<u64>),
    copy: Option<TableCopy>,
    text: &str,
) -> Result<(), Error> {
    let (copy, because) =
        (copy.map(Box::new), Because::new("op-copy", format!("copy {name}: {text}")));
    node.commit(Change::PutCopy { name: name.to_owned(), term, expect, copy, because })
        .await
        .map_err(Error::Refused)
}

/// Fails with all obstacles, if there are any.
pub(crate) fn refuse_all(obstacles: &[String]) -> Result<(), Error> {
    if obstacles.is_empty() { Ok(()) } else { Err(Error::Refused(obstacles.join("; "))) }
}
