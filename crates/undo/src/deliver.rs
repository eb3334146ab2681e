//! Brings a table or a schema from a restored server to the writer, in one transaction.
//!
//! It only creates objects, so PostgreSQL itself keeps it from overwriting one. The restored server is a
//! throwaway, so a schema gets its new name there, and `pg_dump` then writes the right definitions.

use std::collections::BTreeSet;
use std::path::Path;

use postgres_protocol::escape::escape_identifier;
use quorate_backup::TableFiles;
use quorate_sql::{Server, Session};
use serde::Serialize;

use crate::load::Target;
use crate::table::{Table, join};
use crate::{Error, Name, Wanted, database, grants, programs};

/// The statements after which a schema has the name `$2`, and no tie that would bind the live tables to it.
/// Its extensions stay where the writer has them.
const RENAME: &str = "
    SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint
    WHERE contype = 'f' AND conparentid = 0 AND connamespace = (SELECT oid FROM pg_namespace WHERE nspname = $1)
        AND connamespace <> (SELECT relnamespace FROM pg_class WHERE oid = confrelid)
    UNION ALL SELECT format('ALTER SCHEMA %I RENAME TO %I; CREATE SCHEMA %1$I', $1, $2)
    UNION ALL SELECT format('ALTER EXTENSION %I SET SCHEMA %I', extname, $1) FROM pg_extension
    WHERE extnamespace = (SELECT oid FROM pg_namespace WHERE nspname = $1)";

/// The relations that `pg_dump` writes for the tables `r`, or for the schema `$1`.
const RELATIONS: &str = "
    SELECT c.oid::bigint FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'v', 'm', 'S', 'f') AND CASE WHEN $1 <> '' THEN nspname = $1
        ELSE c.oid = ANY (@) OR relkind = 'S' AND c.oid IN (SELECT objid FROM pg_depend
            WHERE (classid, refclassid) = ('pg_class'::regclass, 'pg_class'::regclass) AND refobjid = ANY (@)) END
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))";

/// The objects outside of these relations and of the schema `$1` that depend on one of the relations.
const DEPENDENTS: &str = "
    WITH own AS (SELECT unnest(@)::oid AS oid)
    SELECT DISTINCT coalesce(pg_describe_object('pg_class'::regclass, view.ev_class, 0), pg_describe_object(classid, objid, objsubid))
    FROM pg_depend d LEFT JOIN pg_rewrite view ON (classid, objid) = ('pg_rewrite'::regclass, view.oid) AND view.rulename = '_RETURN'
    WHERE (refclassid = 'pg_class'::regclass AND refobjid IN (TABLE own) OR refclassid = 'pg_type'::regclass
            AND refobjid IN (SELECT reltype FROM pg_class WHERE oid IN (TABLE own)))
        AND (classid = 'pg_publication_rel'::regclass OR deptype = 'n' AND NOT EXISTS (
            SELECT FROM pg_depend part WHERE (part.classid, part.objid) = (d.classid, d.objid) AND (
                part.deptype IN ('a', 'i') AND part.refclassid = 'pg_class'::regclass AND part.refobjid IN (TABLE own)
                OR part.refclassid = 'pg_namespace'::regclass AND part.refobjid = (SELECT oid FROM pg_namespace WHERE nspname = $1))))
        AND NOT (classid = 'pg_class'::regclass AND objid IN (TABLE own))
    ORDER BY 1";

/// For the partition `$1`: its partitioned table, and the statements that detach and attach it.
const PARTITION: &str = "
    SELECT ARRAY[inhparent::regclass::text,
        format('ALTER TABLE %s DETACH PARTITION %s', inhparent::regclass, oid::regclass),
        format('ALTER TABLE %s ATTACH PARTITION %s %s', inhparent::regclass, oid::regclass, pg_get_expr(relpartbound, oid))]
    FROM pg_class JOIN pg_inherits ON inhrelid = oid WHERE oid = $1::regclass AND relispartition";

/// Extensions whose tables have their rows elsewhere than in their own files.
const ELSEWHERE: &str = "
    SELECT format('the extension %s keeps rows outside of their tables', extname) FROM pg_extension
    WHERE extname IN ('citus', 'timescaledb')";

/// The way from a restored server to the writer. Both logins are a superuser's.
pub struct Delivery<'a> {
    /// The restored server, which this changes.
    pub past: &'a Server,
    /// The gateway.
    pub live: &'a Server,
    /// The programs of the restored server.
    pub bin: &'a Path,
    /// Receives each step, in words.
    pub progress: &'a dyn Fn(&str),
}

/// What has come back.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Delivered {
    /// Its database.
    pub database: String,
    /// Such as `table public.orders_before`.
    pub object: String,
    /// The number of its rows. `None` for a database.
    pub rows: Option<u64>,
    /// What depended on it, and has not come back.
    pub not_returned: Vec<String>,
    /// Its unlogged tables, which are empty.
    pub unlogged: Vec<String>,
}

impl Delivery<'_> {
    /// `listed` has the restored server's tables. Without a new name, the object gets its own.
    ///
    /// # Errors
    /// Any [`Error`]. The writer's data is then unchanged, unless the connection was lost at the commit.
    pub async fn deliver(
        &self,
        wanted: &Wanted,
        listed: &[TableFiles],
        new: Option<&Name>,
    ) -> Result<Delivered, Error> {
        let database = wanted.find(listed)?;
        let past = self.past.database(&database).open().await?;
        Error::unless_empty(past.list(ELSEWHERE, &[]).await?)?;
        let tables = wanted.tables(listed);
        if let Wanted::Database(name) = wanted {
            let unlogged = "SELECT oid::regclass::text FROM pg_class WHERE (relkind, relpersistence) = ('r', 'u')";
            let unlogged = past.list(unlogged, &[]).await?;
            drop(past);
            let database = new.map_or(name, |new| &new.name).clone();
            Box::pin(database::deliver(self, name, &database)).await?;
            let object = format!("database {database}");
            return Ok(Delivered { database, object, unlogged, ..Delivered::default() });
        }
        let live = self.live.database(&database).open().await?;
        live.batch("BEGIN").await?;
        let sides = Sides { delivery: self, past: &past, live: &live };
        let delivered = match (wanted, new) {
            (Wanted::Schema(_, name), new) => {
                Box::pin(sides.schema(name, new, listed, &tables)).await?
            }
            (_, Some(new)) => Box::pin(sides.table_beside(&tables, new)).await?,
            (_, None) => Box::pin(sides.dropped_table(&tables)).await?,
        };
        live.batch("COMMIT").await?;
        Ok(Delivered { database, ..delivered })
    }
}

impl Wanted {
    /// The database that has it, among a restored server's tables.
    ///
    /// # Errors
    /// [`Error::Refused`] if there was no such object, or several.
    pub fn find(&self, listed: &[TableFiles]) -> Result<String, Error> {
        let named = listed.iter().filter(|table| self.names(table));
        let (what, found): (_, BTreeSet<_>) = match self {
            Self::Database(name) => return Ok(name.clone()),
            Self::Table(_, name) => (
                format!("table {name}"),
                named.map(|it| (&it.database, Name::of(it).to_string())).collect(),
            ),
            Self::Schema(_, name) => (
                format!("schema {name} with tables"),
                named.map(|it| (&it.database, name.clone())).collect(),
            ),
            Self::Files(_) => ("such table".to_owned(), BTreeSet::new()),
        };
        match found.first() {
            Some((database, _)) if found.len() == 1 => Ok((*database).clone()),
            Some(_) => {
                let all = join(
                    found.iter().map(|(database, name)| format!("{name} in database {database}")),
                    ", ",
                );
                Err(Error::refused(format!(
                    "name the schema or use --database, because there were several: {all}"
                )))
            }
            None => Err(Error::refused(format!(
                "there was no {what} at that moment: choose another with --to"
            ))),
        }
    }
}

/// Sessions in the same database. That on the writer has begun its transaction.
struct Sides<'a> {
    delivery: &'a Delivery<'a>,
    past: &'a Session,
    live: &'a Session,
}

impl Sides<'_> {
    /// A plain table with all rows of the first one and of its descendants. It has no default, trigger or
    /// foreign key, so nothing ties it to the live tables.
    async fn table_beside(&self, tables: &[&TableFiles], new: &Name) -> Result<Delivered, Error> {
        let all = self.with_rows(tables).await?;
        let (old, schema) = (&all[0], new.schema.as_ref().unwrap_or(&tables[0].schema));
        let name = format!("{}.{}", escape_identifier(schema), escape_identifier(&new.name));
        let columns = old.columns.iter().map(|it| {
            let collation = it.collation.as_ref().map(|name| format!(" COLLATE {name}"));
            format!("{} {}{}", it.name, it.type_name, collation.unwrap_or_default())
        });
        let (columns, owner) = (join(columns, ", "), &old.owner);
        self.live
            .batch(&format!("CREATE TABLE {name} ({columns}); ALTER TABLE {name} OWNER TO {owner}"))
            .await?;
        let (mut target, mut rows) =
            (Target::new(self.live, &name, old.columns.iter().collect()), 0);
        for source in all.iter().filter(|it| it.kind != 'p') {
            (self.delivery.progress)(&format!("copying the rows of {}", source.name));
            rows += target.load(self.past, source).await?;
        }
        let key =
            join(old.key.iter().map(|it| old.columns[old.place(it.number) - 1].name.clone()), ", ");
        let is_unique = !key.is_empty() && (old.kind == 'p' || all.len() == 1);
        let changes = [
            (is_unique, format!("ADD PRIMARY KEY ({key})")),
            (old.has_row_security, "ENABLE ROW LEVEL SECURITY".to_owned()),
            (old.forces_row_security, "FORCE ROW LEVEL SECURITY".to_owned()),
        ];
        let changes = changes.into_iter().filter(|(applies, _)| *applies);
        let changes = join(changes.map(|(_, change)| format!("ALTER TABLE {name} {change};")), "");
        self.live.batch(&format!("{changes} ANALYZE {name}")).await?;
        let published = grants::publications(self.past, &names(&all)).await?;
        self.guard(std::slice::from_ref(&name), None, &BTreeSet::new(), &published).await?;
        let object =
            format!("table {}", Name { schema: Some(schema.clone()), name: new.name.clone() });
        Ok(Delivered { object, rows: Some(rows), ..Delivered::default() })
    }

    async fn dropped_table(&self, tables: &[&TableFiles]) -> Result<Delivered, Error> {
        let all = names(&self.with_rows(tables).await?);
        let quoted = |it: &&TableFiles| {
            format!("--table={}.{}", escape_identifier(&it.schema), escape_identifier(&it.name))
        };
        let published = grants::publications(self.past, &all).await?;
        // A partition is attached last. Otherwise it would get its indexes from the live partitioned
        // table, and from the dump again.
        let partition: Vec<[String; 3]> = self.past.list(PARTITION, &[&all[0]]).await?;
        for [_, detach, _] in &partition {
            self.past.batch(detach).await?;
        }
        let delivered = self
            .by_dump(&Vec::from_iter(tables.iter().map(quoted)), (&all, ""), true, &published)
            .await?;
        for [parent, _, attach] in &partition {
            self.live.also_as_owner_of(parent).await?.write(attach, "").await?;
        }
        Ok(Delivered { object: format!("table {}", all[0]), ..delivered })
    }

    async fn schema(
        &self,
        old: &str,
        new: Option<&Name>,
        listed: &[TableFiles],
        tables: &[&TableFiles],
    ) -> Result<Delivered, Error> {
        let outside =
            listed.iter().filter(|it| it.database == tables[0].database && it.schema != old);
        let outside: BTreeSet<u32> = outside.map(|it| it.oid).collect();
        let crosses = |it: &&&TableFiles| {
            it.schema != old || it.parents.iter().any(|oid| outside.contains(oid))
        };
        let tied = tables
            .iter()
            .filter(crosses)
            .map(|it| format!("{} inherits from a table of another schema", Name::of(it)));
        Error::unless_empty(tied.collect())?;
        let originals = Vec::from_iter(
            tables
                .iter()
                .map(|it| format!("{}.{}", escape_identifier(old), escape_identifier(&it.name))),
        );
        let published = grants::publications(self.past, &originals).await?;
        let name = new.map_or(old, |new| &new.name);
        if name != old {
            let statements: Vec<String> = self.past.list(RENAME, &[old, name]).await?;
            self.past.batch(&statements.join("; ")).await?;
        }
        let chosen = [format!("--schema={}", escape_identifier(name))];
        let delivered = self.by_dump(&chosen, (&[], name), name == old, &published).await?;
        Ok(Delivered {
            object: format!("schema {}", Name { schema: None, name: name.to_owned() }),
            ..delivered
        })
    }

    /// Creates these tables, or this schema, as they were. Only under their own names do they keep their
    /// grants.
    async fn by_dump(
        &self,
        chosen: &[String],
        (tables, schema): (&[String], &str),
        has_own_name: bool,
        published: &BTreeSet<String>,
    ) -> Result<Delivered, Error> {
        let Self { delivery: Delivery { bin, progress, .. }, past, live } = *self;
        let oids: Vec<u32> =
            past.list(&RELATIONS.replace('@', &grants::array(tables)), &[schema]).await?;
        let all = self.describe(oids).await?;
        let chosen = Vec::from_iter(
            chosen.iter().cloned().chain((!has_own_name).then(|| "--no-acl".to_owned())),
        );
        live.batch(&programs::script(bin, &past.server, "pre-data", &chosen).await?).await?;
        let mut rows = 0;
        for table in all.iter().filter(|it| it.kind == 'r') {
            progress(&format!("copying the rows of {}", table.name));
            let stored = table.columns.iter().filter(|column| !column.is_generated).collect();
            rows += Target::new(live, &table.name, stored).load(past, table).await?;
        }
        for Table { name, .. } in all.iter().filter(|it| it.kind == 'S') {
            let state = format!("SELECT ARRAY[last_value::text, is_called::text] FROM {name}");
            let [value, is_called]: [String; 2] = past.value(&state, &[]).await?;
            live.run(
                "SELECT setval($1::regclass, $2::bigint, $3::boolean)",
                &[name, &value, &is_called],
            )
            .await?;
        }
        progress("creating indexes and constraints");
        live.batch(&programs::script(bin, &past.server, "post-data", &chosen).await?).await?;
        let (relations, mut delivered) =
            (names(&all), Delivered { rows: Some(rows), ..Delivered::default() });
        let mut allowed = BTreeSet::new();
        if has_own_name {
            allowed = grants::rights(past, &relations, Some(schema)).await?;
            let dependents = DEPENDENTS.replace('@', &grants::array(&relations));
            delivered.not_returned = past.list(&dependents, &[schema]).await?;
        }
        self.guard(&relations, Some(schema), &allowed, published).await?;
        let unlogged = all.into_iter().filter(|it| it.is_unlogged && it.kind == 'r');
        Ok(Delivered { unlogged: unlogged.map(|it| it.name).collect(), ..delivered })
    }

    async fn guard(
        &self,
        relations: &[String],
        schema: Option<&str>,
        allowed: &BTreeSet<String>,
        published: &BTreeSet<String>,
    ) -> Result<(), Error> {
        grants::limit(self.live, relations, schema, allowed).await?;
        let now = grants::publications(self.live, relations).await?;
        let refusal = |name| {
            format!("publication {name} would send these rows, and did not have the original")
        };
        Error::unless_empty(now.difference(published).map(refusal).collect())
    }

    /// Fails unless the archive has all rows of these tables.
    async fn with_rows(&self, tables: &[&TableFiles]) -> Result<Vec<Table>, Error> {
        let all = self.describe(tables.iter().map(|it| it.oid).collect()).await?;
        let foreign = format!(
            "SELECT format('%s is a foreign table', oid::regclass) FROM pg_class JOIN pg_inherits ON inhrelid = oid
             WHERE relkind = 'f' AND inhparent = ANY ({})",
            grants::array(&names(&all))
        );
        let mut obstacles: Vec<String> = self.past.list(&foreign, &[]).await?;
        let unlogged = all.iter().filter(|it| it.is_unlogged);
        obstacles.extend(
            unlogged.map(|it| format!("{} is unlogged, so no backup has its rows", it.name)),
        );
        Error::unless_empty(obstacles).map(|()| all)
    }

    async fn describe(&self, oids: Vec<u32>) -> Result<Vec<Table>, Error> {
        let mut all = Vec::new();
        for oid in oids {
            let table = Table::of(self.past, oid).await?;
            all.push(table.ok_or_else(|| Error::refused(format!("no table has the OID {oid}")))?);
        }
        Ok(all)
    }
}

fn names(tables: &[Table]) -> Vec<String> {
    tables.iter().map(|table| table.name.clone()).collect()
}
