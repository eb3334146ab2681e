-- Begins to exchange whole schemas, and changes their rules.

-- A partition's rows travel as those of its root. From PostgreSQL 18 on, a table with REPLICA
-- IDENTITY FULL takes no updates unless its generated columns are published too.
CREATE OR REPLACE FUNCTION quorate.keep_publication() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    options jsonb := (SELECT to_jsonb(p) FROM pg_publication p
        WHERE pubname = 'quorate_regions' AND quorate.has_schemas());
BEGIN
    IF options ->> 'pubviaroot' = 'false' THEN
        ALTER PUBLICATION quorate_regions SET (publish_via_partition_root = true);
    END IF;
    IF options ->> 'pubgencols' = 'n' THEN
        EXECUTE 'ALTER PUBLICATION quorate_regions SET (publish_generated_columns = stored)';
    END IF;
END $$;

-- Stores schemas and rules, as `quorate.proposal` returns them.
CREATE OR REPLACE FUNCTION quorate.store_schemas(detail jsonb) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    INSERT INTO quorate.whole_schema SELECT jsonb_array_elements_text(detail -> 'schemas')
        ON CONFLICT DO NOTHING;
    INSERT INTO quorate.rule SELECT key, value, quorate.relid(key)
        FROM jsonb_each(detail -> 'rules')
    ON CONFLICT (name) DO UPDATE SET (rule, relid) = (excluded.rule, excluded.relid);
END;

-- Enrols the tables of new whole schemas. `ids` has the IDs of a join's tables.
CREATE OR REPLACE FUNCTION quorate.adopt(detail jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one regclass;
BEGIN
    PERFORM quorate.store_schemas(detail), quorate.keep_publication(), quorate.end_table_checks();
    FOREACH one IN ARRAY quorate.whole_tables() LOOP
        IF one IN (SELECT relid FROM quorate.exchanged) THEN
            PERFORM quorate.generate(relid) FROM quorate.exchanged
            WHERE relid = one AND outline IS NULL;
            PERFORM quorate.follow_rule(e) FROM quorate.exchanged e
            WHERE relid = one AND rule IS DISTINCT FROM quorate.rule_of(one);
        ELSIF detail -> 'ids' ? quorate.name_of(one) THEN
            PERFORM quorate.enrol(one, quorate.rule_of(one),
                (detail -> 'ids' ->> quorate.name_of(one))::int, true), quorate.adapt(one);
        ELSIF quorate.rule_of(one) IS NOT NULL AND NOT detail ? 'ids' THEN
            PERFORM quorate.enrol_equal(one, false);
        END IF;
    END LOOP;
END $$;

-- The schemas and rules that follow from an operator's. Exchanged tables keep their rules. If other
-- regions exist, the rows of all other tables may differ, so these stay local.
CREATE OR REPLACE FUNCTION quorate.proposal(schemas text[], rules jsonb) RETURNS jsonb
LANGUAGE sql STABLE
RETURN jsonb_build_object('schemas', schemas, 'rules', (
    SELECT coalesce(jsonb_object_agg(s || '.*',
        '{"writes": "anywhere", "conflict": "latest"}'::jsonb), '{}')
    FROM unnest(schemas) s WHERE NOT quorate.is_whole(s)
) || (
    SELECT coalesce(jsonb_object_agg(nspname || '.' || relname, coalesce(e.rule, 'null')), '{}')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        LEFT JOIN quorate.exchanged e ON relid = c.oid
    WHERE nspname = ANY (schemas) AND NOT quorate.is_whole(nspname) AND relkind IN ('r', 'p')
        AND NOT relispartition
        AND (e.rule IS NOT NULL OR quorate.has_peers())
) || rules);

-- Lists all obstacles to a proposal, and the rule that each table would get. Locks no table. The
-- caller must roll back.
CREATE OR REPLACE FUNCTION quorate.survey(detail jsonb, OUT obstacles text[], OUT tables jsonb)
LANGUAGE plpgsql AS $$
DECLARE
    one regclass;
    rule jsonb;
BEGIN
    PERFORM quorate.store_schemas(detail);
    tables := '{}';
    obstacles := ARRAY(
        SELECT 'the database has the encoding SQL_ASCII, whose values other regions may be unable to read: use a database with the encoding UTF8'
        WHERE current_setting('server_encoding') = 'SQL_ASCII'
        UNION ALL SELECT format('schema %s %s', name,
            CASE WHEN to_regnamespace(quote_ident(name)) IS NULL
            THEN 'does not exist: create it first'
                ELSE 'belongs to PostgreSQL or Quorate: name the schemas of your tables' END)
        FROM quorate.whole_schema WHERE to_regnamespace(quote_ident(name)) IS NULL
            OR name ~ '^(pg_|information_schema$|quorate$)'
        UNION ALL SELECT format('the rule for %s names no exchanged schema: write it as schema.table', r.name)
        FROM quorate.rule r WHERE NOT EXISTS (SELECT FROM quorate.whole_schema w
            WHERE starts_with(r.name, w.name || '.'))
        UNION ALL SELECT format('%s has a rule, but is no table of its own: give the rule to a partitioned table''s root', name)
        FROM quorate.rule JOIN pg_class c ON c.oid = relid
        WHERE relispartition OR relkind NOT IN ('r', 'p')
        UNION ALL SELECT format('regions exchange table %s: add its schema too', name)
        FROM quorate.exchanged WHERE relid <> ALL (quorate.whole_tables())
        UNION ALL SELECT used || ': add its schema, or move it' FROM quorate.outside_uses() used);
    FOREACH one IN ARRAY quorate.whole_tables() LOOP
        rule := quorate.rule_of(one);
        tables := tables || jsonb_build_object(quorate.name_of(one),
            jsonb_build_array(rule, quorate.key(one) = '{}'));
        IF quorate.has_peers() AND rule IS DISTINCT FROM (SELECT e.rule FROM quorate.exchanged e
            WHERE relid = one)
        THEN
            obstacles := obstacles
                || format('table %s must keep its rule for now: change it afterwards with `quorate region rule`', quorate.name_of(one));
        ELSIF rule IS NOT NULL THEN
            obstacles := obstacles || ARRAY(
                SELECT format('table %s %s. Or keep its rows local: --rule %1$s=local',
                    quorate.name_of(one), why) FROM quorate.misfits(one, rule) why
                UNION ALL SELECT DISTINCT why FROM quorate.sequences(one),
                    quorate.sequence_problem(one, seq, coalesce(pg_sequence_last_value(seq), 0)) why
                WHERE why IS NOT NULL);
            INSERT INTO quorate.exchanged (id, name, relid, rule, used, shape, states_sql,
                is_copied, was_empty)
            VALUES (-one::oid::int, quorate.name_of(one), one, rule, '{}', '', '', true, false)
                ON CONFLICT DO NOTHING;
        END IF;
    END LOOP;
    obstacles := obstacles || ARRAY(
        SELECT format('regions exchange at most 1000 tables, not %s: keep some local', count(*))
        FROM quorate.exchanged HAVING count(*) > 1000
        UNION ALL SELECT DISTINCT quorate.explain_obstacles(ARRAY[obstacle])
        FROM quorate.code_of(ARRAY(SELECT relid FROM quorate.exchanged), false)
        WHERE obstacle IS NOT NULL);
END $$;

-- Sets or removes a rule, and follows it. Returns the tables whose rows begin to travel: other
-- regions must have none, and get this region's.
CREATE OR REPLACE FUNCTION quorate.change_rule(detail jsonb) RETURNS regclass[]
LANGUAGE plpgsql AS $$
DECLARE
    one regclass;
    added regclass[] := '{}';
BEGIN
    DELETE FROM quorate.rule WHERE name = detail ->> 'name';
    INSERT INTO quorate.rule SELECT detail ->> 'name', detail -> 'rule',
        quorate.relid(detail ->> 'name') WHERE detail ? 'rule';
    PERFORM quorate.follow_rule(e) FROM quorate.exchanged e
    WHERE rule IS DISTINCT FROM quorate.rule_of(relid);
    FOR one IN SELECT t FROM unnest(quorate.whole_tables()) t
        WHERE quorate.rule_of(t) IS NOT NULL AND t NOT IN (SELECT relid FROM quorate.exchanged)
    LOOP
        PERFORM quorate.need_quiet(one, format('begin to exchange table %s', one)),
            quorate.enrol_equal(one, false);
        IF quorate.is_within('replay') AND quorate.read_value(one,
            format('SELECT EXISTS (SELECT FROM %s)', quorate.scan(one)))::boolean
        THEN
            RAISE 'table % has rows of its own here, which its new rule would replace: empty the table in this region', one;
        END IF;
        added := added || one;
    END LOOP;
    RETURN added;
END $$;

-- Changes a rule in all regions. Returns the tables that other regions must have empty.
CREATE OR REPLACE FUNCTION quorate.send_rule(detail jsonb) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    added regclass[];
BEGIN
    PERFORM quorate.lock_plan();
    IF NOT EXISTS (SELECT FROM quorate.whole_schema w
        WHERE starts_with(detail ->> 'name', w.name || '.'))
    THEN
        RAISE '% is in no exchanged schema: write it as schema.table, or as schema.* for the default', detail ->> 'name';
    ELSIF detail ->> 'name' LIKE '%.*' AND NOT detail ? 'rule' THEN
        RAISE 'a schema needs a default rule: name one, such as latest';
    ELSIF EXISTS (SELECT FROM pg_class WHERE oid = quorate.relid(detail ->> 'name')
        AND (relispartition OR relkind NOT IN ('r', 'p')))
    THEN
        RAISE '% is no table of its own: give the rule to a partitioned table''s root',
            detail ->> 'name';
    END IF;
    added := quorate.change_rule(detail);
    PERFORM quorate.log_change('rule', NULL, detail);
    PERFORM quorate.resend(one) FROM unnest(added) one;
    RETURN ARRAY(SELECT quorate.name_of(one) FROM unnest(added) one);
END $$;

-- For peers: those of these tables that may have rows here. Reading one could run its owner's code,
-- so this looks at its files, which TRUNCATE empties.
CREATE OR REPLACE FUNCTION quorate.filled_tables(names text[]) RETURNS json
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN to_json(ARRAY(
    SELECT name FROM quorate.caller() c (region), unnest(names) name
    WHERE EXISTS (SELECT FROM quorate.family(quorate.relid(name)) member
        WHERE pg_relation_size(member) > 0)));

-- One line for each object of some schemas, in words that no version of PostgreSQL changes. Later
-- changes name these objects, so all regions must have the same ones.
CREATE OR REPLACE FUNCTION quorate.definitions(schemas text[]) RETURNS text[] LANGUAGE sql STABLE
RETURN ARRAY(
    WITH spaces AS (SELECT tableoid, oid FROM pg_namespace WHERE nspname = ANY (schemas)),
    relations AS (SELECT c.* FROM pg_class c WHERE relnamespace IN (SELECT oid FROM spaces)
        AND NOT quorate.is_in_extension(c.tableoid, c.oid))
    SELECT o.type || ' ' || o.identity FROM (
        TABLE spaces
        UNION SELECT classid, objid FROM pg_depend WHERE (refclassid, refobjid) IN (TABLE spaces)
            AND NOT quorate.is_in_extension(classid, objid)
        UNION SELECT 'pg_class'::regclass::oid, oid FROM relations
        UNION SELECT tableoid, oid FROM pg_constraint
        WHERE conrelid IN (SELECT oid FROM relations) AND contype <> 'n' AND conparentid = 0
        UNION SELECT tableoid, oid FROM pg_trigger WHERE tgrelid IN (SELECT oid FROM relations)
            AND NOT tgisinternal AND tgname !~ '^(aa|zz)_quorate_'
    ) objects (class, id), pg_identify_object(class, id, 0) o
    UNION SELECT format('the owner %s of %s', relowner::regrole, oid::regclass) FROM relations
    WHERE relkind NOT IN ('i', 'I')
    UNION SELECT format('the columns of %s: %s', oid::regclass, (
        SELECT string_agg(concat_ws(' ', quote_ident(attname), format_type(atttypid, atttypmod),
            CASE WHEN attnotnull THEN 'not null' END), ', ' ORDER BY attnum)
        FROM quorate.columns(oid))) FROM relations WHERE relkind IN ('r', 'p')
    UNION SELECT format('the rule %s for %s', rule, name) FROM quorate.exchanged);

CREATE OR REPLACE FUNCTION quorate.definitions_for_peer(schemas text[]) RETURNS json
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT json_build_array(is_upgraded, quorate.definitions(schemas))
    FROM quorate.home, quorate.caller());
