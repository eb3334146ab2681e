-- Keeps the keys that sequences give on this region's offset, whatever applications do.

ALTER TABLE quorate.exchanged ADD IF NOT EXISTS sequences regclass[] NOT NULL DEFAULT '{}';

-- The sequences that belong to no column. Applications may draw keys from them.
CREATE TABLE IF NOT EXISTS quorate.free_sequence (seq regclass PRIMARY KEY);

-- The sequences that give values to a table: those that a column owns or that its default names, and
-- those that a key's default function or a trigger before the insert names. These have no column.
CREATE OR REPLACE FUNCTION quorate.sequences(regclass) RETURNS TABLE (seq regclass, name text, is_integer boolean)
LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT seqrelid::regclass, attname::text, atttypid IN (20, 21, 23)
    FROM pg_attribute, LATERAL (
        SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype IN ('i', 'a')
            AND (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass::oid, attrelid, attnum::int)
        UNION SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid)
        WHERE (adrelid, adnum) = (attrelid, attnum) AND refclassid = 'pg_class'::regclass) used (id)
        JOIN pg_sequence ON seqrelid = id
    WHERE attrelid = $1 AND NOT attisdropped
    UNION SELECT seqrelid::regclass, NULL, false
    FROM (SELECT tgfoid, NULL FROM pg_trigger WHERE tgrelid = $1 AND tgtype & 7 = 7
          UNION SELECT refobjid, pg_get_expr(adbin, adrelid)
          FROM pg_attrdef d JOIN pg_index ON indrelid = adrelid AND indisprimary AND adnum = ANY (indkey)
              LEFT JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid) AND refclassid = 'pg_proc'::regclass
          WHERE adrelid = $1) code (function, expression)
        LEFT JOIN pg_proc p ON p.oid = function,
        regexp_matches(concat_ws(' ', expression, prosrc, pg_get_function_sqlbody(p.oid)),
            $re$nextval[\s(]+'+(?:([^'.]+)\.)?([^'.]+)'$re$, 'gi') named,
        pg_class c JOIN pg_sequence ON seqrelid = c.oid
    WHERE relname IN (btrim(named[2], '"')::name, lower(named[2])::name) AND relpersistence <> 't'
        AND (named[1] IS NULL OR relnamespace::regnamespace::text IN (named[1], btrim(named[1], '"'), lower(named[1])));
END;

-- Makes a table's sequences draw only this region's values, above all values so far.
CREATE OR REPLACE FUNCTION quorate.step_sequences(exchanged regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one record;
    drawn bigint;
BEGIN
    FOR one IN
        SELECT seq::text, name, is_integer, seqmax, seqincrement < 0 OR seqcycle OR seqmin < 0 AS repeats,
            seqincrement * CASE seqincrement % 64 WHEN 0 THEN 1 ELSE 64 END AS step
        FROM quorate.sequences(exchanged) JOIN pg_sequence ON seqrelid = seq
    LOOP
        IF one.repeats THEN
            RAISE 'sequence % of table % must ascend from 0 or more, without CYCLE', one.seq, exchanged;
        END IF;
        -- This lock also keeps a view from taking the sequence's name.
        EXECUTE format('ALTER SEQUENCE %s INCREMENT %s', one.seq, one.step);
        EXECUTE format('SELECT last_value FROM %s', one.seq) INTO drawn;
        IF one.is_integer THEN
            drawn := greatest(drawn,
                quorate.read_value(exchanged, format('SELECT max(%I) FROM ONLY %s', one.name, exchanged))::bigint);
        END IF;
        IF (one.seqmax - drawn) / one.step < 10000000 THEN
            RAISE 'sequence % of table % would have fewer than ten million values for each region: '
                'make the column and the sequence bigint', one.seq, exchanged;
        END IF;
        EXECUTE format('ALTER SEQUENCE %s RESTART %s', one.seq,
            (drawn / 64 + 1) * 64 + coalesce((SELECT number FROM quorate.home), 0));
    END LOOP;
END $$;

-- Records the sequences of one exchanged table, or of all, and gives new and changed ones their step.
CREATE OR REPLACE FUNCTION quorate.watch_sequences(only_table regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one record;
    free regclass[];
BEGIN
    FOR one IN
        SELECT relid, sequences AS known, ARRAY(SELECT DISTINCT seq FROM quorate.sequences(relid) ORDER BY 1) AS found
        FROM quorate.exchanged WHERE relid = coalesce(only_table, relid)
    LOOP
        IF one.found <> one.known THEN
            UPDATE quorate.exchanged SET sequences = one.found WHERE relid = one.relid;
        END IF;
        IF EXISTS (SELECT FROM pg_sequence WHERE seqrelid = ANY (one.found) AND seqincrement % 64 <> 0) THEN
            BEGIN
                PERFORM quorate.step_sequences(one.relid);
            EXCEPTION WHEN raise_exception OR insufficient_privilege THEN
                -- `align_sequence` rejects the table's inserts. Unrelated schema changes must work.
            END;
        END IF;
    END LOOP;
    free := ARRAY(
        SELECT seqrelid FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid
        WHERE relpersistence <> 't' AND relnamespace <> 'quorate'::regnamespace
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (c.tableoid, c.oid) AND deptype IN ('i', 'a'))
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = (c.tableoid, c.oid)
                            AND classid = 'pg_attrdef'::regclass));
    DELETE FROM quorate.free_sequence WHERE seq <> ALL (free);
    INSERT INTO quorate.free_sequence SELECT unnest(free) ON CONFLICT DO NOTHING;
END $$;

-- Moves a sequence to the next value of this region, after `setval` or `RESTART` has moved it away.
CREATE OR REPLACE FUNCTION quorate.align_sequence(exchanged regclass, seq regclass, number int) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    drawn bigint;
    repeats boolean;
BEGIN
    SELECT pg_sequence_last_value(seqrelid), seqincrement % 64 <> 0 OR seqincrement < 0 OR seqcycle
    INTO drawn, repeats FROM pg_sequence WHERE seqrelid = seq;
    IF repeats THEN
        RAISE 'cannot insert into %: sequence % could give the same value in two regions', exchanged, seq
            USING ERRCODE = 'QR020', HINT = 'Make the sequence bigint, ascending from 0 or more, and NO CYCLE.';
    ELSIF FOUND AND drawn IS NULL THEN
        EXECUTE format('SELECT last_value FROM %s', seq) INTO drawn;
    END IF;
    IF drawn % 64 <> number THEN
        PERFORM setval(seq, (drawn / 64 + 1) * 64 + number, false);
    END IF;
END $$;

-- Runs before each statement that writes an exchanged table.
CREATE OR REPLACE FUNCTION quorate.check_write() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    home record;
    seq regclass;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        RAISE 'cannot truncate %: regions exchange this table', TG_RELID::regclass
            USING ERRCODE = 'feature_not_supported', HINT = 'Use DELETE.';
    END IF;
    SELECT h.name, h.stage, h.number, e.sequences, e.was_empty AND NOT e.is_copied AS lacks_rows INTO home
    FROM quorate.home h LEFT JOIN quorate.exchanged e ON e.relid = TG_RELID;
    IF home.stage = 'removed' THEN
        RAISE 'cannot write %: the other regions have removed region %', TG_RELID::regclass, home.name
            USING ERRCODE = 'QR021', HINT = 'Write in another region.';
    ELSIF home.stage = 'joining' OR home.lacks_rows THEN
        RAISE 'cannot write % yet: region % is copying the table', TG_RELID::regclass, home.name
            USING ERRCODE = 'QR021', HINT = 'Try again later. `quorate region status` shows the progress.';
    ELSIF TG_OP = 'INSERT' AND home.sequences <> '{}' THEN
        FOREACH seq IN ARRAY home.sequences LOOP
            PERFORM quorate.align_sequence(TG_RELID, seq, home.number);
        END LOOP;
    END IF;
    RETURN NULL;
END $$;

-- The value that this session has last drawn from a sequence, or from any sequence for null.
CREATE OR REPLACE FUNCTION quorate.last_drawn(seq regclass) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN seq IS NULL THEN lastval() ELSE currval(seq) END;
EXCEPTION WHEN object_not_in_prerequisite_state OR undefined_table THEN
    RETURN NULL;
END $$;

-- Rejects a new key that this session has drawn from a sequence, and that another region may draw too.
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
        IF FOUND THEN
            RAISE 'cannot insert this key into %: sequence % gave it after setval, and another region may use it',
                exchanged, source USING ERRCODE = 'QR020',
                HINT = 'Try again with a new key: Quorate has corrected the sequence.';
        END IF;
    END IF;
    IF has_free AND quorate.last_drawn(NULL) = key THEN
        SELECT seq INTO source FROM quorate.free_sequence WHERE quorate.last_drawn(seq) = key;
        IF FOUND THEN
            RAISE 'cannot insert this key into %: sequence % gives the same values in all regions', exchanged, source
                USING ERRCODE = 'QR020', HINT = format('In each region, run ALTER SEQUENCE %s OWNED BY %s.%I.',
                    source, exchanged, (quorate.key(exchanged))[1]);
        END IF;
    END IF;
END $$;
