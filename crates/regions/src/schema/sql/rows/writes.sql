-- The functions that the triggers of exchanged tables call.

-- Waits until the clock is strictly past a version. Other regions would reject an older write.
CREATE OR REPLACE FUNCTION quorate.wait_for_clock(version bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF quorate.moment(version) > clock_timestamp() + interval '10 seconds' THEN
        RAISE 'cannot write a row whose last change is % ahead of the writer''s clock',
            date_trunc('second', quorate.moment(version) - clock_timestamp())
            USING ERRCODE = 'QR022', HINT = 'Correct the clock of the writer, then try again.';
    END IF;
    WHILE quorate.moment(version) >= clock_timestamp() LOOP
        PERFORM pg_sleep_until(quorate.moment(version) + interval '1 millisecond');
    END LOOP;
END $$;

-- This region's remainder by 64. It never changes, so a session reads it once, when it plans a
-- trigger's function.
CREATE OR REPLACE FUNCTION quorate.home_number() RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN (SELECT number FROM quorate.home);
END $$;

-- The region that writes the rows which name a region: that region, or its heir.
CREATE OR REPLACE FUNCTION quorate.owner_of(named text) RETURNS text LANGUAGE sql STABLE
BEGIN ATOMIC
    WITH RECURSIVE line (name) AS (
        SELECT named
        UNION SELECT r.heir FROM line JOIN quorate.region r USING (name) WHERE r.removal = 'done')
    SELECT name FROM line
    WHERE NOT EXISTS (SELECT FROM quorate.region r WHERE r.name = line.name AND r.removal = 'done');
END;

-- Fails unless a row may get this new owner.
CREATE OR REPLACE FUNCTION quorate.check_transfer(exchanged regclass, named text, stays boolean)
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF named = (SELECT name FROM quorate.home) THEN
        RETURN;
    ELSIF stays THEN
        RAISE 'cannot hand this row of % over to region %: the row matches the "stays" condition in [regions.tables]', exchanged, named
            USING ERRCODE = 'QR020';
    ELSIF NOT EXISTS (SELECT FROM quorate.region WHERE name = named AND heir IS NULL) THEN
        RAISE 'cannot hand this row of % over to region %: there is no such region', exchanged,
            named
            USING ERRCODE = 'QR020';
    END IF;
END $$;

-- A set's part counts, for each element, how often it was added or removed: an odd count means
-- present. Returns `own` with the elements that a write has changed.
CREATE OR REPLACE FUNCTION quorate.set_part(own jsonb, parts jsonb[], old text[], new text[])
RETURNS jsonb
LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT coalesce(own, '{}') || coalesce(jsonb_object_agg(element, count
        + CASE WHEN (count % 2 = 1) = (element = ANY (new)) THEN 0 ELSE 1 END), '{}')
    FROM (
        (SELECT unnest(new) EXCEPT SELECT unnest(old))
            UNION (SELECT unnest(old) EXCEPT SELECT unnest(new))
    ) changed (element),
        LATERAL (SELECT coalesce(max((part ->> element)::bigint), 0) AS count
            FROM unnest(parts) part) known
    WHERE element IS NOT NULL;
END;

-- Writes this region's part of a row. `old` and `new` have the merged columns as text, and a set as
-- an array of texts. They are null for an insert and for a delete.
CREATE OR REPLACE FUNCTION quorate.write_part(exchanged text, row_key jsonb, merge jsonb, old jsonb,
    new jsonb)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    home text := (SELECT name FROM quorate.home);
    own jsonb := '{}';
    merged record;
    parts jsonb[];
    was text[];
BEGIN
    IF new IS NULL THEN
        DELETE FROM quorate.part WHERE table_name = exchanged AND key = row_key AND writer <> '';
        home := '';
    ELSE
        -- A user's trigger may have updated the new row already, and taken it for an old one.
        IF old IS NULL THEN
            UPDATE quorate.part SET value = '{}', at = NULL, region = NULL
            WHERE table_name = exchanged AND key = row_key AND starts_with(writer, '*');
        END IF;
        own := coalesce((SELECT value FROM quorate.part
                         WHERE table_name = exchanged AND key = row_key AND writer = home), '{}');
        FOR merged IN SELECT * FROM jsonb_each_text(merge) AS m (name, kind) LOOP
            parts := ARRAY(SELECT value -> merged.name FROM quorate.part
                           WHERE table_name = exchanged AND key = row_key AND value ? merged.name);
            was := CASE WHEN merged.kind = 'set'
                THEN ARRAY(SELECT jsonb_array_elements_text(old -> merged.name)) END;
            -- The row is older than the rule. All regions write the same part for its value so far.
            IF old IS NOT NULL AND parts = '{}' THEN
                parts := ARRAY[CASE WHEN merged.kind = 'set'
                    THEN quorate.set_part(NULL, '{}', '{}', array_remove(was, NULL))
                    ELSE old -> merged.name END];
                INSERT INTO quorate.part
                VALUES (exchanged, row_key, '*' || merged.name,
                    jsonb_build_object(merged.name, parts[1]));
            END IF;
            own := own || jsonb_build_object(merged.name, CASE merged.kind
                WHEN 'counter' THEN to_jsonb((coalesce((own ->> merged.name)::numeric, 0)
                    + (new ->> merged.name)::numeric - coalesce((old ->> merged.name)::numeric,
                        0))::text)
                WHEN 'set' THEN quorate.set_part(own -> merged.name, parts, was,
                    ARRAY(SELECT jsonb_array_elements_text(new -> merged.name)))
                ELSE new -> merged.name END);
        END LOOP;
    END IF;
    INSERT INTO quorate.part VALUES (exchanged, row_key, home, own)
    ON CONFLICT (table_name, key, writer) DO UPDATE
        SET value = excluded.value, at = NULL, region = NULL;
END $$;

-- Runs before each statement that writes an exchanged table.
CREATE OR REPLACE FUNCTION quorate.check_write() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    root regclass := coalesce(pg_partition_root(TG_RELID), TG_RELID);
    home record;
    seq regclass;
BEGIN
    SELECT h.name, h.stage, h.number, e.sequences, e.was_empty AND NOT e.is_copied AS lacks_rows,
        e.outline IS NOT NULL AS is_whole
    INTO home FROM quorate.home h LEFT JOIN quorate.exchanged e ON e.relid = root;
    IF TG_OP = 'TRUNCATE' AND home.is_whole IS NOT TRUE THEN
        RAISE 'cannot truncate %: regions exchange this table', root
            USING ERRCODE = 'feature_not_supported', HINT = 'Use DELETE.';
    ELSIF home.stage = 'removed' THEN
        RAISE 'cannot write %: the other regions have removed region %', root, home.name
            USING ERRCODE = 'QR021', HINT = 'Write in another region.';
    ELSIF home.stage = 'joining' OR home.lacks_rows THEN
        RAISE 'cannot write % yet: region % is copying the table', root, home.name
            USING ERRCODE = 'QR021',
                HINT = 'Try again later. `quorate region status` shows the progress.';
    ELSIF TG_OP = 'TRUNCATE' THEN
        -- The trigger of each partition fires too.
        PERFORM quorate.log_empty(TG_RELID, 'truncate table', false) FROM pg_class
        WHERE oid = TG_RELID AND relkind = 'r';
    ELSIF home.is_whole AND quorate.is_holding() AND quorate.is_spared(root) THEN
        PERFORM pg_advisory_xact_lock_shared(quorate.writers_lock());
    ELSIF home.is_whole AND quorate.is_holding() THEN
        PERFORM quorate.wait_for_migration(root);
    ELSIF home.is_whole AND pg_advisory_xact_lock_shared(quorate.writers_lock()) IS NOT NULL
        AND quorate.is_holding()
    THEN
        PERFORM quorate.raise_held(root);
    END IF;
    IF TG_OP = 'INSERT' AND home.sequences <> '{}' THEN
        FOREACH seq IN ARRAY home.sequences LOOP
            PERFORM quorate.align_sequence(root, seq, home.number);
        END LOOP;
    END IF;
    RETURN NULL;
END $$;

-- Whether this region may write other regions' rows, because a migration makes it the only writer.
-- The lock keeps the migration from ending before this transaction.
CREATE OR REPLACE FUNCTION quorate.owns_all_rows() RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.is_quiet() THEN
        PERFORM FROM quorate.plan FOR SHARE;
    END IF;
    RETURN quorate.is_quiet() OR quorate.is_within('resend');
END $$;

-- Fails unless this region owns a row. `serial` is the key of a new row, if a sequence gives it.
CREATE OR REPLACE FUNCTION quorate.check_owner(exchanged regclass, named text, serial bigint)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    home record;
    owner text := named;
BEGIN
    SELECT name, number INTO home FROM quorate.home;
    IF owner <> home.name THEN
        owner := quorate.owner_of(named);
    END IF;
    IF owner IS DISTINCT FROM home.name AND NOT quorate.owns_all_rows() THEN
        RAISE 'cannot write this row of % in region %: region % owns it', exchanged, home.name,
            owner
            USING ERRCODE = 'QR020', HINT = format('Write the row in region %s.', owner);
    ELSIF serial % 64 <> home.number THEN
        RAISE 'cannot insert this key into % in region %: the key belongs to the sequence of another region', exchanged, home.name
            USING ERRCODE = 'QR020', HINT = 'Let the column''s default generate the key.';
    END IF;
END $$;
