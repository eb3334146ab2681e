//! The queries that read a database's code from the system catalogs, and where the last read ended.
//!
//! After DDL, the queries search only new or changed definitions, so their cost hardly grows with the
//! number of tables. [`CHANGES`] runs first, and reports which other queries are needed. All run with
//! `search_path = pg_catalog`.

use quorate_core::Term;

use crate::pool::server::Answer;

/// Where the last read ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bookmark {
    /// The values of [`PATTERNS`], as SQL literals.
    patterns: [String; 4],
    /// The last term that had lost commits. After a loss, OIDs and transaction IDs may repeat.
    pub(crate) last_loss: Option<Term>,
    /// The highest OID of a default value or a sequence.
    newest: u32,
    /// The oldest transaction whose changes may be unknown. `None`: all code is unknown.
    xmin: Option<u32>,
    /// The schema with which regions exchange tables, or 0. Its functions leave nothing in a session,
    /// and no query of an application runs them unseen.
    regions: u32,
    /// The OIDs that [`RELATIONS`] has returned. The next read checks these relations again.
    relations: Vec<u32>,
}

/// The placeholders in the queries below for the answer to [`CALLS`], in the order of its columns.
const PATTERNS: [&str; 4] = [":writing", ":leaving", ":setting", ":recalling"];

/// The schemas whose functions belong to the server. Those of Citus and of a major upgrade look
/// suspect, which would add a check of the session to every write.
const INTERNAL: &str = "\
ARRAY(SELECT oid FROM pg_namespace WHERE nspname = 'pg_catalog' \
OR nspname IN ('citus_internal', 'quorate_upgrade') \
AND (SELECT rolsuper FROM pg_roles WHERE oid = nspowner))";

/// Reads the OIDs of four groups of functions, for [`PATTERNS`]:
///
/// - Functions of `pg_catalog` that write, or have other effects besides their result. PostgreSQL
///   allows some of them in read-only transactions, and some on standbys.
/// - Functions that leave state in the session.
/// - `set_config`.
/// - `currval` and `lastval`.
///
/// The other queries search the internal form of expressions for these OIDs. PostgreSQL would wait
/// for locks on the tables to print expressions as SQL.
///
/// The last column has the regions' schema, so that queries can be sent together with [`CHANGES`].
pub(crate) const CALLS: &str = "\
SELECT string_agg(oid::text, '|') FILTER (WHERE pronamespace = 'pg_catalog'::regnamespace AND \
proname ~ '^(nextval|setval|setseed|set_config|lowrite|\
lo_(creat|create|export|from_bytea|import|open|put|truncate|truncate64|unlink)|\
pg_(try_)?advisory_.*|pg_notify|txid_current|pg_current_xact_id|pg_export_snapshot|\
pg_logical_emit_message|pg_logical_slot_get_.*|pg_replication_(slot_advance|origin_.*)|\
pg_(create|copy|drop)_.*|pg_(switch_wal|promote|reload_conf|rotate_logfile.*|wal_replay_.*)|\
pg_(cancel|terminate)_backend|pg_log_.*|pg_backup_.*|pg_stat_(reset.*|force_next_flush)|\
pg_import_system_collations|brin_.*|gin_clean_pending_list|ts_stat|\
(query|cursor|table|schema|database)_to_xml.*)$'), \
string_agg(oid::text, '|') FILTER (\
WHERE proname ~ '^(set_config|setseed|pg_(try_)?advisory_.*|dblink.*)$'), \
string_agg(oid::text, '|') FILTER (WHERE proname = 'set_config'), \
string_agg(oid::text, '|') FILTER (WHERE proname IN ('currval', 'lastval')), \
(SELECT oid FROM pg_namespace WHERE nspname = 'quorate' \
AND (SELECT rolsuper FROM pg_roles WHERE oid = nspowner)) FROM pg_proc";

/// The answer to [`CHANGES`], in the order of its columns after the first three.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Found {
    Functions = 3,
    /// Views, or rules of tables.
    Views,
    /// Policies, operators, casts, aggregates, or checks of domains.
    OtherCode,
    Sequences,
    SuspectDefaults,
    SuspectViews,
    Recalls,
    GivesAhead,
    ForeignTables,
}

impl Found {
    pub(crate) fn is_in(self, changes: &Answer) -> bool {
        changes.column(0, self as usize) == Some(b"t")
    }
}

/// Reads the next [`Bookmark`], and what has changed since the last one.
///
/// These queries keep patterns out of plain `WHERE` conditions, because the planner would spend
/// milliseconds on trying them on its statistics.
pub(crate) const CHANGES: &str = "\
SELECT pg_snapshot_xmin(pg_current_snapshot())::xid, GREATEST(:newest, d.newest, s.newest), \
(SELECT oid FROM pg_namespace WHERE nspname = 'quorate' \
AND (SELECT rolsuper FROM pg_roles WHERE oid = nspowner)), \
EXISTS (SELECT FROM pg_proc r WHERE oid >= 16384 AND :changed), v.changed, \
EXISTS (SELECT FROM pg_policy r WHERE :changed) \
OR EXISTS (SELECT FROM pg_operator r WHERE oid >= 16384 AND :changed) \
OR EXISTS (SELECT FROM pg_cast r WHERE oid >= 16384 AND :changed) \
OR EXISTS (SELECT FROM pg_aggregate r WHERE aggfnoid >= 16384 AND :changed) \
OR EXISTS (SELECT FROM pg_constraint r WHERE contypid >= 16384 AND :changed), \
s.newest IS NOT NULL, d.leaves, v.leaves, d.recalls OR v.recalls, s.gives_ahead, \
EXISTS (SELECT FROM pg_foreign_table) OR EXISTS (SELECT FROM pg_extension WHERE extname = 'citus') \
FROM (SELECT max(oid), bool_or(adbin::text ~ :leaving), bool_or(adbin::text ~ :recalling) \
FROM pg_attrdef WHERE oid > :newest) d (newest, leaves, recalls), \
(SELECT count(*) > 0, bool_or(ev_type = '1' AND ev_action::text ~ :leaving), \
bool_or(ev_action::text ~ :recalling) \
FROM pg_rewrite r WHERE oid >= 16384 AND :changed) v (changed, leaves, recalls), \
(SELECT max(seqrelid), bool_or(seqcache > 1) \
FROM pg_sequence WHERE seqrelid > :newest) s (newest, gives_ahead)";

/// Reads the functions outside [`INTERNAL`] that share a name with a changed one. The query skips the
/// functions of regions, except for the names that other regions call.
///
/// A function is suspect if its source mentions anything that outlives a transaction, or is no
/// readable SQL. After a call, the session is checked, or the client keeps its connection.
/// `Makes` finds the settings that the source changes.
pub(crate) const FUNCTIONS: &str = "\
SELECT f.proname, bool_or(f.provolatile = 'v'), bool_or( \
(SELECT lanname FROM pg_language WHERE oid = f.prolang) \
NOT IN ('sql', 'plpgsql', 'internal', 'c') OR code.leaves), \
string_agg(CASE WHEN code.leaves THEN concat_ws(';', ( \
SELECT string_agg('set_config(' || \
split_part(left(call.text, 200), ';', 1), ';') FROM \
regexp_split_to_table(code.text, 'set_config\"?\\s*\\(', 'i') \
WITH ORDINALITY AS call(text, at) WHERE call.at > 1), ( \
SELECT string_agg(made.found[1], ';') FROM regexp_matches(code.text, \
'.?\\mset\\s+(?:session\\s+)?[\\w$\"]*(?:\\.[\\w$.\"]*.?|%|'')', 'gi') made(found))) END, ';'), \
bool_or(code.leaves AND code.text ~* 'client_min_messages'), \
bool_or(code.text ~* '(currval|lastval)' OR f.prosqlbody::text ~ :recalling), \
bool_or(code.leaves AND code.text ~* 'synchronous_commit'), \
bool_or(code.text ~* '(nextval|setval)' OR f.prosqlbody::text ~ :writing), \
bool_or(f.provolatile <> 'v' AND f.pronamespace <> :regions \
AND (SELECT lanname FROM pg_language WHERE oid = f.prolang) NOT IN ('internal', 'c')) \
FROM pg_proc f \
CROSS JOIN LATERAL (SELECT body.text, body.text ~* \
'(set_config|setseed|pg_temp|advisory|with\\s+hold|dblink|\\mtemp(orary)?\\M|\
(^|;|''|[$]|begin|then|else|loop|>>)(\\s|--[^\\n]*\\n|/\\*([^*]|\\*+[^*/])*\\*+/)*\
(set|reset|load|listen|prepare|deallocate|discard)\\s)' \
FROM (SELECT CASE WHEN f.pronamespace = :regions THEN '' WHEN f.prosqlbody IS NULL THEN f.prosrc \
WHEN f.prosqlbody::text !~ ':rtekind 0 ' \
THEN pg_get_function_sqlbody(f.oid) WHEN f.prosqlbody::text ~ :setting \
THEN 'set_config(' WHEN f.prosqlbody::text ~ :leaving \
THEN 'advisory' ELSE '' END) AS body(text) \
OFFSET 0) AS code(text, leaves) \
WHERE f.oid >= 16384 AND f.pronamespace <> ALL (:internal) \
AND :named AND (f.prosecdef OR f.pronamespace <> :regions) GROUP BY f.proname LIMIT 50000";

/// Reads whether a statement can run a volatile function without naming it.
pub(crate) const HIDDEN_VOLATILE: &str = "\
SELECT EXISTS (SELECT FROM pg_proc f WHERE f.provolatile = 'v' AND f.prokind IN ('f', 'w') \
AND f.oid >= 16384 AND f.pronamespace <> ALL (:internal) AND \
f.prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) AND f.pronamespace <> :regions \
AND (EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass \
AND d.refobjid = f.oid AND d.classid IN ('pg_rewrite'::regclass, 'pg_operator'::regclass, \
'pg_cast'::regclass, 'pg_constraint'::regclass, 'pg_policy'::regclass, 'pg_proc'::regclass) OFFSET 0) \
OR f.pronargs = 1 AND EXISTS (SELECT FROM pg_type t \
WHERE t.oid = f.proargtypes[0] AND t.typtype IN ('c', 'p') OFFSET 0)))";

/// Reads whether an operator, a cast, an aggregate or a domain's check runs a writing built-in function.
pub(crate) const HIDDEN_BUILT_IN: &str = "\
SELECT EXISTS (SELECT FROM ( \
SELECT oprcode::oid FROM pg_operator WHERE oid >= 16384 UNION ALL \
SELECT castfunc FROM pg_cast WHERE oid >= 16384 UNION ALL \
SELECT unnest(ARRAY[aggtransfn::oid, aggfinalfn::oid]) FROM pg_aggregate WHERE aggfnoid >= 16384 \
OFFSET 0) AS by(id) WHERE textregexeq(':funcid ' || by.id || ' ', :writing)) \
OR EXISTS (SELECT FROM pg_constraint WHERE contypid >= 16384 AND textregexeq(conbin::text, :writing))";

/// Reads the relations that run a writing built-in function when a query reads them. Views that read
/// such a relation are included. A materialized view has no name here.
///
/// Volatile functions of the database itself are left out: they are mostly harmless there, and
/// standbys try them. Views that read a sequence are included, because a standby shows values up to
/// 32 ahead.
pub(crate) const RELATIONS: &str = "\
WITH RECURSIVE behind(rel) AS (\
SELECT ev_class FROM pg_rewrite r WHERE oid >= 16384 AND ev_type = '1' \
AND CASE WHEN :changed OR ev_class = ANY (:relations) THEN ev_action::text ~ :writing \
OR EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid \
AND d.refclassid = 'pg_class'::regclass \
AND (SELECT true FROM pg_sequence WHERE seqrelid = d.refobjid) OFFSET 0) END \
UNION SELECT polrelid FROM pg_policy r \
WHERE CASE WHEN :changed OR polrelid = ANY (:relations) THEN polqual::text ~ :writing END \
UNION SELECT (SELECT ev_class FROM pg_rewrite WHERE oid = d.objid AND ev_type = '1') \
FROM behind, LATERAL (SELECT objid FROM pg_depend WHERE refclassid = 'pg_class'::regclass \
AND refobjid = behind.rel AND classid = 'pg_rewrite'::regclass OFFSET 0) d) \
SELECT (SELECT relname FROM pg_class WHERE oid = rel AND relkind <> 'm'), rel \
FROM behind WHERE rel IS NOT NULL LIMIT 50000";

/// Reads the names of new sequences. A temporary one has none here.
pub(crate) const SEQUENCES: &str = "\
SELECT (SELECT relname FROM pg_class WHERE oid = seqrelid AND relpersistence <> 't') \
FROM pg_sequence WHERE seqrelid > :newest LIMIT 50000";

/// Reads a hash of all columns.
pub(crate) const COLUMNS: &str = "\
SELECT sum(hashint8(hashoid(a.attrelid)::int8 * 65537 + hashoid(a.atttypid) \
+ a.attnum * 31 + a.atttypmod)) FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid \
WHERE c.oid >= 16384 AND c.relpersistence <> 't' AND a.attnum > 0";

impl Bookmark {
    /// A bookmark from which the queries cover all tables and all code. `calls` answers [`CALLS`].
    pub(crate) fn first(calls: &Answer, last_loss: Option<Term>) -> Self {
        let pattern = |column| {
            let oids = calls.column(0, column).unwrap_or_default().iter().copied().map(char::from);
            let oids: String = oids.filter(|c| c.is_ascii_digit() || *c == '|').collect();
            format!("':(func|opfunc)id ({oids}) '")
        };
        Self { patterns: std::array::from_fn(pattern), last_loss, ..Self::default() }
    }

    /// Takes the regions' schema from the answer to [`CALLS`].
    pub(crate) fn expect_regions(&mut self, calls: &Answer) {
        self.regions = number(calls.column(0, PATTERNS.len())).unwrap_or(0);
    }

    /// The first bookmark of the next scan of all tables, if [`CALLS`] gets the same answer again.
    pub(crate) fn before_tables(&self) -> Self {
        Self { newest: 0, ..self.before_code() }
    }

    /// A bookmark from which the queries cover all code, but only new tables.
    pub(crate) fn before_code(&self) -> Self {
        Self { xmin: None, relations: Vec::new(), ..self.clone() }
    }

    /// Whether a relation runs a writing function. [`CHANGES`] misses a rename of such a relation.
    pub(crate) fn has_relations(&self) -> bool {
        !self.relations.is_empty()
    }

    /// A query with the values for its placeholders.
    pub(crate) fn fill(&self, query: &str) -> String {
        let (changed, named) = match self.xmin {
            None => ("true".to_owned(), "true"),
            Some(xmin) => (
                format!("age(r.xmin) <= age('{xmin}'::xid)"),
                "f.proname = ANY (ARRAY(SELECT proname FROM pg_proc r WHERE oid >= 16384 AND :changed))",
            ),
        };
        let relations: Vec<_> = self.relations.iter().map(u32::to_string).collect();
        let query = query
            .replace(":named", named)
            .replace(":internal", INTERNAL)
            .replace(":changed", &changed)
            .replace(":newest", &format!("'{}'::oid", self.newest))
            .replace(":regions", &format!("'{}'::oid", self.regions))
            .replace(":relations", &format!("'{{{}}}'::oid[]", relations.join(",")));
        let patterns = PATTERNS.iter().zip(&self.patterns);
        patterns.fold(query, |query, (name, pattern)| query.replace(name, pattern))
    }

    /// Takes the regions' schema from the answer to [`CHANGES`].
    pub(crate) fn find_regions(&mut self, changes: &Answer) {
        self.regions = number(changes.column(0, 2)).unwrap_or(0);
    }

    /// Moves past the answers to [`CHANGES`] and [`RELATIONS`].
    pub(crate) fn advance(&mut self, changes: &Answer, relations: &Answer) {
        self.xmin = number(changes.column(0, 0));
        self.newest = number(changes.column(0, 1)).unwrap_or(self.newest);
        let rows = 0..relations.rows.len();
        self.relations = rows.filter_map(|row| number(relations.column(row, 1))).collect();
    }
}

fn number(text: Option<&[u8]>) -> Option<u32> {
    str::from_utf8(text?).ok()?.parse().ok()
}
