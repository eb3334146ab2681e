-- The state of regions that exchange whole schemas, and the log of their schema changes.

-- The schemas whose tables and schema changes regions exchange. Empty with [regions.tables].
CREATE TABLE quorate.whole_schema (name text PRIMARY KEY);

-- Rules by `schema.table`, or `schema.*` for the other tables. JSON's null keeps the rows local. A rule
-- follows its table through a rename, and waits for a table that does not exist.
CREATE TABLE quorate.rule (name text PRIMARY KEY, rule jsonb NOT NULL, relid regclass);

-- One row, which only schema changes update. `region` made the last change or got the duty, `changes` is
-- that change's number, and `migration` is the number of the change that began an open migration.
CREATE TABLE quorate.plan (region text, changes bigint NOT NULL DEFAULT 0, migration bigint);
INSERT INTO quorate.plan DEFAULT VALUES;

-- One row: this region's own part in the migration `migration`. In the schema region, the command `id`
-- keeps it open until `until`. `resumed` is a migration whose hold an operator has ended here.
CREATE TABLE quorate.lease (
    migration bigint,
    id text,
    until timestamptz,
    is_running boolean NOT NULL DEFAULT false,
    resumed bigint
);
INSERT INTO quorate.lease DEFAULT VALUES;

-- All schema changes. A new row travels in the stream, in order with its transaction's rows. Unlike a
-- logical message, it cannot be forged by an application, and it outlives a lost slot.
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

-- The changes that the applier may run next. A superuser's session puts them here, so code that runs as
-- the applier cannot invent one. `builder` is the process that builds a change's index concurrently.
CREATE TABLE quorate.next_change (
    LIKE quorate.change INCLUDING ALL,
    is_skipped boolean NOT NULL DEFAULT false,
    builder int
);

-- What the present transaction is in the middle of. No row is ever committed, and no role can forge one.
CREATE TABLE quorate.running (kind text NOT NULL);

-- 1 while this region holds writes. A sequence shows its present value to every snapshot.
CREATE SEQUENCE quorate.hold MINVALUE 0 START 0;

-- The number of parked rows at the last count. Peers ask for it too often to count again.
CREATE SEQUENCE quorate.parked_count MINVALUE 0 START 0;

-- `needs`: the rows that follow in the stream may need this schema change. `held`: this region writes no
-- more during this migration. `drained`: it also has all earlier writes of the other regions.
ALTER TABLE quorate.heartbeat
    ADD needs bigint NOT NULL DEFAULT 0, ADD held bigint NOT NULL DEFAULT 0, ADD drained bigint NOT NULL DEFAULT 0;
ALTER TABLE quorate.progress
    ADD needs bigint NOT NULL DEFAULT 0, ADD held bigint NOT NULL DEFAULT 0, ADD drained bigint NOT NULL DEFAULT 0;

-- Whether every node of this cluster could follow schema changes as its writer.
ALTER TABLE quorate.home ADD is_upgraded boolean NOT NULL DEFAULT false;

-- A table of a whole schema has an outline, and remembers the transaction that created it.
ALTER TABLE quorate.exchanged ADD outline jsonb, ADD created_in xid8;

CREATE FUNCTION quorate.has_schemas() RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.whole_schema);

CREATE FUNCTION quorate.has_peers() RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.region WHERE removal IS DISTINCT FROM 'done');

CREATE FUNCTION quorate.is_whole(schema text) RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.whole_schema w WHERE w.name = schema);

CREATE FUNCTION quorate.is_within(kind text) RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.running r WHERE r.kind = is_within.kind);

-- The region that changes the schemas. The heir of a removed one inherits the duty.
CREATE FUNCTION quorate.schema_region() RETURNS text LANGUAGE sql STABLE
RETURN (SELECT quorate.owner_of(region) FROM quorate.plan WHERE region IS NOT NULL);

-- Whether this region runs a migration, during which no other region writes.
CREATE FUNCTION quorate.is_quiet() RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.plan JOIN quorate.lease USING (migration) WHERE is_running);

-- Fails in another region than the schema region.
CREATE FUNCTION quorate.check_schema_region() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    home record := (SELECT h FROM quorate.home h);
BEGIN
    IF quorate.schema_region() <> home.name THEN
        RAISE 'cannot change the schema in region %: make the change in region %, which sends it to all regions',
            home.name, quorate.schema_region() USING ERRCODE = 'QR024';
    ELSIF home.stage = 'removed' THEN
        RAISE 'cannot change the schema: the other regions have removed region %', home.name USING ERRCODE = 'QR021';
    END IF;
END $$;

-- Waits for other schema changes, and keeps further ones waiting until this transaction ends. An
-- outdated snapshot fails here.
CREATE FUNCTION quorate.lock_plan() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    LOCK quorate.exchanged IN EXCLUSIVE MODE;
    PERFORM FROM quorate.plan FOR UPDATE;
    PERFORM quorate.check_schema_region();
END $$;

-- Whether a change is of the kind that needs quiet. Fails if it is, and other regions may be writing. No
-- other region knows a table that this transaction has created.
CREATE FUNCTION quorate.need_quiet(changed regclass, what text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM quorate.exchanged WHERE relid = changed AND created_in = pg_current_xact_id()) THEN
        RETURN false;
    ELSIF quorate.is_within('replay') THEN
        RETURN true;
    END IF;
    PERFORM quorate.lock_plan();
    IF quorate.has_peers() AND NOT quorate.is_quiet() THEN
        RAISE 'cannot % while other regions write: run this under `quorate region migrate`', what
            USING ERRCODE = 'QR023', HINT = 'That command holds the other regions'' writes while yours runs: '
                'quorate region migrate -- YOUR COMMAND';
    END IF;
    RETURN true;
END $$;

-- Records a change that this region has made or applied.
CREATE FUNCTION quorate.record_change(one quorate.change) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    INSERT INTO quorate.change SELECT (one).*;
    UPDATE quorate.plan SET changes = (one).number, region = coalesce((one).detail ->> 'to', (one).region),
        migration = CASE (one).kind WHEN 'hold' THEN (one).number WHEN 'release' THEN NULL ELSE migration END;
END;

-- Sends a change to the other regions. Returns its number.
CREATE FUNCTION quorate.log_change(kind text, statement text, detail jsonb) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.lock_plan();
    PERFORM quorate.record_change((changes + 1, h.name, kind, statement, detail)::quorate.change)
    FROM quorate.plan, quorate.home h;
    RETURN (SELECT changes FROM quorate.plan);
END $$;

-- For peers: the number of the last schema change.
CREATE FUNCTION quorate.schema_changes() RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT changes FROM quorate.plan, quorate.caller());

-- For peers: whether this region has parked rows, which a migration could not see.
CREATE FUNCTION quorate.has_parked() RETURNS boolean
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT last_value > 0 FROM quorate.parked_count, quorate.caller());

-- For peers: keeps the schemas as they are until the transaction ends. Returns their last change, a position
-- in the WAL that follows it, and the time. The message makes the commit wait until a standby holds that WAL.
CREATE FUNCTION quorate.pin_schemas() RETURNS json
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' AS $$
BEGIN
    LOCK quorate.exchanged IN ROW SHARE MODE;
    RETURN json_build_array(quorate.schema_changes(), pg_logical_emit_message(true, 'quorate', '') - '0/0', quorate.micros(now()));
EXCEPTION WHEN lock_not_available THEN
    RAISE 'a transaction is changing the schema: this region continues afterwards';
END $$;

CREATE FUNCTION quorate.change_for_peer(wanted bigint) RETURNS json
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT to_json(c) FROM quorate.change c, quorate.caller() WHERE number = wanted AND NOT is_removed);
