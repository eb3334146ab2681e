-- Version 1 stores its number.

CREATE TABLE quorate.schema_version AS SELECT 0 AS version;

-- Databases of version 0 exist with and without this column.
ALTER TABLE quorate.exchanged ADD IF NOT EXISTS last_key_sql text;
