-- The functions that other regions call, and the list of regions.

CREATE FUNCTION quorate.role_of(region text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'region_peer_' || translate(region, '-', '_');

CREATE FUNCTION quorate.slot_of(region text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'region_' || translate(region, '-', '_');

-- The rule and the primary key of each exchanged table. Regions must agree on both.
CREATE FUNCTION quorate.rules() RETURNS jsonb LANGUAGE sql STABLE
RETURN (SELECT coalesce(jsonb_object_agg(name, jsonb_build_object('rule', rule, 'key', quorate.key(relid))), '{}')
        FROM quorate.exchanged);

-- All regions, this one first.
CREATE FUNCTION quorate.members() RETURNS jsonb LANGUAGE sql STABLE
RETURN (SELECT jsonb_agg(to_jsonb(m)) FROM (SELECT name, cluster, number, gateways, verifier FROM quorate.home) m)
    || (SELECT coalesce(jsonb_agg(to_jsonb(r) - '{origin,slot_made,done_at}'::text[] ORDER BY name), '[]') FROM quorate.region r);

-- Schedules a copy of one table, or of all, from one peer, or from all. A running copy starts again.
CREATE FUNCTION quorate.need_copy(peer text, exchanged text) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    DELETE FROM quorate.copy WHERE region = coalesce(peer, region) AND table_name = coalesce(exchanged, table_name);
    INSERT INTO quorate.copy (region, table_name)
    SELECT r.name, e.name FROM quorate.region r, quorate.exchanged e
    WHERE r.heir IS NULL AND r.name = coalesce(peer, r.name) AND e.name = coalesce(exchanged, e.name)
    ORDER BY e.name;
END;

-- Adds a region with its role and its replication origin. From now on it holds the horizon back.
CREATE FUNCTION quorate.add_region(member jsonb) RETURNS void LANGUAGE plpgsql AS $$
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

-- Returns the tables that a joining region needs, or fails if it may not join. Changes nothing.
CREATE FUNCTION quorate.invitation(peer text, peer_cluster text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    other text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = session_user AND rolcanlogin AND rolvaliduntil > now()) THEN
        RAISE 'the token is used or expired: run `quorate region token` again';
    END IF;
    SELECT m ->> 'name' INTO other FROM jsonb_array_elements(quorate.members()) m
    WHERE m ->> 'name' = peer OR m ->> 'cluster' = peer_cluster AND m ->> 'heir' IS NULL;
    IF other = peer THEN
        RAISE 'the name % belongs or belonged to another region: join with another name', peer;
    ELSIF other IS NOT NULL THEN
        RAISE 'the joining cluster is region % already: remove that region first', other;
    ELSIF (SELECT stage FROM quorate.home) <> 'active' THEN
        RAISE 'this region takes no writes: get a token from another region';
    ELSIF (SELECT count(*) FILTER (WHERE origin IS NOT NULL) >= 7 OR max(number) >= 63 FROM quorate.region) THEN
        RAISE 'this join would exceed a limit: Quorate supports 8 regions at once, and 64 including removed ones';
    END IF;
    RETURN (SELECT coalesce(jsonb_object_agg(name, jsonb_build_object('rule', rule,
                'definition', quorate.full_definition(relid))), '{}') FROM quorate.exchanged);
END $$;

CREATE FUNCTION quorate.full_definition(regclass) RETURNS text LANGUAGE sql STABLE
RETURN concat_ws('; ', quorate.definition($1, NULL), 'key ' || array_to_string(quorate.key($1), ', '), (
    SELECT string_agg(part, '; ' ORDER BY part COLLATE "C") FROM (
        SELECT 'unique ' || substring(pg_get_indexdef(indexrelid) FROM ' USING btree (.*)') FROM pg_index
        WHERE indrelid = $1 AND indisunique AND NOT indisprimary) parts (part)));

-- Adds the caller as a region, and ends its token.
CREATE FUNCTION quorate.admit(member jsonb) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK quorate.region IN EXCLUSIVE MODE;
    PERFORM quorate.invitation(member ->> 'name', member ->> 'cluster');
    PERFORM quorate.add_region(member - 'heir' - 'removal' || jsonb_build_object('number',
        (SELECT max((m ->> 'number')::int) + 1 FROM jsonb_array_elements(quorate.members()) m)));
    EXECUTE format('ALTER ROLE %I NOLOGIN', session_user);
    RETURN jsonb_build_object('members', quorate.members(), 'horizon', (SELECT horizon FROM quorate.heartbeat));
END $$;

-- The region that calls. Fails while a drill cuts this region off.
CREATE FUNCTION quorate.caller() RETURNS TABLE (name text, is_removed boolean) LANGUAGE plpgsql AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the gateway routed this connection to a standby instead of the writer';
    ELSIF (SELECT h.cut_until > clock_timestamp() FROM quorate.home h) THEN
        RAISE 'a drill has cut this region off';
    END IF;
    RETURN QUERY SELECT r.name, r.heir IS NOT NULL FROM quorate.region r WHERE quorate.role_of(r.name) = session_user;
    IF NOT FOUND THEN
        RAISE 'role % belongs to no region', session_user;
    END IF;
END $$;

-- Answers a peer each second. With `frees_slot`, this ends the peer's former stream, whose
-- connection may be dead.
CREATE FUNCTION quorate.hello(frees_slot boolean) RETURNS jsonb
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

CREATE FUNCTION quorate.rules_for_peer() RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (SELECT quorate.rules() FROM quorate.caller());

-- The state of each key after `after`, up to `last`: its row or tombstone, and its version. Ends
-- after `most` keys or `bytes` bytes. Rows that must stay are left out. A generic plan would read
-- the table from its beginning for each chunk.
CREATE FUNCTION quorate.states(exchanged text, after jsonb, last jsonb, horizon bigint, most int, bytes int)
RETURNS TABLE (key text, at bigint, region text, literal text, parked text, parts text)
LANGUAGE plpgsql SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off
SET plan_cache_mode = force_custom_plan AS $$
DECLARE
    query text := (SELECT states_sql FROM quorate.exchanged e WHERE e.name = exchanged);
BEGIN
    IF query IS NULL THEN
        RAISE 'this region does not exchange table %', exchanged;
    END IF;
    FOR key, at, region, literal, parked, parts IN EXECUTE query USING after, last, horizon, most LOOP
        RETURN NEXT;
        bytes := bytes - coalesce(octet_length(literal), octet_length(parked), 0) - coalesce(octet_length(parts), 0);
        EXIT WHEN bytes < 0;
    END LOOP;
END $$;

-- The last key and a hash of these states. Versions and tombstones before the horizon do not count.
CREATE FUNCTION quorate.digest(exchanged text, after jsonb, last jsonb, horizon bigint, most int, bytes int)
RETURNS TABLE (key text, keys bigint, hash text) LANGUAGE sql
BEGIN ATOMIC
    SELECT (array_agg(s.key ORDER BY n DESC))[1], count(*), sha256(convert_to(coalesce(string_agg(
        concat_ws('|', s.key, CASE WHEN s.at >= horizon THEN s.at || s.region END, s.literal, s.parked, s.parts), '|')
        FILTER (WHERE s.at >= horizon OR num_nonnulls(s.literal, s.parked) > 0), ''), 'UTF8'))::text
    FROM quorate.states(exchanged, after, last, horizon, most, bytes) WITH ORDINALITY
        AS s (key, at, region, literal, parked, parts, n);
END;
