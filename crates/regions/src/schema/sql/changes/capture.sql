-- The event triggers of whole schemas. They log each schema change that travels, reject those that
-- cannot, and leave temporary objects and other schemas alone.

-- Runs with the rights and the settings of the statement, which a SECURITY DEFINER function cannot
-- see. It runs right before the functions that read these values, so a role cannot forge them.
CREATE OR REPLACE FUNCTION quorate.note_author() RETURNS event_trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_catalog.set_config('quorate.author', current_user::pg_catalog.text, true),
        pg_catalog.set_config('quorate.path', pg_catalog.current_schemas(false)::pg_catalog.text,
            true),
        pg_catalog.set_config('quorate.is_standard',
            pg_catalog.current_setting('standard_conforming_strings'), true);
END $$;

-- Whether Quorate itself makes the present change. Any role can make the setting, so the author
-- counts too.
CREATE OR REPLACE FUNCTION quorate.is_own_change() RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN current_setting('quorate.adapting', true) IS NOT DISTINCT FROM 'on'
        AND quorate.is_superuser(current_setting('quorate.author'));
END $$;

-- Whether the present change stays in this region: an operator's repair, or an index for a change
-- to come.
CREATE OR REPLACE FUNCTION quorate.is_local_change(tag text) RETURNS boolean LANGUAGE sql STABLE
RETURN current_setting('quorate.local', true) IS NOT DISTINCT FROM 'on'
    AND quorate.is_superuser(session_user)
    OR tag = 'CREATE INDEX' AND EXISTS (SELECT FROM quorate.next_change
        WHERE builder = pg_backend_pid());

-- Whether an object belongs to the whole schemas. Extensions and casts belong to the whole
-- database.
CREATE OR REPLACE FUNCTION quorate.is_inside(type text, schema text, names text[]) RETURNS boolean
LANGUAGE sql STABLE
RETURN type IN ('extension', 'cast') OR quorate.is_whole(
    coalesce(schema,
        CASE WHEN type IN ('schema', 'trigger', 'policy', 'rule', 'default value',
            'table constraint') THEN names[1] END));

-- A hash of the privileges inside the whole schemas, or outside. Event triggers get no objects of a
-- GRANT.
CREATE OR REPLACE FUNCTION quorate.privileges(inside boolean) RETURNS text LANGUAGE sql STABLE
RETURN (
    SELECT coalesce(sum(hashtextextended(concat(id, acl) COLLATE "C", 0)), 0)::text FROM (
        SELECT relnamespace, oid::text, relacl FROM pg_class
        UNION ALL SELECT (SELECT relnamespace FROM pg_class WHERE oid = attrelid),
            attrelid || '.' || attnum, attacl FROM pg_attribute
        UNION ALL SELECT pronamespace, oid::text, proacl FROM pg_proc
        UNION ALL SELECT typnamespace, oid::text, typacl FROM pg_type
        UNION ALL SELECT oid, oid::text, nspacl FROM pg_namespace
        UNION ALL SELECT defaclnamespace, oid::text, defaclacl
        FROM pg_default_acl) granted (schema, id, acl)
    WHERE acl IS NOT NULL AND inside = (schema = 0 OR schema IN (SELECT n.oid
        FROM pg_namespace n JOIN quorate.whole_schema ON name = nspname)));

CREATE OR REPLACE FUNCTION quorate.count_objects() RETURNS text LANGUAGE sql STABLE
RETURN (SELECT count(*)::text FROM pg_depend JOIN pg_namespace n
    ON (refclassid, refobjid) = (n.tableoid, n.oid) JOIN quorate.whole_schema ON name = nspname);

-- Notes what the end of the statement needs to know. Before DROP INDEX CONCURRENTLY, nothing may
-- write.
CREATE OR REPLACE FUNCTION quorate.before_change() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET standard_conforming_strings = on AS $$
BEGIN
    IF NOT quorate.has_schemas() OR quorate.is_own_change() OR quorate.is_local_change(TG_TAG)
        OR quorate.is_within('extension')
    THEN
        RETURN;
    END IF;
    PERFORM set_config('quorate.dropped', '', true), set_config('quorate.rewritten', '', true),
        set_config('quorate.before', CASE
        WHEN TG_TAG IN ('GRANT', 'REVOKE', 'ALTER DEFAULT PRIVILEGES', 'DROP OWNED')
            THEN quorate.privileges(true) || ' ' || quorate.privileges(false)
        WHEN starts_with(TG_TAG, 'ALTER ') THEN quorate.count_objects() ELSE '' END, true);
    IF TG_TAG IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
        INSERT INTO quorate.running VALUES ('extension');
    ELSIF TG_TAG IN ('CREATE INDEX', 'DROP INDEX', 'ALTER TABLE')
        AND NOT quorate.is_within('replay')
        AND octet_length(current_query()) < 100000 AND current_query() ~* 'concurrently'
    THEN
        PERFORM quorate.check_concurrent(TG_TAG);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.during_change() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    root regclass;
BEGIN
    IF NOT quorate.has_schemas() THEN
        RETURN;
    ELSIF TG_EVENT = 'sql_drop' THEN
        PERFORM set_config('quorate.dropped', jsonb_build_object(
            'is_inside', bool_or(is_inside), 'is_outside',
                bool_or(original AND NOT is_inside AND object_type <> 'default acl'),
            'indexes', string_agg(object_identity, ', ')
                FILTER (WHERE original AND object_type = 'index'))::text, true)
        FROM pg_event_trigger_dropped_objects(),
            quorate.is_inside(object_type, schema_name, address_names) is_inside;
        RETURN;
    END IF;
    root := quorate.root_of(pg_event_trigger_table_rewrite_oid());
    IF root NOT IN (SELECT relid FROM quorate.exchanged) THEN
        RETURN;
    ELSIF quorate.is_local_change(TG_TAG) AND quorate.has_peers() THEN
        PERFORM quorate.note_rewrite(root);
    ELSIF quorate.need_quiet(root, format('rewrite table %s', root)) THEN
        PERFORM set_config('quorate.rewritten', quorate.name_of(root), true);
    END IF;
END $$;

-- What the ending statement has changed: whether inside or outside the whole schemas, which tables
-- (null: perhaps any), and which relations it has created.
CREATE OR REPLACE FUNCTION quorate.present_objects(tag text, OUT is_inside boolean,
    OUT is_outside boolean, OUT tables regclass[], OUT created regclass[])
LANGUAGE plpgsql AS $$
DECLARE
    dropped jsonb := nullif(current_setting('quorate.dropped', true), '');
    before text[] := string_to_array(current_setting('quorate.before', true), ' ');
BEGIN
    SELECT bool_or(o.is_inside OR root IN (SELECT relid FROM quorate.exchanged)),
        bool_or(NOT o.is_inside),
        coalesce(array_agg(DISTINCT root) FILTER (WHERE root IS NOT NULL), '{}'),
        coalesce(array_agg(objid::regclass)
            FILTER (WHERE command_tag IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO')), '{}')
    INTO is_inside, is_outside, tables, created
    FROM pg_event_trigger_ddl_commands() d, LATERAL (
        SELECT quorate.is_inside(object_type, schema_name,
            (pg_identify_object_as_address(classid, objid, 0)).object_names),
            quorate.root_of(CASE classid WHEN 'pg_trigger'::regclass
                THEN (SELECT tgrelid FROM pg_trigger WHERE oid = objid)
                WHEN 'pg_class'::regclass THEN coalesce((SELECT indrelid FROM pg_index
                    WHERE indexrelid = objid), objid) END)
        ) o (is_inside, root)
    WHERE classid NOT IN ('pg_default_acl'::regclass, 0) AND NOT in_extension;
    is_inside := is_inside OR (dropped ->> 'is_inside')::boolean;
    is_outside := is_outside OR (dropped ->> 'is_outside')::boolean;
    IF tag IN ('GRANT', 'REVOKE', 'ALTER DEFAULT PRIVILEGES', 'DROP OWNED') THEN
        is_inside := is_inside OR before[1] <> quorate.privileges(true);
        is_outside := is_outside OR before[2] <> quorate.privileges(false);
    END IF;
    IF tag !~ '^(CREATE|COMMENT|GRANT|SELECT INTO|ALTER (TABLE|SEQUENCE|VIEW|POLICY|DEFAULT)|DROP (VIEW|POLICY|TRIGGER))'
        OR tag = 'ALTER TABLE'
            AND EXISTS (SELECT FROM pg_class WHERE oid = ANY (tables) AND relkind = 'c')
    THEN
        tables := NULL;
    END IF;
END $$;

-- The statement that creates the empty table of a CREATE TABLE AS. Its query would return other
-- rows in another region.
CREATE OR REPLACE FUNCTION quorate.create_table_sql(created regclass) RETURNS text
LANGUAGE sql STABLE
RETURN (
    SELECT format('CREATE %sTABLE %s (%s)%s', CASE relpersistence WHEN 'u' THEN 'UNLOGGED ' END,
        created, (
        SELECT string_agg(format('%I %s%s', attname, format_type(atttypid, atttypmod),
            CASE WHEN attcollation <> typcollation
                THEN ' COLLATE ' || attcollation::regcollation END), ', ' ORDER BY attnum)
        FROM quorate.columns(created) JOIN pg_type t ON t.oid = atttypid),
            ' WITH (' || array_to_string(reloptions, ', ') || ')')
    FROM pg_class WHERE oid = created);

-- What another region needs to run a statement as this one did. `summary` is for messages, so it
-- lacks the strings. `roles` has the roles that the statement may name. Nothing records a
-- dependency on initdb's role 10.
CREATE OR REPLACE FUNCTION quorate.statement_detail(statement text, outline text, author text,
    path text[], is_standard boolean) RETURNS jsonb
LANGUAGE sql STABLE
RETURN jsonb_build_object('role', author, 'is_superuser', quorate.is_superuser(author),
    'summary', left(regexp_replace(regexp_replace(left(statement, 2000),
        '''[^'']*(''|$)|[$][[:alnum:]_]*[$].*', '…', 'g'), '[[:space:]]+', ' ', 'g'), 120),
    'roles', ARRAY(
        SELECT rolname FROM pg_roles r
        WHERE (rolname = author::name OR replace(rolname, ' ',
            chr(1)) = ANY (string_to_array(replace(outline, '"', ''), ' ')))
            AND (r.oid = 10 OR EXISTS (SELECT FROM pg_shdepend
                WHERE (refclassid, refobjid) = ('pg_authid'::regclass, r.oid)))),
    'settings', jsonb_build_object('standard_conforming_strings', is_standard::text,
        'check_function_bodies', 'off',
        'search_path', (SELECT concat_ws(', ', string_agg(quote_ident(s), ', '), 'pg_temp')
            FROM unnest(path) s WHERE NOT starts_with(s, 'pg_temp')))
        || (SELECT jsonb_object_agg(name, current_setting(name)) FROM unnest(ARRAY[
            'TimeZone', 'DateStyle', 'IntervalStyle', 'extra_float_digits', 'bytea_output',
                'array_nulls', 'transform_null_equals',
            'backslash_quote', 'xmloption']) name)
        -- A statement that needs an object of this region is rejected. Any other must not fail by
        -- its name in a setting.
        || (SELECT coalesce(jsonb_object_agg(name, current_setting(name)), '{}') FROM (
            SELECT 'default_table_access_method' FROM pg_am
            WHERE amname = current_setting('default_table_access_method')::name
                AND (oid < 16384 OR quorate.is_in_extension(tableoid, oid))
            UNION SELECT 'default_text_search_config'
            FROM pg_ts_config c JOIN pg_namespace n ON n.oid = cfgnamespace
            WHERE current_setting('default_text_search_config') IN (cfgname,
                nspname || '.' || cfgname)
                AND (c.oid < 16384 OR quorate.is_whole(nspname)
                    OR quorate.is_in_extension(c.tableoid, c.oid))) portable (name)));

-- Lets the applier use what a change has added. Only some kinds of statements can affect all
-- tables.
CREATE OR REPLACE FUNCTION quorate.adapt_after(tag text, tables regclass[]) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF tag ~ '^((CREATE|ALTER) FUNCTION|ALTER (SEQUENCE|TYPE|DOMAIN|EXTENSION)|REVOKE)' THEN
        PERFORM quorate.adapt(NULL);
    ELSIF tag IN ('CREATE TABLE', 'ALTER TABLE', 'CREATE INDEX', 'CREATE TRIGGER') THEN
        PERFORM quorate.adapt(changed) FROM unnest(tables) changed;
    ELSIF tag = 'CREATE SEQUENCE' THEN
        PERFORM quorate.watch_sequences(NULL);
    ELSIF starts_with(tag, 'DROP ') THEN
        PERFORM quorate.watch_free_sequences();
    END IF;
END $$;

-- Checks and logs a statement of this region that has changed the whole schemas. `tables` in its
-- detail has the tables whose later rows need it, or whose rows it reads. Any table may depend on
-- an extension's update.
CREATE OR REPLACE FUNCTION quorate.send_change(tag text, statement text, outline text,
    tables regclass[], created regclass[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    path text[] := current_setting('quorate.path');
    is_copy boolean := tag IN ('CREATE TABLE AS', 'SELECT INTO');
    indexes text := nullif(current_setting('quorate.dropped', true), '')::jsonb ->> 'indexes';
    detail jsonb := quorate.statement_detail(statement, outline, current_setting('quorate.author'),
        path, current_setting('quorate.is_standard')::boolean);
    breaking text[] := array_remove(ARRAY[current_setting('quorate.rewritten', true)], '');
    concerned text[] := quorate.tables_that_use_change();
    before jsonb;
    result record;
BEGIN
    PERFORM quorate.lock_plan(),
        quorate.check_statement(tag, CASE WHEN is_copy THEN '' ELSE outline END, tables, path);
    IF tag IN ('CREATE TABLE', 'ALTER TABLE') AND quorate.has_moving_bounds(statement, outline) THEN
        PERFORM quorate.cannot_travel('each region would compute other bounds for the partition',
            'Write the bounds as constants.');
    END IF;
    IF tag IN ('CREATE TABLE', 'ALTER TABLE') THEN
        PERFORM quorate.cannot_travel(format('it uses %s, which is outside the exchanged schemas',
            used),
            'Create that object in an exchanged schema, and drop it afterwards.')
        FROM quorate.passing_use(statement, outline, path) used WHERE used IS NOT NULL;
    END IF;
    PERFORM quorate.check_increment(outline);
    -- Taking a right away must work however the roles differ.
    detail := detail || jsonb_build_object('only_removes', tag ~ '^(REVOKE|DROP )',
        'rights', quorate.describe_roles(ARRAY(SELECT jsonb_array_elements_text(detail -> 'roles'))
            || (detail ->> 'role')));
    breaking := breaking || quorate.check_type_change(outline);
    IF is_copy THEN
        statement := quorate.create_table_sql(created[1]);
    ELSIF tag = 'DROP INDEX' THEN
        -- A concurrent build that failed has left its index only here.
        statement := format('DROP INDEX IF EXISTS %s%s', indexes,
            substring(outline FROM ' cascade$'));
    ELSIF outline ~ '^drop (table|materialized view) (?!if exists )' THEN
        -- EXPLAIN ANALYZE creates its table only here.
        statement := regexp_replace(statement,
            '^drop[[:space:]]+(table|materialized[[:space:]]+view)[[:>:]]', E'\\& IF EXISTS ', 'i');
    ELSIF outline ~ '^create (unique )?index concurrently ' THEN
        detail := detail || (SELECT jsonb_build_object('index', object_identity)
            FROM pg_event_trigger_ddl_commands() LIMIT 1);
    ELSIF tag ~ ' (FUNCTION|PROCEDURE|ROUTINE)$' AND outline ~ ' from current( |$)' THEN
        -- Another region's session has other settings.
        detail := detail
            || coalesce((SELECT jsonb_build_object('function', p.oid::regprocedure::text,
                'function_settings', proconfig)
            FROM pg_event_trigger_ddl_commands()
                JOIN pg_proc p ON (p.tableoid, p.oid) = (classid, objid) LIMIT 1), '{}');
    END IF;
    -- A table's record moves whenever Quorate follows a change of the table.
    before := (SELECT jsonb_object_agg(name, ctid) FROM quorate.exchanged);
    result := quorate.follow_tables(tables, created, coalesce(statement, ''),
        quorate.computed_columns(outline));
    breaking := breaking || result.breaking;
    concerned := ARRAY(
        SELECT unnest(concerned || breaking)
        UNION SELECT coalesce(name, key)
        FROM quorate.exchanged e FULL JOIN jsonb_each_text(before) ON key = name
        WHERE value IS DISTINCT FROM e.ctid::text OR relid = ANY (tables)
        UNION SELECT quorate.name_of(quorate.root_of(confrelid)) FROM pg_constraint
        WHERE contype = 'f' AND conrelid IN (SELECT quorate.family(changed)
            FROM unnest(tables) changed) AND age(xmin) <= 0);
    PERFORM quorate.adapt_after(tag, tables);
    PERFORM quorate.log_change('statement', statement, detail
        || jsonb_build_object('breaking', breaking, 'tables',
            CASE WHEN tag <> 'ALTER EXTENSION' THEN array_remove(concerned, NULL) END));
    PERFORM quorate.resend(relid) FROM quorate.exchanged
    WHERE relid = ANY (CASE WHEN is_copy THEN created ELSE result.resent END);
END $$;

-- Whether further schema changes may follow that rely on the present statement, such as on a view's
-- rows.
CREATE OR REPLACE FUNCTION quorate.is_migrating() RETURNS boolean LANGUAGE sql STABLE
RETURN quorate.schema_region() = (SELECT name FROM quorate.home) AND (quorate.is_quiet()
    OR EXISTS (SELECT FROM pg_locks
        WHERE (pid, relation, mode) = (pg_backend_pid(), 'quorate.change'::regclass,
            'RowExclusiveLock')));

CREATE OR REPLACE FUNCTION quorate.after_change() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET jit = off SET standard_conforming_strings = on
SET lc_messages = 'C'
SET client_min_messages = warning SET enable_seqscan = on SET enable_hashjoin = on AS $$
DECLARE
    author text := current_setting('quorate.author');
    adapting text := current_setting('quorate.adapting', true);
    context text;
    present record;
    objects record;
BEGIN
    PERFORM set_config('quorate.has_adapted', 'off', true);
    PERFORM quorate.reject_repack() WHERE TG_TAG = 'CREATE TRIGGER';
    PERFORM quorate.check_increment(current_query())
    WHERE TG_TAG IN ('ALTER SEQUENCE', 'ALTER TABLE') AND NOT quorate.has_schemas()
        AND NOT quorate.is_own_change();
    IF NOT quorate.has_schemas() OR quorate.is_own_change() OR quorate.is_local_change(TG_TAG) THEN
        RETURN;
    ELSIF TG_TAG IN ('CREATE EXTENSION', 'ALTER EXTENSION') THEN
        DELETE FROM quorate.running WHERE kind = 'extension';
    ELSIF quorate.is_within('extension') THEN
        -- Each region runs the extension's script itself.
        PERFORM set_config('quorate.has_adapted', 'on', true);
        RETURN;
    END IF;
    objects := quorate.present_objects(TG_TAG);
    GET DIAGNOSTICS context = PG_CONTEXT;
    context := coalesce(substring(context FROM '\n(.*)'), '');
    -- A query string with further statements needs its place advanced for every DDL.
    IF NOT quorate.is_within('replay') AND (objects.is_inside OR starts_with(TG_TAG, 'ALTER ')
        OR context = '' AND current_query() ~ ';\s*\S')
    THEN
        present := quorate.present_statement(context, TG_TAG,
            current_setting('quorate.is_standard')::boolean);
        IF present.outline ~ '^alter (?!extension).* set schema [^ ]+$'
            AND current_setting('quorate.before') <> quorate.count_objects()
        THEN
            PERFORM quorate.cannot_travel('it moves an object into or out of the exchanged schemas',
                'Create the object anew.');
        END IF;
    END IF;
    IF EXISTS (SELECT FROM quorate.whole_schema WHERE to_regnamespace(quote_ident(name)) IS NULL)
    THEN
        PERFORM quorate.cannot_travel('it drops or renames an exchanged schema',
            'Drop the objects in the schema instead.');
    ELSIF objects.is_inside IS NOT TRUE OR TG_TAG = 'REINDEX'
        OR TG_TAG = 'REFRESH MATERIALIZED VIEW' AND NOT quorate.is_migrating()
    THEN
        IF TG_TAG = 'CREATE SCHEMA' THEN
            RAISE WARNING 'the new schema stays in this region'
                USING HINT = 'To exchange it, add it with `quorate region convert`.';
        END IF;
        RETURN;
    END IF;
    PERFORM set_config('quorate.adapting', 'on', true);
    IF quorate.is_within('replay') THEN
        PERFORM quorate.follow_tables(objects.tables, objects.created, NULL, '{}'),
            quorate.adapt_after(TG_TAG, objects.tables);
    ELSIF objects.is_outside THEN
        PERFORM quorate.cannot_travel('it changes objects both inside and outside the exchanged schemas', 'Use a statement for each.');
    ELSE
        PERFORM quorate.send_change(TG_TAG, present.statement, present.outline, objects.tables,
            objects.created);
    END IF;
    -- Quorate's own statements have noted their author since. The next triggers need the first one.
    PERFORM set_config('quorate.adapting', coalesce(adapting, 'off'), true),
        set_config('quorate.author', author, true),
        set_config('quorate.has_adapted', 'on', true);
END $$;
