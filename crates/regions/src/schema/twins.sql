-- Parked rows that must not return.

-- The parked rows that equal the row `original` but for a generated key. `at` is the twin's version.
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
GRANT SELECT, INSERT, UPDATE, DELETE ON quorate.twin, quorate.discarded TO quorate_apply;

DO $$
BEGIN
    ALTER PUBLICATION quorate_regions ADD TABLE quorate.discarded;
EXCEPTION WHEN duplicate_object THEN
END $$;
