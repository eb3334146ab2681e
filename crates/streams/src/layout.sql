-- The `Layout` of each table in `given.tables`. Takes no lock on them.
SELECT json_agg(json_build_object(
    'id', c.oid::bigint,
    'member', member.oid::bigint,
    'publication', (SELECT xmin::text FROM pg_publication WHERE pubname = given.publication),
    'is_narrowed', member.is_narrowed IS TRUE,
    'is_partitioned', c.relkind IS NOT DISTINCT FROM 'p',
    'is_full', c.relreplident IS NOT DISTINCT FROM 'f',
    'key', key.names,
    'primary_key', coalesce((SELECT min(oid)::bigint FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p'), 0),
    'branches', ARRAY(
        SELECT hashtext(concat_ws(' ', inhrelid, i.xmin)) FROM pg_inherits i JOIN pg_class p ON p.oid = inhrelid
        WHERE c.relkind = 'p' AND inhrelid = ANY (tree.ids) AND inhrelid <> c.oid AND p.relkind = 'p' ORDER BY inhrelid),
    'dropped', (SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid AND attisdropped),
    'filter_columns', filter.names,
    'files', ARRAY(
        SELECT json_build_object('table', p.oid::bigint, 'file', relfilenode::bigint, 'link', coalesce(i.xmin::text, ''))
        FROM pg_class p LEFT JOIN pg_inherits i ON inhrelid = p.oid AND p.oid <> c.oid
        WHERE p.oid = ANY (tree.ids) AND relkind = 'r' ORDER BY p.oid),
    'columns', ARRAY(
        SELECT json_build_object('number', attnum, 'name', attname, 'type_id', atttypid::bigint, 'modifier', atttypmod,
            'version', a.xmin::text,
            'settings', hashtext(concat(a, (SELECT oid FROM pg_attrdef WHERE (adrelid, adnum) = (attrelid, attnum)))),
            'is_filled', EXISTS (SELECT FROM pg_attribute p WHERE p.attrelid = ANY (tree.ids) AND p.attname = a.attname AND p.atthasmissing),
            'labels', ARRAY(SELECT hashtext(concat(e.oid, enumlabel, e.xmin)) FROM pg_enum e WHERE enumtypid = ANY (part.ids) ORDER BY e.oid),
            'enum_values', CASE WHEN part.is_plain_enum THEN
                ARRAY(SELECT enumlabel FROM pg_enum e WHERE enumtypid = ANY (part.ids) ORDER BY e.oid) END,
            'parts', CASE WHEN part.ids IS NULL OR part.is_plain_enum THEN 0 ELSE hashtext(concat(
                ARRAY(SELECT (p.attrelid, p.attnum, p.atttypid) FROM pg_attribute p WHERE p.attrelid = ANY (part.relations) AND p.attnum > 0 ORDER BY 1),
                ARRAY(SELECT e.oid FROM pg_enum e WHERE enumtypid = ANY (part.ids) ORDER BY 1))) END)
        FROM pg_attribute a, LATERAL (
            -- The users' types that the column's type is made of, at any depth.
            WITH RECURSIVE inside (id) AS (
                SELECT a.atttypid WHERE a.atttypid >= 16384
                UNION SELECT next.id FROM inside JOIN pg_type t ON t.oid = inside.id, LATERAL (
                    VALUES (t.typelem), (t.typbasetype)
                    UNION ALL SELECT p.atttypid FROM pg_attribute p WHERE p.attrelid = t.typrelid AND p.attnum > 0
                    UNION ALL SELECT rngsubtype FROM pg_range WHERE t.typtype IN ('r', 'm') AND t.oid IN (rngtypid, rngmultitypid)) next (id)
                WHERE next.id >= 16384)
            SELECT array_agg(t.oid), array_agg(t.typrelid), bool_or(t.typtype = 'e') AND bool_and(t.typtype IN ('e', 'd', 'b'))
            FROM inside, LATERAL (SELECT oid, typrelid, typtype FROM pg_type WHERE oid = inside.id LIMIT 1) t) part (ids, relations, is_plain_enum)
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attname <> ALL (unsent.names)
        ORDER BY attnum),
    'unsent', unsent.names,
    'obstacles', CASE
        WHEN c.oid IS NULL THEN ARRAY['it does not exist: check the name and the database']
        WHEN c.relkind NOT IN ('r', 'p') OR c.oid < 16384 THEN ARRAY['it is a view, a catalog or the like: name an ordinary table']
        ELSE ARRAY(
            SELECT why FROM pg_class p LEFT JOIN LATERAL (
                SELECT array_agg(attname ORDER BY attname) AS names FROM pg_index JOIN pg_attribute ON attrelid = indrelid
                WHERE indrelid = p.oid AND attnum = ANY (indkey[:indnkeyatts - 1]) AND indimmediate AND indisvalid
                    AND CASE p.relreplident WHEN 'i' THEN indisreplident WHEN 'd' THEN indisprimary END) own ON true,
            format('run ALTER TABLE %s REPLICA IDENTITY', p.oid::regclass) AS change,
            LATERAL (SELECT coalesce((
                SELECT format('let publication %I have all its columns, because the application''s updates would fail otherwise, and then ', name)
                FROM partial WHERE id = p.oid ORDER BY name LIMIT 1), '') || change || ' FULL' OFFSET 0) advice (to_full),
            LATERAL (SELECT CASE
                WHEN p.relpersistence <> 'p' OR p.relkind = 'f' THEN
                    format('%s writes no WAL, because it is unlogged, temporary or foreign: use a logged table', p.oid::regclass)
                WHEN p.relreplident = 'n' THEN
                    format('PostgreSQL would reject its updates, because its replica identity is NOTHING: %s DEFAULT', change)
                WHEN p.relreplident <> 'f' AND own.names IS NULL THEN
                    format('PostgreSQL would reject its updates and deletes, because it has no key: add a primary key that is not deferrable, or %s', to_full)
                WHEN p.relreplident <> 'f' AND NOT filter.names <@ own.names THEN
                    format('PostgreSQL would reject its updates and deletes, because the condition names columns outside the key: %s', to_full)
                WHEN p.relreplident <> 'f' AND (c.relreplident = 'f' OR own.names <> key.names) THEN
                    format('a partition has another replica identity: %s', to_full)
                WHEN own.names && unsent.names OR p.relreplident = 'f' AND is_18 AND unsent.names <> '{}' THEN
                    format('its replica identity has a generated column, which PostgreSQL does not publish: %s USING INDEX with a unique index on other columns', change)
            END OFFSET 0) found (why)
            WHERE p.oid = ANY (tree.ids) AND why IS NOT NULL AND (p.oid = c.oid OR p.relkind <> 'p') ORDER BY p.oid)
        || ARRAY(
            SELECT format('its chosen columns lack %I, which belongs to the key: choose it too', name) FROM unnest(key.names) name
            WHERE it -> 'columns' <> '[]' AND NOT it -> 'columns' ? name)
        || ARRAY(
            SELECT format('some of its rows are in tables that inherit from it, such as %s: name those tables too', min(inhrelid::regclass::text))
            FROM pg_inherits JOIN pg_class p ON p.oid = inhrelid JOIN pg_namespace pn ON pn.oid = p.relnamespace
            WHERE inhparent = c.oid AND c.relkind = 'r' AND p.relpersistence <> 't'
                AND NOT tables @> jsonb_build_array(jsonb_build_object('schema', pn.nspname, 'name', p.relname))
            HAVING count(*) > 0)
        || ARRAY(
            SELECT format('it is a partition of %s, which the stream has too: name only one of them', relid)
            FROM pg_partition_ancestors(c.oid) JOIN pg_class p ON p.oid = relid JOIN pg_namespace pn ON pn.oid = p.relnamespace
            WHERE relid <> c.oid AND tables @> jsonb_build_array(jsonb_build_object('schema', pn.nspname, 'name', p.relname)))
        END
) ORDER BY place)
FROM given, jsonb_array_elements(tables) WITH ORDINALITY AS chosen (it, place)
    LEFT JOIN pg_namespace n ON nspname = (it ->> 'schema')::name
    LEFT JOIN pg_class c ON (relname, relnamespace) = ((it ->> 'name')::name, n.oid)
    LEFT JOIN LATERAL (
        SELECT r.oid, prqual IS NOT NULL OR prattrs IS NOT NULL AS is_narrowed FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
        WHERE prrelid = c.oid AND pubname = given.publication) member ON true,
    LATERAL (SELECT current_setting('server_version_num')::int >= 180000) server (is_18),
    LATERAL (
        WITH RECURSIVE below (id) AS (
            SELECT c.oid UNION SELECT inhrelid FROM below JOIN pg_inherits ON inhparent = id WHERE c.relkind = 'p')
        SELECT array_agg(id) FROM below) tree (ids),
    LATERAL (
        SELECT coalesce(array_agg(attname ORDER BY attnum), '{}') FROM pg_attribute
        WHERE attrelid = c.oid AND NOT attisdropped AND attgenerated <> '' AND NOT (is_18 AND attgenerated = 's')) unsent (names),
    LATERAL (
        SELECT coalesce(array_agg(attname ORDER BY attname), '{}') FROM pg_index JOIN pg_attribute ON attrelid = indrelid
        WHERE indrelid = c.oid AND attnum = ANY (indkey[:indnkeyatts - 1]) AND indimmediate AND indisvalid
            AND CASE c.relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END) key (names),
    LATERAL (
        SELECT coalesce(array_agg(attname ORDER BY attnum), ARRAY(SELECT jsonb_array_elements_text(it -> 'filter_columns')::name))
        FROM pg_depend JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
        WHERE (classid, objid, refobjid) = ('pg_publication_rel'::regclass, member.oid, c.oid)) filter (names)
