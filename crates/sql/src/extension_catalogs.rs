//! Finds the tables that an extension lists in a catalog of its own.
//!
//! Such an extension may keep a table's rows in other tables or on other servers, or give them a
//! meaning that PostgreSQL's catalogs do not show. Logical replication carries neither.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::{Error, Session};

/// Most tables that one obstacle names.
const NAMED_MAX: usize = 5;

/// The extensions' tables that can name a table: by a `regclass`, or by its schema and its name.
const CATALOGS: &str = "
    SELECT json_build_object('extension', extname, 'table', c.oid::regclass::text,
        'is_owners_member', pg_has_role(relowner, 'USAGE'),
        'ids', coalesce(string_agg(format('listed.%I', attname), ', ') FILTER (WHERE atttypid = 'regclass'::regtype), ''),
        'names', coalesce(string_agg(format('listed.%I', attname), ', ') FILTER (WHERE atttypid = 'name'::regtype), ''))
    FROM pg_extension e
        JOIN pg_depend ON (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e')
        JOIN pg_class c ON (c.tableoid, c.oid, relkind) = (classid, objid, 'r')
        JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND atttypid IN ('regclass'::regtype, 'name'::regtype)
    WHERE has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')
    GROUP BY extname, c.oid, relowner
    HAVING count(*) > 1 OR bool_or(atttypid = 'regclass'::regtype)";

#[derive(Deserialize)]
struct Catalog {
    extension: String,
    table: String,
    is_owners_member: bool,
    /// Its columns of the type `regclass`, as a list for SQL.
    ids: String,
    /// The same for the type `name`.
    names: String,
}

/// The tables of a database that are in extensions' catalogs.
#[derive(Debug, Default)]
pub struct ListedTables {
    /// For each extension, the tables' OIDs and their names as `regclass` prints them.
    by_extension: BTreeMap<String, BTreeSet<(u32, String)>>,
}

impl ListedTables {
    /// Reads the catalogs that the session's role may read. Drops the session's temporary objects.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn of(db: &Session) -> Result<Self, Error> {
        let mut found = Self::default();
        for catalog in db.list::<Catalog>(CATALOGS, &[]).await? {
            let tables = Box::pin(catalog.read(db)).await?;
            found.by_extension.entry(catalog.extension).or_default().extend(tables);
        }
        Ok(found)
    }

    /// Whether an extension lists the table of this name.
    pub fn contains(&self, name: &str) -> bool {
        self.by_extension.values().flatten().any(|(_, listed)| listed == name)
    }

    /// One sentence for each extension that lists a table which `is_wanted`, by its OID and name.
    pub fn obstacles(&self, is_wanted: impl Fn(u32, &str) -> bool) -> Vec<String> {
        let mut obstacles = Vec::new();
        for (extension, tables) in &self.by_extension {
            let wanted = tables.iter().filter(|(id, name)| is_wanted(*id, name));
            let mut names: Vec<String> = wanted.map(|(_, name)| name.clone()).collect();
            if names.len() > NAMED_MAX {
                let more = format!("and {} more", names.len() - NAMED_MAX);
                names.splice(NAMED_MAX.., [more]);
            }
            if !names.is_empty() {
                obstacles.push(format!(
                    "the extension {extension} manages these tables in a catalog of its own, so logical \
                     replication may miss their rows or their meaning: {}",
                    names.join(", ")
                ));
            }
        }
        obstacles
    }
}

impl Catalog {
    async fn read(&self, db: &Session) -> Result<Vec<(u32, String)>, Error> {
        // A role that is no member of the owner is no superuser either.
        if !self.is_owners_member {
            return db.list(&self.query(&self.table), &[]).await;
        }
        let owner = db.as_owner_of(&self.table).await?;
        let tables = owner.list(&self.query(&owner.table()), "").await;
        owner.end().await?;
        tables
    }

    fn query(&self, source: &str) -> String {
        let Self { ids, names, .. } = self;
        format!(
            "WITH catalog (ids, names) AS (SELECT ARRAY[{ids}]::regclass[], ARRAY[{names}]::name[] FROM {source} listed),
             named (id) AS (
                 SELECT unnest(ids)::oid FROM catalog
                 UNION SELECT c.oid FROM catalog, unnest(names) name JOIN pg_class c ON relname = name
                     JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = ANY (names))
             SELECT json_build_array(id::bigint, id::regclass::text) FROM named JOIN pg_class c ON c.oid = id
             WHERE relkind IN ('r', 'p') AND NOT EXISTS (
                 SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))"
        )
    }
}
