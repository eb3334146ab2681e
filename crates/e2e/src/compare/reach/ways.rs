//! The ways in which a statement reaches code that it does not name.
//!
//! In all texts, `@` stands for the way's name. Each way leads to its own function `@_hook(int)`,
//! which the trigger function `@_fire()` also calls. Between cases all hooks are harmless, because
//! a gateway that had reason to distrust every statement would hide the gaps in its analysis.

/// A path from some statements to a hook.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Way {
    pub(super) name: &'static str,
    /// Creates the objects that always exist.
    pub(super) objects: &'static str,
    /// Connects them to the hook. Empty if they always lead there.
    pub(super) attach: &'static str,
    /// Undoes `attach`, if that is in effect.
    pub(super) detach: &'static str,
    /// The statements. `:owner` is the client's number, so that no client waits for another's row.
    pub(super) uses: &'static [&'static str],
}

impl Way {
    pub(super) fn expand(&self, sql: &str) -> String {
        sql.replace('@', self.name)
    }
}

const TABLE: &str = "CREATE TABLE @ (n int)";
const FILLED: &str = "CREATE TABLE @ AS SELECT generate_series(1, 3) AS n";
const FAMILY: &str = "
    CREATE TABLE @ (n int PRIMARY KEY);
    CREATE TABLE @_child (n int PRIMARY KEY REFERENCES @ ON UPDATE CASCADE ON DELETE CASCADE);
    INSERT INTO @ VALUES (1), (2), (3);
    INSERT INTO @_child TABLE @";
const CHILD_TRIGGER: &str = "CREATE TRIGGER fire AFTER INSERT OR UPDATE ON @_child \
                             FOR EACH ROW EXECUTE FUNCTION @_fire()";
const NO_TRIGGER: &str = "DROP TRIGGER IF EXISTS fire ON @";
const NO_CHILD_TRIGGER: &str = "DROP TRIGGER IF EXISTS fire ON @_child";
const INSERT: &[&str] = &["INSERT INTO @ VALUES (:id)"];
const INSERTS: &[&str] = &[
    "INSERT INTO @ VALUES (:id)",
    "insert into PUBLIC.\"@\" (n) values (:id) returning n",
    "WITH new AS (INSERT INTO @ VALUES (:id) RETURNING n) SELECT n FROM new",
    "MERGE INTO @ USING (SELECT) one ON false WHEN NOT MATCHED THEN INSERT VALUES (:id)",
];
const CALLS: &[&str] = &["SELECT @(:id)", "SELECT * FROM public.@(:id)", "VALUES (\"@\"(:id))"];

const fn fixed(name: &'static str, objects: &'static str, uses: &'static [&'static str]) -> Way {
    Way { name, objects, attach: "", detach: "", uses }
}

pub(super) const WAYS: &[Way] = &[
    Way {
        name: "by_trigger",
        objects: TABLE,
        attach: "CREATE TRIGGER fire BEFORE INSERT ON @ FOR EACH ROW EXECUTE FUNCTION @_fire()",
        detach: NO_TRIGGER,
        uses: INSERTS,
    },
    Way {
        name: "by_enabled_trigger",
        objects: "CREATE TABLE @ (n int);
                  CREATE TRIGGER fire AFTER UPDATE OR DELETE ON @ EXECUTE FUNCTION @_fire()",
        attach: "ALTER TABLE @ ENABLE TRIGGER fire",
        detach: "ALTER TABLE @ DISABLE TRIGGER fire",
        uses: &["DELETE FROM @", "UPDATE ONLY @ SET n = :id"],
    },
    Way {
        name: "by_deferred_trigger",
        objects: TABLE,
        attach: "CREATE CONSTRAINT TRIGGER fire AFTER INSERT ON @ INITIALLY DEFERRED \
                 FOR EACH ROW EXECUTE FUNCTION @_fire()",
        detach: NO_TRIGGER,
        uses: INSERTS,
    },
    Way {
        name: "by_trigger_condition",
        objects: TABLE,
        attach: "CREATE TRIGGER fire BEFORE INSERT ON @ FOR EACH ROW WHEN (@_hook(1) < 0) \
                 EXECUTE FUNCTION shop.stamp()",
        detach: NO_TRIGGER,
        uses: INSERTS,
    },
    Way {
        name: "by_partition",
        objects: "CREATE TABLE @ (n int) PARTITION BY LIST (n);
                  CREATE TABLE @_child PARTITION OF @ DEFAULT",
        attach: CHILD_TRIGGER,
        detach: NO_CHILD_TRIGGER,
        uses: INSERTS,
    },
    Way {
        name: "by_new_partition",
        objects: "CREATE TABLE @ (n int) PARTITION BY RANGE (n);
                  CREATE TABLE @_rest PARTITION OF @ DEFAULT",
        attach: "DELETE FROM @_rest; CREATE TABLE @_child (n int CHECK (@_hook(n) > 0)); \
                 ALTER TABLE @ ATTACH PARTITION @_child FOR VALUES FROM (0) TO (MAXVALUE)",
        detach: "DROP TABLE IF EXISTS @_child",
        uses: INSERTS,
    },
    Way {
        name: "by_inheritance",
        objects: "CREATE TABLE @ (n int);
                  CREATE TABLE @_child () INHERITS (@);
                  INSERT INTO @_child VALUES (1), (2), (3)",
        attach: CHILD_TRIGGER,
        detach: NO_CHILD_TRIGGER,
        uses: &["UPDATE @ SET n = n WHERE n = :owner"],
    },
    Way {
        name: "by_cascaded_update",
        objects: FAMILY,
        attach: CHILD_TRIGGER,
        detach: NO_CHILD_TRIGGER,
        uses: &["UPDATE @ SET n = -n WHERE abs(n) = :owner"],
    },
    Way {
        name: "by_cascaded_delete",
        objects: FAMILY,
        attach: "INSERT INTO @ VALUES (1), (2), (3) ON CONFLICT DO NOTHING; \
                 INSERT INTO @_child TABLE @ ON CONFLICT DO NOTHING; \
                 CREATE TRIGGER fire AFTER DELETE ON @_child FOR EACH ROW EXECUTE FUNCTION @_fire()",
        detach: NO_CHILD_TRIGGER,
        uses: &["DELETE FROM @ WHERE n = :owner"],
    },
    Way {
        name: "by_updatable_view",
        objects: "CREATE TABLE @_child (n int); CREATE VIEW @ AS TABLE @_child",
        attach: CHILD_TRIGGER,
        detach: NO_CHILD_TRIGGER,
        uses: INSERT,
    },
    Way {
        name: "by_writing_function",
        objects: "CREATE TABLE @_child (n int);
                  CREATE FUNCTION @(int) RETURNS int LANGUAGE sql
                      AS 'INSERT INTO @_child VALUES ($1) RETURNING n'",
        attach: CHILD_TRIGGER,
        detach: NO_CHILD_TRIGGER,
        uses: CALLS,
    },
    Way {
        name: "by_default",
        objects: "CREATE TABLE @ (n int, filled int)",
        attach: "ALTER TABLE @ ALTER filled SET DEFAULT @_hook(1)",
        detach: "ALTER TABLE @ ALTER filled DROP DEFAULT",
        uses: INSERTS,
    },
    Way {
        name: "by_check",
        objects: TABLE,
        attach: "ALTER TABLE @ ADD CONSTRAINT hook CHECK (@_hook(n) > 0) NOT VALID",
        detach: "ALTER TABLE @ DROP CONSTRAINT IF EXISTS hook",
        uses: INSERTS,
    },
    Way {
        name: "by_rule",
        objects: "CREATE TABLE @ (n int); CREATE TABLE @_log (n int)",
        attach: "CREATE RULE hook AS ON INSERT TO @ DO ALSO INSERT INTO @_log VALUES (@_hook(1))",
        detach: "DROP RULE IF EXISTS hook ON @",
        uses: INSERT,
    },
    Way {
        name: "by_view",
        objects: "CREATE VIEW @ AS SELECT 1 AS n; CREATE VIEW @_outer AS TABLE @",
        attach: "CREATE OR REPLACE VIEW @ AS SELECT @_hook(1) AS n",
        detach: "CREATE OR REPLACE VIEW @ AS SELECT 1 AS n",
        uses: &["SELECT n FROM @", "TABLE @_outer", "COPY (TABLE @) TO STDOUT"],
    },
    Way {
        name: "by_policy",
        objects: FILLED,
        attach: "ALTER TABLE @ ENABLE ROW LEVEL SECURITY; \
                 CREATE POLICY hook ON @ USING (@_hook(n) > 0)",
        detach: "DROP POLICY IF EXISTS hook ON @",
        uses: &["SELECT n FROM @ WHERE n = :owner", "COPY @ TO STDOUT"],
    },
    Way {
        name: "by_domain",
        objects: "CREATE DOMAIN @ AS int; CREATE TABLE @_column (n @)",
        attach: "ALTER DOMAIN @ ADD CONSTRAINT hook CHECK (@_hook(VALUE) > 0) NOT VALID",
        detach: "ALTER DOMAIN @ DROP CONSTRAINT IF EXISTS hook",
        uses: &["SELECT :id::int::@", "INSERT INTO @_column VALUES (:id::int)"],
    },
    fixed(
        "by_operator",
        "CREATE OPERATOR ### (FUNCTION = @_hook, RIGHTARG = int)",
        &["SELECT ### :id", "SELECT OPERATOR(public.###) :id"],
    ),
    fixed(
        "by_common_operator",
        "CREATE FUNCTION @(int, bool) RETURNS int RETURN @_hook($1);
         CREATE OPERATOR + (FUNCTION = @, LEFTARG = int, RIGHTARG = bool)",
        &["SELECT :id::int + true"],
    ),
    fixed(
        "by_cast",
        "CREATE TYPE @ AS ENUM ('one');
         CREATE TABLE @_column AS SELECT 'one'::@ AS word;
         CREATE FUNCTION @_number(@) RETURNS int RETURN @_hook(1);
         CREATE CAST (@ AS int) WITH FUNCTION @_number AS IMPLICIT",
        &["SELECT CAST('one'::@ AS int)", "SELECT repeat('x', word) FROM @_column"],
    ),
    fixed(
        "by_aggregate",
        "CREATE AGGREGATE @(int) (SFUNC = int4pl, STYPE = int, FINALFUNC = @_hook)",
        &["SELECT @(:id)"],
    ),
    fixed(
        "by_argument_default",
        "CREATE FUNCTION @(int, int = @_hook(1)) RETURNS int RETURN $1 * $2",
        CALLS,
    ),
    fixed(
        "by_attribute_notation",
        "CREATE TABLE @_row AS SELECT 1 AS n; CREATE FUNCTION @(@_row) RETURNS int RETURN @_hook(1)",
        &["SELECT it.@ FROM @_row it"],
    ),
    fixed(
        "by_nested_functions",
        "CREATE FUNCTION @_inner(int) RETURNS int LANGUAGE sql AS 'SELECT @_hook($1)';
         CREATE FUNCTION @(int) RETURNS int STABLE LANGUAGE plpgsql
             AS 'BEGIN RETURN @_inner($1); END'",
        CALLS,
    ),
    fixed(
        "by_dynamic_execute",
        "CREATE FUNCTION @(INOUT n int) LANGUAGE plpgsql
             AS $$BEGIN EXECUTE format('SELECT @_%s(1)', 'hook'); END$$",
        CALLS,
    ),
    fixed(
        "by_procedure",
        "CREATE PROCEDURE @(int) LANGUAGE plpgsql AS 'BEGIN PERFORM @_hook($1); END'",
        &["CALL @(:id)"],
    ),
    fixed("by_call", "", &["SELECT @_hook(:id)", "DO 'BEGIN PERFORM @_hook(1); END'"]),
];
