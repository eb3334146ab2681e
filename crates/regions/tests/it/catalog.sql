-- Everything that Quorate defines in a region's database: the name and definition of each object.
WITH relation AS (
    SELECT oid::regclass AS name, * FROM pg_class
    WHERE relnamespace IN ('quorate'::regnamespace, 'public'::regnamespace)
), routine AS (
    SELECT oid::regprocedure AS name, * FROM pg_proc WHERE pronamespace = 'quorate'::regnamespace
), attribute AS (
    SELECT name || '.' || attname AS name, a.*
    FROM relation r JOIN pg_attribute a ON attrelid = r.oid WHERE attnum > 0
), acl (name, items) AS (
    SELECT name::text, coalesce(proacl, acldefault('f', proowner)) FROM routine
    UNION ALL SELECT oid::regprocedure::text, proacl FROM pg_proc
    WHERE pronamespace = 'pg_catalog'::regnamespace
    UNION ALL SELECT name::text,
        coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
    FROM relation
    UNION ALL SELECT name, attacl FROM attribute
    UNION ALL SELECT nspname, nspacl FROM pg_namespace
    UNION ALL SELECT 'the database', datacl FROM pg_database WHERE datname = current_database()
)
SELECT 'function ' || name, concat_ws(' ', proowner::regrole, pg_get_functiondef(oid)) FROM routine
UNION ALL SELECT 'relation ' || name, concat_ws(' ', relowner::regrole, relkind, relpersistence,
    relreplident, relrowsecurity, reloptions, pg_get_indexdef(oid), pg_get_viewdef(oid),
    (SELECT to_jsonb(s) - 'seqrelid' FROM pg_sequence s WHERE seqrelid = oid))
FROM relation
UNION ALL SELECT 'column ' || name, concat_ws(' ', attnum, format_type(atttypid, atttypmod),
    attcollation::regcollation, attnotnull, attidentity, pg_get_expr(adbin, adrelid))
FROM attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
UNION ALL SELECT format('constraint %s of %s', conname, name), pg_get_constraintdef(c.oid)
FROM relation r JOIN pg_constraint c ON conrelid = r.oid
UNION ALL SELECT format('trigger %s of %s', tgname, name),
    concat_ws(' ', tgenabled, pg_get_triggerdef(t.oid))
FROM relation r JOIN pg_trigger t ON tgrelid = r.oid WHERE NOT tgisinternal
UNION ALL SELECT 'event trigger ' || evtname,
    concat_ws(' ', evtevent, evtowner::regrole, evtfoid::regproc, evtenabled, evttags)
FROM pg_event_trigger
UNION ALL SELECT 'publication ' || pubname, (to_jsonb(p) - 'oid')::text FROM pg_publication p
UNION ALL SELECT format('published %s.%s', schemaname, tablename), p::text
FROM pg_publication_tables p
UNION ALL SELECT format('grant %s on %s', item, name), '' FROM acl, unnest(items) item
UNION ALL SELECT 'queries of ' || name, concat_ws(' ', states_sql, last_key_sql)
FROM quorate.exchanged
UNION ALL SELECT 'version', v::text FROM quorate.schema_version v
