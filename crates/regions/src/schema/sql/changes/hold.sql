-- Holds a region's writes while the schema region runs a migration.
--
-- Each writing transaction shares an advisory lock. Once the flag quorate.hold is set, no further
-- one takes it, so the region has written its last row when that lock is free.

-- The key of that lock, which follows that of the applier's turn.
CREATE OR REPLACE FUNCTION quorate.writers_lock() RETURNS bigint
LANGUAGE sql IMMUTABLE RETURN x'0071756f72617466'::bigint;

CREATE OR REPLACE FUNCTION quorate.is_holding() RETURNS boolean LANGUAGE sql
RETURN coalesce(pg_sequence_last_value('quorate.hold') = 1, false);

-- The processes that hold an advisory lock.
CREATE OR REPLACE FUNCTION quorate.holders_of(key bigint) RETURNS int[] LANGUAGE sql
RETURN ARRAY(SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1
             AND (classid::bigint << 32 | objid::bigint) = key);

-- Waits up to 10 s for the end of the hold. A transaction that has written already may finish. The
-- waiting statement has locked its tables, so it gives way when the migration needs one.
CREATE OR REPLACE FUNCTION quorate.wait_for_migration(changed regclass) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    until timestamptz := clock_timestamp() + interval '10 seconds';
BEGIN
    IF pg_backend_pid() = ANY (quorate.holders_of(quorate.writers_lock())) THEN
        RETURN;
    END IF;
    LOOP
        -- The flag may be set between the first look and the lock. The rollback then frees the
        -- lock.
        IF NOT quorate.is_holding() THEN
            BEGIN
                PERFORM pg_advisory_xact_lock_shared(quorate.writers_lock());
                IF NOT quorate.is_holding() THEN
                    RETURN;
                END IF;
                RAISE SQLSTATE 'QR029';
            EXCEPTION WHEN SQLSTATE 'QR029' THEN
            END;
        END IF;
        EXIT WHEN clock_timestamp() > until OR EXISTS (
            SELECT FROM unnest(quorate.holders_of(quorate.writers_lock() - 1)) applier
            WHERE pg_backend_pid() = ANY (pg_blocking_pids(applier)));
        PERFORM pg_sleep(0.05);
    END LOOP;
    PERFORM quorate.raise_held(changed);
END $$;

CREATE OR REPLACE FUNCTION quorate.raise_held(changed regclass) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'cannot write % now: %', changed, format(CASE WHEN EXISTS (TABLE quorate.waiting)
        THEN 'a migration of region %s has failed in this region'
            ELSE 'region %s runs a migration' END, quorate.schema_region())
        USING ERRCODE = 'serialization_failure',
            HINT = 'Repeat the transaction. `quorate region status` shows the migration.';
END $$;

-- For the judge: whether this transaction may write.
CREATE OR REPLACE FUNCTION quorate.passes_hold() RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(quorate.writers_lock());
    RETURN NOT quorate.is_holding();
END $$;

-- Begins the migration of a command.
CREATE OR REPLACE FUNCTION quorate.begin_migration(command text, seconds float8) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.lock_plan();
    IF (SELECT migration IS NOT NULL FROM quorate.plan) THEN
        RAISE 'another migration is under way: wait for its end';
    END IF;
    UPDATE quorate.lease
        SET id = command, is_running = false, migration = quorate.log_change('hold', NULL, '{}'),
        until = clock_timestamp() + make_interval(secs => seconds);
END $$;

-- Ends a migration whose time is over, once the transactions that rely on it have ended.
CREATE OR REPLACE FUNCTION quorate.end_migration() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.lock_plan();
    PERFORM quorate.log_change('release', NULL,
        jsonb_build_object('released_at', quorate.micros(clock_timestamp()),
        'positions', quorate.free_positions()))
    FROM quorate.plan p, quorate.lease l WHERE p.migration IS NOT NULL
        AND (l.migration = p.migration AND until > clock_timestamp()) IS NOT TRUE;
END $$;

-- The facts for `rules::migration`.
CREATE OR REPLACE FUNCTION quorate.migration_view() RETURNS json LANGUAGE sql
RETURN (
    SELECT json_build_object('leads', quorate.schema_region() = h.name AND h.stage = 'active',
        'open', p.migration,
        'is_running', quorate.is_quiet(), 'has_expired',
            (l.migration = p.migration AND l.until > clock_timestamp()) IS NOT TRUE,
        'is_resumed', l.resumed = p.migration IS TRUE, 'is_holding', quorate.is_holding(), 'held',
            b.held, 'drained', b.drained,
        'has_parked', CASE WHEN l.migration = p.migration AND NOT l.is_running
            THEN EXISTS (SELECT FROM quorate.parked) ELSE false END,
        'changes', p.changes, 'peers', ARRAY(
            SELECT json_build_object('name', r.name, 'leads', r.name = quorate.schema_region(),
                'changes', g.needs, 'held', g.held,
                'drained', g.drained, 'is_copying', r.heir IS NOT NULL
                    OR EXISTS (SELECT FROM quorate.copy c WHERE c.region = r.name))
            FROM quorate.region r JOIN quorate.progress g ON g.region = r.name
            WHERE removal IS DISTINCT FROM 'done' ORDER BY r.name))
    FROM quorate.plan p, quorate.lease l, quorate.heartbeat b, quorate.home h
    WHERE p.region IS NOT NULL);
