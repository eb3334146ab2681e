-- The list of regions, and the functions with which a peer introduces itself.

CREATE OR REPLACE FUNCTION quorate.role_of(region text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'region_peer_' || translate(region, '-', '_');

CREATE OR REPLACE FUNCTION quorate.slot_of(region text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'region_' || translate(region, '-', '_');

-- The rule and the primary key of each exchanged table. Regions must agree on both.
CREATE OR REPLACE FUNCTION quorate.rules() RETURNS jsonb LANGUAGE sql STABLE
RETURN (SELECT coalesce(jsonb_object_agg(name,
    jsonb_build_object('rule', rule, 'key', quorate.key(relid))), '{}')
        FROM quorate.exchanged);

-- All regions, this one first.
CREATE OR REPLACE FUNCTION quorate.members() RETURNS jsonb LANGUAGE sql STABLE
RETURN (SELECT jsonb_agg(to_jsonb(m))
    FROM (SELECT name, cluster, number, gateways, verifier FROM quorate.home) m)
    || (SELECT coalesce(jsonb_agg(to_jsonb(r) - '{origin,slot_made,done_at}'::text[] ORDER BY name),
        '[]') FROM quorate.region r);

-- Schedules a copy of one table, or of all, from one peer, or from all. A running copy starts
-- again.
CREATE OR REPLACE FUNCTION quorate.need_copy(peer text, exchanged text) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    DELETE FROM quorate.copy
    WHERE region = coalesce(peer, region) AND table_name = coalesce(exchanged, table_name);
    INSERT INTO quorate.copy (region, table_name)
    SELECT r.name, e.name FROM quorate.region r, quorate.exchanged e
    WHERE r.heir IS NULL AND r.name = coalesce(peer, r.name)
        AND e.name = coalesce(exchanged, e.name)
    ORDER BY e.name;
END;

-- Adds a region with its role and its replication origin. From now on it holds the horizon back.
CREATE OR REPLACE FUNCTION quorate.add_region(member jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    new quorate.region := jsonb_populate_record(NULL::quorate.region, member);
    login text := quorate.role_of(new.name);
BEGIN
    new.complete_until := coalesce(new.complete_until, 0);
    IF new.heir IS NOT NULL THEN
        new.removal := CASE new.removal WHEN 'done' THEN 'done' ELSE 'announced' END;
    ELSE
        new.origin := coalesce(pg_replication_origin_oid('quorate_' || new.name),
            pg_replication_origin_create('quorate_' || new.name));
    END IF;
    INSERT INTO quorate.region SELECT new.*;
    INSERT INTO quorate.progress (region) VALUES (new.name);
    IF to_regrole(login) IS NULL THEN
        EXECUTE format('CREATE ROLE %I IN ROLE quorate_peer', login);
    END IF;
    EXECUTE format('ALTER ROLE %I LOGIN %s PASSWORD %L', login,
        CASE WHEN new.heir IS NULL THEN 'REPLICATION' ELSE 'NOREPLICATION' END, new.verifier);
    EXECUTE format('ALTER ROLE %I SET synchronous_commit = on', login);
    PERFORM quorate.need_copy(new.name, NULL);
END $$;

-- Answers a peer each second. With `frees_slot`, this ends the peer's former stream, whose
-- connection may be dead.
CREATE OR REPLACE FUNCTION quorate.hello(frees_slot boolean) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller record;
    slot record;
BEGIN
    SELECT * INTO caller FROM quorate.caller();
    SELECT active_pid, confirmed_flush_lsn INTO slot FROM pg_replication_slots
    WHERE slot_name = quorate.slot_of(caller.name);
    IF frees_slot AND slot.confirmed_flush_lsn IS NOT NULL THEN
        PERFORM pg_terminate_backend(slot.active_pid, 1000);
    END IF;
    RETURN (SELECT jsonb_build_object('stage', stage, 'now', quorate.micros(clock_timestamp()),
                'members', quorate.members(), 'confirmed', slot.confirmed_flush_lsn - '0/0',
                'slot_made', (SELECT slot_made FROM quorate.region r WHERE r.name = caller.name),
                'rules', (SELECT rules FROM quorate.heartbeat)) FROM quorate.home);
END $$;

-- The region that calls. Fails while a drill cuts this region off. The functions that read rows for
-- a peer run as the applier, and fail while there are obstacles.
CREATE OR REPLACE FUNCTION quorate.caller() RETURNS TABLE (name text, is_removed boolean)
LANGUAGE plpgsql AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the gateway routed this connection to a standby instead of the writer';
    ELSIF (SELECT h.cut_until > clock_timestamp() FROM quorate.home h) THEN
        RAISE 'a drill has cut this region off';
    ELSIF current_user = 'quorate_apply' AND EXISTS (SELECT FROM quorate.obstacle) THEN
        RAISE '%', quorate.code_problem();
    END IF;
    RETURN QUERY SELECT r.name, r.heir IS NOT NULL FROM quorate.region r
        WHERE quorate.role_of(r.name) = session_user;
    IF NOT FOUND THEN
        RAISE 'role % belongs to no region', session_user;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.rules_for_peer() RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT quorate.rules() FROM quorate.caller());
