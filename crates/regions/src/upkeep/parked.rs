//! Lists, retries and discards parked rows for operators.

use quorate_api::regions::KEEP_BOTH;
pub use quorate_api::regions::ParkedRow;
use quorate_core::because::list;

use crate::apply::keys::Locked;
use crate::apply::{begin_turn, twins};
use crate::home::{Admin, json};
use crate::limits::{LOCK_WAIT, PARKED_MAX};
use crate::rules::unique;
use crate::schema::{Key, Table, key_json};
use crate::{Error, Home, Region};

/// The parked rows with their keys.
const KEYED: &str = r#"
    SELECT p.*, to_jsonb(ARRAY(SELECT p."row" ->> k FROM unnest(quorate.key(relid)) k)) AS key
    FROM quorate.parked_rows() p JOIN quorate.exchanged e ON e.name = table_name"#;

const REFERRING: &str =
    "SELECT to_json(ARRAY(SELECT quorate.referring_tables($1, $2::text::jsonb)))";

impl Admin {
    /// The first [`PARKED_MAX`] parked rows of one table, or of all.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`].
    pub async fn parked(&self, table: Option<&str>) -> Result<Vec<ParkedRow>, Error> {
        let sql = format!(
            r#"SELECT coalesce(jsonb_agg(to_jsonb(p) || jsonb_build_object('region', nullif(region, ''), 'row', (
                   SELECT jsonb_object_agg(v.key, CASE WHEN length(value) > 200 THEN left(value, 200) || '…' ELSE value END)
                   FROM jsonb_each_text(p."row") v))), '[]')
               FROM ({KEYED} WHERE table_name = coalesce($1, table_name) ORDER BY table_name, key LIMIT {PARKED_MAX}) p"#
        );
        self.json(&sql, &[&table]).await
    }
}

impl Region {
    /// Places all parked rows again now.
    ///
    /// # Errors
    /// [`Error::Busy`], [`Error::Table`], [`Error::Local`].
    pub async fn retry_parked(&self) -> Result<(), Error> {
        let mut repairs = self.repairs.lock().await;
        // The next repair connects again: this connection belongs to the caller's runtime.
        drop(repairs.take());
        super::settle_tables(&mut self.home.session_with("quorate:repair").await?).await
    }
}

/// Deletes a row that a unique key has parked, in all regions. `quorate.conflict` keeps its values.
///
/// # Errors
/// [`Error::Refused`] if no such row is parked, [`Error::Busy`], [`Error::Local`].
pub async fn discard(home: &Home, name: &str, key: Key) -> Result<(), Error> {
    let mut db = home.session("discard").await?;
    begin_turn(&mut db, LOCK_WAIT).await?;
    db.batch("SET LOCAL synchronous_commit = on").await?;
    let sql =
        format!("SELECT to_json(because) FROM ({KEYED}) p WHERE table_name = $1 AND key = $2");
    let key_text = key_json(&key);
    let because: Option<String> = json(&mut db, &sql, &[Some(name), Some(&key_text)]).await?;
    let absent = || {
        Error::Refused(format!(
            "table {name} has no parked row with this key: see `quorate region parked`"
        ))
    };
    let (because, table) = because.zip(Table::find(&mut db, name).await?).ok_or_else(absent)?;
    if because != unique::explain().sentence {
        return Err(Error::Refused(
            "a constraint of this region has parked the row, and other regions may use the row: \
             correct or delete the row there, or change the constraint"
                .to_owned(),
        ));
    }
    let locked = Locked::new(&mut db, &table, key).await?;
    if !locked.is_only_parked() {
        return Err(absent());
    }
    let referring: Vec<String> = json(&mut db, REFERRING, &[Some(name), Some(&key_text)]).await?;
    if !referring.is_empty() {
        return Err(Error::Refused(format!(
            "rows of {} refer to the parked row, and would lose their parent. Delete them, or let \
             them refer to the visible row. Or keep both rows: {KEEP_BOTH}",
            list(referring)
        )));
    }
    twins::discard(&mut db, locked, "an operator has discarded the parked row").await?;
    Ok(db.batch("COMMIT").await?)
}
