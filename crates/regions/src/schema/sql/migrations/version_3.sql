-- The tables that version 3 adds, most of them for whole schemas.

-- The schemas whose tables and schema changes regions exchange. Empty with [regions.tables].
CREATE TABLE quorate.whole_schema (name text PRIMARY KEY);

-- Rules by `schema.table`, or `schema.*` for the other tables. JSON's null keeps the rows local. A
-- rule follows its table through a rename, and waits for a table that does not exist.
CREATE TABLE quorate.rule (name text PRIMARY KEY, rule jsonb NOT NULL, relid regclass);

-- One row, which only schema changes update. `region` made the last change or got the duty,
-- `changes` is that change's number, and `migration` is the number of the change that began an open
-- migration.
CREATE TABLE quorate.plan (region text, changes bigint NOT NULL DEFAULT 0, migration bigint);
INSERT INTO quorate.plan DEFAULT VALUES;

-- One row: this region's own part in the migration `migration`. In the schema region, the command
-- `id` keeps it open until `until`. `resumed` is a migration whose hold an operator has ended here.
CREATE TABLE quorate.lease (
    migration bigint,
    id text,
    until timestamptz,
    is_running boolean NOT NULL DEFAULT false,
    resumed bigint
);
INSERT INTO quorate.lease DEFAULT VALUES;

-- All schema changes. A new row travels in the stream, in order with its transaction's rows. Unlike
-- a logical message, it cannot be forged by an application, and it outlives a lost slot.
--
-- | `kind` | effect |
-- |---|---|
-- | `statement` | runs `statement` with the role and the settings in `detail` |
-- | `empty` | empties a table or partition. With `is_resent`, its rows follow as updates, up to `resent`. |
-- | `schemas`, `rule`, `move` | adds whole schemas, sets a rule, names the next schema region |
-- | `hold`, `release` | begins and ends a migration |
CREATE TABLE quorate.change (
    number bigint PRIMARY KEY,
    region text NOT NULL,
    kind text NOT NULL,
    statement text,
    detail jsonb NOT NULL
);
ALTER PUBLICATION quorate_regions ADD TABLE quorate.change;

-- The changes that the applier may run next. A superuser's session puts them here, so code that
-- runs as the applier cannot invent one. `builder` is the process that builds a change's index
-- concurrently.
CREATE TABLE quorate.next_change (
    LIKE quorate.change INCLUDING ALL,
    is_skipped boolean NOT NULL DEFAULT false,
    builder int
);

-- What the present transaction is in the middle of. No row is ever committed, and no role can forge
-- one.
CREATE TABLE quorate.running (kind text NOT NULL);

-- 1 while this region holds writes. A sequence shows its present value to every snapshot.
CREATE SEQUENCE quorate.hold MINVALUE 0 START 0;

-- The number of parked rows at the last count. Peers ask for it too often to count again.
CREATE SEQUENCE quorate.parked_count MINVALUE 0 START 0;

-- `needs`: the rows that follow in the stream may need this schema change. `held`: this region
-- writes no more during this migration. `drained`: it also has all earlier writes of the other
-- regions.
ALTER TABLE quorate.heartbeat
    ADD needs bigint NOT NULL DEFAULT 0, ADD held bigint NOT NULL DEFAULT 0,
        ADD drained bigint NOT NULL DEFAULT 0;
ALTER TABLE quorate.progress
    ADD needs bigint NOT NULL DEFAULT 0, ADD held bigint NOT NULL DEFAULT 0,
        ADD drained bigint NOT NULL DEFAULT 0;

-- Whether every node of this cluster could follow schema changes as its writer.
ALTER TABLE quorate.home ADD is_upgraded boolean NOT NULL DEFAULT false;

-- A table of a whole schema has an outline, and remembers the transaction that created it.
ALTER TABLE quorate.exchanged ADD outline jsonb, ADD created_in xid8;

-- `gone` has each peer's time at which it no longer used the name. `retired_in` lists the peers
-- that have retired it.
ALTER TABLE quorate.column_name
    ADD former_since bigint,
    ADD gone jsonb NOT NULL DEFAULT '{}',
    ADD is_retired boolean NOT NULL DEFAULT false,
    ADD retired_in text[] NOT NULL DEFAULT '{}';

-- The query string that this session has last read, by its time, and the place after its last DDL.
-- `currval` belongs to the session, and unlike a setting it survives a rollback within the query
-- string.
CREATE UNLOGGED SEQUENCE quorate.query_time;
CREATE UNLOGGED SEQUENCE quorate.query_place;

-- The schemas when the last join token was made. A joining region runs later changes from the log.
CREATE TABLE quorate.offer (script text NOT NULL, state jsonb NOT NULL);

-- The tables that this region has tried to load at once, until their copies have ended. Only the
-- rows that changed after the horizon and after `since` need a comparison. Null: the load has
-- failed.
CREATE TABLE quorate.loaded (relid regclass PRIMARY KEY, since bigint);

-- A peer's rows of a table without a key, with their times, while they are compared.
CREATE UNLOGGED TABLE quorate.incoming (at bigint, literal text,
    is_missing boolean NOT NULL DEFAULT false);
CREATE INDEX ON quorate.incoming (at) WHERE is_missing;
