-- Gives a joining region the database, the roles and the whole schemas.

-- The schemas when the last join token was made. A joining region runs later changes from the log.
CREATE TABLE quorate.offer (script text NOT NULL, state jsonb NOT NULL);

-- What belongs to a dump of the schemas. `outside` has the schemas that it leaves out.
CREATE FUNCTION quorate.offer_state() RETURNS jsonb LANGUAGE sql STABLE
RETURN (
    SELECT jsonb_build_object('changes', changes, 'region', quorate.schema_region(), 'is_migrating', migration IS NOT NULL,
        'schemas', ARRAY(SELECT name FROM quorate.whole_schema ORDER BY 1),
        'rules', (SELECT jsonb_object_agg(name, rule) FROM quorate.rule),
        'ids', (SELECT coalesce(jsonb_object_agg(name, id), '{}') FROM quorate.exchanged),
        'of_extensions', ARRAY(SELECT DISTINCT nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
                               WHERE NOT quorate.is_whole(nspname) AND nspname <> 'pg_catalog' ORDER BY 1),
        'outside', ARRAY(SELECT nspname FROM pg_namespace WHERE NOT quorate.is_whole(nspname) AND nspname !~ '^pg_' ORDER BY 1))
    FROM quorate.plan WHERE region IS NOT NULL);

-- For a joining region: the offer, or null without whole schemas. Roles are read now, because the
-- database's owner may read Quorate's tables, and must not see their passwords.
CREATE FUNCTION quorate.offer_for(peer text, peer_cluster text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.invitation(peer, peer_cluster);
    IF NOT quorate.has_schemas() THEN
        RETURN NULL;
    ELSIF NOT EXISTS (SELECT FROM quorate.offer) THEN
        RAISE 'the token is older than the whole schemas: run `quorate region token` again';
    END IF;
    RETURN (
        SELECT jsonb_build_object('script', script, 'state', state, 'database', to_jsonb(d) - 'datacl' || jsonb_build_object(
                'owner', pg_get_userbyid(datdba), 'encoding', pg_encoding_to_char(encoding), 'grants', (
                    SELECT jsonb_agg(ARRAY[privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END])
                    FROM aclexplode(datacl))),
            'roles', ARRAY(
                SELECT to_jsonb(r) || jsonb_build_object('member_of', ARRAY(
                    SELECT to_jsonb(m) || jsonb_build_object('name', pg_get_userbyid(roleid)) FROM pg_auth_members m WHERE member = r.oid))
                FROM pg_authid r WHERE rolname !~ '^(pg_|quorate$|quorate_|region_peer_|region_token_)'),
            'settings', ARRAY(
                SELECT jsonb_build_object('role', (SELECT rolname FROM pg_authid WHERE oid = setrole), 'is_of_database', setdatabase <> 0, 'config', setconfig)
                FROM pg_db_role_setting WHERE setdatabase = d.oid OR setdatabase = 0 AND setrole <> 0))
        FROM quorate.offer, pg_database d WHERE datname = current_database());
END $$;

-- The schema region admits all regions, so that a migration knows each one that it must wait for.
ALTER FUNCTION quorate.admit RENAME TO add_caller;
REVOKE ALL ON FUNCTION quorate.add_caller FROM quorate_invited;
CREATE FUNCTION quorate.admit(member jsonb) RETURNS jsonb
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
    RETURN quorate.add_caller(member);
END $$;

-- Creates the roles that this cluster lacks. An existing role stays as it is.
CREATE FUNCTION quorate.add_roles(offer jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    added jsonb[] := ARRAY(SELECT r FROM jsonb_array_elements(offer -> 'roles') r WHERE to_regrole(quote_ident(r ->> 'rolname')) IS NULL);
    role jsonb;
    one jsonb;
BEGIN
    FOREACH role IN ARRAY added LOOP
        EXECUTE format('CREATE ROLE %I %s CONNECTION LIMIT %s PASSWORD %L %s', role ->> 'rolname', (
                SELECT string_agg(CASE WHEN (role ->> field)::boolean THEN '' ELSE 'NO' END || word, ' ')
                FROM jsonb_each_text('{"rolsuper": "SUPERUSER", "rolinherit": "INHERIT", "rolcreaterole": "CREATEROLE", "rolcreatedb": "CREATEDB",
                    "rolcanlogin": "LOGIN", "rolreplication": "REPLICATION", "rolbypassrls": "BYPASSRLS"}') attributes (field, word)),
            (role ->> 'rolconnlimit')::int, role ->> 'rolpassword', 'VALID UNTIL ' || quote_literal(role ->> 'rolvaliduntil'));
    END LOOP;
    FOREACH role IN ARRAY added LOOP
        FOR one IN SELECT m FROM jsonb_array_elements(role -> 'member_of') m WHERE to_regrole(quote_ident(m ->> 'name')) IS NOT NULL LOOP
            IF one ? 'set_option' AND current_setting('server_version_num')::int >= 160000 THEN
                EXECUTE format('GRANT %I TO %I WITH ADMIN %s, INHERIT %s, SET %s', one ->> 'name', role ->> 'rolname',
                    (one ->> 'admin_option')::boolean::text, (one ->> 'inherit_option')::boolean::text, (one ->> 'set_option')::boolean::text);
            -- PostgreSQL 15 cannot limit a membership, so it gets only the unlimited ones.
            ELSIF (one ->> 'set_option')::boolean IS NOT FALSE AND coalesce(one -> 'inherit_option', 'true') >= role -> 'rolinherit' THEN
                EXECUTE format('GRANT %I TO %I %s', one ->> 'name', role ->> 'rolname', CASE WHEN (one ->> 'admin_option')::boolean THEN 'WITH ADMIN OPTION' END);
            END IF;
        END LOOP;
    END LOOP;
    -- The stored form of a list, such as search_path, cannot pass through ALTER ROLE unchanged.
    INSERT INTO pg_db_role_setting
    SELECT * FROM (
        SELECT CASE WHEN (s ->> 'is_of_database')::boolean THEN (SELECT oid FROM pg_database WHERE datname = current_database()) ELSE 0 END,
            coalesce(to_regrole(quote_ident(s ->> 'role'))::oid, 0), ARRAY(SELECT jsonb_array_elements_text(s -> 'config'))
        FROM jsonb_array_elements(offer -> 'settings') s
        WHERE s ->> 'role' IS NULL OR s -> 'role' IN (SELECT r -> 'rolname' FROM unnest(added) r)) wanted (database, role, config)
    WHERE NOT EXISTS (SELECT FROM pg_db_role_setting WHERE (setdatabase, setrole) = (wanted.database, wanted.role));
END $$;

-- Makes room for an offer's script: the roles, the database's owner and privileges, and the schemas.
CREATE FUNCTION quorate.prepare_offer(offer jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    schemas text[] := ARRAY(SELECT jsonb_array_elements_text(offer -> 'state' -> 'schemas'));
    present text := (
        SELECT string_agg(pg_describe_object(classid, objid, 0), ', ') FROM (
            SELECT classid, objid FROM pg_depend JOIN pg_namespace n ON (refclassid, refobjid) = (n.tableoid, n.oid)
            WHERE nspname = ANY (schemas) AND classid <> 'pg_extension'::regclass AND NOT quorate.is_in_extension(classid, objid) LIMIT 3) objects);
    statement text;
BEGIN
    IF present IS NOT NULL THEN
        RAISE 'the join brings the schema %, but database % already has objects there, such as %: drop them, or drop the database',
            array_to_string(schemas, ', '), current_database(), present;
    END IF;
    PERFORM quorate.add_roles(offer);
    FOR statement IN
        SELECT format('ALTER DATABASE %I OWNER TO %I', current_database(), offer -> 'database' ->> 'owner')
        UNION ALL SELECT format('REVOKE ALL ON DATABASE %I FROM PUBLIC', current_database()) WHERE offer -> 'database' -> 'grants' <> 'null'
        UNION ALL SELECT format('GRANT %s ON DATABASE %I TO %s', g ->> 0, current_database(), g ->> 1)
        FROM jsonb_array_elements(nullif(offer -> 'database' -> 'grants', 'null')) g WHERE g ->> 1 = 'PUBLIC' OR to_regrole(g ->> 1) IS NOT NULL
        UNION ALL SELECT format('DROP SCHEMA IF EXISTS %I', s) FROM unnest(schemas) s WHERE s <> 'public'
        UNION ALL SELECT format('CREATE SCHEMA IF NOT EXISTS %I', s) FROM jsonb_array_elements_text(offer -> 'state' -> 'of_extensions') s
    LOOP
        EXECUTE statement;
    END LOOP;
END $$;

-- Enrols the tables that an offer's script has created.
CREATE FUNCTION quorate.accept_offer(state jsonb) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    SELECT quorate.adopt(state);
    UPDATE quorate.plan SET region = state ->> 'region', changes = (state ->> 'changes')::bigint;
    UPDATE quorate.heartbeat SET needs = (state ->> 'changes')::bigint;
END;

-- Fills the materialized views of a region that has just copied its rows. One view may need another.
CREATE FUNCTION quorate.fill_views() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    view regclass;
    has_filled boolean := true;
BEGIN
    WHILE has_filled LOOP
        has_filled := false;
        FOR view IN SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE NOT relispopulated AND quorate.is_whole(nspname) LOOP
            BEGIN
                EXECUTE format('REFRESH MATERIALIZED VIEW %s', view);
                has_filled := true;
            EXCEPTION WHEN OTHERS THEN
                -- Readers get PostgreSQL's error, with its remedy. That must not keep a region from joining.
            END;
        END LOOP;
    END LOOP;
END $$;
