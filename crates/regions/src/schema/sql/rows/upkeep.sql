-- Functions over all exchanged tables, and the view of parked rows.

-- The rows that wait to become visible, and why.
CREATE OR REPLACE FUNCTION quorate.parked_rows()
RETURNS TABLE (table_name text, "row" jsonb, region text, at timestamptz, because text)
LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT id, name FROM quorate.exchanged ORDER BY name LOOP
        RETURN QUERY EXECUTE format(
            'SELECT $1, parked, region, quorate.moment(at), because FROM quorate.keys_%s WHERE kind = ''parked''',
            one.id) USING one.name;
    END LOOP;
END $$;

CREATE OR REPLACE VIEW quorate.parked AS SELECT * FROM quorate.parked_rows();

-- The tables that have parked rows, or tombstones of rows that were missing.
CREATE OR REPLACE FUNCTION quorate.unsettled() RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT id, name FROM quorate.exchanged ORDER BY name LOOP
        RETURN QUERY EXECUTE format(
            'SELECT $1 FROM quorate.keys_%s WHERE kind IN (''parked'', ''missing'') LIMIT 1',
                one.id) USING one.name;
    END LOOP;
END $$;

-- Removes up to `most` tombstones and versions of each table that no change can still need. Returns
-- whether more may be left. A tombstone without a known time stays, so saved timestamps go last.
CREATE OR REPLACE FUNCTION quorate.forget(before bigint, most int) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    one record;
    removed int;
    has_more boolean := false;
BEGIN
    FOR one IN SELECT id FROM quorate.exchanged LOOP
        EXECUTE format(
            'DELETE FROM quorate.keys_%1$s WHERE ctid = ANY (ARRAY(SELECT ctid FROM quorate.keys_%1$s
             WHERE kind <> ''parked'' AND greatest(at, quorate.committed(xmin)) < $1
             LIMIT $2 FOR UPDATE SKIP LOCKED))', one.id) USING before, most;
        GET DIAGNOSTICS removed = ROW_COUNT;
        has_more := has_more OR removed = most;
    END LOOP;
    DELETE FROM quorate.part WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM quorate.part
        WHERE writer = '' AND coalesce(at, quorate.committed(xmin)) < before
        LIMIT most FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS removed = ROW_COUNT;
    IF has_more OR removed = most THEN
        RETURN true;
    END IF;
    DELETE FROM quorate.commit_time WHERE first = ANY (ARRAY(
        SELECT first FROM quorate.commit_time WHERE saved_at < before LIMIT most));
    GET DIAGNOSTICS removed = ROW_COUNT;
    RETURN removed = most;
END $$;

-- The foreign keys that rows violate. A key covers the partitions of a table, but not its heirs.
CREATE OR REPLACE FUNCTION quorate.orphans() RETURNS TABLE (name text, count bigint)
LANGUAGE plpgsql SET enable_seqscan = on SET enable_hashjoin = on AS $$
DECLARE
    one record;
BEGIN
    FOR one IN
        SELECT conname, conrelid::regclass AS child, confrelid::regclass AS parent,
            (SELECT 'ONLY' FROM pg_class t WHERE t.oid = conrelid AND relkind <> 'p') AS only_child,
            (SELECT 'ONLY' FROM pg_class t
                WHERE t.oid = confrelid AND relkind <> 'p') AS only_parent,
            string_agg(format('c.%I IS NOT NULL', c.attname), ' AND ') AS refers,
            string_agg(format('p.%I OPERATOR(%s.%s) c.%I', p.attname, oprnamespace::regnamespace,
                oprname, c.attname), ' AND ') AS matches
        FROM quorate.foreign_keys(),
            unnest(conkey, confkey, conpfeqop) AS k (child, parent, equals),
            pg_attribute c, pg_attribute p, pg_operator o
        WHERE (c.attrelid, c.attnum, p.attrelid, p.attnum, o.oid) = (conrelid, k.child, confrelid,
            k.parent, k.equals)
        GROUP BY conname, conrelid, confrelid
    LOOP
        CONTINUE WHEN NOT (quorate.is_safe_to_read(one.child)
            AND quorate.is_safe_to_read(one.parent));
        RETURN QUERY EXECUTE format(
            'SELECT $1, count(*) FROM %s %s c WHERE %s AND NOT EXISTS (SELECT FROM %s %s p WHERE %s) HAVING count(*) > 0',
            one.only_child, one.child, one.refers, one.only_parent, one.parent, one.matches)
            USING format('%s of %s', one.conname, one.child);
    END LOOP;
END $$;

-- The tables with rows whose foreign key finds no visible row, but would find this parked one.
CREATE OR REPLACE FUNCTION quorate.referring_tables(exchanged text, parked_key jsonb)
RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    parent regclass := (SELECT relid FROM quorate.exchanged e WHERE e.name = exchanged);
    parked jsonb := (
        SELECT p."row" FROM quorate.parked_rows() p WHERE table_name = exchanged
            AND to_jsonb(ARRAY(SELECT p."row" ->> k FROM unnest(quorate.key(parent)) k)) = parked_key);
    one record;
BEGIN
    FOR one IN
        SELECT conrelid::regclass AS child,
            string_agg(format('concat(c.%I) = %L', c.attname, parked ->> p.attname), ' AND ') AS refers,
            string_agg(format('p.%I OPERATOR(%s.%s) c.%I', p.attname, oprnamespace::regnamespace,
                oprname, c.attname), ' AND ') AS matches
        FROM quorate.foreign_keys(), unnest(conkey, confkey, conpfeqop) AS k (child, referred, equals),
            pg_attribute c, pg_attribute p, pg_operator o
        WHERE confrelid = parent AND (c.attrelid, c.attnum, p.attrelid, p.attnum, o.oid)
            = (conrelid, k.child, confrelid, k.referred, k.equals)
        GROUP BY conname, conrelid
    LOOP
        CONTINUE WHEN NOT quorate.is_safe_to_read(one.child);
        RETURN QUERY EXECUTE format(
            'SELECT $1 FROM %s c WHERE %s AND NOT EXISTS (SELECT FROM %s p WHERE %s) LIMIT 1',
            quorate.scan(one.child), one.refers, quorate.scan(parent), one.matches) USING one.child::text;
    END LOOP;
END $$;

-- Records this region's rows and deletes after `until` as conflicts: the other regions may lack
-- them.
CREATE OR REPLACE FUNCTION quorate.list_unsent(until bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT id, name, relid FROM quorate.exchanged LOOP
        EXECUTE format(
            'INSERT INTO quorate.conflict (table_name, key, kind, applied, rule, because, local_region, local_at, local_row)
             SELECT $1, key, ''unsent'', false, ''removed'', ''the other regions may lack this change'',
                 v.region, quorate.moment(v.at), content
             FROM (SELECT jsonb_build_array(%s) AS key, t.xmin AS writer, to_jsonb(t.*) AS content FROM %s t
                   UNION ALL SELECT jsonb_build_array(%s), t.xmin, NULL FROM quorate.keys_%s t WHERE at IS NULL) own,
                 quorate.version(writer) v
             WHERE v.at > $2 AND v.region = (SELECT name FROM quorate.home)',
            quorate.each_key(one.relid, 'format(''%%s'', t.%2$s)'), quorate.scan(one.relid),
            quorate.each_key(one.relid, 'format(''%%s'', t.key%1$s)'), one.id)
                USING one.name, until;
    END LOOP;
END $$;
