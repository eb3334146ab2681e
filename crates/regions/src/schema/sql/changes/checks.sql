-- Finds the schema changes that other regions could not repeat with the same result.

-- Describes each object of the whole schemas that needs an object which other regions may lack.
CREATE OR REPLACE FUNCTION quorate.outside_uses() RETURNS SETOF text LANGUAGE sql STABLE
BEGIN ATOMIC
    WITH RECURSIVE outside (class, id) AS (
        SELECT classid, objid
        FROM pg_namespace n JOIN pg_depend ON (refclassid, refobjid) = (n.tableoid, n.oid)
        WHERE n.oid >= 2200 AND nspname NOT IN ('information_schema', 'quorate')
            AND NOT quorate.is_whole(nspname)
            AND classid <> 'pg_extension'::regclass AND NOT quorate.is_in_extension(classid, objid)
        UNION SELECT tableoid, oid FROM pg_foreign_server
        UNION SELECT classid, objid
        FROM outside JOIN pg_depend ON (refclassid, refobjid, deptype) = (class, id, 'i'))
    SELECT DISTINCT format('%s needs %s, which is outside the exchanged schemas',
        pg_describe_object(classid, objid, objsubid), pg_describe_object(class, id, 0))
    FROM outside JOIN pg_depend ON (refclassid, refobjid) = (class, id) AND deptype IN ('n', 'a'),
        pg_identify_object(classid, objid, 0) o, pg_identify_object_as_address(classid, objid, 0) a
    WHERE quorate.is_inside(o.type, o.schema, a.object_names)
        AND NOT quorate.is_in_extension(classid, objid);
END;

-- Describes an object of the whole schemas that has begun in this transaction to need an object
-- without a schema, or a user's object in pg_catalog. The statements that create those stay in
-- their region.
CREATE OR REPLACE FUNCTION quorate.new_local_use() RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT format('%s needs %s, which other regions may lack',
            pg_describe_object(classid, objid, objsubid), pg_describe_object(class, id, 0))
        FROM (SELECT * FROM (
                SELECT tableoid, oid FROM pg_am UNION ALL SELECT tableoid, oid FROM pg_language
                UNION ALL SELECT tableoid, oid FROM pg_transform
                UNION ALL SELECT tableoid, oid FROM pg_proc
                WHERE pronamespace = 'pg_catalog'::regnamespace
                UNION ALL SELECT tableoid, oid FROM pg_type
                WHERE typnamespace = 'pg_catalog'::regnamespace
                UNION ALL SELECT tableoid, oid FROM pg_operator
                WHERE oprnamespace = 'pg_catalog'::regnamespace) objects (class, id)
              WHERE id >= 16384 AND NOT quorate.is_in_extension(class, id) OFFSET 0) added
            JOIN pg_depend d ON (refclassid, refobjid) = (class, id) AND deptype IN ('n', 'a')
                AND age(d.xmin) <= 0,
            pg_identify_object(classid, objid, 0) o,
                pg_identify_object_as_address(classid, objid, 0) a
        WHERE quorate.is_inside(o.type, o.schema, a.object_names)
            AND NOT quorate.is_in_extension(classid, objid) LIMIT 1);
END $$;

-- Describes a function, type or relation that other regions may lack, in an expression that
-- PostgreSQL evaluates once and records no dependency for: USING of a column's new type, or a
-- partition's bounds.
CREATE OR REPLACE FUNCTION quorate.passing_use(statement text, outline text, path text[])
RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    expressions text := substring(outline FROM '(?: type .* using | for values ).*');
    qualified constant text := '(?:([^ ]+) [.] )?([^ ]+)';
BEGIN
    IF expressions IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN (
        WITH named (kind, parts) AS (
            SELECT 'function', regexp_matches(expressions, qualified || '(?= [(])', 'g')
            UNION SELECT 'type', regexp_matches(expressions, '(?:: :| as) ' || qualified, 'g')
            UNION SELECT 'type', regexp_matches(expressions, qualified || '(?= '')', 'g')
            UNION SELECT 'relation',
                regexp_matches(statement, 'val[[:space:](]+''(?:([^''.]+)[.])?([^''.]+)''', 'gi'))
        SELECT format('%s %s', kind, array_to_string(parts, '.'))
        FROM named, replace(btrim(parts[1], '"'), chr(1), ' ') schema,
            replace(btrim(parts[2], '"'), chr(1), ' ') given, LATERAL (
            SELECT tableoid, oid, pronamespace FROM pg_proc
            WHERE kind = 'function' AND proname = given::name
            UNION ALL SELECT tableoid, oid, typnamespace FROM pg_type
            WHERE kind = 'type' AND typname = given::name
            UNION ALL SELECT tableoid, oid, relnamespace FROM pg_class
            WHERE kind = 'relation' AND relname IN (given::name, lower(given)::name)
        ) objects (class, id, namespace) JOIN pg_namespace n ON n.oid = namespace
        WHERE nspname = ANY (CASE WHEN schema IS NULL THEN path || '{pg_catalog}'
            ELSE ARRAY[schema] END)
            OR n.oid = pg_my_temp_schema() AND coalesce(schema = 'pg_temp', kind <> 'function')
        GROUP BY kind, parts
        -- Of several functions with one name, the statement may mean any. A temporary object hides
        -- all others.
        HAVING bool_or(n.oid = pg_my_temp_schema()) OR NOT bool_or(id < 16384
            OR quorate.is_whole(nspname) OR quorate.is_in_extension(class, id))
        UNION ALL SELECT 'a temporary object'
        WHERE expressions ~ ' "?pg_temp(_[0-9]+)?"? [.] ' OR statement ~* '''pg_temp(_[0-9]+)?[.]'
        LIMIT 1);
END $$;

CREATE OR REPLACE FUNCTION quorate.cannot_travel(why text, remedy text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'cannot send this change to the other regions: %', why
        USING ERRCODE = 'feature_not_supported', HINT = remedy;
END $$;

-- A statement with CONCURRENTLY commits before it ends, so it is checked at its start, by its text.
CREATE OR REPLACE FUNCTION quorate.check_concurrent(tag text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    outline text :=
        (quorate.find_statement(current_query(), 1, tag,
            current_setting('quorate.is_standard')::boolean)).outline;
    name constant text := '([^ ]+(?: [.] [^ ]+)*)';
    changed regclass := quorate.relation_named(coalesce(
        substring(outline
            FROM '^create (?:unique )?index concurrently (?:if not exists )?(?:[^ ]+ )?on (?:only )?' || name),
        substring(outline FROM '^drop index concurrently (?:if exists )?' || name),
        substring(outline FROM '^alter table (?:if exists )?(?:only )?' || name
            || ' detach partition .* concurrently$')),
        current_setting('quorate.path')::text[]);
    root regclass :=
        quorate.root_of(coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = changed),
            changed));
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE c.oid = changed AND quorate.is_whole(nspname))
    THEN
        RETURN;
    END IF;
    PERFORM quorate.check_schema_region();
    IF tag = 'ALTER TABLE' THEN
        PERFORM quorate.cannot_travel('DETACH PARTITION CONCURRENTLY takes two transactions',
            'Leave out CONCURRENTLY.');
    ELSIF outline ~ ' tablespace (?!pg_default)' THEN
        PERFORM quorate.cannot_travel('a tablespace belongs to one cluster',
            'Leave out TABLESPACE.');
    ELSIF quorate.has_peers() AND NOT quorate.is_quiet()
        AND root IN (SELECT relid FROM quorate.exchanged)
        AND (starts_with(outline, 'create unique') OR changed = quorate.key_index(root))
    THEN
        PERFORM quorate.need_quiet(root, format('change a unique key of table %s', root));
    END IF;
END $$;

-- Fails unless other regions can repeat a statement, and end with the same result.
CREATE OR REPLACE FUNCTION quorate.check_statement(tag text, outline text, tables regclass[],
    path text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    problem text := (SELECT string_agg(used, '; ')
        FROM (SELECT * FROM quorate.outside_uses() LIMIT 5) uses (used));
BEGIN
    IF outline IS NULL THEN
        PERFORM quorate.cannot_travel('Quorate cannot find the text of the statement',
            'Run the statement directly, or as the only statement of an EXECUTE in PL/pgSQL.');
    ELSIF problem IS NOT NULL THEN
        PERFORM quorate.cannot_travel(problem,
            'Create that object in an exchanged schema, or add its schema with `quorate region convert`.');
    ELSIF quorate.new_local_use() IS NOT NULL THEN
        PERFORM quorate.cannot_travel(quorate.new_local_use(),
            'Install that object as a part of an extension, or in an exchanged schema.');
    ELSIF tag ~ '^(CREATE|ALTER) (TABLE|INDEX|MATERIALIZED)'
        AND outline ~ ' tablespace (?!pg_default)' AND EXISTS (
        SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE reltablespace <> 0 AND quorate.is_whole(nspname) AND age(c.xmin) <= 0)
    THEN
        PERFORM quorate.cannot_travel('a tablespace belongs to one cluster',
            'Leave out TABLESPACE, and use default_tablespace.');
    ELSIF tag = 'CREATE TABLE' AND EXISTS (
        SELECT FROM regexp_matches(outline, ' like ([^ ]+(?: [.] [^ ]+)*)', 'g') m
            JOIN pg_class c ON c.oid = quorate.relation_named(m[1], path)
                JOIN pg_namespace n ON n.oid = relnamespace
        WHERE NOT quorate.is_whole(nspname))
    THEN
        PERFORM quorate.cannot_travel('LIKE names a table outside the exchanged schemas',
            'List the columns.');
    ELSIF EXISTS (
        SELECT FROM regexp_matches(outline, ' ([^ ]+(?: [.] [^ ]+)*) [.] [^ ]+ % type', 'g') m
            JOIN pg_class c ON c.oid = quorate.relation_named(m[1], path)
                JOIN pg_namespace n ON n.oid = relnamespace
        WHERE c.oid >= 16384 AND NOT quorate.is_whole(nspname))
    THEN
        PERFORM quorate.cannot_travel('%TYPE names a table outside the exchanged schemas',
            'Name the type.');
    ELSIF outline ~ '^(grant|revoke|alter default privileges|drop owned) .*session_user( |$)| owner to session_user( |$)'
        OR tag LIKE '% POLICY' AND split_part(outline, ' ( ', 1) ~ ' session_user( |$)'
    THEN
        PERFORM quorate.cannot_travel('SESSION_USER is another role in the other regions',
            'Name the role, or use CURRENT_USER.');
    ELSIF tag ~ ' (FUNCTION|PROCEDURE|ROUTINE)$' AND outline ~ ' set ' AND EXISTS (
        SELECT FROM pg_event_trigger_ddl_commands()
            JOIN pg_proc p ON (p.tableoid, p.oid) = (classid, objid), unnest(proconfig) setting
        WHERE setting ~ '^(role|session_authorization)=')
    THEN
        PERFORM quorate.cannot_travel('they cannot create a function that sets the role',
            'Give it that owner, and use SECURITY DEFINER.');
    ELSIF outline ~ '(aa|zz)_quorate_' OR outline ~ ' replica identity (?!full)'
        AND tables && ARRAY(SELECT relid FROM quorate.exchanged)
    THEN
        PERFORM quorate.cannot_travel('regions need Quorate''s triggers, and REPLICA IDENTITY FULL',
            'Leave them as they are.');
    END IF;
END $$;

-- The tables whose rows a change of a type relies on. Fails outside of a migration.
CREATE OR REPLACE FUNCTION quorate.check_type_change(outline text) RETURNS text[]
LANGUAGE plpgsql AS $$
BEGIN
    IF outline !~ '^alter (domain .* (add|set not null|validate)( |$)|type .* (rename value|(add|drop|alter) attribute) )'
    THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(
        SELECT name FROM quorate.exchanged
        WHERE EXISTS (SELECT FROM quorate.used_objects(relid) JOIN pg_event_trigger_ddl_commands() d
                      ON id IN (objid, (SELECT reltype FROM pg_class WHERE oid = objid)))
            AND quorate.need_quiet(relid, format('change a type that table %s uses', name)));
END $$;

-- Whether the bounds of a new partition depend on the clock or on chance.
CREATE OR REPLACE FUNCTION quorate.has_moving_bounds(statement text, outline text) RETURNS boolean
LANGUAGE sql STABLE
RETURN EXISTS (
    SELECT FROM substring(split_part(outline, ' partition by ', 1) FROM ' for values .*') bounds
    WHERE bounds ~ ' (current_date|current_time|localtime)' OR bounds ~ '^ for values from'
        AND statement ~* '''(now|today|tomorrow|yesterday)'''
        OR EXISTS (SELECT FROM regexp_matches(bounds, '(\w+) [(]', 'g') called
            JOIN pg_proc ON proname = called[1]::name
                   WHERE provolatile = 'v' OR provolatile = 's'
                       AND (pronargs = 0 OR pg_proc.oid >= 16384)));

-- pg_repack begins with a trigger that writes to a table of its own, which no other region has. It
-- ends with new files, whose rows would all count as the newest. Neither step passes an event
-- trigger that could follow it.
CREATE OR REPLACE FUNCTION quorate.reject_repack() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    repacked regclass;
BEGIN
    SELECT tgrelid INTO repacked
    FROM pg_event_trigger_ddl_commands() JOIN pg_trigger t ON (t.tableoid, t.oid) = (classid, objid)
        JOIN pg_depend d ON (d.classid, d.objid, deptype) = ('pg_proc'::regclass, tgfoid, 'e')
            JOIN pg_extension x ON x.oid = refobjid
    WHERE extname = 'pg_repack'
        AND (quorate.root_of(tgrelid) IN (SELECT relid FROM quorate.exchanged)
        OR quorate.is_whole((pg_identify_object_as_address(t.tableoid, t.oid, 0)).object_names[1]));
    IF FOUND THEN
        RAISE 'cannot run pg_repack on table %: regions cannot follow its changes', repacked
            USING ERRCODE = 'feature_not_supported',
            HINT = 'Use VACUUM FULL or CLUSTER, and REINDEX CONCURRENTLY for the indexes. They stay in their region.';
    END IF;
END $$;
