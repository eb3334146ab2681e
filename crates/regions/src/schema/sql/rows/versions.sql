-- The versions of rows. PostgreSQL discards commit timestamps when it freezes, so Quorate saves
-- those that regions still need.

CREATE OR REPLACE FUNCTION quorate.micros(timestamptz) RETURNS bigint LANGUAGE sql STABLE
RETURN (extract(epoch FROM $1) * 1000000)::bigint;

CREATE OR REPLACE FUNCTION quorate.moment(bigint) RETURNS timestamptz LANGUAGE sql STABLE
RETURN timestamptz 'epoch' + nullif($1, 0) * interval '1 microsecond';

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
    SELECT min(id), quorate.micros(clock_timestamp()), array_agg(coalesce(v.timestamp, mark.after)
        ORDER BY id),
        array_agg(v.roident ORDER BY id)
    FROM (SELECT n % 4294967296 FROM generate_series(mark.next, until - 1) n
        WHERE n % 4294967296 >= 3) ids (id),
        pg_xact_commit_timestamp_origin(id::text::xid) v
    GROUP BY id / per_row
    ON CONFLICT (first) DO UPDATE
        SET (saved_at, times, origins) = (excluded.saved_at, excluded.times, excluded.origins);
    UPDATE quorate.commit_mark
    SET next = greatest(until, mark.next),
        after = CASE WHEN until = unused THEN now() ELSE mark.after END;
    RETURN until < ended;
END $$;

CREATE OR REPLACE FUNCTION quorate.saved_time(xid) RETURNS timestamptz
LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    id bigint := $1::text::bigint;
BEGIN
    RETURN (SELECT times[least(id - first + 1, 1000000)] FROM quorate.commit_time
            WHERE first <= id ORDER BY first DESC LIMIT 1);
END $$;

CREATE OR REPLACE FUNCTION quorate.saved_origin(xid) RETURNS oid
LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    id bigint := $1::text::bigint;
BEGIN
    RETURN (SELECT origins[least(id - first + 1, 1000000)] FROM quorate.commit_time
            WHERE first <= id ORDER BY first DESC LIMIT 1);
END $$;

-- The version of a row that a transaction wrote. It is (0, '') only if all regions have the row and
-- its timestamp is gone, or if a copy has stamped it 2000-01-01.
-- pg_dump writes invalid SQL for this function if its parameter has no name.
CREATE OR REPLACE FUNCTION quorate.version(given xid) RETURNS TABLE (at bigint, region text)
LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT CASE WHEN is_known THEN quorate.micros(v.timestamp) ELSE 0 END,
        CASE WHEN is_known THEN coalesce(
            (SELECT r.name FROM quorate.region r
                WHERE r.origin = coalesce(v.roident, quorate.saved_origin($1))),
            (SELECT h.name FROM quorate.home h)) ELSE '' END
    FROM (SELECT coalesce(c.timestamp, quorate.saved_time($1)) AS timestamp, c.roident
          FROM pg_xact_commit_timestamp_origin($1) c OFFSET 0) v,
        LATERAL (SELECT v.timestamp > '2000-01-02 00:00+00' AS is_known) known;
END;

-- A restored copy records no commit timestamps, and must still take writes.
CREATE OR REPLACE FUNCTION quorate.committed(xid) RETURNS bigint LANGUAGE sql
RETURN CASE WHEN current_setting('track_commit_timestamp') = 'on'
    THEN quorate.micros(coalesce(pg_xact_commit_timestamp($1), quorate.saved_time($1))) END;
