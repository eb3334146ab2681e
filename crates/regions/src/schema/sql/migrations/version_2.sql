-- The tables that version 2 adds.

-- The values that other regions have given to existing rows when they added a column.
CREATE TABLE IF NOT EXISTS quorate.peer_default (
    region text,
    table_name text,
    name text,
    filler text,
    PRIMARY KEY (region, table_name, name)
);

-- The timestamps and origins of consecutive transaction IDs, from `first` on. All were committed
-- before `saved_at`.
CREATE TABLE IF NOT EXISTS quorate.commit_time (
    first bigint PRIMARY KEY,
    saved_at bigint NOT NULL,
    times timestamptz[] NOT NULL,
    origins oid[] NOT NULL
);
CREATE INDEX IF NOT EXISTS commit_time_saved_at ON quorate.commit_time (saved_at);

-- One row: the next transaction ID to save, with its epoch, and a time before that transaction
-- began.
CREATE TABLE IF NOT EXISTS quorate.commit_mark (next bigint, after timestamptz);
INSERT INTO quorate.commit_mark SELECT WHERE NOT EXISTS (SELECT FROM quorate.commit_mark);

-- The parked rows that equal the row `original` but for a generated key. `at` is the twin's
-- version.
CREATE TABLE IF NOT EXISTS quorate.twin (
    table_name text,
    key jsonb,
    original jsonb NOT NULL,
    at bigint NOT NULL,
    PRIMARY KEY (table_name, key)
);
CREATE INDEX IF NOT EXISTS twin_original ON quorate.twin (table_name, original);

-- Always empty. An insert carries the tombstone of a discarded row to the other regions.
CREATE TABLE IF NOT EXISTS quorate.discarded (table_name text, key jsonb, at bigint, region text);
ALTER TABLE quorate.discarded REPLICA IDENTITY FULL;
DO $$
BEGIN
    ALTER PUBLICATION quorate_regions ADD TABLE quorate.discarded;
EXCEPTION WHEN duplicate_object THEN
END $$;

-- The names under which exchanged tables have used objects. A session of the applier may still have
-- such a name in its statements, so the object that takes the name over counts as used too.
CREATE TABLE IF NOT EXISTS quorate.used_name (relid regclass, kind text, id oid, name text,
    is_trusted boolean);

-- The sequences that give values to the table.
ALTER TABLE quorate.exchanged ADD IF NOT EXISTS sequences regclass[] NOT NULL DEFAULT '{}';

-- The sequences that belong to no column. Applications may draw keys from them.
CREATE TABLE IF NOT EXISTS quorate.free_sequence (seq regclass PRIMARY KEY);

-- A table gets a new token whenever it gets a rule after having none. `is_repeated`: regions have
-- exchanged it before, so a row that one region lacks may have been deleted there.
CREATE TABLE IF NOT EXISTS quorate.enrolment (
    table_name text PRIMARY KEY,
    token text NOT NULL DEFAULT gen_random_uuid(),
    is_repeated boolean NOT NULL DEFAULT false
);

-- The tokens under which this region has agreed with a peer. `theirs` is '*' after `accept_rows`.
CREATE TABLE IF NOT EXISTS quorate.agreement (
    region text,
    table_name text,
    ours text NOT NULL,
    theirs text NOT NULL,
    PRIMARY KEY (region, table_name)
);

-- The applier opens no session, and peers read no rows, while this table has rows.
CREATE TABLE IF NOT EXISTS quorate.obstacle (description text NOT NULL);

-- One row. Every schema change shares its lock. A change that makes an exchanged table use an
-- untrusted role's object updates the row, so no other transaction changes that object without
-- seeing the new use.
CREATE TABLE IF NOT EXISTS quorate.code_lock (changes bigint NOT NULL DEFAULT 0);
INSERT INTO quorate.code_lock SELECT WHERE NOT EXISTS (SELECT FROM quorate.code_lock);
