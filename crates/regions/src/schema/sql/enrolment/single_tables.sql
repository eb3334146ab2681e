-- Rejects the schema changes after which a table of [regions.tables] would differ between regions.

-- Whether an expression has the same value at all times and in all sessions.
CREATE OR REPLACE FUNCTION quorate.is_constant(tree text) RETURNS boolean LANGUAGE sql STABLE
RETURN tree !~ '\{(SQLVALUEFUNCTION|COERCEVIAIO) ' AND NOT EXISTS (
    SELECT FROM regexp_matches(tree, ':(?:op)?funcid (\d+)', 'g') called
        JOIN pg_proc p ON p.oid = called[1]::oid
    WHERE provolatile <> 'i');

CREATE OR REPLACE FUNCTION quorate.check_new_columns(exchanged regclass) RETURNS void
LANGUAGE plpgsql
SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC' SET extra_float_digits = 3
SET bytea_output = 'hex' SET lc_monetary = 'C' AS $$
DECLARE
    added record;
BEGIN
    FOR added IN
        SELECT attname, atthasmissing
            AND NOT quorate.is_constant(coalesce(adbin, typdefaultbin)::text) AS varies, (
            SELECT min(p.region) FROM quorate.peer_default p
                JOIN quorate.exchanged e ON e.name = p.table_name
                    JOIN quorate.region r ON r.name = p.region
            WHERE e.relid = attrelid AND p.name = attname AND r.heir IS NULL
                AND p.filler IS DISTINCT FROM (attmissingval::text::text[])[1]) AS other
        FROM quorate.columns(exchanged) JOIN pg_type t ON t.oid = atttypid
            LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
        WHERE attnum NOT IN (SELECT n.attnum FROM quorate.column_name n WHERE n.relid = exchanged)
    LOOP
        IF added.varies THEN
            RAISE 'cannot add column % to %: its default is not constant, so regions would give different values to existing rows',
                quote_ident(added.attname), exchanged USING ERRCODE = 'feature_not_supported',
                HINT = 'Add the column without a default or with a constant one, then use SET DEFAULT.';
        ELSIF added.other IS NOT NULL THEN
            RAISE 'cannot add column % to %: region % has added it with another default, so existing rows would differ',
                quote_ident(added.attname), exchanged, added.other
                    USING ERRCODE = 'feature_not_supported',
                HINT = 'Add the column with the same default, which quorate.peer_default shows.';
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION quorate.check_schema() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    one record;
    why text;
BEGIN
    IF TG_EVENT = 'table_rewrite' THEN
        SELECT name, 'the change rewrites all rows, which would discard their commit timestamps' AS why INTO one
        FROM quorate.exchanged WHERE relid = pg_event_trigger_table_rewrite_oid();
        why := one.why;
    ELSIF TG_EVENT = 'sql_drop' THEN
        SELECT e.name, 'the change drops the table, or a trigger of Quorate' AS why INTO one
        FROM pg_event_trigger_dropped_objects() d, quorate.exchanged e
        WHERE (d.object_type, d.objid) = ('table', e.relid::oid) OR d.object_type = 'trigger'
            AND d.address_names[3] LIKE '__\_quorate\_%'
            AND array_to_string(d.address_names[1:2], '.') = e.name;
        why := one.why;
    ELSE
        FOR one IN
            SELECT * FROM quorate.exchanged e WHERE EXISTS (
                SELECT FROM pg_event_trigger_ddl_commands() d
                WHERE d.object_type IN ('schema', 'trigger') OR d.classid = 'pg_class'::regclass
                    AND e.relid IN (d.objid, (SELECT indrelid FROM pg_index
                        WHERE indexrelid = d.objid)))
        LOOP
            why := 'after the change, the table ' || quorate.unfit(one.relid, one.rule);
            IF why IS NULL AND quorate.shape(one.relid, one.used) <> one.shape THEN
                why := 'its name, primary key, replica identity, triggers and the columns of its rule must not change';
            END IF;
            EXIT WHEN why IS NOT NULL;
            PERFORM quorate.check_new_columns(one.relid);
            PERFORM quorate.record_columns(one.relid);
        END LOOP;
    END IF;
    IF why IS NOT NULL THEN
        RAISE 'cannot change %, which regions exchange: %', one.name, why
            USING ERRCODE = 'feature_not_supported',
            HINT = 'Stop the table''s writes in all regions, and wait for the streams. Then take the table out of '
                '[regions.tables], change it in each region, and put it back before writes continue.';
    END IF;
END $$;

-- With whole schemas, `quorate.after_change` decides which changes the tables allow.
CREATE OR REPLACE FUNCTION quorate.end_table_checks() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DROP EVENT TRIGGER IF EXISTS quorate_schema;
    DROP EVENT TRIGGER IF EXISTS quorate_drop;
    DROP EVENT TRIGGER IF EXISTS quorate_rewrite;
END $$;
