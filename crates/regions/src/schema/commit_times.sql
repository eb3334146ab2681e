-- Keeps the commit timestamps that regions still need. PostgreSQL discards them when it freezes.

-- The timestamps and origins of consecutive transaction IDs, from `first` on. All were committed
-- before `saved_at`.
CREATE TABLE IF NOT EXISTS quorate.commit_time (
    first bigint PRIMARY KEY,
    saved_at bigint NOT NULL,
    times timestamptz[] NOT NULL,
    origins oid[] NOT NULL
);
CREATE INDEX IF NOT EXISTS commit_time_saved_at ON quorate.commit_time (saved_at);

-- One row: the next transaction ID to save, with its epoch, and a time before that transaction began.
CREATE TABLE IF NOT EXISTS quorate.commit_mark (next bigint, after timestamptz);
INSERT INTO quorate.commit_mark SELECT WHERE NOT EXISTS (SELECT FROM quorate.commit_mark);
GRANT SELECT, DELETE ON quorate.commit_time TO quorate_apply;

-- Saves up to `most` transactions that have ended, `per_row` in each row. Returns whether more are
-- left. A timestamp that is gone already is replaced by the earliest one that it can have been.
CREATE OR REPLACE FUNCTION quorate.save_commits(most bigint, per_row bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    ended bigint := pg_snapshot_xmin(pg_current_snapshot())::text::bigint;
    unused bigint := pg_snapshot_xmax(pg_current_snapshot())::text::bigint;
    mark quorate.commit_mark;
    until bigint;
BEGIN
    SELECT * INTO mark FROM quorate.commit_mark FOR UPDATE;
    IF mark.next IS NULL OR mark.next > unused THEN
        -- The slots have kept the timestamps of all changes that peers lack.
        SELECT least(ended, unused - max(age(catalog_xmin)) - 1), NULL INTO mark
        FROM pg_replication_slots WHERE starts_with(slot_name, 'region_');
    END IF;
    until := least(ended, mark.next + most);
    INSERT INTO quorate.commit_time
    SELECT min(id), quorate.micros(clock_timestamp()), array_agg(coalesce(v.timestamp, mark.after) ORDER BY id),
        array_agg(v.roident ORDER BY id)
    FROM (SELECT n % 4294967296 FROM generate_series(mark.next, until - 1) n WHERE n % 4294967296 >= 3) ids (id),
        pg_xact_commit_timestamp_origin(id::text::xid) v
    GROUP BY id / per_row
    ON CONFLICT (first) DO UPDATE SET (saved_at, times, origins) = (excluded.saved_at, excluded.times, excluded.origins);
    UPDATE quorate.commit_mark
    SET next = greatest(until, mark.next), after = CASE WHEN until = unused THEN now() ELSE mark.after END;
    RETURN until < ended;
END $$;

CREATE OR REPLACE FUNCTION quorate.saved_time(xid) RETURNS timestamptz LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    id bigint := $1::text::bigint;
BEGIN
    RETURN (SELECT times[least(id - first + 1, 1000000)] FROM quorate.commit_time
            WHERE first <= id ORDER BY first DESC LIMIT 1);
END $$;

CREATE OR REPLACE FUNCTION quorate.saved_origin(xid) RETURNS oid LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    id bigint := $1::text::bigint;
BEGIN
    RETURN (SELECT origins[least(id - first + 1, 1000000)] FROM quorate.commit_time
            WHERE first <= id ORDER BY first DESC LIMIT 1);
END $$;

-- The version of a row that a transaction wrote. It is (0, '') only if all regions have the row and
-- its timestamp is gone, or if a copy has stamped it 2000-01-01.
CREATE OR REPLACE FUNCTION quorate.version(xid) RETURNS TABLE (at bigint, region text) LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT CASE WHEN is_known THEN quorate.micros(v.timestamp) ELSE 0 END,
        CASE WHEN is_known THEN coalesce(
            (SELECT r.name FROM quorate.region r WHERE r.origin = coalesce(v.roident, quorate.saved_origin($1))),
            (SELECT h.name FROM quorate.home h)) ELSE '' END
    FROM (SELECT coalesce(c.timestamp, quorate.saved_time($1)) AS timestamp, c.roident
          FROM pg_xact_commit_timestamp_origin($1) c OFFSET 0) v,
        LATERAL (SELECT v.timestamp > '2000-01-02 00:00+00' AS is_known) known;
END;

-- A restored copy records no commit timestamps, and must still take writes.
CREATE OR REPLACE FUNCTION quorate.committed(xid) RETURNS bigint LANGUAGE sql
RETURN CASE WHEN current_setting('track_commit_timestamp') = 'on'
    THEN quorate.micros(coalesce(pg_xact_commit_timestamp($1), quorate.saved_time($1))) END;

-- Removes up to `most` tombstones and versions of each table that no change can still need. Returns
-- whether more may be left. A tombstone without a known time stays, so saved timestamps go last.
CREATE OR REPLACE FUNCTION quorate.forget(before bigint, most int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    one record;
    removed int;
    has_more boolean := false;
BEGIN
    FOR one IN SELECT id FROM quorate.exchanged LOOP
        EXECUTE format(
            'DELETE FROM quorate.keys_%1$s WHERE ctid = ANY (ARRAY(SELECT ctid FROM quorate.keys_%1$s
             WHERE kind <> ''parked'' AND greatest(at, quorate.committed(xmin)) < $1
             LIMIT $2 FOR UPDATE SKIP LOCKED))', one.id) USING before, most;
        GET DIAGNOSTICS removed = ROW_COUNT;
        has_more := has_more OR removed = most;
    END LOOP;
    DELETE FROM quorate.part WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM quorate.part WHERE writer = '' AND coalesce(at, quorate.committed(xmin)) < before
        LIMIT most FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS removed = ROW_COUNT;
    IF has_more OR removed = most THEN
        RETURN true;
    END IF;
    DELETE FROM quorate.commit_time WHERE first = ANY (ARRAY(
        SELECT first FROM quorate.commit_time WHERE saved_at < before LIMIT most));
    GET DIAGNOSTICS removed = ROW_COUNT;
    RETURN removed = most;
END $$;
