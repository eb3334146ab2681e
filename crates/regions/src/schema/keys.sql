-- The table in which Quorate keeps what it knows about the keys of an exchanged table.

-- Creates quorate.keys_<id>. A record holds while `xid` is the visible row's `xmin`, or both are null. Its
-- version is `at` and `region`, or else its own commit timestamp. For a table without a key it stays empty.
--
-- | `kind` | the key has |
-- |---|---|
-- | `deleted` | a tombstone |
-- | `missing` | a tombstone of a row that was not there |
-- | `parked` | the row `parked`, which cannot become visible |
-- | `version` | the visible row, with this version |
-- | `locked` | nothing; only the transaction that locks the key sees this |
CREATE OR REPLACE FUNCTION quorate.create_keys(e quorate.exchanged) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    keys text := 'quorate.keys_' || e.id;
    names text := quorate.each_key(e.relid, 'key%1$s');
BEGIN
    EXECUTE format('CREATE TABLE %s AS SELECT %s FROM ONLY %s WITH NO DATA', keys, quorate.each_key(e.relid, '%2$s AS key%1$s'), e.relid);
    EXECUTE format('ALTER TABLE %s ADD kind text NOT NULL, ADD xid xid, ADD at bigint, ADD region text, ADD parked jsonb,
        ADD because text, ADD stays boolean NOT NULL DEFAULT false', keys);
    IF names IS NOT NULL THEN
        EXECUTE format('ALTER TABLE %1$s ADD PRIMARY KEY (%2$s); CREATE INDEX ON %1$s (%2$s) WHERE kind IN (''parked'', ''missing'')', keys, names);
    ELSE
        EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', keys);
    END IF;
    PERFORM quorate.make_private(keys::regclass);
    EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO quorate_apply', keys);
END $$;
