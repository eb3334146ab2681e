//! The SQL that Quorate generates for one exchanged table. It names only the columns of the key and
//! of the rule, so other columns may change.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use quorate_core::region::Merge;
use quorate_logical::TEXT_SETTINGS;

use super::Table;
use crate::home::{APPLIER, JUDGE, application_name};

impl Table {
    /// Creates [`Self::keys`]. A record holds while `xid` is the visible row's `xmin`, or both are
    /// null. Its version is `at` and `region`, or else its own commit timestamp.
    ///
    /// | `kind` | the key has |
    /// |---|---|
    /// | `deleted` | a tombstone |
    /// | `missing` | a tombstone of a row that was not there |
    /// | `parked` | the row `parked`, which cannot become visible |
    /// | `version` | the visible row, with this version |
    /// | `locked` | nothing; only the transaction that locks the key sees this |
    pub(super) fn create_keys(&self) -> String {
        let (keys, sql) = (self.keys(), &self.sql);
        let columns = self.each_key(", ", |k, _, column| format!("{} AS key{k}", column.sql()));
        format!(
            "CREATE TABLE {keys} AS SELECT {columns} FROM ONLY {sql} WITH NO DATA;
             ALTER TABLE {keys} ADD PRIMARY KEY ({0}), ADD kind text NOT NULL, ADD xid xid,
                 ADD at bigint, ADD region text, ADD parked jsonb, ADD because text,
                 ADD stays boolean NOT NULL DEFAULT false;
             CREATE INDEX ON {keys} ({0}) WHERE kind IN ('parked', 'missing');
             SELECT quorate.make_private('{keys}');
             GRANT SELECT, INSERT, UPDATE, DELETE ON {keys} TO {APPLIER}",
            self.key_names()
        )
    }

    /// The statement that gives keys tombstones with the version of the current transaction.
    pub(crate) fn bury(&self, keys: &str) -> String {
        format!(
            "INSERT INTO {0} ({1}, kind) SELECT *, 'deleted' FROM ({keys}) buried ON CONFLICT ({1})
             DO UPDATE SET (kind, xid, at, region, parked, because, stays)
                 = ('deleted', NULL, NULL, NULL, NULL, NULL, false)",
            self.keys(),
            self.key_names()
        )
    }

    /// Creates the triggers, for every session except those of appliers. PostgreSQL fires triggers by
    /// name: users' triggers change a row before it is merged, and write further rows afterwards.
    pub(super) fn create_triggers(&self) -> String {
        // PostgreSQL parses each condition again for every statement, so the conditions are short.
        let is_application = format!("session_user <> '{APPLIER}'::text");
        let judge = escape_literal(&application_name(JUDGE));
        let is_local = format!("{is_application} OR current_setting('application_name') = {judge}");
        let trigger = |name: &str, events: &str, each: &str, function: &str| {
            format!(
                "CREATE TRIGGER {name} {events} ON {0} FOR EACH {each}
                     EXECUTE FUNCTION quorate.{function}();
                 ALTER TABLE {0} ENABLE ALWAYS TRIGGER {name};",
                self.sql
            )
        };
        let (row, statement) =
            (format!("ROW WHEN ({is_local})"), format!("STATEMENT WHEN ({is_application})"));
        let written = format!("written_{}", self.id);
        let mut sql = self.create_functions();
        sql += &trigger("aa_quorate_row", "AFTER INSERT OR UPDATE OR DELETE", &row, &written);
        let all = "BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE";
        sql += &trigger("aa_quorate_statement", all, &statement, "check_write");
        if !self.before_write().is_empty() {
            let merging = format!("merging_{}", self.id);
            sql += &trigger("zz_quorate_merge", "BEFORE INSERT OR UPDATE", &row, &merging);
        }
        sql
    }

    /// Creates or replaces the functions of the triggers. An assignment to a column runs the
    /// constraints of its domain, so the function that merges has only its caller's rights.
    pub(super) fn create_functions(&self) -> String {
        let written = format!("written_{}", self.id);
        let mut sql = self.function(&written, ("DEFINER", APPLIER), &self.after_write());
        let before = self.before_write();
        if !before.is_empty() {
            let (name, body) =
                (format!("merging_{}", self.id), format!("BEGIN {before} RETURN NEW; END"));
            sql += &self.function(&name, ("INVOKER", "CURRENT_USER"), &body);
        }
        sql
    }

    fn function(&self, name: &str, (security, owner): (&str, &str), body: &str) -> String {
        let set = |(name, value): &(&str, &str)| format!("SET {name} = {} ", escape_literal(value));
        // Only parts store values as text.
        let is_needed = |(name, _): &&(&str, &str)| {
            !self.rule.merge.is_empty() && !["client_encoding", "search_path"].contains(name)
        };
        format!(
            "CREATE OR REPLACE FUNCTION quorate.{name}() RETURNS trigger
                 LANGUAGE plpgsql SECURITY {security}
                 SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
                 SET plan_cache_mode = force_generic_plan {} AS {};
             REVOKE ALL ON FUNCTION quorate.{name} FROM PUBLIC;
             ALTER FUNCTION quorate.{name} OWNER TO {owner};",
            TEXT_SETTINGS.iter().filter(is_needed).map(set).collect::<String>(),
            escape_literal(body)
        )
    }

    /// Gives merged columns the values that the other regions will compute.
    fn before_write(&self) -> String {
        let assignment = |(at, merge): (usize, Merge)| {
            let (name, collate) = (self.columns[at].sql(), self.columns[at].collate());
            match merge {
                Merge::Counter => String::new(),
                Merge::Max => format!("NEW.{name} := greatest(NEW.{name}{collate}, OLD.{name});"),
                Merge::Min => format!("NEW.{name} := least(NEW.{name}{collate}, OLD.{name});"),
                Merge::Set => format!(
                    "NEW.{name} := ARRAY(SELECT DISTINCT e{collate} FROM unnest(NEW.{name}) e
                         WHERE e IS NOT NULL ORDER BY 1);"
                ),
            }
        };
        self.merged().map(assignment).collect()
    }

    /// Waits for the clock, checks the owner, and writes tombstones and parts. Most keys have no
    /// record, and the first query finds that out cheaply.
    fn after_write(&self) -> String {
        let has_key = |row: &str| {
            self.each_key(" AND ", |k, _, column| format!("k.key{k} = {row}.{}", column.sql()))
        };
        let same_key = self.each_key(" AND ", |_, _, c| format!("OLD.{0} = NEW.{0}", c.sql()));
        let old_key = self.each_key(", ", |_, _, column| format!("OLD.{}", column.sql()));
        // For other regions, a row that must stay from now on is deleted.
        let is_buried = match self.travels {
            None => "quorate_is_gone".to_owned(),
            Some(_) => format!(
                "TG_OP <> 'INSERT' AND {} AND (quorate_is_gone OR NOT {})",
                self.row_travels("OLD"),
                self.row_travels("NEW")
            ),
        };
        format!(
            "#variable_conflict use_column
             DECLARE
                 quorate_is_gone boolean := TG_OP <> 'INSERT' AND ({same_key}) IS NOT TRUE;
                 quorate_newest bigint;
                 quorate_is_parked boolean;
             BEGIN
                 IF pg_replication_origin_session_is_setup() THEN
                     RAISE 'a subscription cannot write %: other regions would not receive the change',
                         TG_RELID::regclass USING ERRCODE = 'feature_not_supported';
                 END IF;
                 IF TG_OP <> 'DELETE' THEN
                     PERFORM FROM {keys} k WHERE {new};
                 END IF;
                 IF FOUND OR quorate_is_gone THEN
                     SELECT max(coalesce(k.at, quorate.committed(k.xmin))), bool_or(k.kind = 'parked')
                     INTO quorate_newest, quorate_is_parked FROM {keys} k WHERE {old} OR {new};
                 END IF;
                 IF TG_OP <> 'INSERT' THEN
                     quorate_newest := greatest(quorate_newest, quorate.committed(OLD.xmin));
                 END IF;
                 IF quorate_newest >= quorate.micros(clock_timestamp()) THEN
                     PERFORM quorate.wait_for_clock(quorate_newest);
                 END IF;
                 {owner}
                 {key}
                 IF {is_buried} THEN {bury}; END IF;
                 {parts}
                 RETURN NULL;
             END",
            keys = self.keys(),
            old = has_key("OLD"),
            new = has_key("NEW"),
            owner = self.check_owner(),
            key = self.check_key(),
            bury = self.bury(&format!("SELECT {old_key}")),
            parts = self.write_parts(),
        )
    }

    fn row_travels(&self, row: &str) -> String {
        self.travels
            .as_ref()
            .map_or("true".into(), |is| format!("(SELECT {is} FROM (SELECT {row}.*) t)"))
    }

    /// Checks an integer key that a sequence may have given. Owned rows have a stricter check.
    fn check_key(&self) -> String {
        let key: Vec<_> = self.key_places().map(|at| &self.columns[at]).collect();
        let is_integer = |name: &str| ["smallint", "integer", "bigint"].contains(&name);
        let drawn = key.iter().find(|c| c.is_serial || key.len() == 1 && is_integer(&c.type_name));
        drawn.filter(|_| self.rule.owner.is_none()).map_or(String::new(), |column| {
            format!(
                "IF TG_OP = 'INSERT' THEN PERFORM quorate.check_key(TG_RELID, NEW.{}); END IF;",
                column.sql()
            )
        })
    }

    fn check_owner(&self) -> String {
        let Some(name) = &self.rule.owner else { return String::new() };
        let key = || self.key_places().map(|at| &self.columns[at]);
        let serial =
            key().find(|column| column.is_serial).filter(|_| key().all(|c| c.name != *name));
        // A type's owner can define its cast to text. Only built-in types have no schema here.
        let is_built_in =
            self.place(name).is_some_and(|at| !self.columns[at].type_name.contains('.'));
        let owner = |row: &str| match (is_built_in, escape_identifier(name)) {
            (true, column) => format!("{row}.{column}::text"),
            (false, column) => format!("rtrim(concat({row}.{column}))"),
        };
        format!(
            "IF TG_OP = 'INSERT' THEN
                 PERFORM quorate.check_owner(TG_RELID, {new}, {serial});
             ELSE
                 PERFORM quorate.check_owner(TG_RELID, {old}, NULL);
             END IF;
             IF quorate_is_parked THEN
                 RAISE 'cannot write this row of %: the row is parked. Remove the cause that quorate.parked shows',
                     TG_RELID::regclass USING ERRCODE = 'QR020';
             ELSIF TG_OP = 'UPDATE' AND quorate_is_gone THEN
                 RAISE 'cannot change the primary key of %, whose rows have owners', TG_RELID::regclass
                     USING ERRCODE = 'feature_not_supported', HINT = 'Insert a new row.';
             ELSIF TG_OP = 'UPDATE' AND {new} <> {old} THEN
                 PERFORM quorate.check_transfer(TG_RELID, {new}, NOT {travels});
             END IF;",
            old = owner("OLD"),
            new = owner("NEW"),
            serial = serial.map_or("NULL".to_owned(), |column| format!("NEW.{}", column.sql())),
            travels = self.row_travels("NEW"),
        )
    }

    fn write_parts(&self) -> String {
        if self.rule.merge.is_empty() {
            return String::new();
        }
        let values = |row: &str| {
            let value = |(at, merge): (usize, Merge)| {
                let value = format!("{row}.{}", self.columns[at].sql());
                let text = match merge {
                    Merge::Set => format!(
                        "ARRAY(SELECT format('%s', e) FROM unnest({value}) e WHERE e IS NOT NULL)"
                    ),
                    _ => format!("CASE num_nulls({value}) WHEN 0 THEN format('%s', {value}) END"),
                };
                format!("jsonb_build_object({}, {text})", escape_literal(&self.columns[at].name))
            };
            self.merged().map(value).collect::<Vec<_>>().join(" || ")
        };
        let write = |row: &str, old: &str, new: &str| {
            format!(
                "PERFORM quorate.write_part({}, jsonb_build_array({}), {}, {old}, {new});",
                escape_literal(&self.name),
                self.each_key(", ", |_, _, column| format!("format('%s', {row}.{})", column.sql())),
                escape_literal(&serde_json::json!(self.rule.merge).to_string()),
            )
        };
        let old = format!(
            "CASE WHEN TG_OP = 'UPDATE' AND NOT quorate_is_gone THEN {} END",
            values("OLD")
        );
        format!(
            "IF quorate_is_gone THEN {} END IF; IF TG_OP <> 'DELETE' THEN {} END IF;",
            write("OLD", "NULL", "NULL"),
            write("NEW", &old, &values("NEW"))
        )
    }

    /// The parts of the row with a key, as JSON. Deletes before `horizon` are left out.
    pub(crate) fn parts(&self, key: &str, horizon: &str) -> String {
        format!(
            "SELECT jsonb_agg(jsonb_build_object('writer', writer, 'value', value, 'at',
                 coalesce(p.at, v.at), 'region', coalesce(p.region, v.region)) ORDER BY writer COLLATE \"C\")
             FROM quorate.part p, quorate.version(p.xmin) v
             WHERE table_name = {} AND p.key = {key} AND (writer <> '' OR coalesce(p.at, v.at) >= {horizon})",
            escape_literal(&self.name)
        )
    }

    /// The query of `quorate.last_key`: the greatest key that [`Self::states`] would return.
    pub(super) fn last_key(&self) -> String {
        let (sql, keys, names) = (&self.sql, self.keys(), self.key_names());
        let own = self.each_key(", ", |_, _, column| format!("t.{}", column.sql()));
        let travels = self.travels.as_deref().unwrap_or("true");
        let key = self.each_key(", ", |k, _, _| format!("format('%s', n.key{k})"));
        let last =
            format!("ORDER BY {} LIMIT 1", self.each_key(", ", |k, _, _| format!("{k} DESC")));
        format!(
            "SELECT jsonb_build_array({key})::text
             FROM ((SELECT {own} FROM ONLY {sql} t WHERE {travels} {last})
                   UNION (SELECT {names} FROM {keys} WHERE kind <> 'version' AND NOT stays {last})
                   {last}) n ({names})"
        )
    }

    /// The query of `quorate.states`. Parameters: the key before the first one, the last key, the
    /// horizon, and the most keys.
    pub(super) fn states(&self) -> String {
        let (sql, keys, names) = (&self.sql, self.keys(), self.key_names());
        let own = self.each_key(", ", |_, _, column| format!("t.{}", column.sql()));
        let bound = |n: u8| {
            self.each_key(", ", |k, _, c| format!("(${n}::jsonb ->> {})::{}", k - 1, c.type_name))
        };
        let within = |key: &str| {
            let (after, last) = (bound(1), bound(2));
            format!("($1 IS NULL OR ({key}) > ({after})) AND ($2 IS NULL OR ({key}) <= ({last}))")
        };
        let travels = self.travels.as_deref().unwrap_or("true");
        let next = self.each_key(", ", |k, _, _| format!("n.key{k}"));
        let key = self.each_key(", ", |k, _, _| format!("format('%s', n.key{k})"));
        let key = format!("jsonb_build_array({key})");
        let parts = if self.rule.merge.is_empty() { "NULL".into() } else { self.parts(&key, "$3") };
        format!(
            "SELECT {key}::text, coalesce(k.at, v.at), coalesce(k.region, v.region),
                 CASE WHEN k.parked IS NULL THEN visible.literal END, k.parked::text, ({parts})::text
             FROM ((SELECT {own} FROM ONLY {sql} t WHERE {0} AND {travels} ORDER BY {own} LIMIT $4)
                   UNION (SELECT {names} FROM {keys} WHERE {1} AND kind <> 'version' AND NOT stays
                          ORDER BY {names} LIMIT $4)
                   ORDER BY {2} LIMIT $4) n ({names})
                 LEFT JOIN LATERAL (SELECT t.xmin AS writer, ROW(t.*)::text AS literal FROM ONLY {sql} t
                                    WHERE ({own}) = ({next}) AND {travels} OFFSET 0) visible ON true
                 LEFT JOIN {keys} k ON ({3}) = ({next}) AND NOT k.stays
                     AND k.xid IS NOT DISTINCT FROM visible.writer,
                 quorate.version(coalesce(k.xmin, visible.writer)) v
             ORDER BY {next}",
            within(&own),
            within(&names),
            self.each_key(", ", |k, _, _| k.to_string()),
            self.each_key(", ", |k, _, _| format!("k.key{k}")),
        )
    }
}
