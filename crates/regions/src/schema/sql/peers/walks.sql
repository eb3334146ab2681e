-- Reads a table in chunks of keys, for copies and comparisons.
--
-- The functions that read rows for peers run the conditions of users' rules, so their owner is no
-- superuser.

-- The state of each key after `after`, up to `last`: its row or tombstone, and its version. Ends
-- after `most` keys or `bytes` bytes. Rows that must stay are left out. A generic plan would read
-- the table from its beginning for each chunk.
CREATE OR REPLACE FUNCTION quorate.states(exchanged text, after jsonb, last jsonb, horizon bigint,
    most int, bytes int)
RETURNS TABLE (key text, at bigint, region text, literal text, parked text, parts text)
LANGUAGE plpgsql SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET jit = off
SET plan_cache_mode = force_custom_plan AS $$
DECLARE
    query text := (SELECT states_sql FROM quorate.exchanged e WHERE e.name = exchanged);
BEGIN
    IF query IS NULL THEN
        RAISE 'this region does not exchange table %', exchanged;
    END IF;
    FOR key, at, region, literal, parked, parts IN EXECUTE query USING after, last, horizon, most
    LOOP
        RETURN NEXT;
        bytes := bytes - coalesce(octet_length(literal), octet_length(parked),
            0) - coalesce(octet_length(parts), 0);
        EXIT WHEN bytes < 0;
    END LOOP;
END $$;

-- The last key and a hash of these states. Versions and tombstones before the horizon do not count.
CREATE OR REPLACE FUNCTION quorate.digest(exchanged text, after jsonb, last jsonb, horizon bigint,
    most int, bytes int)
RETURNS TABLE (key text, keys bigint, hash text) LANGUAGE sql
BEGIN ATOMIC
    SELECT (array_agg(s.key ORDER BY n DESC))[1], count(*), sha256(convert_to(coalesce(string_agg(
        concat_ws('|', s.key, CASE WHEN s.at >= horizon THEN s.at || s.region END, s.literal,
            s.parked, s.parts), '|')
        FILTER (WHERE s.at >= horizon OR num_nonnulls(s.literal, s.parked) > 0), ''), 'UTF8'))::text
    FROM quorate.states(exchanged, after, last, horizon, most, bytes) WITH ORDINALITY
        AS s (key, at, region, literal, parked, parts, n);
END;

-- For peers: the greatest key that `states` would return now, or NULL.
CREATE OR REPLACE FUNCTION quorate.last_key(exchanged text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
SET jit = off AS $$
DECLARE
    query text := (SELECT last_key_sql FROM quorate.exchanged e WHERE e.name = exchanged);
    key text;
BEGIN
    IF (SELECT is_removed FROM quorate.caller()) THEN
        RAISE 'the other regions have removed your region';
    ELSIF query IS NULL THEN
        RAISE 'this region does not exchange table %', exchanged;
    END IF;
    EXECUTE query INTO key;
    RETURN key;
END $$;
ALTER FUNCTION quorate.last_key OWNER TO quorate_apply;

-- For peers: the states or their digest, then a row with the names of the table's columns. The
-- message makes the commit wait for a standby, so that a failover cannot lose what a peer has read.
CREATE OR REPLACE FUNCTION quorate.read_keys(
    exchanged text, after jsonb, last jsonb, horizon bigint, most int, bytes int, as_digest boolean)
RETURNS TABLE (key text, at bigint, region text, literal text, parked text, parts text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (SELECT is_removed FROM quorate.caller()) THEN
        RAISE 'the other regions have removed your region';
    END IF;
    IF as_digest THEN
        RETURN QUERY SELECT d.key, d.keys, NULL, d.hash, NULL, NULL
        FROM quorate.digest(exchanged, after, last, horizon, most, bytes) d;
    ELSE
        RETURN QUERY SELECT * FROM quorate.states(exchanged, after, last, horizon, most, bytes);
        key := (SELECT json_agg(attname ORDER BY attnum)
            FROM quorate.exchanged e, quorate.columns(e.relid)
                WHERE e.name = exchanged);
        RETURN NEXT;
        PERFORM pg_logical_emit_message(true, 'quorate', '');
    END IF;
END $$;
ALTER FUNCTION quorate.read_keys OWNER TO quorate_apply;
