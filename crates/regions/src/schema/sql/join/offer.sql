-- Gives a joining region the database, the roles and the whole schemas.

-- What belongs to a dump of the schemas. `outside` has the schemas that it leaves out.
CREATE OR REPLACE FUNCTION quorate.offer_state() RETURNS jsonb LANGUAGE sql STABLE
RETURN (
    SELECT jsonb_build_object('changes', changes, 'region', quorate.schema_region(), 'is_migrating',
        migration IS NOT NULL,
        'schemas', ARRAY(SELECT name FROM quorate.whole_schema ORDER BY 1),
        'rules', (SELECT jsonb_object_agg(name, rule) FROM quorate.rule),
        'ids', (SELECT coalesce(jsonb_object_agg(name, id), '{}') FROM quorate.exchanged),
        'of_extensions', ARRAY(SELECT DISTINCT nspname
            FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
                               WHERE NOT quorate.is_whole(nspname) AND nspname <> 'pg_catalog'
                               ORDER BY 1),
        'outside', ARRAY(SELECT nspname FROM pg_namespace
            WHERE NOT quorate.is_whole(nspname) AND nspname !~ '^pg_' ORDER BY 1))
    FROM quorate.plan WHERE region IS NOT NULL);

-- Enrols the tables that an offer's script has created.
CREATE OR REPLACE FUNCTION quorate.accept_offer(state jsonb) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    SELECT quorate.adopt(state);
    UPDATE quorate.plan SET region = state ->> 'region', changes = (state ->> 'changes')::bigint;
    UPDATE quorate.heartbeat SET needs = (state ->> 'changes')::bigint;
END;

-- For a joining region: the offer, or null without whole schemas. Roles are read now, because the
-- database's owner may read Quorate's tables, and must not see their passwords.
CREATE OR REPLACE FUNCTION quorate.offer_for(peer text, peer_cluster text) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.invitation(peer, peer_cluster);
    IF NOT quorate.has_schemas() THEN
        RETURN NULL;
    ELSIF NOT EXISTS (SELECT FROM quorate.offer) THEN
        RAISE 'the token is older than the whole schemas: run `quorate region token` again';
    END IF;
    RETURN (
        SELECT jsonb_build_object('script', script, 'state', state, 'database',
            to_jsonb(d) - 'datacl' || jsonb_build_object(
                'owner', pg_get_userbyid(datdba), 'encoding', pg_encoding_to_char(encoding),
                    'grants', (
                    SELECT jsonb_agg(ARRAY[privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC'
                        ELSE grantee::regrole::text END, is_grantable::text])
                    FROM aclexplode(datacl))),
            'roles', ARRAY(
                SELECT to_jsonb(r) || jsonb_build_object('member_of', ARRAY(
                    SELECT to_jsonb(m) || jsonb_build_object('name', pg_get_userbyid(roleid))
                    FROM pg_auth_members m WHERE member = r.oid))
                FROM pg_authid r WHERE rolname !~ '^pg_' AND NOT quorate.is_own_role(rolname)),
            'parameters', ARRAY(
                SELECT jsonb_build_object('privilege', privilege_type, 'parameter', parname, 'role',
                    pg_get_userbyid(grantee), 'is_grantable', is_grantable)
                FROM pg_parameter_acl, aclexplode(paracl) WHERE grantee <> 0),
            'empty_views', ARRAY(SELECT quorate.name_of(oid) FROM pg_class
                WHERE NOT relispopulated),
            'settings', ARRAY(
                SELECT jsonb_build_object('role', (SELECT rolname FROM pg_authid
                    WHERE oid = setrole), 'is_of_database', setdatabase <> 0, 'config', setconfig)
                FROM pg_db_role_setting
                WHERE setdatabase = d.oid OR setdatabase = 0 AND setrole <> 0))
        FROM quorate.offer, pg_database d WHERE datname = current_database());
END $$;

-- An offer's rows of pg_db_role_setting, for the database and for its roles.
CREATE OR REPLACE FUNCTION quorate.offered_settings(offer jsonb)
RETURNS TABLE (role text, is_of_database boolean, config text[])
LANGUAGE sql IMMUTABLE
BEGIN ATOMIC
    SELECT s ->> 'role', (s -> 'is_of_database')::boolean,
        ARRAY(SELECT jsonb_array_elements_text(s -> 'config'))
    FROM jsonb_array_elements(offer -> 'settings') s
    WHERE quorate.is_own_role(s ->> 'role') IS NOT TRUE;
END;

-- Creates the roles that this cluster lacks, and replaces the database's settings. What an existing
-- role has in other databases stays as it is.
CREATE OR REPLACE FUNCTION quorate.add_roles(offer jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    added text[] := quorate.create_roles(offer -> 'roles', true);
    database oid := (SELECT oid FROM pg_database WHERE datname = current_database());
    statement text;
BEGIN
    DELETE FROM pg_db_role_setting
    WHERE setdatabase = database AND NOT quorate.is_own_role(pg_get_userbyid(setrole));
    -- The stored form of a list, such as search_path, cannot pass through ALTER ROLE unchanged.
    INSERT INTO pg_db_role_setting
    SELECT CASE WHEN is_of_database THEN database ELSE 0 END,
        coalesce(quote_ident(role)::regrole::oid, 0), config
    FROM quorate.offered_settings(offer) WHERE is_of_database OR role = ANY (added);
    FOR statement IN
        SELECT format('GRANT %s ON PARAMETER %I TO %I %s', privilege, parameter, role,
            CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
        FROM jsonb_to_recordset(offer -> 'parameters') granted (privilege text, parameter text,
            role text, is_grantable boolean)
        WHERE role = ANY (added)
    LOOP
        EXECUTE statement;
    END LOOP;
END $$;

-- Why this cluster, with the added roles, would differ from the offer's. A setting's value may be a
-- secret.
CREATE OR REPLACE FUNCTION quorate.offer_obstacles(offer jsonb, schemas text[]) RETURNS SETOF text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    peer text := offer -> 'state' ->> 'region';
BEGIN
    RETURN QUERY SELECT format('the join brings the schema %s, but database %s already has objects there, such as %s: drop them, or drop the database',
        array_to_string(schemas, ', '), current_database(),
            string_agg(pg_describe_object(classid, objid, 0), ', '))
    FROM (SELECT classid, objid
        FROM pg_depend JOIN pg_namespace n ON (refclassid, refobjid) = (n.tableoid, n.oid)
          WHERE nspname = ANY (schemas) AND classid <> 'pg_extension'::regclass
              AND NOT quorate.is_in_extension(classid, objid) LIMIT 3) objects
    HAVING count(*) > 0;
    RETURN QUERY SELECT DISTINCT format('role %s has default privileges in database %s, which would change the grants of the '
        'regions'' objects: remove them, or drop the database', defaclrole::regrole,
            current_database())
    FROM pg_default_acl WHERE defaclnamespace = 0;
    RETURN QUERY SELECT what || ': ' || remedy
        FROM quorate.role_differences(offer -> 'roles', peer, true);
    RETURN QUERY SELECT format('role %I has other settings here than in %s: make %s equal with ALTER ROLE',
        rolname, peer, string_agg(DISTINCT split_part(setting, '=', 1), ', '))
    FROM jsonb_array_elements(offer -> 'roles') r JOIN pg_roles ON rolname = (r ->> 'rolname')::name
        LEFT JOIN quorate.offered_settings(offer) ON role = r ->> 'rolname' AND NOT is_of_database,
        unnest(rolconfig || config) setting
    WHERE NOT rolsuper AND (setting = ANY (rolconfig) AND setting = ANY (config)) IS NOT TRUE
    GROUP BY rolname;
END $$;

-- All grantees of some privileges but Quorate's roles, for REVOKE.
CREATE OR REPLACE FUNCTION quorate.grantees(privileges aclitem[], owner oid) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT concat_ws(', ', 'PUBLIC', owner::regrole,
        string_agg(DISTINCT grantee::regrole::text, ', '))
            FROM aclexplode(nullif(privileges, '{}'))
            WHERE grantee <> 0 AND NOT quorate.is_own_role(pg_get_userbyid(grantee)));
END $$;

-- Makes room for an offer's script: the roles, the database's owner and privileges, and the
-- schemas.
CREATE OR REPLACE FUNCTION quorate.prepare_offer(offer jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    schemas text[] := ARRAY(SELECT jsonb_array_elements_text(offer -> 'state' -> 'schemas'));
    statement text;
BEGIN
    PERFORM quorate.add_roles(offer);
    PERFORM quorate.reject_join(ARRAY(SELECT quorate.offer_obstacles(offer, schemas)));
    EXECUTE format('ALTER DATABASE %I OWNER TO %I', current_database(),
        offer -> 'database' ->> 'owner');
    FOR statement IN
        SELECT format('REVOKE ALL ON DATABASE %I FROM %s CASCADE', datname,
            quorate.grantees(datacl, datdba))
        FROM pg_database
        WHERE datname = current_database() AND offer -> 'database' -> 'grants' <> 'null'
        UNION ALL SELECT format('GRANT %s ON DATABASE %I TO %s %s', g ->> 0, current_database(),
            g ->> 1, CASE WHEN g ->> 2 = 'true' THEN 'WITH GRANT OPTION' END)
        FROM jsonb_array_elements(nullif(offer -> 'database' -> 'grants', 'null')) g
        WHERE g ->> 1 = 'PUBLIC' OR to_regrole(g ->> 1) IS NOT NULL
        -- A dump has only the differences from a new database's schema public.
        UNION ALL SELECT format('ALTER SCHEMA public OWNER TO pg_database_owner; REVOKE ALL ON SCHEMA public FROM %s CASCADE;
            GRANT ALL ON SCHEMA public TO pg_database_owner; GRANT USAGE ON SCHEMA public TO PUBLIC', quorate.grantees(nspacl, nspowner))
        FROM pg_namespace WHERE nspname = 'public' AND 'public' = ANY (schemas)
        UNION ALL SELECT format('DROP SCHEMA IF EXISTS %I', s) FROM unnest(schemas) s
        WHERE s <> 'public'
        UNION ALL SELECT format('CREATE SCHEMA IF NOT EXISTS %I', s)
        FROM jsonb_array_elements_text(offer -> 'state' -> 'of_extensions') s
    LOOP
        EXECUTE statement;
    END LOOP;
END $$;
