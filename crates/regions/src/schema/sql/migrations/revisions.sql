-- The tables that revisions of version 3 add. Each upgrade runs this file again.

ALTER TABLE quorate.schema_version ADD IF NOT EXISTS revision int;

-- The steps that Quorate has set. An owner's increment may be a multiple of 64 too.
CREATE TABLE IF NOT EXISTS quorate.stepped (seq regclass PRIMARY KEY, step bigint NOT NULL);

-- The changes from the failed one on, each with the tables whose rows must wait for it. The rows
-- stay until the last of these changes has run.
CREATE TABLE IF NOT EXISTS quorate.waiting (number bigint PRIMARY KEY, kind text NOT NULL,
    tables text[] NOT NULL);

-- This region has a peer's changes of a table up to this place, although the stream's own place is
-- earlier.
CREATE TABLE IF NOT EXISTS quorate.overtaken (region text, table_name text, until pg_lsn NOT NULL,
    PRIMARY KEY (region, table_name));

-- The tables that an operator has rewritten by hand for a failed change.
CREATE TABLE IF NOT EXISTS quorate.rewritten (relid regclass PRIMARY KEY);

-- The functions that are SECURITY DEFINER until a restore ends. See join/restore.sql.
CREATE TABLE IF NOT EXISTS quorate.confined (function oid PRIMARY KEY);

-- The tables whose first copy is under way, and whose indexes were built after their rows.
CREATE TABLE IF NOT EXISTS quorate.built (relid regclass PRIMARY KEY);

-- The materialized views that the join has not filled. `is_expected`: the other region's had no
-- rows either.
CREATE TABLE IF NOT EXISTS quorate.unfilled (relid regclass PRIMARY KEY,
    is_expected boolean NOT NULL);
