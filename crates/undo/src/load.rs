//! Copies the rows of a restored table into a new table on the writer.

use quorate_sql::{OwnerSession, Session};

use crate::Error;
use crate::table::{Column, Table, image, join};

/// The new table, and the session that has created it.
pub(crate) struct Target<'a> {
    db: &'a Session,
    name: &'a str,
    columns: Vec<&'a Column>,
    owner: Option<OwnerSession<'a>>,
}

impl<'a> Target<'a> {
    /// Only these columns are filled.
    pub(crate) fn new(db: &'a Session, name: &'a str, columns: Vec<&'a Column>) -> Self {
        Self { db, name, columns, owner: None }
    }

    /// Adds the rows of one table, without those that inherit from it. Returns their number.
    pub(crate) async fn load(&mut self, past: &Session, source: &Table) -> Result<u64, Error> {
        let names = join(self.columns.iter().map(|column| column.name.clone()), ", ");
        let list = if names.is_empty() { String::new() } else { format!("({names})") };
        if source.has_code_in_reads || source.has_code_in_writes {
            return Box::pin(self.load_as_owner(past, source, &list)).await;
        }
        let read = format!("COPY (SELECT {names} FROM ONLY {}) TO STDOUT", source.name);
        Ok(past.pipe(&read, self.db, &format!("COPY {} {list} FROM STDIN", self.name)).await?)
    }

    /// `COPY` would run the table's code as a superuser, so the rows first go to a temporary table.
    async fn load_as_owner(
        &mut self,
        past: &Session,
        source: &Table,
        list: &str,
    ) -> Result<u64, Error> {
        let db = self.db;
        let owner = match &mut self.owner {
            Some(owner) => owner,
            none => none.insert(db.also_as_owner_of(self.name).await?),
        };
        let staged = "pg_temp.quorate_load";
        let grant = format!(
            "SELECT format('GRANT SELECT ON {staged} TO %s', relowner::regrole) FROM pg_class WHERE oid = $1::regclass"
        );
        let grant: String = db.value(&grant, &[self.name]).await?;
        db.batch(&format!("CREATE TEMP TABLE {staged} (image text[]); {grant}")).await?;
        let reader = past.as_owner_of(&source.name).await?;
        let read = format!(
            "SELECT {}::text FROM {} t",
            image(self.columns.iter().copied()),
            reader.owner().only()
        );
        reader.pipe(&read, db, &format!("COPY {staged} FROM STDIN")).await?;
        let values = (1..)
            .zip(&self.columns)
            .map(|(at, it): (usize, _)| format!("s.image[{at}]::{}", it.type_name));
        let (into, values) = (owner.owner().relation(), join(values, ", "));
        let insert = format!(
            "INSERT INTO {into} {list} OVERRIDING SYSTEM VALUE SELECT {values} FROM {staged} s"
        );
        owner.write(&insert, "").await?;
        let rows = db.value(&format!("SELECT count(*) FROM {staged}"), &[]).await?;
        db.batch(&format!("DROP TABLE {staged}")).await?;
        Ok(rows)
    }
}
