-- No stream carries large objects. In another region, a row's reference would name none, or a wrong
-- one.

-- The columns of type oid, or of a domain or an array of it.
CREATE OR REPLACE FUNCTION quorate.oid_columns(relation regclass) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT attname::text FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
        WHERE attrelid = relation AND attnum > 0
            AND 'oidout'::regproc IN (t.typoutput, (SELECT e.typoutput FROM pg_type e
                WHERE (e.oid, e.typarray) = (t.typelem, t.oid)))
        ORDER BY attnum);
END $$;

-- The reasons to think that exchanged rows refer to large objects. Hibernate also stores references
-- as text, so with whole schemas the objects count as local only if a local table has a column for
-- them.
CREATE OR REPLACE FUNCTION quorate.large_object_problems() RETURNS SETOF text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_largeobject_metadata) THEN
        RETURN;
    END IF;
    RETURN QUERY SELECT format('large objects reach no other region, and column %I of %s may refer to them: '
        'store them as bytea, or keep the table''s rows local', attname, name)
    FROM quorate.exchanged, unnest(quorate.oid_columns(relid)) attname ORDER BY 1;
    IF NOT FOUND AND quorate.has_schemas() AND NOT EXISTS (
        SELECT FROM pg_class WHERE oid >= 16384 AND relkind = 'r' AND relpersistence <> 't'
            AND relnamespace <> 'quorate'::regnamespace
            AND NOT quorate.is_in_extension(tableoid, oid) AND quorate.oid_columns(oid) <> '{}')
    THEN
        RETURN NEXT 'large objects reach no other region, and any table may refer to those of this database: '
            'store them as bytea or text, and remove them with lo_unlink';
    END IF;
END $$;

-- Runs for each written row of a table with such columns. Rejects a new reference to a large
-- object.
CREATE OR REPLACE FUNCTION quorate.check_large_objects(member regclass, old anyelement,
    new anyelement) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text;
    refers boolean;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_largeobject_metadata)
        OR NOT EXISTS (SELECT FROM quorate.region WHERE heir IS NULL)
    THEN
        RETURN;
    END IF;
    FOREACH name IN ARRAY quorate.oid_columns(member) LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM pg_largeobject_metadata
            WHERE oid = ANY (ARRAY[($2).%I]::oid[]) AND (oid = ANY (ARRAY[($1).%1$I]::oid[])) IS NOT TRUE)', name) INTO refers USING old, new;
        IF refers THEN
            RAISE 'cannot refer to a large object in column % of %: large objects reach no other region', quote_ident(name), member
                USING ERRCODE = 'feature_not_supported',
                    HINT = 'Store the value as bytea, or keep the table''s rows local.';
        END IF;
    END LOOP;
END $$;
