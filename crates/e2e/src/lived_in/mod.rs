//! A generated database with the schema that years of use leave: tenants, triggers, row security
//! and extensions. It has few rows, because its size is that of its catalog.
//!
//! It needs only a superuser's login, so it fits a cluster's gateway, a private socket, and a plain
//! server that Quorate takes over later. `shared.sql` and `tenant.sql` have the objects that always
//! exist, and each [`Part`] adds some.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::Cluster;
use crate::wire::{Address, Session};
use crate::workload::Login;

mod part;

pub use part::Part;

/// Tables in each tenant's schema, with partitions.
pub const TABLES_PER_TENANT: u32 = 10;
/// Rows of `shop.documents` and of `shop.places`. Their IDs begin at 1.
pub const ROWS: u32 = 1000;
/// The settings that a server needs from its start to have all parts.
pub const SETTINGS: [(&str, &str); 2] =
    [("shared_preload_libraries", "pg_stat_statements"), ("max_prepared_transactions", "10")];

/// Tenants in one transaction. Their locks must fit a small server's table of locks.
const TENANTS_PER_COMMIT: usize = 10;
/// One tenant in so many also has a database, which takes 8 MB.
const TENANTS_PER_DATABASE: usize = 500;
/// Time for one statement, such as the creation of PostGIS on a busy host.
const STATEMENT_TIME: Duration = Duration::from_secs(300);

/// A scale, and a choice of parts.
#[derive(Debug, Clone)]
pub struct LivedIn {
    /// The number of tenants. Each has a role and a schema, from `tenant_1` on.
    pub tenants: u32,
    /// The parts to create, if the server can have them.
    pub parts: Vec<Part>,
}

/// The result of [`LivedIn::create`]. It prints as a sentence that names the missing parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    tenants: u32,
    left_out: Vec<(Part, &'static str)>,
}

impl LivedIn {
    /// So many tenants, and all parts.
    pub fn new(tenants: u32) -> Self {
        Self { tenants, parts: Part::ALL.to_vec() }
    }

    /// The same without these parts.
    pub fn without(mut self, parts: &[Part]) -> Self {
        self.parts.retain(|part| !parts.contains(part));
        self
    }

    /// Fills the database of a superuser's login, and prints its contents. The tenants' roles get
    /// the same password. Roles are global, so a server can have only one such database.
    pub fn create(&self, address: impl Into<Address>, login: &Login) -> Result<Contents> {
        let address = address.into();
        let mut session = Session::within(address.clone(), login, &[], STATEMENT_TIME)?;
        run(&mut session, include_str!("shared.sql")).context("cannot create the shared schema")?;
        self.create_tenants(&mut session, &login.password).context("cannot create the tenants")?;
        let mut contents = Contents { tenants: self.tenants, left_out: Vec::new() };
        for part in Part::ALL {
            if !self.parts.contains(&part) {
                contents.left_out.push((part, "not chosen"));
            } else if let Some(reason) = part.obstacle(&mut session)? {
                contents.left_out.push((part, reason));
            } else {
                let created = match part.sql() {
                    Some(sql) => run(&mut session, sql),
                    None => self.create_databases(&mut session, &address, login),
                };
                created.with_context(|| format!("cannot create {part}"))?;
            }
        }
        eprintln!("{contents}");
        Ok(contents)
    }

    fn create_tenants(&self, session: &mut Session, password: &str) -> Result<()> {
        // Hashing it for each role would take as long as creating the tables.
        let verifier = postgres_protocol::password::scram_sha_256(password.as_bytes());
        let names: Vec<_> = (1..=self.tenants).map(tenant).collect();
        for batch in names.chunks(TENANTS_PER_COMMIT) {
            let mut sql = String::new();
            for name in batch {
                sql += &format!("CREATE ROLE {name} LOGIN PASSWORD '{verifier}';");
                sql += &tenant_schema(name);
            }
            run(session, &sql)?;
        }
        Ok(())
    }

    fn create_databases(
        &self,
        admin: &mut Session,
        address: &Address,
        login: &Login,
    ) -> Result<()> {
        for name in (1..=self.tenants).step_by(TENANTS_PER_DATABASE).map(tenant) {
            run(admin, &format!("CREATE DATABASE {name} OWNER {name}"))?;
            let login = Login { database: name.clone(), ..login.clone() };
            let mut session = Session::within(address.clone(), &login, &[], STATEMENT_TIME)?;
            run(&mut session, &tenant_schema(&name))?;
        }
        Ok(())
    }
}

impl Contents {
    /// Whether the database has this part.
    pub fn has(&self, part: Part) -> bool {
        self.left_out.iter().all(|(missing, _)| *missing != part)
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = self.tenants * TABLES_PER_TENANT;
        write!(f, "The lived-in database has {} tenants with {tables} tables", self.tenants)?;
        for (at, (part, reason)) in self.left_out.iter().enumerate() {
            let lead = if at == 0 { ". Left out:" } else { "," };
            write!(f, "{lead} {part} ({reason})")?;
        }
        write!(f, ".")
    }
}

/// Restarts a cluster with [`SETTINGS`].
pub fn configure(cluster: &Cluster) -> Result<()> {
    for (name, value) in SETTINGS {
        cluster
            .command_until_done("n1", &["config", "set", &format!("postgresql.{name}"), value])?;
    }
    cluster.command_until_done("n1", &["restart", "--rolling"])?;
    cluster.wait_healthy().map(drop)
}

/// The name of a tenant's role and schema. Numbers begin at 1.
pub fn tenant(number: u32) -> String {
    format!("tenant_{number}")
}

pub(crate) fn tenant_schema(name: &str) -> String {
    include_str!("tenant.sql").replace(":tenant", name)
}

fn run(session: &mut Session, sql: &str) -> Result<()> {
    session.simple(&sql.replace(":rows", &ROWS.to_string()))?.ok().map(drop)
}
