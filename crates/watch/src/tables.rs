//! The notable tables of one database. The query reads only catalogs and statistics.

use quorate_api::database::{SCAN_ROWS_MIN, TABLES_MAX, Table};
use quorate_api::queries::greatest;
use quorate_core::state::WallMillis;
use quorate_postgres::from_hex;

use crate::file_sizes::FileSizes;
use crate::session::{Row, name_as_hex};

/// The largest tables are sought among the owners of so many of the largest relations.
const RELATIONS_MAX: usize = 200;
/// `initdb` uses the OIDs below this one.
const FIRST_USER_OID: u32 = 16384;

pub(crate) fn query(sizes: &FileSizes) -> String {
    let largest = greatest(sizes.relations.range(FIRST_USER_OID..), RELATIONS_MAX, |it| *it.1);
    let largest = Vec::from_iter(largest.iter().map(|it| it.0.to_string())).join(",");
    let [schema, name] = ["nspname", "relname"].map(name_as_hex);
    format!(
        "WITH tables AS MATERIALIZED (
           SELECT oid, reltoastrelid, pg_stat_get_dead_tuples(oid) dead,
             pg_stat_get_numscans(oid) scans, pg_stat_get_tuples_returned(oid) scanned
           FROM pg_class WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND oid >= {FIRST_USER_OID}),
         large AS (
           SELECT coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = oid), oid)
           FROM pg_class WHERE relfilenode = ANY ('{{{largest}}}'::oid[])),
         chosen AS (
           SELECT * FROM tables WHERE oid IN (TABLE large) OR reltoastrelid IN (TABLE large)
           UNION (SELECT * FROM tables WHERE dead > 0 ORDER BY dead DESC LIMIT {TABLES_MAX})
           UNION (SELECT * FROM tables WHERE scanned >= {SCAN_ROWS_MIN} * greatest(scans, 1)
             ORDER BY scanned DESC LIMIT {TABLES_MAX}))
         SELECT {schema}, {name},
           concat_ws(' ', relfilenode, pg_relation_filenode(c.reltoastrelid),
             (SELECT min(pg_relation_filenode(indexrelid)) FROM pg_index WHERE indrelid = c.reltoastrelid)),
           index_files, pg_stat_get_live_tuples(c.oid), greatest(reltuples, 0)::numeric(40), dead, scans,
           scanned, index_scans,
           (1000 * extract(epoch FROM pg_stat_get_last_vacuum_time(c.oid)))::bigint,
           (1000 * extract(epoch FROM pg_stat_get_last_autovacuum_time(c.oid)))::bigint,
           current_setting('autovacuum')::bool AND (SELECT option_value::bool
             FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_enabled') IS NOT FALSE
         FROM chosen JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = relnamespace,
           LATERAL (SELECT string_agg(pg_relation_filenode(indexrelid)::text, ' ') index_files,
             sum(pg_stat_get_numscans(indexrelid)) index_scans FROM pg_index WHERE indrelid = c.oid) i
         WHERE (nspname, relname) <> ('quorate', 'term')"
    )
}

/// Reads a row of [`query`].
pub(crate) fn table(row: &Row, database: &str, sizes: &FileSizes, read_at: WallMillis) -> Table {
    let bytes = |column| {
        let numbers = row.text(column).split(' ').filter_map(|number| number.parse::<u32>().ok());
        numbers.filter_map(|number| sizes.relations.get(&number)).sum()
    };
    Table {
        database: database.to_owned(),
        schema: from_hex(row.text(0)),
        name: from_hex(row.text(1)),
        read_at,
        table_bytes: bytes(2),
        index_bytes: bytes(3),
        live_rows: row.get(4),
        planned_rows: row.get(5),
        dead_rows: row.get(6),
        scans: row.get(7),
        scanned_rows: row.get(8),
        index_scans: row.get(9),
        vacuumed_at: row.optional(10),
        autovacuumed_at: row.optional(11),
        has_autovacuum: row.is_true(12),
    }
}
