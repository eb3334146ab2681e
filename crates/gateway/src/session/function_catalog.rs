//! The gateway's cache of a database's functions, read from the system catalogs.
//!
//! Some facts need a scan of all tables. Most reads therefore cover only the default values and
//! sequences that are newer than the last read, and keep the known facts about the rest.

use foldhash::{HashMap, HashSet};
use quorate_wire::sql::{Functions, Knowledge};

use crate::limits;
use crate::pool::server::Answer;
use crate::session::effects::contains;
use crate::session::function_settings::Makes;

/// Functions outside `pg_catalog`, by name, and what else in the database runs code.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    functions: HashMap<Box<[u8]>, Knowledge>,
    /// Views, and tables with policies, that call a built-in function which writes.
    relations: HashSet<Box<[u8]>>,
    sequences: HashSet<Box<[u8]>>,
    /// Some function may leave state in the session. So may functions that call it, and writes to
    /// tables whose triggers do.
    pub(crate) suspect: bool,
    /// The same for a default value.
    pub(crate) suspect_defaults: bool,
    /// The same for a view.
    pub(crate) suspect_views: bool,
    /// Custom settings that functions change.
    pub(crate) settings: Vec<Box<[u8]>>,
    /// Some code may change settings with unknown names.
    pub(crate) makes_others: bool,
    /// Some function may suppress warnings for its client.
    pub(crate) hides_warnings: bool,
    /// Functions that change settings with unknown names for longer than their transaction.
    makers: Vec<Box<[u8]>>,
    /// A statement that looks like a read may write: a volatile function is behind a view, an
    /// operator, a cast, a domain's check, a policy, an aggregate or `row.function`.
    pub(crate) hidden_writes: bool,
    /// Writes may go to another database, whose commits are unknown here.
    pub(crate) foreign_tables: bool,
    /// Functions, default values or views use `currval` or `lastval`.
    pub(crate) recalls: bool,
    /// Some sequence has a `CACHE` above 1. A connection that forgets its sequence values then
    /// loses those that it got in advance.
    pub(crate) gives_ahead: bool,
    /// A hash of all columns and their types. When it changes, statements may take and return
    /// something else.
    columns: Box<[u8]>,
    /// The highest OID of a default value or a sequence.
    newest: u32,
    /// The values of [`PATTERNS`], as SQL literals.
    patterns: [String; 4],
    /// Whether it was read from the database.
    pub(crate) known: bool,
}

/// The placeholders in the queries below for the answer to [`CALLS`], in the order of its columns.
const PATTERNS: [&str; 4] = [":writing", ":leaving", ":setting", ":recalling"];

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
string_agg(oid::text, '|') FILTER (WHERE proname IN ('currval', 'lastval')) FROM pg_proc";

/// The condition that the function `f` is one of those with which regions exchange tables. They leave
/// nothing in a session, and no query of an application runs them unseen.
macro_rules! is_of_regions {
    () => {
        "f.pronamespace IN (SELECT n.oid FROM pg_catalog.pg_namespace n JOIN pg_catalog.pg_roles r \
ON r.oid = n.nspowner WHERE n.nspname = 'quorate' AND r.rolsuper)"
    };
}

/// Reads all functions outside `pg_catalog`. The query skips the functions of regions, except for
/// the names that other regions call.
///
/// A function is suspect if its source mentions anything that outlives a transaction, or is no
/// readable SQL. After a call, the session is checked, or the client keeps its connection.
/// [`Makes`] finds the settings that the source changes.
const QUERY: &str = concat!(
    "\
SELECT f.proname, pg_catalog.bool_or(f.provolatile = 'v'), pg_catalog.bool_or( \
l.lanname NOT IN ('sql', 'plpgsql', 'internal', 'c') OR code.leaves), \
pg_catalog.string_agg(CASE WHEN code.leaves THEN pg_catalog.concat_ws(';', ( \
SELECT pg_catalog.string_agg('set_config(' || \
pg_catalog.split_part(pg_catalog.left(call.text, 200), ';', 1), ';') FROM \
pg_catalog.regexp_split_to_table(code.text, 'set_config\"?\\s*\\(', 'i') \
WITH ORDINALITY AS call(text, at) WHERE call.at > 1), ( \
SELECT pg_catalog.string_agg(made.found[1], ';') FROM pg_catalog.regexp_matches(code.text, \
'.?\\mset\\s+(?:session\\s+)?[\\w$\"]*(?:\\.[\\w$.\"]*.?|%|'')', 'gi') made(found))) END, ';'), \
pg_catalog.bool_or(code.leaves AND code.text ~* 'client_min_messages') \
FROM pg_catalog.pg_proc f \
JOIN pg_catalog.pg_language l ON l.oid = f.prolang \
CROSS JOIN LATERAL (SELECT body.text, body.text ~* \
'(set_config|setseed|pg_temp|advisory|with\\s+hold|dblink|\\mtemp(orary)?\\M|\
(^|;|''|[$]|begin|then|else|loop|>>)(\\s|--[^\\n]*\\n|/\\*([^*]|\\*+[^*/])*\\*+/)*\
(set|reset|load|listen|prepare|deallocate|discard)\\s)' \
FROM (SELECT CASE WHEN ",
    is_of_regions!(),
    " THEN '' WHEN f.prosqlbody IS NULL THEN f.prosrc \
WHEN f.prosqlbody::pg_catalog.text !~ ':rtekind 0 ' \
THEN pg_catalog.pg_get_function_sqlbody(f.oid) WHEN f.prosqlbody::pg_catalog.text ~ :setting \
THEN 'set_config(' WHEN f.prosqlbody::pg_catalog.text ~ :leaving \
THEN 'advisory' ELSE '' END) AS body(text) \
OFFSET 0) AS code(text, leaves) \
WHERE f.oid >= 16384 AND f.pronamespace <> 'pg_catalog'::pg_catalog.regnamespace \
AND (f.prosecdef OR NOT ",
    is_of_regions!(),
    ") GROUP BY f.proname LIMIT 50000"
);

/// Reads what else runs code, such as default values and views. If any function is suspect, these
/// count as suspect, too.
const HIDDEN: &str = concat!(
    "SELECT EXISTS (SELECT FROM pg_catalog.pg_attrdef WHERE oid > :newest AND \
adbin::pg_catalog.text ~ :leaving), \
EXISTS (SELECT FROM pg_catalog.pg_rewrite WHERE oid >= 16384 AND ev_type = '1' AND \
ev_action::pg_catalog.text ~ :leaving), \
EXISTS (SELECT FROM pg_catalog.pg_proc f WHERE f.provolatile = 'v' AND f.prokind IN ('f', 'w') AND \
f.oid >= 16384 AND f.pronamespace <> 'pg_catalog'::pg_catalog.regnamespace AND \
f.prorettype NOT IN ('trigger'::pg_catalog.regtype, 'event_trigger'::pg_catalog.regtype) AND NOT ",
    is_of_regions!(),
    " AND \
(EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE \
d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid = f.oid AND \
d.classid IN ('pg_catalog.pg_rewrite'::pg_catalog.regclass, \
'pg_catalog.pg_operator'::pg_catalog.regclass, 'pg_catalog.pg_cast'::pg_catalog.regclass, \
'pg_catalog.pg_constraint'::pg_catalog.regclass, 'pg_catalog.pg_policy'::pg_catalog.regclass, \
'pg_catalog.pg_proc'::pg_catalog.regclass)) OR \
f.pronargs = 1 AND EXISTS (SELECT FROM pg_catalog.pg_type t \
WHERE t.oid = f.proargtypes[0] AND t.typtype IN ('c', 'p')))) \
OR EXISTS (SELECT FROM ( \
SELECT oprcode::pg_catalog.oid FROM pg_catalog.pg_operator WHERE oid >= 16384 UNION ALL \
SELECT castfunc FROM pg_catalog.pg_cast WHERE oid >= 16384 UNION ALL \
SELECT aggtransfn::pg_catalog.oid FROM pg_catalog.pg_aggregate WHERE aggfnoid >= 16384 UNION ALL \
SELECT aggfinalfn::pg_catalog.oid FROM pg_catalog.pg_aggregate WHERE aggfnoid >= 16384) AS by(id) \
WHERE ':funcid ' || by.id || ' ' ~ :writing) \
OR EXISTS (SELECT FROM pg_catalog.pg_constraint \
WHERE contypid >= 16384 AND conbin::pg_catalog.text ~ :writing), \
GREATEST((SELECT pg_catalog.max(oid) FROM pg_catalog.pg_attrdef), \
(SELECT pg_catalog.max(seqrelid) FROM pg_catalog.pg_sequence)), \
EXISTS (SELECT FROM pg_catalog.pg_foreign_table), \
EXISTS (SELECT FROM pg_catalog.pg_sequence WHERE seqcache > 1), \
(EXISTS (SELECT FROM pg_catalog.pg_attrdef WHERE oid > :newest AND adbin::pg_catalog.text ~ :recalling) \
OR EXISTS (SELECT FROM pg_catalog.pg_rewrite WHERE oid >= 16384 AND ev_action::pg_catalog.text ~ :recalling) \
OR EXISTS (SELECT FROM pg_catalog.pg_proc f \
WHERE f.oid >= 16384 AND f.pronamespace <> 'pg_catalog'::pg_catalog.regnamespace \
AND NOT ",
    is_of_regions!(),
    " AND (f.prosrc ~* '(currval|lastval)' OR f.prosqlbody::pg_catalog.text ~ :recalling)))"
);

/// A further column for [`HIDDEN`]: the hash of all columns.
const COLUMNS: &str = ", (SELECT pg_catalog.sum(pg_catalog.hashint8(\
pg_catalog.hashoid(a.attrelid)::pg_catalog.int8 * 65537 + pg_catalog.hashoid(a.atttypid) \
+ a.attnum * 31 + a.atttypmod)) \
FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_class c ON c.oid = a.attrelid \
WHERE c.oid >= 16384 AND c.relpersistence <> 't' AND a.attnum > 0)";

/// Reads the names of relations that run a writing built-in function when a query reads them. Views
/// that read such a relation are included.
///
/// Volatile functions of the database itself are left out: they are mostly harmless there, and
/// standbys try them. Sequences are included, and views that read one, because a standby shows
/// values up to 32 ahead.
const RELATIONS: &str = "\
WITH RECURSIVE behind(rel) AS (\
SELECT r.ev_class FROM pg_catalog.pg_rewrite r \
WHERE r.oid >= 16384 AND r.ev_type = '1' AND r.ev_action::pg_catalog.text ~ :writing \
UNION SELECT p.polrelid FROM pg_catalog.pg_policy p WHERE p.polqual::pg_catalog.text ~ :writing \
UNION SELECT seqrelid FROM pg_catalog.pg_sequence WHERE seqrelid > :newest \
UNION SELECT r.ev_class FROM pg_catalog.pg_rewrite r WHERE r.oid >= 16384 AND r.ev_type = '1' \
AND EXISTS (SELECT FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_sequence s ON s.seqrelid = d.refobjid \
WHERE d.classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass AND d.objid = r.oid \
AND d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass OFFSET 0) \
UNION SELECT r.ev_class FROM behind JOIN pg_catalog.pg_depend d ON d.refobjid = behind.rel \
AND d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass \
AND d.classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass \
JOIN pg_catalog.pg_rewrite r ON r.oid = d.objid AND r.ev_type = '1') \
SELECT DISTINCT c.relname, c.relkind = 'S' FROM behind, LATERAL (SELECT relname, relkind \
FROM pg_catalog.pg_class WHERE oid = behind.rel AND relkind <> 'm' \
AND (relkind <> 'S' OR relpersistence <> 't') OFFSET 0) c LIMIT 50000";

impl Catalog {
    /// A catalog that knows only the answer to [`CALLS`]. Its queries cover all tables.
    pub(crate) fn empty(calls: &Answer) -> Self {
        let pattern = |column| {
            let oids = calls.column(0, column).unwrap_or_default().iter().copied().map(char::from);
            let oids: String = oids.filter(|c| c.is_ascii_digit() || *c == '|').collect();
            format!("':(func|opfunc)id ({oids}) '")
        };
        Self { patterns: std::array::from_fn(pattern), ..Self::default() }
    }

    /// The queries that bring this catalog up to date.
    pub(crate) fn queries(&self) -> [String; 3] {
        let hidden = [HIDDEN, if self.known { "" } else { COLUMNS }].concat();
        [QUERY, &hidden, RELATIONS].map(|query| {
            let query = query.replace(":newest", &format!("'{}'", self.newest));
            let patterns = PATTERNS.iter().zip(&self.patterns);
            patterns.fold(query, |query, (name, pattern)| query.replace(name, pattern))
        })
    }

    /// The catalog that follows from the answers to [`Self::queries`].
    pub(crate) fn updated(&self, answer: &Answer, hidden: &Answer, relations: &Answer) -> Self {
        let is = |column| hidden.column(0, column) == Some(b"t");
        let number = |text| str::from_utf8(text).ok()?.parse().ok();
        let names = |sequences: bool| {
            let is_wanted =
                move |row: &usize| (relations.column(*row, 1) == Some(b"t")) == sequences;
            let rows = (0..relations.rows.len()).filter(is_wanted);
            rows.filter_map(|row| relations.column(row, 0)).map(Box::from).collect()
        };
        let mut catalog = Self {
            known: true,
            relations: names(false),
            sequences: names(true),
            suspect_defaults: is(0) || self.suspect_defaults,
            suspect_views: is(1),
            hidden_writes: is(2),
            foreign_tables: is(4),
            gives_ahead: is(5),
            recalls: is(6) || self.recalls,
            newest: hidden.column(0, 3).and_then(number).unwrap_or(0),
            columns: hidden.column(0, 7).unwrap_or(&self.columns).into(),
            patterns: self.patterns.clone(),
            ..Self::default()
        };
        catalog.sequences.extend(self.sequences.iter().cloned());
        for row in 0..answer.rows.len() {
            let Some(name) = answer.column(row, 0) else { continue };
            let is = |column| answer.column(row, column) == Some(b"t");
            let (volatile, suspect) = (is(1), is(2));
            catalog.suspect |= suspect;
            catalog.hides_warnings |= is(4);
            catalog.learn_makes(name, answer.column(row, 3).unwrap_or_default());
            let knowledge = match (suspect, volatile) {
                (true, _) => Knowledge::Suspect,
                (false, true) => Knowledge::Volatile,
                (false, false) => Knowledge::Stable,
            };
            catalog.functions.insert(name.into(), knowledge);
        }
        // The settings that these change were not read.
        catalog.makes_others |= catalog.suspect_defaults || catalog.suspect_views;
        if catalog.suspect {
            // Any function may call the suspect one.
            catalog.suspect_views = true;
            for knowledge in catalog.functions.values_mut() {
                *knowledge = Knowledge::Suspect;
            }
        }
        catalog
    }

    /// Records the settings that a function changes.
    fn learn_makes(&mut self, name: &[u8], code: &[u8]) {
        let mut makes = Makes::default();
        makes.read(code);
        if makes.others && makes.lasting {
            self.makers.push(name.into());
        }
        self.makes_others |= makes.others;
        self.settings.extend(makes.names);
        self.settings.sort_unstable();
        self.settings.dedup();
        if self.settings.len() > limits::SETTINGS_IN_CODE_MAX {
            self.settings.truncate(limits::SETTINGS_IN_CODE_MAX);
            self.makes_others = true;
        }
    }

    /// Whether a text calls a function that may change settings with unknown names.
    pub(crate) fn makes_unknown(&self, sql: &[u8]) -> bool {
        self.makers.iter().any(|name| contains(sql, name))
    }
}

impl Functions for Catalog {
    fn knowledge(&self, name: &[u8]) -> Knowledge {
        self.functions.get(name).copied().unwrap_or(Knowledge::Unknown)
    }

    fn are_behind(&self, name: &[u8]) -> bool {
        self.relations.contains(name)
    }

    fn are_behind_some(&self) -> bool {
        !self.relations.is_empty()
    }

    fn is_sequence(&self, name: &[u8]) -> bool {
        self.sequences.contains(name)
    }
}
