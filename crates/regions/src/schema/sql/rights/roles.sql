-- Creates another region's roles here, and compares those that both have. A view or a SECURITY
-- DEFINER function acts with its owner's rights, so equal definitions give equal answers only with
-- equal roles.
--
-- Roles travel as a JSON array of rows of pg_roles, each with its rows of pg_auth_members in
-- `member_of`.

CREATE OR REPLACE FUNCTION quorate.is_superuser(role text) RETURNS boolean LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM pg_roles WHERE rolname = role::name AND rolsuper);

-- Whether each cluster creates a role by itself.
CREATE OR REPLACE FUNCTION quorate.is_own_role(name text) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN name ~ '^(quorate$|quorate_|region_peer_|region_token_)';

CREATE OR REPLACE FUNCTION quorate.role_attributes() RETURNS TABLE (field text, word text)
LANGUAGE sql IMMUTABLE
BEGIN ATOMIC
    VALUES ('rolsuper', 'SUPERUSER'), ('rolbypassrls', 'BYPASSRLS'), ('rolinherit', 'INHERIT'),
        ('rolcreaterole', 'CREATEROLE'),
        ('rolcreatedb', 'CREATEDB'), ('rolcanlogin', 'LOGIN'), ('rolreplication', 'REPLICATION');
END;

-- These roles, and all whose rights they inherit. The database's owner may read the result, so it
-- has no passwords and no settings. A superuser inherits nothing that it lacks.
CREATE OR REPLACE FUNCTION quorate.describe_roles(names text[]) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN to_jsonb(ARRAY(
        WITH RECURSIVE described (id) AS (
            SELECT oid FROM pg_roles WHERE rolname = ANY (names::name[])
            UNION SELECT roleid FROM described JOIN pg_auth_members m ON member = id
                JOIN pg_roles r ON r.oid = id
            WHERE NOT rolsuper AND coalesce((to_jsonb(m) -> 'inherit_option')::boolean, rolinherit))
        SELECT to_jsonb(r) - '{oid,rolpassword,rolconfig}'::text[]
            || jsonb_build_object('member_of', ARRAY(
            SELECT to_jsonb(m) - '{oid,roleid,member,grantor}'::text[]
                || jsonb_build_object('name', pg_get_userbyid(roleid))
            FROM pg_auth_members m WHERE member = id))
        FROM described JOIN pg_roles r ON r.oid = id
        WHERE rolname !~ '^pg_' AND NOT quorate.is_own_role(rolname)));
END $$;

-- For peers: the roles that own something in this database, or have a grant or a policy in it.
CREATE OR REPLACE FUNCTION quorate.roles_for_peer() RETURNS jsonb LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.caller();
    RETURN quorate.describe_roles(ARRAY(
        SELECT pg_get_userbyid(refobjid)::text FROM pg_shdepend JOIN pg_database d ON d.oid = dbid
        WHERE datname = current_database() AND refclassid = 'pg_authid'::regclass
        GROUP BY refobjid));
END $$;

-- The memberships of some roles, in the terms of PostgreSQL 16, which has a row for each grantor.
CREATE OR REPLACE FUNCTION quorate.memberships(roles jsonb)
RETURNS TABLE (member text, role text, is_admin boolean, inherits boolean, may_set boolean)
LANGUAGE sql IMMUTABLE
BEGIN ATOMIC
    SELECT r ->> 'rolname', m ->> 'name', bool_or((m -> 'admin_option')::boolean),
        bool_or(coalesce(m -> 'inherit_option', r -> 'rolinherit')::boolean),
            bool_or(coalesce(m -> 'set_option', 'true')::boolean)
    FROM jsonb_array_elements(roles) r, jsonb_array_elements(r -> 'member_of') m
    WHERE NOT quorate.is_own_role(m ->> 'name') GROUP BY 1, 2;
END;

-- Creates the roles that this cluster lacks, with their memberships and members, and returns their
-- names.
CREATE OR REPLACE FUNCTION quorate.create_roles(roles jsonb, may_log_in boolean) RETURNS text[]
LANGUAGE plpgsql AS $$
DECLARE
    added text[] := '{}';
    new jsonb;
    one record;
BEGIN
    FOR new IN SELECT r FROM jsonb_array_elements(roles) r
        WHERE to_regrole(quote_ident(r ->> 'rolname')) IS NULL
    LOOP
        EXECUTE format('CREATE ROLE %I %s CONNECTION LIMIT %s PASSWORD %L %s', new ->> 'rolname', (
                SELECT string_agg(CASE WHEN (new -> field)::boolean THEN '' ELSE 'NO' END || word,
                    ' ')
                FROM quorate.role_attributes() WHERE may_log_in OR word <> 'LOGIN'),
            (new ->> 'rolconnlimit')::int, new ->> 'rolpassword',
                'VALID UNTIL ' || quote_literal(new ->> 'rolvaliduntil'));
        added := added || (new ->> 'rolname');
    END LOOP;
    FOR one IN
        SELECT m.*, rolinherit FROM quorate.memberships(roles) m
            JOIN pg_roles ON rolname = member::name
        WHERE ARRAY[member, role] && added AND to_regrole(quote_ident(role)) IS NOT NULL
    LOOP
        IF current_setting('server_version_num')::int >= 160000 THEN
            EXECUTE format('GRANT %I TO %I WITH ADMIN %s, INHERIT %s, SET %s',
                one.role, one.member, one.is_admin::text, one.inherits::text, one.may_set::text);
        -- PostgreSQL 15 cannot limit a membership. The comparison then finds it missing.
        ELSIF one.may_set AND one.inherits = one.rolinherit THEN
            EXECUTE format('GRANT %I TO %I %s', one.role, one.member,
                CASE WHEN one.is_admin THEN 'WITH ADMIN OPTION' END);
        END IF;
    END LOOP;
    RETURN added;
END $$;

-- How the roles that this cluster has too differ from those of the region `peer`, each with its
-- remedy. Without `is_join`, only the rights with which an owner's objects act count.
CREATE OR REPLACE FUNCTION quorate.role_differences(theirs jsonb, peer text, is_join boolean)
RETURNS TABLE (what text, remedy text) LANGUAGE plpgsql STABLE AS $$
DECLARE
    names text[] := ARRAY(SELECT r ->> 'rolname' FROM jsonb_array_elements(theirs) r);
    ours jsonb := quorate.describe_roles(CASE WHEN is_join
        THEN ARRAY(SELECT rolname::text FROM pg_roles) ELSE names END);
BEGIN
    RETURN QUERY SELECT
        format(CASE WHEN (here -> field)::boolean THEN 'role %I has %s here, but not in %s'
            ELSE 'role %I has %s in %s, but not here' END,
            here ->> 'rolname', word, peer),
        format('run ALTER ROLE %I %s%s here', here ->> 'rolname',
            CASE WHEN (here -> field)::boolean THEN 'NO' END, word)
    FROM jsonb_array_elements(ours) here
        JOIN jsonb_array_elements(theirs) there ON here -> 'rolname' = there -> 'rolname',
        quorate.role_attributes()
    WHERE here -> field <> there -> field AND (is_join OR word IN ('SUPERUSER', 'BYPASSRLS'))
        AND NOT ((here -> 'rolsuper')::boolean AND (there -> 'rolsuper')::boolean)
    ORDER BY 1;
    RETURN QUERY SELECT
        format('role %I is a member of %I '
            || CASE WHEN there.role IS NULL THEN 'here, but not in %s'
            WHEN here.role IS NULL THEN 'in %s, but not here'
                ELSE 'with other options than in %s' END, member, role, peer),
        format(CASE
            WHEN there.role IS NULL THEN 'run REVOKE %I FROM %I here'
            WHEN to_regrole(quote_ident(role)) IS NULL
                THEN 'this PostgreSQL lacks that role, so use the same major version, or revoke it there'
            WHEN current_setting('server_version_num')::int >= 160000
                THEN 'run GRANT %I TO %I WITH ADMIN %s, INHERIT %s, SET %s here'
            -- On PostgreSQL 15, the member's own attribute decides for all its memberships.
            WHEN there.may_set AND there.inherits <> rolinherit
                AND theirs @> jsonb_build_array(jsonb_build_object('rolname', member, 'rolinherit',
                    there.inherits))
            THEN 'run ALTER ROLE %2$I ' || CASE WHEN there.inherits THEN 'INHERIT'
                ELSE 'NOINHERIT' END || ' here'
            WHEN NOT there.may_set OR there.inherits <> rolinherit
            THEN 'PostgreSQL 15 cannot grant it WITH INHERIT %4$s, SET %5$s, so use the same major version, or change it there'
            WHEN here.is_admin THEN 'run REVOKE ADMIN OPTION FOR %I FROM %I here'
            WHEN there.is_admin THEN 'run GRANT %I TO %I WITH ADMIN OPTION here'
            ELSE 'run GRANT %I TO %I here' END, role, member, there.is_admin::text,
                there.inherits::text, there.may_set::text)
    FROM quorate.memberships(ours) here FULL JOIN quorate.memberships(theirs) there
        USING (member, role)
        JOIN pg_roles ON rolname = member::name
    WHERE NOT rolsuper
        AND CASE WHEN is_join THEN ARRAY[member, role] && names AND here IS DISTINCT FROM there
        ELSE member = ANY (names) AND (here.inherits IS TRUE) <> (there.inherits IS TRUE) END
    ORDER BY 1;
END $$;
