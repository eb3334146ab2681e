-- Gives each region its own values of a sequence, above the keys that are in use.
--
-- A sequence steps by 64 times its owner's increment, and each value leaves the region's number as
-- its remainder by 64. An application may take a value as a block of as many keys as that
-- increment, below or above the value. The regions' offsets within a step are therefore an
-- increment apart, or more.

-- The value that this session has last drawn from a sequence, or from any sequence for null.
CREATE OR REPLACE FUNCTION quorate.last_drawn(seq regclass) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN seq IS NULL THEN lastval() ELSE currval(seq) END;
EXCEPTION WHEN object_not_in_prerequisite_state OR undefined_table THEN
    RETURN NULL;
END $$;

-- The step that a sequence needs. CREATE TABLE … LIKE gives a new identity column the step of the
-- old one.
CREATE OR REPLACE FUNCTION quorate.step_of(given regclass) RETURNS numeric LANGUAGE sql STABLE
RETURN (
    SELECT seqincrement::numeric * CASE
        WHEN (seqrelid::regclass, seqincrement) IN (TABLE quorate.stepped) THEN 1
        WHEN seqincrement = 64 AND EXISTS (
            SELECT FROM pg_depend
            WHERE (classid, objid, deptype) = ('pg_class'::regclass, seqrelid, 'i')
                AND age(xmin) <= 0) THEN 1
        ELSE 64 END
    FROM pg_sequence WHERE seqrelid = given);

-- Rejects the ending statement if it names an increment that Quorate would take for its own step.
CREATE OR REPLACE FUNCTION quorate.check_increment(statement text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    SELECT seqrelid::regclass AS seq, seqincrement AS step INTO one
    FROM pg_event_trigger_ddl_commands()
        JOIN pg_sequence ON (classid, objid) = ('pg_class'::regclass, seqrelid)
    WHERE quorate.step_of(seqrelid) = seqincrement
        AND statement ~* format('increment[[:space:]]+(by)?[[:space:]+0]*%s[[:>:]]', seqincrement);
    IF FOUND THEN
        RAISE 'cannot give sequence % the increment %: regions would take it for their own step, and blocks of keys would overlap', one.seq, one.step
            USING ERRCODE = 'feature_not_supported', HINT = format(
                'For the step %s, write INCREMENT BY %s. For blocks of %1$s keys, set INCREMENT BY %3$s first, and then %1$s.', one.step, one.step / 64, one.step + 1);
    END IF;
END $$;

-- A region's place within a step. The factor is the increment, rounded up to leave 1 as its
-- remainder by 64. The blocks of the numbers below 32 never overlap, and later regions allow no
-- blocks.
CREATE OR REPLACE FUNCTION quorate.offset_of(step bigint, number int) RETURNS bigint
LANGUAGE sql IMMUTABLE
RETURN number * ((step / 64 + 62) / 64 * 64 + 1) % step;

-- This region's first value whose block lies above that of `drawn`.
CREATE OR REPLACE FUNCTION quorate.value_after(drawn bigint, step bigint) RETURNS numeric
LANGUAGE sql STABLE
RETURN (div(drawn::numeric + step / 64 - 1, step) + 1) * step + quorate.offset_of(step,
    coalesce((SELECT number FROM quorate.home), 0));

-- A sequence's last value, or its next one after RESTART.
CREATE OR REPLACE FUNCTION quorate.position_of(seq regclass) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    -- This lock also keeps a view from taking the sequence's name.
    drawn bigint := pg_sequence_last_value(seq);
BEGIN
    IF drawn IS NULL THEN
        EXECUTE format('SELECT last_value FROM %s', seq) INTO drawn;
    END IF;
    RETURN drawn;
END $$;

-- Continues a sequence that has its step after `drawn`, or ends it if it has no such value.
CREATE OR REPLACE FUNCTION quorate.move_past(seq regclass, drawn bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM setval(seq, least(next, seqmax)::bigint, next > seqmax)
    FROM pg_sequence, quorate.value_after(drawn, seqincrement) next
    WHERE seqrelid = seq AND seqincrement % 64 = 0 AND seqincrement > 0 AND drawn <= seqmax;
END $$;

-- Why a sequence that has reached `drawn` cannot give each region its own values, or null.
CREATE OR REPLACE FUNCTION quorate.sequence_problem(exchanged regclass, seq regclass, drawn bigint)
RETURNS text LANGUAGE sql STABLE
RETURN (
    SELECT CASE
        WHEN seqincrement < 0 OR seqcycle OR seqmin < 0
        THEN format('sequence %s of table %s must ascend from 0 or more, without CYCLE', seq,
            exchanged)
        WHEN (seqmax - drawn) / quorate.step_of(seq) < 10000000
        THEN format('sequence %s of table %s would have fewer than ten million values for each region: '
            'make the column and the sequence bigint', seq, exchanged)
                || CASE WHEN seqincrement % 64 = 0 AND seqincrement <> quorate.step_of(seq)
                THEN format('. If its increment is a region''s step, as in a dump, set it back to %s', seqincrement / 64) ELSE '' END
        WHEN quorate.step_of(seq) > 64 AND EXISTS (
            SELECT FROM jsonb_array_elements(quorate.members()) m
            WHERE (m -> 'number')::int >= 32 AND m ->> 'heir' IS NULL)
        THEN format('sequence %s of table %s gives blocks of keys, which would overlap because more than 32 regions have joined: '
            'give the sequence and its applications an increment of 1', seq, exchanged) END
    FROM pg_sequence WHERE seqrelid = seq);

CREATE OR REPLACE FUNCTION quorate.greatest_value(exchanged regclass, name text) RETURNS bigint
LANGUAGE sql
RETURN quorate.read_value(exchanged,
    format('SELECT max(%I) FROM %s', name, quorate.scan(exchanged)))::bigint;

-- Makes a sequence draw only this region's values, above all values so far. `name` is its integer
-- column.
CREATE OR REPLACE FUNCTION quorate.step_sequence(given regclass, exchanged regclass, name text)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    problem text := quorate.sequence_problem(exchanged, given, 0);
    wanted bigint;
    drawn bigint;
BEGIN
    IF problem IS NULL THEN
        wanted := quorate.step_of(given);
        -- This lock keeps applications from drawing further values.
        EXECUTE format('ALTER SEQUENCE %s INCREMENT %s', given, wanted);
        INSERT INTO quorate.stepped VALUES (given, wanted)
            ON CONFLICT (seq) DO UPDATE SET step = wanted;
        drawn := greatest(quorate.position_of(given),
            CASE WHEN name IS NOT NULL THEN quorate.greatest_value(exchanged, name) END);
        problem := quorate.sequence_problem(exchanged, given, drawn);
    END IF;
    IF problem IS NOT NULL THEN
        RAISE '%', problem;
    END IF;
    EXECUTE format('ALTER SEQUENCE %s RESTART %s', given, quorate.value_after(drawn, wanted));
END $$;

-- Makes a table's sequences draw only this region's values, above all values so far.
CREATE OR REPLACE FUNCTION quorate.step_sequences(exchanged regclass) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.step_sequence(seq, exchanged, CASE WHEN is_integer THEN name END)
    FROM quorate.sequences(exchanged);
END $$;

-- Records the sequences that belong to no column. Applications and triggers may draw keys from
-- them, so those of whole schemas get their step. `check_key` guards the others.
CREATE OR REPLACE FUNCTION quorate.watch_free_sequences() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one regclass;
    free regclass[] := ARRAY(
        SELECT seqrelid FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid
        WHERE relpersistence <> 't' AND relnamespace <> 'quorate'::regnamespace
            AND NOT EXISTS (SELECT FROM pg_depend
                WHERE (classid, objid) = (c.tableoid, c.oid) AND deptype IN ('i', 'a'))
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = (c.tableoid, c.oid)
                            AND classid = 'pg_attrdef'::regclass));
BEGIN
    DELETE FROM quorate.free_sequence WHERE seq <> ALL (free);
    INSERT INTO quorate.free_sequence SELECT unnest(free) ON CONFLICT DO NOTHING;
    DELETE FROM quorate.stepped WHERE NOT EXISTS (SELECT FROM pg_sequence WHERE seqrelid = seq);
    FOR one IN
        SELECT seqrelid FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid
            JOIN pg_namespace n ON n.oid = relnamespace
        WHERE seqrelid = ANY (free)
            AND (seqrelid::regclass, seqincrement) NOT IN (TABLE quorate.stepped)
            AND quorate.is_whole(nspname) AND NOT quorate.is_in_extension(c.tableoid, c.oid)
    LOOP
        IF quorate.sequence_problem(NULL, one, quorate.position_of(one)) IS NULL THEN
            PERFORM quorate.step_sequence(one, NULL, NULL);
        END IF;
    END LOOP;
    -- Only this transaction can have restarted these.
    PERFORM quorate.align_sequence(NULL, seq, number) FROM quorate.home, quorate.stepped
        JOIN pg_sequence s ON seqrelid = seq
    WHERE age(s.xmin) <= 0 AND seqincrement = step AND NOT seqcycle;
END $$;

-- Records the sequences of one exchanged table, or of all, and gives new and changed ones their
-- step.
CREATE OR REPLACE FUNCTION quorate.watch_sequences(only_table regclass) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    one record;
    is_changed boolean;
BEGIN
    FOR one IN
        SELECT relid, sequences AS known, ARRAY(SELECT DISTINCT seq FROM quorate.sequences(relid)
            ORDER BY 1) AS found
        FROM quorate.exchanged WHERE relid = coalesce(only_table, relid)
    LOOP
        IF one.found <> one.known THEN
            UPDATE quorate.exchanged SET sequences = one.found WHERE relid = one.relid;
        END IF;
        is_changed := EXISTS (
            SELECT FROM pg_sequence WHERE seqrelid = ANY (one.found)
                AND (seqrelid::regclass, seqincrement) NOT IN (TABLE quorate.stepped));
        IF is_changed OR NOT one.known @> one.found THEN
            BEGIN
                -- A free sequence has its step already, but may lie below the values of its new
                -- column.
                IF is_changed OR EXISTS (
                    SELECT FROM quorate.sequences(one.relid)
                    WHERE CASE WHEN is_integer AND seq <> ALL (one.known)
                        THEN quorate.greatest_value(one.relid, name) > quorate.position_of(seq) END)
                THEN
                    PERFORM quorate.step_sequences(one.relid);
                END IF;
            EXCEPTION WHEN raise_exception OR insufficient_privilege THEN
                -- `align_sequence` rejects the table's inserts. Unrelated schema changes must work.
            END;
        END IF;
    END LOOP;
    PERFORM quorate.watch_free_sequences();
END $$;

-- Takes the present steps of these sequences as Quorate's own: an earlier release or another region
-- has set them.
CREATE OR REPLACE FUNCTION quorate.accept_steps(sequences regclass[]) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    INSERT INTO quorate.stepped
    SELECT seqrelid, seqincrement FROM pg_sequence
    WHERE seqrelid = ANY (sequences) AND seqincrement % 64 = 0 AND seqincrement > 0
    ON CONFLICT DO NOTHING;
END;

-- Moves a sequence to the next value of this region, after `setval` or `RESTART` has moved it away.
CREATE OR REPLACE FUNCTION quorate.align_sequence(exchanged regclass, seq regclass, number int)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    step bigint;
    repeats boolean;
    drawn bigint;
BEGIN
    SELECT seqincrement, seqcycle OR s.step IS DISTINCT FROM seqincrement INTO step, repeats
    FROM pg_sequence LEFT JOIN quorate.stepped s ON s.seq = seqrelid
    WHERE seqrelid = align_sequence.seq;
    IF repeats THEN
        RAISE 'cannot insert into %: sequence % could give the same value in two regions',
            exchanged, seq
            USING ERRCODE = 'QR020',
                HINT = coalesce('The ' || quorate.sequence_problem(exchanged, seq, 0) || '.',
                'Make the sequence bigint, ascending from 0 or more, and NO CYCLE.');
    ELSIF FOUND THEN
        drawn := quorate.position_of(seq);
    END IF;
    IF drawn % step <> quorate.offset_of(step, number) THEN
        PERFORM quorate.move_past(seq, drawn);
    END IF;
END $$;

-- Aligns all sequences. No insert comes before an application's own call of `nextval`, so Quorate
-- repeats this.
CREATE OR REPLACE FUNCTION quorate.align_sequences() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.align_sequence(NULL, seq, number) FROM quorate.home, quorate.stepped
        JOIN pg_sequence ON seqrelid = seq
    WHERE seqincrement = step AND NOT seqcycle;
END $$;

-- Moves sequences past the keys that a migration has written itself, because its `setval` does not
-- travel: those of the tables that this transaction has created, or of all. No application draws
-- from them meanwhile. An obstacle would have ended the applier's session, which calls this.
CREATE OR REPLACE FUNCTION quorate.pass_keys(of_all boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    one record;
BEGIN
    FOR one IN
        SELECT seq, format('SELECT coalesce(max(%I), 0) FROM %s', s.name,
            quorate.scan(relid)) AS query
        FROM quorate.exchanged e, quorate.sequences(relid) s
        WHERE (of_all OR created_in = pg_current_xact_id()) AND e.sequences <> '{}'
            AND s.name = ANY (quorate.key(relid)) AND is_integer
    LOOP
        BEGIN
            PERFORM quorate.raise_value(one.query);
        EXCEPTION WHEN SQLSTATE 'QR029' THEN
            IF SQLERRM::bigint > quorate.position_of(one.seq) THEN
                PERFORM quorate.move_past(one.seq, SQLERRM::bigint);
            END IF;
        END;
    END LOOP;
END $$;

-- How far this region has drawn the sequences that belong to no column. No table shows that to
-- another region.
CREATE OR REPLACE FUNCTION quorate.free_positions() RETURNS jsonb LANGUAGE sql
RETURN (SELECT coalesce(jsonb_object_agg(seq::text, quorate.position_of(seq)), '{}')
        FROM quorate.free_sequence JOIN quorate.stepped USING (seq)
            JOIN pg_sequence ON seqrelid = seq);

-- Moves sequences past such positions of another region.
CREATE OR REPLACE FUNCTION quorate.pass_positions(positions jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.move_past(seq, value::bigint)
    FROM (SELECT seq, value
        FROM jsonb_each_text(positions) JOIN quorate.stepped ON seq::text = key OFFSET 0) named
    WHERE value::bigint > quorate.position_of(seq);
END $$;

-- Rejects a new key that this session has drawn from a sequence, and that another region may draw
-- too.
CREATE OR REPLACE FUNCTION quorate.check_key(exchanged regclass, key bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    own regclass[];
    has_free boolean;
    source regclass;
BEGIN
    SELECT e.sequences, EXISTS (SELECT FROM quorate.free_sequence) INTO own, has_free
    FROM quorate.exchanged e, quorate.home h WHERE e.relid = exchanged AND key % 64 <> h.number;
    IF own <> '{}' THEN
        SELECT seq INTO source FROM unnest(own) seq WHERE quorate.last_drawn(seq) = key;
    END IF;
    IF source IS NULL AND has_free AND quorate.last_drawn(NULL) = key THEN
        SELECT seq INTO source FROM quorate.free_sequence WHERE quorate.last_drawn(seq) = key;
    END IF;
    IF source IS NULL THEN
        RETURN;
    ELSIF EXISTS (SELECT FROM quorate.stepped JOIN pg_sequence ON seqrelid = seq
        WHERE seq = source AND seqincrement = step)
    THEN
        RAISE 'cannot insert this key into %: sequence % gave it after setval, and another region may use it', exchanged, source
            USING ERRCODE = 'QR020',
                HINT = 'Try again with a new key: Quorate corrects the sequence within seconds.';
    END IF;
    RAISE 'cannot insert this key into %: sequence % gives the same values in all regions',
        exchanged, source
        USING ERRCODE = 'QR020', HINT = format('%s ALTER SEQUENCE %s OWNED BY %s.%I.',
            CASE WHEN quorate.has_schemas()
                THEN 'Use an ascending bigint sequence without CYCLE in an exchanged schema, and run'
                ELSE 'In each region, run' END, source, exchanged, (quorate.key(exchanged))[1]);
END $$;

-- Whether a sequence may give a table's keys. An application or a trigger can draw from any free
-- one, but a column of a foreign key only repeats another table's key.
CREATE OR REPLACE FUNCTION quorate.may_draw_keys(exchanged regclass) RETURNS boolean
LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.sequences(exchanged) s
    WHERE s.name IS NULL OR s.name = ANY (quorate.key(exchanged)))
    OR EXISTS (TABLE quorate.free_sequence) AND EXISTS (
        SELECT FROM quorate.columns(exchanged) JOIN pg_type t ON t.oid = atttypid
        WHERE attname = ANY (quorate.key(exchanged))
            AND NOT EXISTS (SELECT FROM pg_constraint
                WHERE conrelid = exchanged AND contype = 'f' AND attnum = ANY (conkey))
            AND (typcategory = 'N' OR atthasdef OR EXISTS (
                SELECT FROM pg_trigger
                WHERE tgrelid = exchanged AND tgtype & 7 = 7 AND tgname !~ '^(aa|zz)_quorate_')));

-- How often this region and another one have inserted one such key in the last 24 hours, by table.
-- After an earlier conflict of another kind, an insert may just follow a delete, or arrive after
-- its own update.
CREATE OR REPLACE FUNCTION quorate.key_collisions() RETURNS json LANGUAGE sql STABLE
RETURN (
    SELECT coalesce(json_object_agg(table_name, count), '{}') FROM (
        SELECT table_name, count(*) FROM quorate.conflict c
        WHERE at > now() - interval '24 hours' AND kind IN ('insert_exists', 'insert_deleted')
            AND local_region = (SELECT name FROM quorate.home) AND NOT EXISTS (
                SELECT FROM quorate.conflict earlier
                WHERE (earlier.table_name, earlier.key) = (c.table_name, c.key)
                    AND earlier.id < c.id AND earlier.kind ~ '^(update|delete)_')
        GROUP BY table_name) inserted
    WHERE (SELECT quorate.may_draw_keys(relid) FROM quorate.exchanged WHERE name = table_name));
