-- Frees the former name of a column once no region can still send it.
--
-- That takes two steps in each region. A region *retires* a name when all others have stopped using
-- it and their earlier rows have arrived: from then on the name is unknown here, so a stream would
-- wait for a new column of that name rather than drop its values. The name is *free* once all
-- regions have retired it.

-- Parked rows and undecided conflicts store values by name, so they must follow.
CREATE OR REPLACE FUNCTION quorate.retire_name(former quorate.column_name) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    e quorate.exchanged := (SELECT x FROM quorate.exchanged x WHERE relid = former.relid);
    present text := (SELECT attname FROM quorate.columns(former.relid)
        WHERE attnum = former.attnum);
    renamed text :=
        '%1$s = CASE WHEN %1$s ? $1 AND $2 IS NOT NULL THEN %1$s - $1 || jsonb_build_object($2, %1$s -> $1) ELSE %1$s - $1 END';
BEGIN
    EXECUTE format('UPDATE quorate.keys_%s SET %s WHERE kind = ''parked'' AND parked ? $1', e.id,
        format(renamed, 'parked'))
        USING former.name, present;
    EXECUTE format('UPDATE quorate.conflict SET %s, %s, %s WHERE state <> ''decided'' AND table_name = $3',
        format(renamed, 'local_row'), format(renamed, 'remote_row'),
            format(renamed, 'remote_old_row'))
        USING former.name, present, e.name;
    UPDATE quorate.column_name SET is_retired = true
    WHERE (relid, name) = (former.relid, former.name);
END $$;

CREATE OR REPLACE FUNCTION quorate.record_columns(exchanged regclass) RETURNS void LANGUAGE plpgsql
SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC' SET extra_float_digits = 3
SET bytea_output = 'hex' SET lc_monetary = 'C' AS $$
DECLARE
    reused quorate.column_name;
BEGIN
    FOR reused IN
        SELECT n.* FROM quorate.column_name n
            JOIN quorate.columns(exchanged) a ON a.attname = n.name AND a.attnum <> n.attnum
        WHERE n.relid = exchanged
    LOOP
        IF quorate.has_schemas() THEN
            PERFORM quorate.need_quiet(exchanged,
                format('reuse the name %I in %s so soon', reused.name, exchanged));
        ELSIF quorate.has_peers() THEN
            RAISE 'cannot reuse the name % in % yet: other regions may still send the former column', quote_ident(reused.name), exchanged
                USING ERRCODE = 'feature_not_supported',
                HINT = 'Drop or rename the former column in all regions. The name is free a few seconds later.';
        END IF;
        PERFORM quorate.retire_name(reused);
        DELETE FROM quorate.column_name WHERE (relid, name) = (exchanged, reused.name);
    END LOOP;
    -- Only the partitions of a table store the value of a new column in their old rows.
    INSERT INTO quorate.column_name AS n (relid, name, attnum, filler)
    SELECT exchanged, attname, attnum, coalesce(
        (SELECT max(filler) FROM quorate.column_name o
            WHERE (o.relid, o.attnum) = (exchanged, a.attnum)),
        (SELECT max((p.attmissingval::text::text[])[1]) FROM quorate.family(exchanged) member
             JOIN pg_attribute p ON (p.attrelid, p.attname) = (member, a.attname)))
    FROM quorate.columns(exchanged) a
    ON CONFLICT (relid, name) DO UPDATE
        SET (former_since, gone, is_retired, retired_in) = (NULL, '{}', false, '{}')
    WHERE n.former_since IS NOT NULL;
    UPDATE quorate.column_name SET former_since = quorate.micros(clock_timestamp())
    WHERE relid = exchanged AND former_since IS NULL
        AND name NOT IN (SELECT attname FROM quorate.columns(exchanged));
END $$;

-- The former names, as pairs of table and name, or null.
CREATE OR REPLACE FUNCTION quorate.former_names() RETURNS jsonb LANGUAGE sql STABLE
RETURN (SELECT jsonb_agg(ARRAY[e.name, n.name]) FROM quorate.column_name n JOIN quorate.exchanged e
    USING (relid)
        WHERE former_since IS NOT NULL);

-- For peers: whether each of these names is 'live', 'former', 'retired' or 'unknown' here.
CREATE OR REPLACE FUNCTION quorate.names_for_peer(asked jsonb) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN jsonb_build_object('changes', quorate.schema_changes(), 'now',
    quorate.micros(clock_timestamp()), 'names', (
    SELECT jsonb_agg(pair
        || to_jsonb(CASE WHEN n.name IS NULL THEN 'unknown' WHEN is_retired THEN 'retired'
        WHEN former_since IS NULL THEN 'live' ELSE 'former' END))
    FROM jsonb_array_elements(asked) pair LEFT JOIN quorate.exchanged e ON e.name = pair ->> 0
        LEFT JOIN quorate.column_name n ON (n.relid, n.name) = (e.relid, pair ->> 1)));

-- Takes a peer's answer, and retires and frees the names that are due. A peer that does not know a
-- name may have yet to add that column, unless it has all schema changes, or has joined since.
CREATE OR REPLACE FUNCTION quorate.follow_names(peer text, answer jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE quorate.column_name n SET
        gone = CASE WHEN is_retired OR gone ? peer THEN gone
            ELSE gone || jsonb_build_object(peer, answer -> 'now') END,
        retired_in = CASE WHEN is_retired THEN retired_in || peer ELSE retired_in END
    FROM jsonb_array_elements(answer -> 'names') told, quorate.exchanged e, quorate.plan,
        quorate.region r
    WHERE (e.name, n.name, n.relid, r.name) = (told ->> 0, told ->> 1, e.relid, peer)
        AND former_since IS NOT NULL
        AND (answer ->> 'changes')::bigint = changes AND CASE
            WHEN is_retired THEN told ->> 2 <> 'former' AND peer <> ALL (retired_in)
            ELSE NOT gone ? peer AND told ->> 2 <> 'live'
                AND (told ->> 2 <> 'unknown' OR changes > 0 OR slot_made > former_since) END;
    PERFORM quorate.retire_name(n) FROM quorate.column_name n
    WHERE former_since IS NOT NULL AND NOT is_retired AND NOT EXISTS (
        SELECT FROM quorate.region r JOIN quorate.progress p ON p.region = r.name
        WHERE removal IS DISTINCT FROM 'done'
            AND (complete > (gone ->> r.name)::bigint) IS NOT TRUE);
    DELETE FROM quorate.column_name WHERE is_retired
        AND NOT EXISTS (SELECT FROM quorate.region r
            WHERE heir IS NULL AND r.name <> ALL (retired_in));
END $$;
