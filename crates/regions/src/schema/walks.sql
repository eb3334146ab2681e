-- The functions with which peers walk a table. The writer also adds these to an older database.

ALTER TABLE quorate.exchanged ADD last_key_sql text;

-- For peers: the greatest key that `states` would return now, or NULL.
CREATE FUNCTION quorate.last_key(exchanged text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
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

-- For peers: the states or their digest, then a row with the names of the table's columns. The
-- message makes the commit wait for a standby, so that a failover cannot lose what a peer has read.
CREATE FUNCTION quorate.read_keys(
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
        key := (SELECT json_agg(attname ORDER BY attnum) FROM quorate.exchanged e, quorate.columns(e.relid)
                WHERE e.name = exchanged);
        RETURN NEXT;
        PERFORM pg_logical_emit_message(true, 'quorate', '');
    END IF;
END $$;

-- Both functions run the conditions of users' rules, so their owner is no superuser.
ALTER FUNCTION quorate.last_key OWNER TO quorate_apply;
ALTER FUNCTION quorate.read_keys OWNER TO quorate_apply;
REVOKE ALL ON FUNCTION quorate.last_key, quorate.read_keys FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorate.last_key, quorate.read_keys TO quorate_peer;
