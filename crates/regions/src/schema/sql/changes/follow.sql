-- Brings Quorate's objects in line with the tables of whole schemas after a schema change, and
-- decides the change's class by what it did to the catalogs. Every region runs this for every
-- change.

-- The properties of a table whose change other regions' concurrent writes could contradict.
CREATE OR REPLACE FUNCTION quorate.outline(changed regclass) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN jsonb_build_object(
        'key', (SELECT coalesce(jsonb_agg(jsonb_build_array(attnum, atttypid, atttypmod,
            attcollation) ORDER BY k), '[]')
                FROM unnest(quorate.key(changed)) WITH ORDINALITY key (name, k)
                    JOIN quorate.columns(changed) ON attname = name),
        'key_names', quorate.key(changed),
        'types', (SELECT coalesce(jsonb_object_agg(attnum,
            concat_ws(' ', atttypid, atttypmod, attcollation, attgenerated)), '{}')
                  FROM quorate.columns(changed)),
        'names', ARRAY(SELECT attname FROM quorate.columns(changed) ORDER BY attnum),
        'required', ARRAY(SELECT attnum FROM quorate.columns(changed) WHERE attnotnull ORDER BY 1),
        'constraints', ARRAY(
            SELECT concat_ws(' ', member::oid, c.oid, convalidated)
            FROM quorate.family(changed) member JOIN pg_constraint c ON conrelid = member
            WHERE contype IN ('c', 'f') AND conislocal AND conparentid = 0
            UNION SELECT concat_ws(' ', indrelid, indexrelid) FROM pg_index
            WHERE indrelid = changed AND indisunique ORDER BY 1),
        'family', ARRAY(SELECT member::oid::bigint FROM quorate.family(changed) member ORDER BY 1),
        'travels', quorate.travels(changed));
END $$;

-- The rule that a table should have, or null if its rows stay local.
CREATE OR REPLACE FUNCTION quorate.rule_of(regclass) RETURNS jsonb LANGUAGE sql STABLE
RETURN (
    SELECT nullif(rule, 'null') FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        JOIN quorate.rule r ON r.name IN (nspname || '.' || relname, nspname || '.*')
    WHERE c.oid = $1 AND relkind IN ('r', 'p') AND relpersistence = 'p' AND NOT relispartition
        AND quorate.is_whole(nspname) AND NOT quorate.is_in_extension(c.tableoid, c.oid)
    ORDER BY r.name = nspname || '.*' LIMIT 1);

-- The tables of the whole schemas, without partitions, in an order that all regions share.
CREATE OR REPLACE FUNCTION quorate.whole_tables() RETURNS regclass[] LANGUAGE sql STABLE
RETURN ARRAY(
    SELECT c.oid::regclass FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        JOIN quorate.whole_schema w ON w.name = nspname
    WHERE relkind IN ('r', 'p') AND NOT relispartition ORDER BY nspname, relname);

-- Enrols a table that all regions have with the same rows. They give it the same ID.
CREATE OR REPLACE FUNCTION quorate.enrol_equal(added regclass, is_new boolean) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.enrol(added, quorate.rule_of(added), (SELECT coalesce(max(id), 0) + 1
        FROM quorate.exchanged), true);
    UPDATE quorate.exchanged SET created_in = pg_current_xact_id() WHERE relid = added AND is_new;
    PERFORM quorate.step_sequences(added), quorate.adapt(added);
END $$;

-- Gives an exchanged table the rule that it should have, which may be none.
CREATE OR REPLACE FUNCTION quorate.follow_rule(e quorate.exchanged) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    wanted jsonb := quorate.rule_of(e.relid);
BEGIN
    PERFORM quorate.need_quiet(e.relid, format('change the rule of table %s', e.name)),
        quorate.withdraw(e, wanted);
    IF wanted IS NOT NULL THEN
        PERFORM quorate.enrol(e.relid, wanted, e.id, e.is_copied), quorate.adapt(e.relid);
        UPDATE quorate.exchanged SET created_in = e.created_in WHERE relid = e.relid;
        -- A new condition in `stays` may let old rows travel.
        PERFORM quorate.need_copy(NULL, e.name)
        WHERE e.rule ? 'stays' AND e.rule -> 'stays' IS DISTINCT FROM wanted -> 'stays';
    END IF;
END $$;

-- Follows the tables that are dropped, renamed, or now a partition. Returns the latter.
CREATE OR REPLACE FUNCTION quorate.follow_table_names() RETURNS oid[] LANGUAGE plpgsql AS $$
DECLARE
    one record;
    e quorate.exchanged;
    attached oid[] := '{}';
    holder text;
BEGIN
    FOR one IN SELECT name, quorate.name_of(relid) AS now FROM quorate.rule
        WHERE relid IS NOT NULL AND quorate.name_of(relid) IS DISTINCT FROM name
    LOOP
        DELETE FROM quorate.rule WHERE name = one.now;
        UPDATE quorate.rule SET name = coalesce(one.now, name),
            relid = CASE WHEN one.now IS NOT NULL THEN relid END WHERE name = one.name;
    END LOOP;
    FOR one IN
        SELECT x.id, nspname || '.' || relname AS now, relispartition FROM quorate.exchanged x
            LEFT JOIN pg_class c ON c.oid = relid LEFT JOIN pg_namespace n ON n.oid = relnamespace
        WHERE relispartition OR nspname || '.' || relname IS DISTINCT FROM x.name
    LOOP
        SELECT * INTO e FROM quorate.exchanged WHERE id = one.id;
        PERFORM quorate.need_quiet(e.relid, format('%s table %s',
            CASE WHEN one.now IS NULL THEN 'drop' WHEN one.relispartition THEN 'attach'
                ELSE 'rename' END, e.name));
        IF one.now IS NULL OR one.relispartition THEN
            attached := attached || ARRAY(SELECT member::oid FROM quorate.family(e.relid) member
                WHERE NOT e.rule ? 'stays');
            PERFORM quorate.withdraw(e, NULL);
        ELSE
            UPDATE quorate.exchanged SET name = one.now, outline = outline - 'names'
            WHERE id = e.id;
            FOREACH holder IN ARRAY '{part,copy,twin,conflict}'::text[] LOOP
                EXECUTE format('UPDATE quorate.%s SET table_name = $1 WHERE table_name = $2',
                    holder) USING one.now, e.name;
            END LOOP;
        END IF;
    END LOOP;
    RETURN attached;
END $$;

-- The first thing in the change from `was` to `now` that needs quiet, or null. A new partition's
-- own constraints need none, and neither does a required column that has a value for other regions'
-- rows.
CREATE OR REPLACE FUNCTION quorate.breaking_change(changed regclass, was jsonb, now jsonb)
RETURNS text LANGUAGE sql STABLE
RETURN CASE
    WHEN (was -> 'key', was -> 'key_names') <> (now -> 'key', now -> 'key_names')
        THEN 'change the key of'
    WHEN EXISTS (SELECT FROM jsonb_each(now -> 'types') t WHERE t.value <> was -> 'types' -> t.key)
        THEN 'change the type of a column of'
    WHEN EXISTS (
        SELECT FROM quorate.columns(changed) a
        WHERE attnotnull AND NOT was -> 'required' @> to_jsonb(attnum)
            AND (was -> 'types' ? attnum::text OR NOT EXISTS (
                SELECT FROM quorate.column_name n
                WHERE (n.relid, n.attnum) = (changed, a.attnum) AND filler IS NOT NULL)))
    THEN 'make a column NOT NULL in'
    WHEN EXISTS (SELECT FROM jsonb_array_elements_text(now -> 'constraints') c
                 WHERE NOT was -> 'constraints' ? c
                     AND was -> 'family' @> split_part(c, ' ', 1)::jsonb)
    THEN 'add a unique key, a check or a foreign key to'
    WHEN NOT now -> 'family' @> (was -> 'family') THEN 'remove a partition of'
    -- Another region may put a row into the default partition that belongs into the new one.
    WHEN now -> 'family' <> was -> 'family' AND EXISTS (
        SELECT FROM quorate.family(changed) member JOIN pg_partitioned_table ON partrelid = member
        WHERE was -> 'family' @> to_jsonb(partdefid::bigint))
    THEN 'add a partition beside the default partition of' END;

-- Whether a change has given values to existing rows that another region might compute differently.
CREATE OR REPLACE FUNCTION quorate.has_own_values(changed regclass, was jsonb, statement text,
    computed text[]) RETURNS boolean LANGUAGE sql STABLE
RETURN computed <> '{}' OR EXISTS (
    SELECT FROM quorate.columns(changed) JOIN pg_type t ON t.oid = atttypid
        LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE NOT was -> 'types' ? attnum::text AND attgenerated = '' AND (attidentity <> ''
        OR NOT quorate.is_constant(coalesce(adbin, typdefaultbin)::text)
        OR t.typcategory = 'D' AND statement ~* '''(now|today|tomorrow|yesterday)'''));

-- Follows the changes of one exchanged table. `equal` has the relations that all regions have with
-- the same rows. `is_breaking`: the change relies on the rows. `needs_resend`: only this region has
-- them right.
CREATE OR REPLACE FUNCTION quorate.follow_table(
    e quorate.exchanged, equal oid[], statement text, computed text[], OUT is_breaking boolean,
        OUT needs_resend boolean)
LANGUAGE plpgsql AS $$
DECLARE
    was jsonb := e.outline;
    now jsonb := quorate.outline(e.relid);
    problem text := quorate.unfit(e.relid, e.rule);
    member regclass;
BEGIN
    IF problem IS NOT NULL THEN
        RAISE 'cannot change %, which regions exchange: after the change, the table %', e.name,
            problem
            USING ERRCODE = 'feature_not_supported', HINT = quorate.local_hint(e.relid);
    ELSIF computed && quorate.key(e.relid) THEN
        RAISE 'cannot give new values to the key of %: regions identify rows by their key', e.name
            USING ERRCODE = 'feature_not_supported',
            HINT = 'Under `quorate region migrate`, add a new column, fill it with UPDATE, and make it the primary key.';
    ELSIF now -> 'travels' <> was -> 'travels' THEN
        RAISE 'cannot rename a column that the rule of % names', e.name
            USING ERRCODE = 'feature_not_supported',
                HINT = 'Change the rule with `quorate region rule` first.';
    END IF;
    FOR member IN SELECT m FROM quorate.family(e.relid) m
        WHERE NOT was -> 'family' @> to_jsonb(m::oid::bigint) AND m <> ALL (equal)
    LOOP
        RAISE 'cannot attach % to %: its rows differ between regions', member, e.name
            USING ERRCODE = 'feature_not_supported',
                HINT = 'Create a new partition, and insert the rows.';
    END LOOP;
    PERFORM quorate.record_columns(e.relid);
    needs_resend := statement IS NOT NULL
        AND quorate.has_own_values(e.relid, was, statement, computed);
    problem := coalesce(quorate.breaking_change(e.relid, was, now),
        CASE WHEN needs_resend THEN 'compute values for the rows of' END);
    is_breaking := CASE WHEN problem IS NULL THEN false
        ELSE quorate.need_quiet(e.relid, problem || ' table ' || e.name) END;
    IF now = was THEN
        PERFORM quorate.guard(e);
        RETURN;
    ELSIF now -> 'key' <> was -> 'key' OR NOT now -> 'family' @> (was -> 'family') THEN
        -- No region writes, so no older change needs the tombstones.
        PERFORM quorate.clear_keys(e);
        EXECUTE format('DROP TABLE IF EXISTS quorate.keys_%s', e.id);
    END IF;
    PERFORM quorate.generate(e.relid);
    FOR member IN
        SELECT c.oid FROM jsonb_array_elements_text(was -> 'family') id
            JOIN pg_class c ON c.oid = id::oid
        WHERE c.oid <> e.relid AND NOT relispartition ORDER BY relname
    LOOP
        UPDATE quorate.rule SET relid = member WHERE name = quorate.name_of(member);
        PERFORM quorate.drop_triggers(member, NULL);
        PERFORM quorate.enrol_equal(member, false) WHERE quorate.rule_of(member) IS NOT NULL;
    END LOOP;
END $$;

-- Forgets what Quorate has stored by the keys of a table.
CREATE OR REPLACE FUNCTION quorate.clear_keys(e quorate.exchanged) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF to_regclass('quorate.keys_' || e.id) IS NOT NULL THEN
        EXECUTE format('DELETE FROM quorate.keys_%s', e.id);
    END IF;
    DELETE FROM quorate.part WHERE table_name = e.name;
    DELETE FROM quorate.twin WHERE table_name = e.name;
    UPDATE quorate.copy SET after = NULL WHERE table_name = e.name;
END $$;

-- Follows a change of these tables, or of any for null. `created` has the relations that it has
-- created. Returns the tables whose rows the change relies on, and those whose rows must be sent
-- again.
CREATE OR REPLACE FUNCTION quorate.follow_tables(
    tables regclass[], created regclass[], statement text, computed text[], OUT breaking text[],
        OUT resent regclass[])
LANGUAGE plpgsql AS $$
DECLARE
    attached oid[] := quorate.follow_table_names();
    changed regclass;
    e quorate.exchanged;
    result record;
BEGIN
    -- An attached table has lost its tombstones.
    SELECT ARRAY(SELECT quorate.name_of(id) FROM unnest(attached) id), '{}' INTO breaking, resent;
    UPDATE quorate.rule SET relid = made FROM unnest(created) made
    WHERE name = quorate.name_of(made);
    FOREACH changed IN ARRAY coalesce(tables, quorate.whole_tables()) LOOP
        SELECT * INTO e FROM quorate.exchanged WHERE relid = changed;
        IF FOUND AND tables IS NULL AND NOT e.rule ? 'function'
            AND e.outline = quorate.outline(changed)
        THEN
            PERFORM quorate.guard(e) FROM quorate.family(changed) member,
                unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}'::text[]) needed
            WHERE NOT has_table_privilege('quorate_apply', member, needed)
                OR NOT has_schema_privilege('quorate_apply',
                (SELECT relnamespace FROM pg_class WHERE oid = member), 'USAGE') LIMIT 1;
        ELSIF FOUND THEN
            result := quorate.follow_table(e, created::oid[] || attached, statement, computed);
            breaking := breaking || CASE WHEN result.is_breaking THEN ARRAY[e.name] END;
            resent := resent || CASE WHEN result.needs_resend THEN ARRAY[changed] END;
            PERFORM quorate.follow_rule(x) FROM quorate.exchanged x
            WHERE relid = changed AND rule IS DISTINCT FROM quorate.rule_of(changed);
        ELSIF quorate.rule_of(changed) IS NULL THEN
            CONTINUE;
        ELSIF changed = ANY (created) THEN
            PERFORM quorate.enrol_equal(changed, true);
        ELSIF tables IS NOT NULL THEN
            RAISE 'cannot begin to exchange table % by this change: its rows differ between regions', quorate.name_of(changed)
                USING ERRCODE = 'feature_not_supported', HINT = quorate.local_hint(changed);
        END IF;
    END LOOP;
END $$;
