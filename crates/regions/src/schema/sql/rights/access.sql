-- Lets the applier use the types, functions and foreign keys of exchanged tables, also after schema
-- changes.

-- Default privileges of the superuser must not expose passwords or other roles' rows.
CREATE OR REPLACE FUNCTION quorate.make_private(regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    grantee oid;
BEGIN
    FOR grantee IN
        SELECT DISTINCT a.grantee FROM pg_class c, aclexplode(relacl) a
        WHERE c.oid = $1 AND a.grantee <> relowner
    LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s', $1,
            CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END);
    END LOOP;
END $$;

-- The schemas in which a function finds names: by its own search path, or else by that of its
-- owner's sessions, and then its own schema.
CREATE OR REPLACE FUNCTION quorate.schemas_of(function oid) RETURNS regnamespace[]
LANGUAGE sql STABLE
RETURN (
    SELECT ARRAY(
        SELECT n.oid::regnamespace
        FROM unnest(string_to_array(split_part(path, '=', 2), ',')
            || pronamespace::regnamespace::text)
                WITH ORDINALITY listed (name, place)
            JOIN pg_namespace n
            ON nspname = CASE btrim(name, ' "') WHEN '$user' THEN pg_get_userbyid(proowner)
                ELSE btrim(name, ' "') END
        GROUP BY n.oid ORDER BY min(place))
    FROM pg_proc p, coalesce(
        (SELECT s FROM unnest(proconfig) s WHERE starts_with(s, 'search_path=')),
        (SELECT s FROM pg_db_role_setting, unnest(setconfig) s
         WHERE starts_with(s, 'search_path=') AND setrole IN (0, proowner)
             AND setdatabase IN (0, (SELECT d.oid FROM pg_database d
                 WHERE datname = current_database()))
         ORDER BY setrole DESC, setdatabase DESC LIMIT 1),
        'search_path="$user", public') path
    WHERE p.oid = function);

CREATE OR REPLACE FUNCTION quorate.allow_schemas(schemas regnamespace[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    one regnamespace;
BEGIN
    FOR one IN SELECT DISTINCT s FROM unnest(schemas) s
        WHERE NOT has_schema_privilege('quorate_apply', s::oid, 'USAGE')
    LOOP
        EXECUTE format('GRANT USAGE ON SCHEMA %s TO quorate_apply', one);
    END LOOP;
END $$;

-- The applier's search path has only pg_catalog, so that no role can replace what Quorate calls. A
-- function that looks up names when it runs therefore gets a search path of its own.
CREATE OR REPLACE FUNCTION quorate.allow_objects(only_table regclass) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    PERFORM quorate.allow_schemas(ARRAY(
        SELECT typnamespace FROM quorate.used_objects(only_table)
            JOIN pg_type t ON (t.tableoid, t.oid) = (class, id)));
    FOR one IN
        SELECT DISTINCT p.oid::regprocedure AS function, quorate.schemas_of(p.oid) AS schemas,
            has_function_privilege(owner, p.oid, 'EXECUTE')
                AND NOT has_function_privilege('quorate_apply', p.oid, 'EXECUTE') AS lacks_right,
            lanname NOT IN ('c', 'internal') AND prosqlbody IS NULL
                AND NOT EXISTS (SELECT FROM unnest(proconfig) s
                    WHERE starts_with(s, 'search_path='))
                AND NOT EXISTS (SELECT FROM pg_depend
                    WHERE (classid, objid, deptype) = (class, id, 'e')) AS lacks_path
        FROM quorate.used_objects(only_table) JOIN pg_proc p ON (p.tableoid, p.oid) = (class, id)
            JOIN pg_language l ON l.oid = prolang
    LOOP
        PERFORM quorate.allow_schemas(one.schemas);
        IF one.lacks_right THEN
            EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO quorate_apply', one.function);
        END IF;
        IF one.lacks_path THEN
            EXECUTE format('ALTER FUNCTION %s SET search_path = %s, pg_temp', one.function,
                array_to_string(one.schemas, ', '));
        END IF;
    END LOOP;
END $$;

-- The foreign keys from or to an exchanged table. The applier checks none of them.
CREATE OR REPLACE FUNCTION quorate.foreign_keys() RETURNS SETOF pg_constraint LANGUAGE sql STABLE
AS $$
    SELECT * FROM pg_catalog.pg_constraint WHERE contype = 'f' AND conparentid = 0
        AND (conrelid IN (SELECT relid FROM quorate.exchanged)
            OR confrelid IN (SELECT relid FROM quorate.exchanged))
$$;

-- Of a table that regions do not exchange, the applier may read only the columns of these keys.
CREATE OR REPLACE FUNCTION quorate.allow_foreign_keys() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN
        SELECT DISTINCT attrelid::regclass AS relation, attname,
            relnamespace::regnamespace AS schema
        FROM quorate.foreign_keys(),
            LATERAL (VALUES (conrelid, conkey), (confrelid, confkey)) side (id, columns)
            JOIN pg_attribute ON attrelid = id AND attnum = ANY (columns)
                JOIN pg_class c ON c.oid = id
        WHERE NOT has_column_privilege('quorate_apply', attrelid, attnum, 'SELECT')
            OR NOT has_schema_privilege('quorate_apply', relnamespace, 'USAGE')
    LOOP
        PERFORM quorate.allow_schemas(ARRAY[one.schema]);
        EXECUTE format('GRANT SELECT (%I) ON %s TO quorate_apply', one.attname, one.relation);
    END LOOP;
END $$;

-- Adapts to the present definition of one exchanged table, or of all. The setting keeps its own
-- statements from calling it again.
CREATE OR REPLACE FUNCTION quorate.adapt(only_table regclass) RETURNS void LANGUAGE plpgsql
SET quorate.adapting = 'on' SET jit = off AS $$
BEGIN
    PERFORM quorate.allow_objects(only_table);
    PERFORM quorate.allow_foreign_keys();
    PERFORM quorate.watch_sequences(only_table);
END $$;

-- Lets the database's owner read Quorate's tables, which pg_dump needs. They hold rows of all
-- exchanged tables, so the right lasts only while the owner may read those, and the password is
-- sealed.
CREATE OR REPLACE FUNCTION quorate.allow_dumps() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    owner oid := (SELECT datdba FROM pg_database WHERE datname = current_database());
    is_allowed boolean := NOT (SELECT rolsuper FROM pg_roles WHERE oid = owner)
        AND EXISTS (SELECT FROM quorate.home WHERE starts_with(password, 'sealed:'))
        AND NOT EXISTS (
            SELECT FROM quorate.exchanged JOIN pg_class c ON c.oid = relid
            WHERE NOT has_table_privilege(owner, c.oid, 'SELECT')
                OR relrowsecurity
                    AND (relforcerowsecurity OR NOT pg_has_role(owner, relowner, 'USAGE')));
    one regclass;
BEGIN
    IF is_allowed AND NOT has_schema_privilege('pg_database_owner', 'quorate', 'USAGE') THEN
        GRANT USAGE ON SCHEMA quorate TO pg_database_owner;
    END IF;
    FOR one IN
        SELECT oid FROM pg_class
        WHERE relnamespace = 'quorate'::regnamespace AND relkind IN ('r', 'S')
            AND is_allowed <> EXISTS (SELECT FROM aclexplode(relacl)
                WHERE grantee = 'pg_database_owner'::regrole)
    LOOP
        EXECUTE format(CASE WHEN is_allowed THEN 'GRANT SELECT ON %s TO pg_database_owner'
            ELSE 'REVOKE SELECT ON %s FROM pg_database_owner' END, one);
    END LOOP;
END $$;

-- The types and functions that a write to one exchanged table, or to any, uses. `owner` owns the
-- table.
CREATE OR REPLACE FUNCTION quorate.used_objects(only_table regclass)
RETURNS TABLE (class oid, id oid, owner oid) LANGUAGE sql STABLE
BEGIN ATOMIC
    WITH RECURSIVE used (class, id, owner) AS (
        SELECT c.tableoid, c.oid, relowner FROM quorate.exchanged, quorate.family(relid) member
            JOIN pg_class c ON c.oid = member
        WHERE relid = coalesce(only_table, relid)
        UNION SELECT more.*, owner FROM used, LATERAL (
            SELECT refclassid, refobjid FROM pg_depend WHERE (classid, objid) = (class, id)
                AND refclassid IN ('pg_type'::regclass, 'pg_proc'::regclass,
                    'pg_operator'::regclass)
            UNION ALL SELECT c.tableoid, c.oid FROM pg_constraint c
            WHERE class = 'pg_class'::regclass AND conrelid = id AND contype = 'c'
            UNION ALL SELECT d.tableoid, d.oid
            FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
            WHERE class = 'pg_class'::regclass AND adrelid = id AND attgenerated <> ''
            UNION ALL SELECT c.tableoid, c.oid FROM pg_constraint c
            WHERE class = 'pg_type'::regclass AND contypid = id
            UNION ALL SELECT class, indexrelid FROM pg_index
            WHERE class = 'pg_class'::regclass AND indrelid = id
            UNION ALL SELECT 'pg_class'::regclass::oid, typrelid FROM pg_type t
            WHERE class = 'pg_type'::regclass AND t.oid = id AND typrelid <> 0) more)
    SELECT * FROM used WHERE class IN ('pg_type'::regclass, 'pg_proc'::regclass);
END;

CREATE OR REPLACE FUNCTION quorate.follow_schema() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.is_own_change() OR current_setting('quorate.has_adapted') = 'on' OR NOT EXISTS (
        SELECT FROM pg_event_trigger_ddl_commands()
        WHERE schema_name IS DISTINCT FROM 'pg_temp' AND schema_name IS DISTINCT FROM 'quorate')
    THEN
        RETURN;
    END IF;
    PERFORM quorate.adapt(NULL);
    -- The streams then describe their tables again, and the receivers compare the types.
    IF TG_TAG IN ('ALTER TYPE', 'ALTER DOMAIN') AND NOT quorate.has_schemas() THEN
        ALTER PUBLICATION quorate_regions SET (publish = 'insert, update, delete, truncate');
    END IF;
END $$;
