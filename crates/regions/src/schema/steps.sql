-- Keeps the sequences of exchanged tables above the keys that are in use.

-- Why a sequence that has reached `drawn` cannot give each region its own values, or null.
CREATE FUNCTION quorate.sequence_problem(exchanged regclass, seq regclass, drawn bigint) RETURNS text LANGUAGE sql STABLE
RETURN (
    SELECT CASE
        WHEN seqincrement < 0 OR seqcycle OR seqmin < 0
        THEN format('sequence %s of table %s must ascend from 0 or more, without CYCLE', seq, exchanged)
        WHEN (seqmax - drawn) / seqincrement / CASE seqincrement % 64 WHEN 0 THEN 1 ELSE 64 END < 10000000
        THEN format('sequence %s of table %s would have fewer than ten million values for each region: '
            'make the column and the sequence bigint', seq, exchanged) END
    FROM pg_sequence WHERE seqrelid = seq);

CREATE FUNCTION quorate.greatest_value(exchanged regclass, name text) RETURNS bigint LANGUAGE sql
RETURN quorate.read_value(exchanged, format('SELECT max(%I) FROM %s', name, quorate.scan(exchanged)))::bigint;

-- Makes a table's sequences draw only this region's values, above all values so far.
CREATE OR REPLACE FUNCTION quorate.step_sequences(exchanged regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one record;
    drawn bigint;
BEGIN
    FOR one IN
        SELECT seq, seq::text AS sql, name, is_integer, seqincrement * CASE seqincrement % 64 WHEN 0 THEN 1 ELSE 64 END AS step
        FROM quorate.sequences(exchanged) JOIN pg_sequence ON seqrelid = seq
    LOOP
        -- This lock also keeps a view from taking the sequence's name.
        EXECUTE format('ALTER SEQUENCE %s INCREMENT %s', one.sql, one.step);
        EXECUTE format('SELECT last_value FROM %s', one.sql) INTO drawn;
        IF one.is_integer THEN
            drawn := greatest(drawn, quorate.greatest_value(exchanged, one.name));
        END IF;
        IF quorate.sequence_problem(exchanged, one.seq, drawn) IS NOT NULL THEN
            RAISE '%', quorate.sequence_problem(exchanged, one.seq, drawn);
        END IF;
        EXECUTE format('ALTER SEQUENCE %s RESTART %s', one.sql,
            (drawn / 64 + 1) * 64 + coalesce((SELECT number FROM quorate.home), 0));
    END LOOP;
END $$;

-- Moves sequences past the keys that a migration has written itself, because its `setval` does not
-- travel: those of the tables that this transaction has created, or of all. No application draws from
-- them meanwhile. An obstacle would have ended the applier's session, which calls this.
CREATE FUNCTION quorate.pass_keys(of_all boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    one record;
BEGIN
    FOR one IN
        SELECT seq, seqmax, format('SELECT coalesce(max(%I), 0) FROM %s', s.name, quorate.scan(relid)) AS query
        FROM quorate.exchanged e, quorate.sequences(relid) s JOIN pg_sequence ON seqrelid = seq
        WHERE (of_all OR created_in = pg_current_xact_id()) AND e.sequences <> '{}' AND s.name = ANY (quorate.key(relid)) AND is_integer
    LOOP
        BEGIN
            PERFORM quorate.raise_value(one.query);
        EXCEPTION WHEN SQLSTATE 'QR029' THEN
            IF SQLERRM::bigint BETWEEN coalesce(pg_sequence_last_value(one.seq), nextval(one.seq)) + 1 AND one.seqmax - 128 THEN
                PERFORM setval(one.seq, (SQLERRM::bigint / 64 + 1) * 64 + number) FROM quorate.home;
            END IF;
        END;
    END LOOP;
END $$;
