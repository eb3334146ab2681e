-- The roles in $1, the owners of all databases, and what Quorate has applied.
SELECT json_build_object(
    'roles', (
        SELECT coalesce(json_object_agg(rolname, json_build_object(
            'is_first', r.oid = 10,
            'verifier', rolpassword,
            'attributes', ARRAY(
                SELECT word FROM (VALUES ('LOGIN', rolcanlogin), ('SUPERUSER', rolsuper), ('CREATEDB', rolcreatedb),
                    ('CREATEROLE', rolcreaterole), ('REPLICATION', rolreplication), ('BYPASSRLS', rolbypassrls)) a (word, has)
                WHERE has),
            -- From version 16 on, a role may administer each role that it creates, without that one's rights.
            'memberships', ARRAY(
                SELECT json_build_array(pg_get_userbyid(roleid), pg_get_userbyid(grantor)) FROM pg_auth_members m
                WHERE member = r.oid AND NOT to_jsonb(m) @> '{"admin_option": true, "inherit_option": false, "set_option": false}'))), '{}')
        FROM pg_authid r WHERE $1::jsonb ? rolname),
    'owners', (SELECT json_object_agg(datname, pg_get_userbyid(datdba)) FROM pg_database),
    'applied', (SELECT coalesce(json_object_agg(object, declaration), '{}') FROM quorate.declared))
