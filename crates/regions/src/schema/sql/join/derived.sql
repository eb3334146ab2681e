-- Builds what a region derives from copied rows: indexes, statistics and materialized views.
-- PostgreSQL runs REINDEX, ANALYZE and REFRESH with the owner's rights, in a security-restricted
-- operation.

-- The tables that need `build_indexes` before they take writes.
CREATE OR REPLACE FUNCTION quorate.unbuilt_tables() RETURNS text[] LANGUAGE sql STABLE
RETURN ARRAY(
    SELECT e.name FROM quorate.exchanged e, quorate.home
    WHERE (stage = 'joining' OR was_empty AND NOT is_copied) AND relid NOT IN (TABLE quorate.built)
    ORDER BY 1);

-- Lets this transaction fill a table without its indexes. It must call `build_indexes` before it
-- commits. No other session, and no writer after a crash, ever sees the table without an index or a
-- constraint.
CREATE OR REPLACE FUNCTION quorate.suspend_indexes(exchanged text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET lock_timeout = '1min' AS $$
DECLARE
    root regclass := (SELECT relid FROM quorate.exchanged e, quorate.home
        WHERE e.name = exchanged AND stage = 'joining');
BEGIN
    IF root IS NOT NULL THEN
        EXECUTE format('LOCK %s', quorate.scan(root));
        UPDATE pg_index SET indisready = false FROM pg_class c
        WHERE c.oid = indexrelid AND relkind = 'i' AND indisvalid
            AND indrelid IN (SELECT quorate.family(root));
    END IF;
END $$;

-- Builds the suspended indexes of a table that was empty, and analyzes it. An extension's index is
-- built again in any case, because it may learn from the rows: IVFFlat finds few neighbours
-- otherwise.
CREATE OR REPLACE FUNCTION quorate.build_indexes(exchanged text, has_all_rows boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET quorate.adapting = 'on'
SET lock_timeout = '5s' AS $$
DECLARE
    root regclass := (SELECT relid FROM quorate.exchanged e WHERE e.name = exchanged);
    index regclass;
BEGIN
    IF root IS NULL THEN
        RETURN;
    END IF;
    FOR index IN
        SELECT indexrelid FROM quorate.family(root) member JOIN pg_index ON indrelid = member
            JOIN pg_class c ON c.oid = indexrelid
        WHERE relkind = 'i' AND indisvalid AND (NOT indisready OR relam >= 16384)
    LOOP
        EXECUTE format('REINDEX INDEX %s', index);
    END LOOP;
    BEGIN
        EXECUTE format('ANALYZE %s', root);
    EXCEPTION WHEN OTHERS THEN
        -- An expression of extended statistics may fail for some row, as it does in the other
        -- regions.
        RAISE WARNING 'cannot analyze table % (%): run ANALYZE to see why', root, SQLSTATE;
    END;
    INSERT INTO quorate.built SELECT root
        WHERE has_all_rows AND exchanged = ANY (quorate.unbuilt_tables());
END $$;

-- Refreshes a view with the search path of its owner's sessions, on which its functions may rely.
-- PostgreSQL 17 and newer ignore that path.
CREATE OR REPLACE FUNCTION quorate.fill_view(view regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    statements text := format('REFRESH MATERIALIZED VIEW %s; ANALYZE %1$s', view);
BEGIN
    PERFORM set_config('search_path', 'pg_catalog, ' || coalesce((
        SELECT nullif(split_part(s, '=', 2), '') FROM pg_db_role_setting, unnest(setconfig) s
        WHERE starts_with(s, 'search_path=')
            AND setrole IN (0, (SELECT relowner FROM pg_class WHERE oid = view))
            AND setdatabase IN (0, (SELECT d.oid FROM pg_database d
                WHERE datname = current_database()))
        ORDER BY setrole DESC, setdatabase DESC LIMIT 1), '"$user", public'), true);
    EXECUTE statements;
END $$;

-- Fills the materialized views of a region that has just copied its rows. One view may need
-- another.
CREATE OR REPLACE FUNCTION quorate.fill_views() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    views oid[] := ARRAY(SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE relkind = 'm' AND quorate.is_whole(nspname));
    view regclass;
    has_filled boolean := true;
BEGIN
    -- A schema change during the join has filled these from tables that lacked rows.
    FOR view IN SELECT oid FROM pg_class WHERE oid = ANY (views) AND relispopulated LOOP
        EXECUTE format('REFRESH MATERIALIZED VIEW %s WITH NO DATA', view);
    END LOOP;
    WHILE has_filled LOOP
        has_filled := false;
        FOR view IN SELECT oid FROM pg_class WHERE oid = ANY (views) AND NOT relispopulated
            ORDER BY 1
        LOOP
            BEGIN
                PERFORM quorate.fill_view(view);
                has_filled := true;
            EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
                RAISE;
            WHEN OTHERS THEN
                -- The remedy may be a migration, and none can run while a region joins.
            END;
        END LOOP;
    END LOOP;
    INSERT INTO quorate.unfilled SELECT oid, false FROM pg_class
        WHERE oid = ANY (views) AND NOT relispopulated ON CONFLICT DO NOTHING;
END $$;

CREATE OR REPLACE FUNCTION quorate.unfilled_views() RETURNS text[] LANGUAGE sql STABLE
RETURN ARRAY(SELECT relid::text FROM quorate.unfilled JOIN pg_class c ON c.oid = relid
    WHERE NOT is_expected AND NOT relispopulated ORDER BY 1);
