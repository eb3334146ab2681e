-- Copies whole tables, and compares the tables without a key.
--
-- The functions that read rows for peers run the conditions of users' rules, so their owner is no
-- superuser.

-- A cursor's functions run with the rights of the peer that reads it.
CREATE OR REPLACE FUNCTION quorate.saved_time_of(xid) RETURNS timestamptz
LANGUAGE sql STABLE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp RETURN quorate.saved_time($1);

-- The table that a peer asks for.
CREATE OR REPLACE FUNCTION quorate.asked_table(name text) RETURNS quorate.exchanged
LANGUAGE plpgsql AS $$
DECLARE
    e quorate.exchanged := (SELECT x FROM quorate.exchanged x WHERE x.name = asked_table.name);
BEGIN
    IF (SELECT is_removed FROM quorate.caller()) THEN
        RAISE 'the other regions have removed your region';
    ELSIF e.id IS NULL THEN
        RAISE 'this region does not exchange table %', name;
    END IF;
    RETURN e;
END $$;

-- For peers: opens the cursor quorate_rows over all rows that travel. Returns the names of its
-- columns, and whether this region has all older rows. The message makes the commit wait for a
-- standby, so that a failover cannot lose what a peer has read.
CREATE OR REPLACE FUNCTION quorate.open_rows(name text) RETURNS json
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
SET cursor_tuple_fraction = 1 AS $$
DECLARE
    relid regclass := (quorate.asked_table(name)).relid;
    names text[] := ARRAY(SELECT attname FROM quorate.columns(relid) WHERE attgenerated = ''
        ORDER BY attnum);
    rows refcursor := 'quorate_rows';
BEGIN
    OPEN rows NO SCROLL FOR EXECUTE format('SELECT %s FROM %s WHERE %s',
        (SELECT string_agg(quote_ident(n), ', ') FROM unnest(names) n), quorate.scan(relid),
            coalesce(quorate.travels(relid), 'true'));
    PERFORM pg_logical_emit_message(true, 'quorate', '');
    RETURN json_build_array(names, NOT EXISTS (
        SELECT FROM quorate.copy
        WHERE table_name = name AND quorate.role_of(region) <> session_user));
END $$;
ALTER FUNCTION quorate.open_rows OWNER TO quorate_apply;

-- Like `quorate.states`, but without the plain rows from before the horizon.
CREATE OR REPLACE FUNCTION quorate.recent_states(exchanged text, after jsonb, last jsonb,
    horizon bigint, most int, bytes int)
RETURNS TABLE (key text, at bigint, region text, literal text, parked text, parts text)
LANGUAGE plpgsql SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET jit = off AS $$
BEGIN
    FOR key, at, region, literal, parked, parts IN
        EXECUTE (SELECT quorate.states_sql(e, true) FROM quorate.exchanged e
            WHERE e.name = exchanged) USING after, last, horizon, most
    LOOP
        RETURN NEXT;
        bytes := bytes - coalesce(octet_length(literal), octet_length(parked), 0);
        EXIT WHEN bytes < 0;
    END LOOP;
END $$;

-- For peers: these states, then a row with the names of the table's columns, as
-- `quorate.read_keys`.
CREATE OR REPLACE FUNCTION quorate.read_recent(exchanged text, after jsonb, last jsonb,
    horizon bigint, most int, bytes int)
RETURNS TABLE (key text, at bigint, region text, literal text, parked text, parts text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relid regclass := (quorate.asked_table(exchanged)).relid;
BEGIN
    RETURN QUERY SELECT * FROM quorate.recent_states(exchanged, after, last, horizon, most, bytes);
    key := (SELECT json_agg(attname ORDER BY attnum) FROM quorate.columns(relid));
    RETURN NEXT;
    PERFORM pg_logical_emit_message(true, 'quorate', '');
END $$;
ALTER FUNCTION quorate.read_recent OWNER TO quorate_apply;

-- For peers: the key that follows `after` by `rows` rows, or null if fewer follow.
CREATE OR REPLACE FUNCTION quorate.key_after(exchanged text, after jsonb, rows int) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
SET jit = off AS $$
DECLARE
    relid regclass := (quorate.asked_table(exchanged)).relid;
    key text;
BEGIN
    EXECUTE format('SELECT jsonb_build_array(%1$s) FROM (
            SELECT %2$s FROM %3$s t WHERE ($1 IS NULL OR (%2$s) > (%4$s)) AND %5$s ORDER BY %2$s OFFSET $2 - 1 LIMIT 1) t',
        quorate.each_key(relid, 'format(''%%s'', t.%2$s)'), quorate.each_key(relid, 't.%2$s'),
            quorate.scan(relid),
        quorate.each_key(relid, '($1::jsonb ->> (%1$s - 1))::%3$s'),
            coalesce(quorate.travels(relid), 'true')) INTO key USING after, rows;
    RETURN key;
END $$;
ALTER FUNCTION quorate.key_after OWNER TO quorate_apply;

-- The query for the rows of a table without a key that were committed from `since` on and before
-- `until`. Such rows have no identity but their values and their time. All regions have those from
-- before the horizon, and may have lost their times, so these count as 0.
CREATE OR REPLACE FUNCTION quorate.timed_rows_sql(relid regclass, since bigint, horizon bigint,
    until bigint) RETURNS text LANGUAGE sql STABLE
RETURN format($sql$
    SELECT CASE WHEN at < %3$s THEN 0 ELSE at END, literal COLLATE "C" FROM (
        SELECT coalesce((extract(epoch FROM %1$s) * 1000000)::bigint, 0), ROW(t.*)::text FROM %2$s t) timed (at, literal)
    WHERE at >= %4$s AND at < %5$s$sql$, quorate.commit_time_sql(), quorate.scan(relid), horizon, since, until);

-- For peers: opens the cursor quorate_rows over these rows.
CREATE OR REPLACE FUNCTION quorate.open_timed_rows(name text, since bigint, horizon bigint,
    until bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    rows refcursor := 'quorate_rows';
BEGIN
    OPEN rows NO SCROLL FOR EXECUTE quorate.timed_rows_sql((quorate.asked_table(name)).relid, since,
        horizon, until);
END $$;
ALTER FUNCTION quorate.open_timed_rows OWNER TO quorate_apply;

-- The number and a hash of the rows from before the horizon.
CREATE OR REPLACE FUNCTION quorate.digest_rows(relid regclass, horizon bigint) RETURNS text
LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    digest text;
BEGIN
    EXECUTE format('SELECT concat_ws('' '', count(*), sum(hashtextextended(literal, 0))) FROM (%s) old (at, literal)',
        quorate.timed_rows_sql(relid, 0, horizon, horizon)) INTO digest;
    RETURN digest;
END $$;

CREATE OR REPLACE FUNCTION quorate.digest_for_peer(name text, horizon bigint) RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN quorate.digest_rows((quorate.asked_table(name)).relid, horizon);
ALTER FUNCTION quorate.digest_for_peer OWNER TO quorate_apply;

-- Inserts the rows of quorate.incoming that a table lacks, each with its time as the commit
-- timestamp. `inserted` is their number.
CREATE OR REPLACE PROCEDURE quorate.insert_missing(relid regclass, since bigint, horizon bigint,
    until bigint, INOUT inserted bigint)
LANGUAGE plpgsql AS $$
DECLARE
    names text := (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum)
        FROM quorate.columns(relid) WHERE attgenerated = '');
    time bigint;
BEGIN
    EXECUTE format('INSERT INTO quorate.incoming SELECT *, true FROM (SELECT at, literal COLLATE "C" FROM quorate.incoming EXCEPT ALL (%s)) missing',
        quorate.timed_rows_sql(relid, since, horizon, until));
    GET DIAGNOSTICS inserted = ROW_COUNT;
    FOR time IN SELECT DISTINCT at FROM quorate.incoming WHERE is_missing ORDER BY 1 LOOP
        PERFORM pg_replication_origin_xact_setup('0/0',
            coalesce(quorate.moment(time), '2000-01-01 12:00+00'));
        EXECUTE format('INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM (
            SELECT (r).* FROM (SELECT literal::%1$s AS r FROM quorate.incoming WHERE is_missing AND at = $1 OFFSET 0) parsed) missing',
            relid, names) USING time;
        COMMIT;
    END LOOP;
END $$;
