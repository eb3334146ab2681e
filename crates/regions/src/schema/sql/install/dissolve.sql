-- Makes a restored region's database an ordinary one. The database may be of any release, so this
-- calls only functions that all of them have.

DO $$
DECLARE
    one record;
    highest bigint;
    query text;
BEGIN
    -- DROP SCHEMA would take a user's view or function with it.
    SELECT (pg_identify_object(classid, objid, 0)).identity INTO query
    FROM pg_depend, pg_identify_object(refclassid, refobjid, 0) used
        LEFT JOIN LATERAL (SELECT relnamespace AS schema FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class
                WHERE (classid, objid) = (r.tableoid, r.oid)
            UNION ALL SELECT pronamespace FROM pg_proc p WHERE (classid, objid) = (p.tableoid, p.oid)) own ON true
    WHERE classid IN ('pg_rewrite'::regclass, 'pg_proc'::regclass) AND used.schema = 'quorate'
        AND own.schema <> 'quorate'::regnamespace LIMIT 1;
    IF FOUND THEN
        RAISE '% uses the schema quorate', query;
    END IF;

    -- Parked rows and the losers of conflicts are committed data that no table shows.
    IF EXISTS (TABLE quorate.parked) OR EXISTS (TABLE quorate.conflict) THEN
        CREATE SCHEMA IF NOT EXISTS quorate_former;
        CREATE TABLE IF NOT EXISTS quorate_former.parked AS TABLE quorate.parked WITH NO DATA;
        CREATE TABLE IF NOT EXISTS quorate_former.conflict AS TABLE quorate.conflict WITH NO DATA;
        INSERT INTO quorate_former.parked TABLE quorate.parked;
        INSERT INTO quorate_former.conflict TABLE quorate.conflict;
    END IF;

    -- A sequence keeps its step unless integer columns show all keys that other regions have drawn.
    CREATE TEMPORARY TABLE unstepped ON COMMIT DROP AS
    SELECT seq, seqincrement / 64 AS increment,
        array_agg(format('SELECT greatest(%s) FROM %s', greatest_keys, relid::regclass)) AS queries
    FROM (SELECT seq, relid, count(s.name) AS columns, count(*) FILTER (WHERE is_integer) AS integers,
              string_agg('max(' || quote_ident(s.name) || ')', ', ') AS greatest_keys
          FROM quorate.exchanged, quorate.sequences(relid) s GROUP BY seq, relid) used
        JOIN pg_sequence ON seqrelid = seq
    WHERE seqincrement % 64 = 0 AND seqincrement > 0
    GROUP BY seq, seqincrement HAVING bool_and(integers > 0 AND integers = columns);

    CREATE TEMPORARY TABLE peers ON COMMIT DROP AS
    SELECT rolname FROM quorate.region JOIN pg_roles ON rolname = quorate.role_of(name);

    -- The event triggers go first, so that none of them sees the other changes.
    FOR one IN SELECT evtname FROM pg_event_trigger JOIN pg_proc p ON p.oid = evtfoid
        WHERE pronamespace = 'quorate'::regnamespace
    LOOP
        EXECUTE format('DROP EVENT TRIGGER %I', one.evtname);
    END LOOP;
    DROP PUBLICATION IF EXISTS quorate_regions;
    DROP SCHEMA quorate CASCADE;

    FOR one IN TABLE pg_temp.unstepped LOOP
        EXECUTE format('SELECT last_value FROM %s', one.seq) INTO highest;
        FOREACH query IN ARRAY one.queries LOOP
            EXECUTE format('SELECT greatest($1, (%s))', query) INTO highest USING highest;
        END LOOP;
        EXECUTE format('ALTER SEQUENCE %s INCREMENT %s', one.seq, one.increment);
        PERFORM setval(one.seq, least(highest, seqmax)) FROM pg_sequence WHERE seqrelid = one.seq;
    END LOOP;
    FOR one IN TABLE pg_temp.peers LOOP
        EXECUTE format('ALTER ROLE %I NOLOGIN NOREPLICATION PASSWORD NULL', one.rolname);
    END LOOP;
END $$;
