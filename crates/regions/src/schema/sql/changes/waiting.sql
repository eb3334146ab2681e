-- The state of a region in which a schema change has failed. See `apply/overtake.rs`.

-- Whether a table takes writes during the hold: the migration is over, and no change that waits
-- concerns it.
CREATE OR REPLACE FUNCTION quorate.is_spared(root regclass) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- An outdated snapshot fails here. The hold may be that of a later migration.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        PERFORM FROM quorate.waiting WHERE kind = 'release' FOR KEY SHARE;
    END IF;
    RETURN EXISTS (SELECT FROM quorate.waiting WHERE kind = 'release')
        AND NOT EXISTS (SELECT FROM quorate.waiting, quorate.exchanged
            WHERE relid = root AND name = ANY (tables));
END $$;

-- Allows a rewrite by hand only for a failed change: no region writes the table then, so no version
-- is lost.
CREATE OR REPLACE FUNCTION quorate.note_rewrite(root regclass) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM quorate.next_change, quorate.exchanged
        WHERE relid = root AND detail -> 'breaking' ? name)
    THEN
        RAISE 'cannot rewrite table % in one region: its rows would replace newer ones of other regions', root
            USING ERRCODE = 'feature_not_supported',
                HINT = 'Make the change under `quorate region migrate`, without quorate.local.';
    END IF;
    INSERT INTO quorate.rewritten VALUES (root) ON CONFLICT DO NOTHING;
END $$;

-- A rewrite by hand has made all rows newer than the changes that wait in the stream. This gives
-- them the version of the applier's transaction instead, as the change's own rewrite would have.
CREATE OR REPLACE FUNCTION quorate.date_back_rewrites() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    one regclass;
BEGIN
    -- No further rewrite may commit before this transaction's rows have arrived.
    LOCK quorate.rewritten IN EXCLUSIVE MODE;
    FOR one IN DELETE FROM quorate.rewritten RETURNING relid LOOP
        PERFORM quorate.write_rows(format('UPDATE %s SET %I = %2$I', quorate.scan(one), attname))
        FROM (SELECT attname FROM quorate.columns(one)
            WHERE attgenerated = '' AND attidentity <> 'a' ORDER BY attnum LIMIT 1) any_column
        WHERE one IN (SELECT relid FROM quorate.exchanged);
    END LOOP;
END $$;

-- In the schema region: the exchanged tables that use a type or a function which the ending
-- statement has changed.
CREATE OR REPLACE FUNCTION quorate.tables_that_use_change() RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    changed oid[] := ARRAY(
        SELECT id FROM pg_event_trigger_ddl_commands(), LATERAL (
            SELECT objid WHERE classid = 'pg_proc'::regclass
            UNION ALL SELECT unnest(ARRAY[t.oid, typarray]) FROM pg_type t
            WHERE t.oid = CASE classid WHEN 'pg_type'::regclass THEN objid
                ELSE (SELECT reltype FROM pg_class WHERE oid = objid) END) objects (id)
        WHERE EXISTS (SELECT FROM pg_depend
            WHERE refclassid IN ('pg_type'::regclass, 'pg_proc'::regclass) AND refobjid = id
            AND deptype = 'n'));
BEGIN
    IF changed = '{}' THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT name FROM quorate.exchanged
        WHERE EXISTS (SELECT FROM quorate.used_objects(relid) WHERE id = ANY (changed)));
END $$;

-- Drops the indexes that failed concurrent builds have left on one table of the schema region, and
-- returns their names. No other region has them, and REINDEX would make them valid without an event
-- trigger. A running build locks its table. They go together, because one that was refused makes
-- every other change of the table fail.
CREATE OR REPLACE FUNCTION quorate.drop_failed_index() RETURNS text
LANGUAGE plpgsql SET quorate.adapting = 'off' AS $$
DECLARE
    indexed regclass;
    names text;
BEGIN
    SELECT indrelid INTO indexed
    FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_class t ON t.oid = indrelid
        JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE NOT indisvalid AND t.relkind = 'r' AND NOT c.relispartition AND quorate.is_whole(nspname)
        AND quorate.has_peers() AND quorate.schema_region() = (SELECT name FROM quorate.home
            WHERE stage = 'active')
        AND NOT EXISTS (SELECT FROM pg_locks
            WHERE relation = indrelid AND mode = 'ShareUpdateExclusiveLock')
    LIMIT 1;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    EXECUTE format('LOCK ONLY %s', indexed);
    SELECT string_agg(indexrelid::regclass::text, ', ') INTO names
    FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE indrelid = indexed AND NOT indisvalid AND NOT relispartition;
    IF names IS NOT NULL THEN
        EXECUTE format('DROP INDEX %s', names);
    END IF;
    RETURN names;
END $$;
