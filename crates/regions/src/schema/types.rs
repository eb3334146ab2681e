//! Compares the types of a table's columns with a peer's, and learns the defaults of its new columns.
//!
//! The queries read only PostgreSQL's catalogs, so every release of a peer answers them. A type can
//! only become wider while regions exchange its table. So if the types are equal after a value has
//! arrived, the value fits.

use std::collections::BTreeMap;

use quorate_logical::{Connection, literal};

use super::Table;
use crate::Error;
use crate::home::json;
use crate::rules::types::first_difference;

/// The answer to [`TYPES`]: by table, then by column.
pub(crate) type Types = BTreeMap<String, BTreeMap<String, String>>;

/// Describes the columns of some tables, with all enums, domains and composite types in them.
///
/// PostgreSQL omits the schemas of the search path from names, and a table's function may have changed
/// that path in either region's session. So the query sets it before it prints a name.
pub(crate) const TYPES: &str = r#"
    SELECT coalesce(json_object_agg(nspname || '.' || relname, (
        SELECT json_object_agg(a.attname, concat_ws(', where ', format_type(a.atttypid, a.atttypmod), (
            WITH RECURSIVE used (id) AS (
                SELECT a.atttypid
                UNION SELECT part.id FROM used JOIN pg_type t ON t.oid = used.id, LATERAL (
                    VALUES (typbasetype), (typelem)
                    UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
                    UNION ALL SELECT rngsubtype FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)) part (id))
            SELECT string_agg(detail, ' and ' ORDER BY detail COLLATE "C")
            FROM used JOIN pg_type t ON t.oid = used.id, LATERAL (SELECT t.oid::regtype::text || ' is ' || CASE typtype
                WHEN 'e' THEN (SELECT array_agg(enumlabel ORDER BY enumsortorder)::text FROM pg_enum WHERE enumtypid = t.oid)
                WHEN 'r' THEN (SELECT 'a range of ' || rngsubtype::regtype::text FROM pg_range WHERE rngtypid = t.oid)
                WHEN 'c' THEN (SELECT array_agg(format_type(atttypid, atttypmod) ORDER BY attnum)::text
                               FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped)
                WHEN 'd' THEN concat_ws(' ', format_type(typbasetype, typtypmod), CASE WHEN typnotnull THEN 'not null' END, (
                    SELECT string_agg(pg_get_expr(conbin, 0), ' ' ORDER BY pg_get_expr(conbin, 0) COLLATE "C")
                    FROM pg_constraint WHERE contypid = t.oid AND contype = 'c'))
            END) details (detail))))
        FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped)), '{}')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'r' AND nspname || '.' || relname = ANY ($1::text[])
        AND pg_catalog.set_config('search_path', 'pg_catalog', true) IS NOT NULL"#;

/// The values that added columns of exchanged tables have in the rows from before.
pub(crate) const DEFAULTS: &str = "
    SELECT coalesce(json_agg(ARRAY[nspname || '.' || relname, attname::text, (attmissingval::text::text[])[1]]
        ORDER BY attrelid, attnum), '[]')
    FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid JOIN pg_class c ON c.oid = prrelid
        JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
    WHERE pubname = 'quorate_regions' AND atthasmissing AND NOT attisdropped";

/// Fails unless these exchanged tables of a peer have the local types.
pub(crate) async fn check(db: &mut Connection, peer: &str, theirs: &Types) -> Result<(), Error> {
    let names = literal::array(theirs.keys().map(|name| Some(name.as_str())));
    let ours: Types = json(db, TYPES, &[Some(&names)]).await?;
    for (name, theirs) in theirs {
        let Some(ours) = ours.get(name).filter(|ours| *ours != theirs) else { continue };
        let Some(table) = Table::find(db, name).await? else { continue };
        let (names, types): (Vec<_>, Vec<_>) = theirs.iter().unzip();
        let layout = table.layout(&names)?;
        let shared = table.columns.iter().zip(layout.places()).filter_map(|(column, place)| {
            Some((column.name.as_str(), ours.get(&column.name)?.as_str(), types[place?].as_str()))
        });
        if let Some((column, ours, theirs)) = first_difference(shared) {
            return Err(Error::Refused(format!(
                "column {column:?} of table {name} has different types: make the same schema \
                 change in all regions. Here: {ours}. In {peer}: {theirs}"
            )));
        }
    }
    Ok(())
}

/// Stores a peer's answer to [`DEFAULTS`], for `quorate.check_new_columns`.
pub(crate) async fn record_defaults(
    db: &mut Connection,
    peer: &str,
    defaults: &str,
) -> Result<(), Error> {
    let insert = "INSERT INTO quorate.peer_default
                  SELECT $1, d ->> 0, d ->> 1, d ->> 2 FROM json_array_elements($2) d";
    db.defer("DELETE FROM quorate.peer_default WHERE region = $1", &[Some(peer)]).await?;
    Ok(db.query(insert, &[Some(peer), Some(defaults)]).await.map(drop)?)
}
