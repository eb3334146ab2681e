-- Quorate's roles and tables in the database of a region.
-- Columns of type bigint that hold a time count microseconds since 1970.

DO $$
BEGIN
    IF to_regrole('quorate_apply') IS NULL THEN
        CREATE ROLE quorate_apply LOGIN BYPASSRLS;
        CREATE ROLE quorate_peer;
        CREATE ROLE quorate_invited;
    END IF;
    EXECUTE format('GRANT CONNECT ON DATABASE %I TO quorate_apply, quorate_peer, quorate_invited',
        current_database());
END $$;

-- The applier provokes errors to find conflicts, and their messages contain row values.
ALTER ROLE quorate_apply SET log_min_messages = log;
ALTER ROLE quorate_apply SET log_statement = 'none';
GRANT SET ON PARAMETER session_replication_role, lc_monetary TO quorate_apply;
GRANT EXECUTE ON FUNCTION
    pg_replication_origin_session_setup,
    pg_replication_origin_session_progress,
    pg_replication_origin_session_is_setup,
    pg_replication_origin_session_reset,
    pg_replication_origin_advance,
    pg_replication_origin_xact_setup
TO quorate_apply;
-- One origin for repairs and one for parked rows. Changes with an origin reach no other region.
SELECT pg_replication_origin_create(name)
FROM unnest('{quorate:repair,quorate:parked}'::text[]) name
WHERE pg_replication_origin_oid(name) IS NULL;

CREATE SCHEMA quorate;

-- This region, in one row. `number` is the offset of its sequences.
CREATE TABLE quorate.home (
    name text NOT NULL,
    cluster text NOT NULL,
    number int NOT NULL,
    stage text NOT NULL,
    gateways text[] NOT NULL,
    password text NOT NULL,
    verifier text NOT NULL,
    cut_until timestamptz,
    -- Set from this region's removal until its later changes are listed.
    unsent_after bigint
);

-- The other regions. A removed region has an heir, and its row stays for good.
CREATE TABLE quorate.region (
    name text PRIMARY KEY CHECK (name ~ '^[a-z][a-z0-9-]{0,30}$'),
    cluster text NOT NULL,
    number int NOT NULL,
    gateways text[] NOT NULL,
    verifier text NOT NULL,
    origin oid,
    -- When this region created the region's slot.
    slot_made bigint,
    heir text,
    removal text CHECK (removal IN ('announced', 'closed', 'copying', 'done')),
    complete_until bigint NOT NULL DEFAULT 0,
    done_at bigint
);

-- The progress of each peer's stream. `heard` is the time of the last applied heartbeat. This
-- region has all changes before `complete`. The peer has all regions' changes before `reported`.
-- The next comparison begins at `compare_at`.
CREATE TABLE quorate.progress (
    region text PRIMARY KEY,
    -- The slot to which the replication origin's position belongs.
    slot_made bigint,
    applied pg_lsn NOT NULL DEFAULT '0/0',
    heard bigint NOT NULL DEFAULT 0,
    complete bigint NOT NULL DEFAULT 0,
    reported bigint NOT NULL DEFAULT 0,
    compare_at timestamptz NOT NULL DEFAULT now() + interval '1 minute',
    compared_at bigint,
    repaired bigint NOT NULL DEFAULT 0
);

-- Tables that this region must copy from a peer, and the last key that it has copied.
CREATE TABLE quorate.copy (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    region text NOT NULL,
    table_name text NOT NULL,
    after jsonb
);

-- Rewritten each second. This region has all regions' changes before `received`, and all regions
-- have all changes before `horizon`. `rules` is the digest of this region's rules.
CREATE TABLE quorate.heartbeat (
    id int PRIMARY KEY DEFAULT 1,
    received bigint NOT NULL DEFAULT 0,
    rules text NOT NULL DEFAULT '',
    horizon bigint NOT NULL DEFAULT 0
);
INSERT INTO quorate.heartbeat DEFAULT VALUES;

-- The exchanged tables. Each has a table quorate.keys_<id> with its tombstones, its parked rows,
-- and versions that differ from a row's commit timestamp.
CREATE TABLE quorate.exchanged (
    id int NOT NULL UNIQUE,
    name text PRIMARY KEY,
    relid regclass NOT NULL UNIQUE,
    rule jsonb NOT NULL,
    -- The columns that the triggers name, and what no schema change may alter.
    used text[] NOT NULL,
    shape text NOT NULL,
    states_sql text NOT NULL,
    is_copied boolean NOT NULL,
    was_empty boolean NOT NULL
);
CREATE SEQUENCE quorate.exchanged_id AS int;

-- Every name that a column has had: a peer sends the old name until it renames the column too.
-- `filler` is the value for rows of a peer that lacks the column.
CREATE TABLE quorate.column_name (
    relid regclass,
    name text,
    attnum smallint NOT NULL,
    filler text,
    PRIMARY KEY (relid, name)
);

-- Each region's share of a row's merged columns. `writer` is a region, '*' and a column for the
-- value from before the rule, or '' for the row's last delete. `at` is null in the region that
-- wrote it.
CREATE TABLE quorate.part (
    table_name text,
    key jsonb,
    writer text,
    value jsonb NOT NULL,
    at bigint,
    region text,
    PRIMARY KEY (table_name, key, writer)
);
CREATE INDEX ON quorate.part (table_name) WHERE writer = '';

-- A row is null where a region had deleted it. `remote_old_row` is the row before the peer's
-- change. `state` is 'decided', 'waiting' for the judge, or 'open' for an operator.
CREATE TABLE quorate.conflict (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    table_name text NOT NULL,
    key jsonb NOT NULL,
    kind text NOT NULL,
    applied boolean NOT NULL,
    state text NOT NULL DEFAULT 'decided',
    rule text NOT NULL,
    because text NOT NULL,
    local_region text,
    local_at timestamptz,
    local_row jsonb,
    remote_region text,
    remote_at timestamptz,
    remote_row jsonb,
    remote_old_row jsonb
);
CREATE INDEX ON quorate.conflict (at);
CREATE INDEX ON quorate.conflict (table_name, key, id);
CREATE INDEX ON quorate.conflict (state, id) WHERE state <> 'decided';

DROP PUBLICATION IF EXISTS quorate_regions;
CREATE PUBLICATION quorate_regions FOR TABLE quorate.heartbeat, quorate.part;
