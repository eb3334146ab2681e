-- Functions over all exchanged tables, the view of parked rows, and all rights.

-- The rows that wait to become visible, and why.
CREATE FUNCTION quorate.parked_rows()
RETURNS TABLE (table_name text, "row" jsonb, region text, at timestamptz, because text) LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT id, name FROM quorate.exchanged ORDER BY name LOOP
        RETURN QUERY EXECUTE format(
            'SELECT $1, parked, region, quorate.moment(at), because FROM quorate.keys_%s WHERE kind = ''parked''',
            one.id) USING one.name;
    END LOOP;
END $$;
CREATE VIEW quorate.parked AS SELECT * FROM quorate.parked_rows();

-- The tables that have parked rows, or tombstones of rows that were missing.
CREATE FUNCTION quorate.unsettled() RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT id, name FROM quorate.exchanged ORDER BY name LOOP
        RETURN QUERY EXECUTE format(
            'SELECT $1 FROM quorate.keys_%s WHERE kind IN (''parked'', ''missing'') LIMIT 1', one.id) USING one.name;
    END LOOP;
END $$;

-- Removes up to `most` tombstones and versions of each table that no change can still need. Returns
-- whether more may be left.
CREATE FUNCTION quorate.forget(before bigint, most int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    one record;
    removed int;
    has_more boolean := false;
BEGIN
    FOR one IN SELECT id FROM quorate.exchanged LOOP
        EXECUTE format(
            'DELETE FROM quorate.keys_%1$s WHERE ctid = ANY (ARRAY(SELECT ctid FROM quorate.keys_%1$s
             WHERE kind <> ''parked'' AND coalesce(greatest(at, quorate.committed(xmin)), 0) < $1
             LIMIT $2 FOR UPDATE SKIP LOCKED))', one.id) USING before, most;
        GET DIAGNOSTICS removed = ROW_COUNT;
        has_more := has_more OR removed = most;
    END LOOP;
    DELETE FROM quorate.part WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM quorate.part WHERE writer = '' AND coalesce(at, quorate.committed(xmin), 0) < before
        LIMIT most FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS removed = ROW_COUNT;
    RETURN has_more OR removed = most;
END $$;

-- Foreign keys between exchanged tables that rows violate. The applier checks no foreign keys.
CREATE FUNCTION quorate.orphans() RETURNS TABLE (name text, count bigint)
LANGUAGE plpgsql SET enable_seqscan = on SET enable_hashjoin = on AS $$
DECLARE
    one record;
BEGIN
    FOR one IN
        SELECT conname, conrelid::regclass AS child, confrelid::regclass AS parent,
            string_agg(format('c.%I IS NOT NULL', c.attname), ' AND ') AS refers,
            string_agg(format('p.%I OPERATOR(%s.%s) c.%I', p.attname, oprnamespace::regnamespace, oprname, c.attname), ' AND ') AS matches
        FROM pg_constraint, unnest(conkey, confkey, conpfeqop) AS k (child, parent, equals),
            pg_attribute c, pg_attribute p, pg_operator o
        WHERE contype = 'f' AND ARRAY[conrelid, confrelid] <@ ARRAY(SELECT relid::oid FROM quorate.exchanged)
            AND (c.attrelid, c.attnum, p.attrelid, p.attnum, o.oid) = (conrelid, k.child, confrelid, k.parent, k.equals)
        GROUP BY 1, 2, 3
    LOOP
        RETURN QUERY EXECUTE format(
            'SELECT $1, count(*) FROM ONLY %s c WHERE %s AND NOT EXISTS (SELECT FROM ONLY %s p WHERE %s) HAVING count(*) > 0',
            one.child, one.refers, one.parent, one.matches) USING format('%s of %s', one.conname, one.child);
    END LOOP;
END $$;

-- Records this region's rows and deletes after `until` as conflicts: the other regions may lack them.
CREATE FUNCTION quorate.list_unsent(until bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN
        SELECT id, name, relid, (SELECT string_agg(format('format(''%%s'', t.%I)', k), ', ' ORDER BY n) AS row_key
                                 FROM unnest(quorate.key(relid)) WITH ORDINALITY u (k, n)),
            (SELECT string_agg(format('format(''%%s'', t.key%s)', n), ', ' ORDER BY n) AS tombstone_key
             FROM generate_subscripts(quorate.key(relid), 1) n)
        FROM quorate.exchanged
    LOOP
        EXECUTE format(
            'INSERT INTO quorate.conflict (table_name, key, kind, applied, rule, because, local_region, local_at, local_row)
             SELECT $1, key, ''unsent'', false, ''removed'', ''the other regions may lack this change'',
                 v.region, quorate.moment(v.at), content
             FROM (SELECT jsonb_build_array(%s) AS key, t.xmin AS writer, to_jsonb(t.*) AS content FROM ONLY %s t
                   UNION ALL SELECT jsonb_build_array(%s), t.xmin, NULL FROM quorate.keys_%s t WHERE at IS NULL) own,
                 quorate.version(writer) v
             WHERE v.at > $2 AND v.region = (SELECT name FROM quorate.home)',
            one.row_key, one.relid, one.tombstone_key, one.id) USING one.name, until;
    END LOOP;
END $$;

SELECT quorate.make_private(oid) FROM pg_class
WHERE relnamespace = 'quorate'::regnamespace AND relkind IN ('r', 'v', 'S');
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA quorate FROM PUBLIC;
GRANT USAGE ON SCHEMA quorate TO quorate_apply, quorate_peer, quorate_invited;

-- The applier runs the constraints of users' tables, so it may read no password and add no region.
GRANT SELECT (name, number, stage, cut_until) ON quorate.home TO quorate_apply;
GRANT SELECT (name, origin, heir, removal) ON quorate.region TO quorate_apply;
GRANT SELECT ON quorate.exchanged, quorate.column_name, quorate.heartbeat TO quorate_apply;
GRANT SELECT, INSERT, UPDATE, DELETE ON quorate.progress, quorate.copy, quorate.part, quorate.conflict
TO quorate_apply;
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA quorate TO quorate_apply;
REVOKE ALL ON FUNCTION quorate.invitation, quorate.admit, quorate.hello FROM quorate_apply;

GRANT EXECUTE ON FUNCTION quorate.invitation, quorate.admit TO quorate_invited;
GRANT EXECUTE ON FUNCTION quorate.hello, quorate.rules_for_peer TO quorate_peer;

CREATE EVENT TRIGGER quorate_schema ON ddl_command_end EXECUTE FUNCTION quorate.check_schema();
CREATE EVENT TRIGGER quorate_drop ON sql_drop EXECUTE FUNCTION quorate.check_schema();
CREATE EVENT TRIGGER quorate_rewrite ON table_rewrite EXECUTE FUNCTION quorate.check_schema();
ALTER EVENT TRIGGER quorate_schema ENABLE ALWAYS;
ALTER EVENT TRIGGER quorate_drop ENABLE ALWAYS;
ALTER EVENT TRIGGER quorate_rewrite ENABLE ALWAYS;
