-- Runs another region's schema change in the applier's transaction.

-- Runs a statement with only its author's rights. SET ROLE could be undone by a function that the
-- statement calls, but PostgreSQL allows no change of role within a SECURITY DEFINER function. The
-- statement can still change the session, so the applier resets that afterwards.
CREATE OR REPLACE FUNCTION quorate.run_statement(statement text, detail jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    author text := detail ->> 'role';
    missing text;
    differences text;
BEGIN
    -- Roles belong to a cluster, and no password travels. Releases before 0.5.0 send only the
    -- names.
    PERFORM quorate.create_roles(detail -> 'rights', false);
    FOR missing IN SELECT name FROM jsonb_array_elements_text(detail -> 'roles') name
        WHERE to_regrole(quote_ident(name)) IS NULL
    LOOP
        EXECUTE format('CREATE ROLE %I', missing);
    END LOOP;
    IF quorate.is_superuser(author) AND NOT (detail ->> 'is_superuser')::boolean THEN
        RAISE 'role % is a superuser here, but not in the region that made the change: give it the same attributes', author;
    END IF;
    SELECT string_agg(what || ': ' || remedy, '; ') INTO differences
    FROM quorate.role_differences(detail -> 'rights', quorate.schema_region(), false)
    WHERE (detail -> 'only_removes')::boolean IS NOT TRUE;
    IF differences IS NOT NULL THEN
        RAISE '%', differences;
    END IF;
    CREATE FUNCTION quorate.as_author(statement text, settings jsonb) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
        SET quorate.adapting = 'off' AS $body$
    BEGIN
        PERFORM set_config(key, value, true) FROM jsonb_each_text(settings);
        EXECUTE statement;
        SET CONSTRAINTS ALL IMMEDIATE;
    END $body$;
    EXECUTE format('ALTER FUNCTION quorate.as_author OWNER TO %I', author);
    DISCARD TEMP;
    PERFORM quorate.as_author(statement, detail -> 'settings'
        || '{"enable_seqscan": "on", "enable_hashjoin": "on", "enable_mergejoin": "on", "plan_cache_mode": "auto"}');
    RESET ALL;
    SET LOCAL search_path = pg_catalog, pg_temp;
    SET LOCAL quorate.adapting = 'on';
    EXECUTE 'CLOSE ALL';
    DISCARD TEMP;
    DROP FUNCTION quorate.as_author;
    -- A deferred trigger would run at the commit, as the applier.
    IF EXISTS (SELECT FROM pg_trigger WHERE tgdeferrable AND tgenabled IN ('A', 'R'))
        AND NOT quorate.is_trusted((SELECT oid FROM pg_roles WHERE rolname = author::name))
    THEN
        RAISE 'role % could make a deferrable trigger that is enabled for replicas run as quorate_apply: drop such triggers', author;
    END IF;
END $$;

-- Runs the next change, which a superuser's session has put into quorate.next_change.
--
-- `lacks_rows`: the stream has lost the rows around the change. A change that relies on a table's
-- rows then empties that table first. This region was holding its writes, so the peer has all rows
-- that it had.
CREATE OR REPLACE FUNCTION quorate.run_change(wanted bigint, lacks_rows boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET client_min_messages = error
SET quorate.adapting = 'on' AS $$
DECLARE
    one quorate.next_change;
    was_resumed boolean :=
        EXISTS (SELECT FROM quorate.plan p JOIN quorate.lease ON resumed = p.migration);
    index regclass;
BEGIN
    LOCK quorate.exchanged IN EXCLUSIVE MODE;
    DELETE FROM quorate.next_change WHERE number = wanted
        AND number = (SELECT changes + 1 FROM quorate.plan) RETURNING * INTO STRICT one;
    PERFORM quorate.record_change((one.number, one.region, one.kind, one.statement,
        one.detail)::quorate.change);
    INSERT INTO quorate.running VALUES ('replay');
    PERFORM quorate.date_back_rewrites();
    PERFORM quorate.empty(relid) FROM quorate.exchanged
    WHERE lacks_rows AND one.detail -> 'breaking' ? name;
    index := to_regclass(one.detail ->> 'index');
    IF one.is_skipped OR (SELECT indisvalid FROM pg_index WHERE indexrelid = index) THEN
        PERFORM quorate.follow_tables(NULL, ARRAY(SELECT quorate.family(t)
            FROM unnest(quorate.whole_tables()) t), NULL, '{}'),
            quorate.adapt(NULL), quorate.reject_obstacles(NULL);
    ELSIF one.detail ? 'index' THEN
        EXECUTE format('DROP INDEX IF EXISTS %s', one.detail ->> 'index');
        PERFORM quorate.run_statement(regexp_replace(one.statement, '[[:<:]]concurrently[[:>:]]',
            '', 'i'), one.detail);
    ELSIF one.kind = 'statement' THEN
        PERFORM quorate.run_statement(one.statement, one.detail);
        UPDATE pg_proc
            SET proconfig = ARRAY(SELECT jsonb_array_elements_text(one.detail -> 'function_settings'))
        WHERE oid = to_regprocedure(one.detail ->> 'function')
            AND jsonb_typeof(one.detail -> 'function_settings') = 'array';
    ELSIF one.kind = 'empty' THEN
        PERFORM quorate.empty(quorate.relid(one.detail ->> 'table'));
    ELSIF one.kind = 'resent' THEN
        PERFORM quorate.build_indexes(detail ->> 'table', true) FROM quorate.change
        WHERE number = wanted - 1 AND NOT lacks_rows;
    ELSIF one.kind = 'schemas' THEN
        PERFORM quorate.adopt(one.detail);
    ELSIF one.kind = 'rule' THEN
        PERFORM quorate.change_rule(one.detail);
    ELSIF one.kind = 'release' AND was_resumed THEN
        -- This region has written during the migration, so its rows may differ from the others'.
        PERFORM quorate.need_copy(NULL, NULL);
    ELSIF one.kind NOT IN ('hold', 'release', 'move') THEN
        RAISE 'the change is of an unknown kind: upgrade Quorate in this region';
    END IF;
    PERFORM quorate.pass_positions(one.detail -> 'positions') WHERE one.kind = 'release';
    DELETE FROM quorate.waiting WHERE (SELECT max(number) FROM quorate.waiting) <= wanted;
    DELETE FROM quorate.running WHERE kind = 'replay';
END $$;

-- For operators: counts a failing change as done, after they have made it by hand.
CREATE OR REPLACE FUNCTION quorate.skip_change(skipped bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE quorate.next_change SET is_skipped = true WHERE number = skipped AND kind = 'statement';
    IF NOT FOUND THEN
        RAISE 'no statement with the number % waits in this region: see quorate.next_change',
            skipped;
    END IF;
END $$;
