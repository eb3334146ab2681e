-- The state of regions that exchange whole schemas, and the log of their schema changes.

CREATE OR REPLACE FUNCTION quorate.has_schemas() RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.whole_schema);

CREATE OR REPLACE FUNCTION quorate.has_peers() RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.region WHERE removal IS DISTINCT FROM 'done');

CREATE OR REPLACE FUNCTION quorate.is_whole(schema text) RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.whole_schema w WHERE w.name = schema);

CREATE OR REPLACE FUNCTION quorate.is_within(kind text) RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.running r WHERE r.kind = is_within.kind);

-- The region that changes the schemas. The heir of a removed one inherits the duty.
CREATE OR REPLACE FUNCTION quorate.schema_region() RETURNS text LANGUAGE sql STABLE
RETURN (SELECT quorate.owner_of(region) FROM quorate.plan WHERE region IS NOT NULL);

-- Whether this region runs a migration, during which no other region writes.
CREATE OR REPLACE FUNCTION quorate.is_quiet() RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM quorate.plan JOIN quorate.lease USING (migration) WHERE is_running);

-- Fails in another region than the schema region.
CREATE OR REPLACE FUNCTION quorate.check_schema_region() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    home record := (SELECT h FROM quorate.home h);
BEGIN
    IF quorate.schema_region() <> home.name THEN
        RAISE 'cannot change the schema in region %: make the change in region %, which sends it to all regions',
            home.name, quorate.schema_region() USING ERRCODE = 'QR024';
    ELSIF home.stage = 'removed' THEN
        RAISE 'cannot change the schema: the other regions have removed region %', home.name
            USING ERRCODE = 'QR021';
    END IF;
END $$;

-- Waits for other schema changes, and keeps further ones waiting until this transaction ends. An
-- outdated snapshot fails here.
CREATE OR REPLACE FUNCTION quorate.lock_plan() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    LOCK quorate.exchanged IN EXCLUSIVE MODE;
    PERFORM FROM quorate.plan FOR UPDATE;
    PERFORM quorate.check_schema_region();
END $$;

-- Whether a change is of the kind that needs quiet. Fails if it is, and other regions may be
-- writing. No other region knows a table that this transaction has created.
CREATE OR REPLACE FUNCTION quorate.need_quiet(changed regclass, what text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM quorate.exchanged
        WHERE relid = changed AND created_in = pg_current_xact_id())
    THEN
        RETURN false;
    ELSIF quorate.is_within('replay') THEN
        RETURN true;
    END IF;
    PERFORM quorate.lock_plan();
    IF quorate.has_peers() AND NOT quorate.is_quiet() THEN
        RAISE 'cannot % while other regions write: run this under `quorate region migrate`', what
            USING ERRCODE = 'QR023',
                HINT = 'That command holds the other regions'' writes while yours runs: '
                'quorate region migrate -- YOUR COMMAND';
    END IF;
    RETURN true;
END $$;

-- Records a change that this region has made or applied.
CREATE OR REPLACE FUNCTION quorate.record_change(one quorate.change) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    INSERT INTO quorate.change SELECT (one).*;
    UPDATE quorate.plan
        SET changes = (one).number, region = coalesce((one).detail ->> 'to', (one).region),
        migration = CASE (one).kind WHEN 'hold' THEN (one).number WHEN 'release' THEN NULL
            ELSE migration END;
END;

-- Sends a change to the other regions. Returns its number.
CREATE OR REPLACE FUNCTION quorate.log_change(kind text, statement text, detail jsonb)
RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.lock_plan();
    PERFORM quorate.record_change((changes + 1, h.name, kind, statement, detail)::quorate.change)
    FROM quorate.plan, quorate.home h;
    RETURN (SELECT changes FROM quorate.plan);
END $$;

-- For peers: the number of the last schema change.
CREATE OR REPLACE FUNCTION quorate.schema_changes() RETURNS bigint
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT changes FROM quorate.plan, quorate.caller());

-- For peers: whether this region has parked rows, which a migration could not see.
CREATE OR REPLACE FUNCTION quorate.has_parked() RETURNS boolean
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT last_value > 0 FROM quorate.parked_count, quorate.caller());

-- For peers: keeps the schemas as they are until the transaction ends. Returns their last change, a
-- position in the WAL that follows it, and the time. The message makes the commit wait until a
-- standby holds that WAL.
CREATE OR REPLACE FUNCTION quorate.pin_schemas() RETURNS json
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET lock_timeout = '2s' AS $$
BEGIN
    LOCK quorate.exchanged IN ROW SHARE MODE;
    RETURN json_build_array(quorate.schema_changes(),
        pg_logical_emit_message(true, 'quorate', '') - '0/0', quorate.micros(now()));
EXCEPTION WHEN lock_not_available THEN
    RAISE 'a transaction is changing the schema: this region continues afterwards';
END $$;

CREATE OR REPLACE FUNCTION quorate.change_for_peer(wanted bigint) RETURNS json
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT to_json(c) FROM quorate.change c, quorate.caller()
    WHERE number = wanted AND NOT is_removed);
