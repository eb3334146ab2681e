-- Decides whether a region may join, and admits it.

-- Returns the tables that a joining region needs, or fails if it may not join. Changes nothing.
CREATE OR REPLACE FUNCTION quorate.invitation(peer text, peer_cluster text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    other text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_roles
        WHERE rolname = session_user AND rolcanlogin AND rolvaliduntil > now())
    THEN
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
    ELSIF (SELECT count(*) FILTER (WHERE origin IS NOT NULL) >= 7 OR max(number) >= 63
        FROM quorate.region)
    THEN
        RAISE 'this join would exceed a limit: Quorate supports 8 regions at once, and 64 including removed ones';
    END IF;
    RETURN (SELECT coalesce(jsonb_object_agg(name, jsonb_build_object('rule', rule,
                'definition', quorate.full_definition(relid))), '{}') FROM quorate.exchanged);
END $$;

-- Adds the caller as a region, and ends its token.
CREATE OR REPLACE FUNCTION quorate.add_caller(member jsonb) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK quorate.region IN EXCLUSIVE MODE;
    PERFORM quorate.invitation(member ->> 'name', member ->> 'cluster');
    PERFORM quorate.add_region(member - 'heir' - 'removal' || jsonb_build_object('number',
        (SELECT max((m ->> 'number')::int) + 1 FROM jsonb_array_elements(quorate.members()) m)));
    EXECUTE format('ALTER ROLE %I NOLOGIN', session_user);
    RETURN jsonb_build_object('members', quorate.members(), 'horizon',
        (SELECT horizon FROM quorate.heartbeat));
END $$;

-- Why no further region could work like this one.
CREATE OR REPLACE FUNCTION quorate.join_obstacles() RETURNS SETOF text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT quorate.large_object_problems();
    RETURN QUERY SELECT format('sequence %s gives blocks of keys, which would overlap from the 33rd region on, counting removed ones: '
        'give the sequence and its applications an increment of 1', seq)
    FROM quorate.stepped JOIN pg_sequence ON seqrelid = seq
    WHERE step > 64 AND EXISTS (SELECT FROM jsonb_array_elements(quorate.members()) m
        WHERE (m -> 'number')::int >= 31);
END $$;

CREATE OR REPLACE FUNCTION quorate.reject_join(obstacles text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF obstacles <> '{}' THEN
        RAISE E'the new region cannot join yet:\n- %', array_to_string(obstacles, E'\n- ');
    END IF;
END $$;

-- The schema region admits all regions, so that a migration knows each one that it must wait for.
CREATE OR REPLACE FUNCTION quorate.admit(member jsonb) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK quorate.exchanged IN ROW SHARE MODE;
    IF quorate.has_schemas() AND NOT member ? 'has_schemas' THEN
        RAISE 'the regions exchange whole schemas: upgrade Quorate in the joining cluster, and join again';
    ELSIF quorate.schema_region() <> (SELECT name FROM quorate.home) THEN
        RAISE 'region % changes the schema: get a token there', quorate.schema_region();
    ELSIF (SELECT migration IS NOT NULL FROM quorate.plan) THEN
        RAISE 'a migration is under way: join again afterwards';
    END IF;
    PERFORM quorate.reject_join(ARRAY(SELECT quorate.join_obstacles()));
    RETURN quorate.add_caller(member);
END $$;
