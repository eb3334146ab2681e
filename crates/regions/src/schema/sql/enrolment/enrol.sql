-- Adds a table to the publication, with its triggers and its table of keys, and removes it again.
-- The caller holds the lock on quorate.exchanged.

-- Creates quorate.keys_<id>. A record holds while `xid` is the visible row's `xmin`, or both are
-- null. Its version is `at` and `region`, or else its own commit timestamp. For a table without a
-- key it stays empty.
--
-- | `kind` | the key has |
-- |---|---|
-- | `deleted` | a tombstone |
-- | `missing` | a tombstone of a row that was not there |
-- | `parked` | the row `parked`, which cannot become visible |
-- | `version` | the visible row, with this version |
-- | `locked` | nothing; only the transaction that locks the key sees this |
CREATE OR REPLACE FUNCTION quorate.create_keys(e quorate.exchanged) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    keys text := 'quorate.keys_' || e.id;
    names text := quorate.each_key(e.relid, 'key%1$s');
BEGIN
    EXECUTE format('CREATE TABLE %s AS SELECT %s FROM ONLY %s WITH NO DATA', keys,
        quorate.each_key(e.relid, '%2$s AS key%1$s'), e.relid);
    EXECUTE format('ALTER TABLE %s ADD kind text NOT NULL, ADD xid xid, ADD at bigint, ADD region text, ADD parked jsonb,
        ADD because text, ADD stays boolean NOT NULL DEFAULT false', keys);
    IF names IS NOT NULL THEN
        EXECUTE format('ALTER TABLE %1$s ADD PRIMARY KEY (%2$s); CREATE INDEX ON %1$s (%2$s) WHERE kind IN (''parked'', ''missing'')', keys, names);
    ELSE
        EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', keys);
    END IF;
    PERFORM quorate.make_private(keys::regclass);
    EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO quorate_apply', keys);
END $$;

-- Creates or replaces the functions of a table's triggers. An assignment to a column runs the
-- constraints of its domain, so the function that merges has only its caller's rights.
CREATE OR REPLACE FUNCTION quorate.create_functions(e quorate.exchanged) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    -- Only parts store values as text.
    template text :=
        'CREATE OR REPLACE FUNCTION quorate.%1$s() RETURNS trigger LANGUAGE plpgsql SECURITY %2$s
        SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan '
        || CASE WHEN e.rule ? 'merge'
            THEN $sql$SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC'
            SET extra_float_digits = 3 SET bytea_output = 'hex' SET lc_monetary = 'C'$sql$ ELSE '' END
        || ' AS %4$L; REVOKE ALL ON FUNCTION quorate.%1$s FROM PUBLIC; ALTER FUNCTION quorate.%1$s OWNER TO %3$s'
        -- PostgreSQL copies a trigger to a new partition with the rights of the role that adds it.
        || CASE WHEN quorate.scan(e.relid) LIKE 'ONLY %' THEN ''
            ELSE '; GRANT EXECUTE ON FUNCTION quorate.%1$s TO PUBLIC' END;
BEGIN
    EXECUTE format(template, 'written_' || e.id, 'DEFINER', 'quorate_apply',
        quorate.written_sql(e));
    IF quorate.merging_sql(e) IS NOT NULL THEN
        EXECUTE format(template, 'merging_' || e.id, 'INVOKER', 'CURRENT_USER',
            format('BEGIN %s RETURN NEW; END', quorate.merging_sql(e)));
    END IF;
END $$;

-- The triggers that a table and its partitions need, for every session except those of appliers.
-- PostgreSQL fires triggers by name: users' triggers change a row before it is merged, and write
-- further rows afterwards. It copies row triggers to partitions, so in a whole schema, where a
-- table can become one, their names differ. It parses each condition again for every statement, so
-- these are short.
CREATE OR REPLACE FUNCTION quorate.wanted_triggers(e quorate.exchanged)
RETURNS TABLE (member regclass, name text, definition text)
LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT member, name || CASE WHEN is_for_rows AND quorate.has_schemas() THEN '_' || (e).id
        ELSE '' END,
        format('%s ON %s FOR EACH %s) EXECUTE FUNCTION quorate.%s()', events, member,
            CASE WHEN is_for_rows
            THEN 'ROW WHEN (session_user <> ''quorate_apply''::text OR current_setting(''application_name'') = ''quorate region: judge'''
            ELSE 'STATEMENT WHEN (session_user <> ''quorate_apply''::text' END, function)
    FROM quorate.family((e).relid) member, (VALUES
        ('aa_quorate_row', 'AFTER INSERT OR UPDATE OR DELETE', true, 'written_' || (e).id, true),
        ('aa_quorate_statement', 'BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE', false,
            'check_write', true),
        ('zz_quorate_merge', 'BEFORE INSERT OR UPDATE', true, 'merging_' || (e).id,
            quorate.merging_sql(e) IS NOT NULL),
        ('zz_quorate_resend', 'AFTER UPDATE OR DELETE', false, 'resend_keyless',
            quorate.key((e).relid) = '{}')
    ) triggers (name, events, is_for_rows, function, is_wanted)
    WHERE is_wanted AND (member = (e).relid OR NOT is_for_rows);
END;

-- Drops Quorate's triggers of a table and its partitions, except those that `e` wants.
CREATE OR REPLACE FUNCTION quorate.drop_triggers(changed regclass, e quorate.exchanged) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN
        SELECT tgrelid::regclass AS member, tgname::text COLLATE "default"
        FROM quorate.family(changed) member
            JOIN pg_trigger ON tgrelid = member JOIN pg_proc p ON p.oid = tgfoid
        WHERE tgparentid = 0 AND pronamespace = 'quorate'::regnamespace
        EXCEPT SELECT member, name FROM quorate.wanted_triggers(e) WHERE e.id IS NOT NULL
    LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', one.tgname, one.member);
    END LOOP;
END $$;

-- Gives an exchanged table and its partitions what they lack of triggers, rights and replica
-- identity.
CREATE OR REPLACE FUNCTION quorate.guard(e quorate.exchanged) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one record;
    rights text[] := '{SELECT,INSERT,UPDATE,DELETE}'::text[]
        || CASE WHEN quorate.has_schemas() THEN '{TRUNCATE}'::text[] END;
BEGIN
    PERFORM quorate.drop_triggers(e.relid, e);
    FOR one IN SELECT w.*, t.oid FROM quorate.wanted_triggers(e) w
        LEFT JOIN pg_trigger t ON (tgrelid, tgname) = (member, name::name)
    LOOP
        IF one.oid IS NULL THEN
            EXECUTE format('CREATE TRIGGER %I %s', one.name, one.definition);
        END IF;
        IF EXISTS (SELECT FROM quorate.family(one.member) member JOIN pg_trigger ON tgrelid = member
                   WHERE tgname = one.name::name AND tgenabled <> 'A') THEN
            EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', one.member, one.name);
        END IF;
    END LOOP;
    FOR one IN SELECT member, relreplident, relnamespace FROM quorate.family(e.relid) member
        JOIN pg_class c ON c.oid = member
    LOOP
        IF one.relreplident <> 'f' THEN
            EXECUTE format('ALTER TABLE ONLY %s REPLICA IDENTITY FULL', one.member);
        END IF;
        IF EXISTS (SELECT FROM unnest(rights) r
            WHERE NOT has_table_privilege('quorate_apply', one.member, r))
        THEN
            EXECUTE format('GRANT %s ON %s TO quorate_apply', array_to_string(rights, ', '),
                one.member);
        END IF;
        PERFORM quorate.allow_schemas(ARRAY[one.relnamespace::regnamespace]);
    END LOOP;
END $$;

-- Generates everything for a table that depends on its key, its columns or its rule. Returns its
-- new row for quorate.exchanged.
CREATE OR REPLACE FUNCTION quorate.generated(e quorate.exchanged) RETURNS quorate.exchanged
LANGUAGE plpgsql AS $$
DECLARE
    key text[] := quorate.key(e.relid);
BEGIN
    IF to_regclass('quorate.keys_' || e.id) IS NULL THEN
        PERFORM quorate.create_keys(e);
    END IF;
    PERFORM quorate.create_functions(e), quorate.guard(e);
    e.used := ARRAY(
        SELECT attname::text FROM quorate.columns(e.relid)
        WHERE attname = ANY (key) OR attname = e.rule ->> 'owner' OR e.rule -> 'merge' ? attname
            OR attnum IN (SELECT refobjsubid FROM pg_depend
                WHERE refobjid = e.relid AND classid = 'pg_publication_rel'::regclass));
    e.shape := quorate.shape(e.relid, e.used);
    e.states_sql := CASE WHEN key = '{}' THEN '' ELSE quorate.states_sql(e, false) END;
    e.last_key_sql := CASE WHEN key = '{}' THEN '' ELSE quorate.last_key_sql(e) END;
    e.outline := CASE WHEN quorate.has_schemas() THEN quorate.outline(e.relid) END;
    RETURN e;
END $$;

CREATE OR REPLACE FUNCTION quorate.generate(changed regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    e quorate.exchanged :=
        quorate.generated((SELECT x FROM quorate.exchanged x WHERE relid = changed));
BEGIN
    UPDATE quorate.exchanged
    SET (used, shape, states_sql, last_key_sql, outline) = (e.used, e.shape, e.states_sql,
        e.last_key_sql, e.outline)
    WHERE relid = changed;
END $$;

-- Gives a table its rule. `id` and `is_copied` are those under the rule before, if there was one.
CREATE OR REPLACE FUNCTION quorate.enrol(added regclass, rule jsonb, id int, is_copied boolean)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    publish text := format('ALTER PUBLICATION quorate_regions ADD TABLE ONLY %s', added)
        || coalesce(' WHERE ((' || (rule ->> 'stays') || E'\n) IS NOT TRUE)', '');
    problem text := quorate.unfit(added, rule);
    e quorate.exchanged;
    function record;
BEGIN
    -- A table that is unfit anyway is not locked.
    IF problem IS NULL THEN
        EXECUTE format('LOCK %s', quorate.scan(added));
        problem := quorate.unfit(added, rule);
    END IF;
    IF problem IS NOT NULL THEN
        RAISE 'table % %', quorate.name_of(added), problem USING HINT = quorate.local_hint(added);
    ELSIF current_setting('server_encoding') = 'SQL_ASCII' THEN
        -- PostgreSQL cannot send arbitrary bytes as UTF-8, so one such value would stop a stream.
        RAISE 'the database has the encoding SQL_ASCII, whose values other regions may be unable to read: use a database with the encoding UTF8';
    ELSIF (SELECT count(*) FROM quorate.exchanged) >= 1000 THEN
        RAISE 'table % would exceed the limit of 1000 exchanged tables', quorate.name_of(added)
            USING HINT = quorate.local_hint(added);
    END IF;
    BEGIN
        IF rule ? 'stays' AND (quorate.read_statement(publish, true)).next IS NOT NULL THEN
            RAISE syntax_error USING MESSAGE = 'cannot insert multiple commands';
        END IF;
        EXECUTE publish;
    EXCEPTION WHEN syntax_error_or_access_rule_violation OR data_exception OR feature_not_supported
        THEN
        RAISE 'table % cannot use its `stays` condition: %. Use only the table''s columns and built-in operators',
            quorate.name_of(added), SQLERRM;
    END;
    SELECT id, quorate.name_of(added), added, rule, is_copied, false, '{}'
    INTO e.id, e.name, e.relid, e.rule, e.is_copied, e.was_empty, e.sequences;
    e := quorate.generated(e);
    INSERT INTO quorate.exchanged SELECT e.*;
    DELETE FROM quorate.loaded WHERE relid = added;
    FOR function IN
        SELECT p.oid::regprocedure AS name, pronamespace
        FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
        WHERE rule ? 'function' AND nspname || '.' || proname = rule ->> 'function' AND pronargs = 2
            AND proargtypes[0] = prorettype AND prorettype IN (SELECT reltype FROM pg_class)
    LOOP
        PERFORM quorate.allow_schemas(ARRAY[function.pronamespace::regnamespace]);
        EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO quorate_apply', function.name);
    END LOOP;
    -- Reading the table may run its owner's code, so the check comes before that.
    PERFORM quorate.check_enrolled(added), quorate.record_columns(added);
END $$;

CREATE OR REPLACE FUNCTION quorate.local_hint(regclass) RETURNS text LANGUAGE sql STABLE
RETURN CASE WHEN quorate.has_schemas()
    THEN format('To keep its rows in each region instead, run: quorate region rule %s local',
        quorate.name_of($1))
    ELSE 'Remove the table from [regions.tables].' END;

-- Removes the rule of a table, which may be gone. Tombstones stay if the rule `next` follows.
CREATE OR REPLACE FUNCTION quorate.withdraw(e quorate.exchanged, next jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    does_exist boolean := quorate.name_of(e.relid) IS NOT NULL;
    ended text := (SELECT string_agg(m.name, ', ' ORDER BY m.name)
        FROM jsonb_each(e.rule -> 'merge') m (name, kind)
                   WHERE next -> 'merge' -> m.name IS DISTINCT FROM kind);
    has_parked boolean;
BEGIN
    IF does_exist THEN
        EXECUTE format('LOCK %s', quorate.scan(e.relid));
        EXECUTE format('ALTER PUBLICATION quorate_regions DROP TABLE ONLY %s', e.relid);
    END IF;
    DELETE FROM quorate.exchanged WHERE id = e.id;
    EXECUTE format('DROP FUNCTION IF EXISTS quorate.written_%1$s, quorate.merging_%1$s CASCADE',
        e.id);
    -- A part would lack the writes that happen while its column has no rule or another one. In a
    -- whole schema, all regions drop all parts while none of them writes.
    IF ended IS NOT NULL AND next ? 'merge' AND e.outline IS NULL THEN
        RAISE 'cannot change how table % merges %: set conflict = "latest" first', e.name, ended;
    ELSIF ended IS NOT NULL THEN
        DELETE FROM quorate.part WHERE table_name = e.name;
    END IF;
    IF next IS NOT NULL THEN
        RETURN;
    END IF;
    EXECUTE format('SELECT EXISTS (SELECT FROM quorate.keys_%s WHERE kind = ''parked'')', e.id)
        INTO has_parked;
    IF has_parked AND does_exist THEN
        RAISE 'table % has rows in quorate.parked: first fix the conflicts or constraint violations that parked the rows', e.name;
    END IF;
    EXECUTE format('DROP TABLE IF EXISTS quorate.keys_%s', e.id);
    IF does_exist AND quorate.root_of(e.relid) NOT IN (SELECT relid FROM quorate.exchanged) THEN
        PERFORM quorate.drop_triggers(e.relid, NULL);
        EXECUTE format('REVOKE ALL ON %s FROM quorate_apply', (SELECT string_agg(member::text, ', ')
            FROM quorate.family(e.relid) member));
    END IF;
    DELETE FROM quorate.column_name WHERE relid = e.relid;
    DELETE FROM quorate.used_name WHERE relid = e.relid;
    DELETE FROM quorate.loaded WHERE relid = e.relid;
    DELETE FROM quorate.copy WHERE table_name = e.name;
    DELETE FROM quorate.twin WHERE table_name = e.name;
    PERFORM quorate.allow_foreign_keys();
END $$;
