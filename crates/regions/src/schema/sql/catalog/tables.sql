-- Describes tables: their names, columns, keys, partitions and sequences.

CREATE OR REPLACE FUNCTION quorate.relid(name text) RETURNS regclass LANGUAGE sql STABLE
RETURN (SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname || '.' || relname = name AND nspname <> 'quorate' LIMIT 1);

-- A table's columns, with a result type that is the same in all versions of PostgreSQL. `pg_dump`
-- writes a stored function body with the names of all columns that its called functions return, so
-- with those of `pg_attribute`, `pg_upgrade` could not restore the callers.
CREATE OR REPLACE FUNCTION quorate.columns(regclass) RETURNS TABLE (
    attrelid oid, attname name, atttypid oid, attnum int2, atttypmod int4, attcollation oid,
    attnotnull boolean, atthasdef boolean, attidentity "char", attgenerated "char",
    atthasmissing boolean, attmissingval text
) LANGUAGE sql STABLE AS '
        SELECT attrelid, attname, atttypid, attnum, atttypmod, attcollation,
            attnotnull, atthasdef, attidentity, attgenerated, atthasmissing, attmissingval::pg_catalog.text
        FROM pg_catalog.pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped';

-- Some columns of a table with their types, by name. Null means all.
CREATE OR REPLACE FUNCTION quorate.definition(regclass, text[]) RETURNS text LANGUAGE sql STABLE
RETURN (SELECT string_agg(concat_ws(' ', quote_ident(attname), format_type(atttypid, atttypmod),
            CASE WHEN attnotnull THEN 'not null' END), ', ' ORDER BY attname)
        FROM quorate.columns($1) WHERE $2 IS NULL OR attname = ANY ($2));

CREATE OR REPLACE FUNCTION quorate.key(regclass) RETURNS text[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(SELECT attname::text
        FROM pg_index, generate_series(0, indnkeyatts - 1) k, pg_attribute
                 WHERE indexrelid = (SELECT quorate.key_index($1))
                     AND (attrelid, attnum) = (indrelid, indkey[k])
                 ORDER BY k);
END $$;

-- The properties of a table that a schema change must keep.
CREATE OR REPLACE FUNCTION quorate.shape(exchanged regclass, used text[]) RETURNS text
LANGUAGE sql STABLE
RETURN (
    SELECT concat_ws('; ', exchanged::text, relreplident, quorate.key(exchanged),
        quorate.definition(exchanged, used),
        (SELECT string_agg(tgname, ' ' ORDER BY tgname) FROM pg_trigger
         WHERE tgrelid = c.oid AND tgname LIKE '__\_quorate\_%' AND tgenabled = 'A'))
    FROM pg_class c WHERE c.oid = exchanged
);

CREATE OR REPLACE FUNCTION quorate.full_definition(regclass) RETURNS text LANGUAGE sql STABLE
RETURN concat_ws('; ', quorate.definition($1, NULL),
    'key ' || array_to_string(quorate.key($1), ', '), (
    SELECT string_agg(part, '; ' ORDER BY part COLLATE "C") FROM (
        SELECT 'unique ' || substring(pg_get_indexdef(indexrelid) FROM ' USING btree (.*)')
        FROM pg_index
        WHERE indrelid = $1 AND indisunique AND NOT indisprimary) parts (part)));

-- The sequences that give values to a table: those that a column owns or that its default names,
-- and those that a key's default function or a trigger before the insert names. These have no
-- column. pg_dump writes invalid SQL for this function if its parameter has no name.
CREATE OR REPLACE FUNCTION quorate.sequences(given regclass)
RETURNS TABLE (seq regclass, name text, is_integer boolean)
LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT seqrelid::regclass, attname::text, atttypid IN (20, 21, 23)
    FROM pg_attribute, LATERAL (
        SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype IN ('i', 'a')
            AND (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass::oid, attrelid,
                attnum::int)
        UNION SELECT refobjid
        FROM pg_attrdef d JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid)
        WHERE (adrelid, adnum) = (attrelid, attnum) AND refclassid = 'pg_class'::regclass) used (id)
        JOIN pg_sequence ON seqrelid = id
    WHERE attrelid = $1 AND NOT attisdropped
    UNION SELECT seqrelid::regclass, NULL, false
    FROM (SELECT tgfoid, NULL FROM pg_trigger WHERE tgrelid = $1 AND tgtype & 7 = 7
          UNION SELECT refobjid, pg_get_expr(adbin, adrelid)
          FROM pg_attrdef d JOIN pg_index ON indrelid = adrelid AND indisprimary
              AND adnum = ANY (indkey)
              LEFT JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid)
                  AND refclassid = 'pg_proc'::regclass
          WHERE adrelid = $1) code (function, expression)
        LEFT JOIN pg_proc p ON p.oid = function,
        regexp_matches(concat_ws(' ', expression, prosrc, pg_get_function_sqlbody(p.oid)),
            $re$nextval[\s(]+'+(?:([^'.]+)\.)?([^'.]+)'$re$, 'gi') named,
        pg_class c JOIN pg_sequence ON seqrelid = c.oid
    WHERE relname IN (btrim(named[2], '"')::name, lower(named[2])::name) AND relpersistence <> 't'
        AND (named[1] IS NULL OR relnamespace::regnamespace::text IN (named[1],
            btrim(named[1], '"'), lower(named[1])));
END;

CREATE OR REPLACE FUNCTION quorate.quoted(name text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN '"' || replace(name, '"', '""') || '"';

-- A table's name in rules and messages, or null if it is gone.
CREATE OR REPLACE FUNCTION quorate.name_of(regclass) RETURNS text LANGUAGE sql STABLE
RETURN (SELECT nspname || '.' || relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid = $1);

CREATE OR REPLACE FUNCTION quorate.root_of(regclass) RETURNS regclass LANGUAGE sql STABLE
RETURN coalesce(pg_partition_root($1), $1);

-- A table and all its partitions. Unlike pg_partition_tree, this locks none of them.
CREATE OR REPLACE FUNCTION quorate.family(regclass) RETURNS SETOF regclass
LANGUAGE sql STABLE ROWS 2
BEGIN ATOMIC
    WITH RECURSIVE member (id) AS (
        SELECT $1::oid UNION ALL SELECT inhrelid FROM member JOIN pg_inherits ON inhparent = id
        WHERE (SELECT relispartition FROM pg_class WHERE oid = inhrelid))
    SELECT id::regclass FROM member;
END;

-- A table in FROM: with its partitions, but without tables that inherit from it.
CREATE OR REPLACE FUNCTION quorate.scan(regclass) RETURNS text LANGUAGE sql STABLE
RETURN (SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || $1::text FROM pg_class
    WHERE oid = $1);

-- The index that identifies a table's rows: the primary key, or else a plain unique key without
-- nulls. Functions that run for many tables are PL/pgSQL, which keeps their plans.
CREATE OR REPLACE FUNCTION quorate.key_index(regclass) RETURNS oid LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT indexrelid FROM pg_index
        WHERE indrelid = $1
            AND (indisprimary OR indisunique AND indisvalid AND indimmediate AND indpred IS NULL
            AND quorate.has_schemas() AND NOT EXISTS (
                SELECT FROM generate_series(0, indnkeyatts - 1) k
                    JOIN pg_opclass o ON o.oid = indclass[k]
                    LEFT JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[k])
                WHERE attnotnull IS NOT TRUE OR attgenerated <> ''
                    OR indcollation[k] <> attcollation
                    OR NOT opcdefault OR opcnamespace <> 'pg_catalog'::regnamespace))
        ORDER BY indisprimary DESC, (SELECT relname FROM pg_class WHERE oid = indexrelid) LIMIT 1);
END $$;

-- For each unique index but the key: the condition that a row collides with `candidate`.
CREATE OR REPLACE FUNCTION quorate.collisions(regclass) RETURNS text[] LANGUAGE sql STABLE
RETURN ARRAY(
    SELECT format('(%s) AND %s', applies, string_agg(format(
        '((%1$s) %6$s OPERATOR(%2$s.%3$s) (SELECT %1$s FROM candidate WHERE %4$s) OR %5$s AND '
        'num_nulls(%1$s) = 1 AND EXISTS (SELECT FROM candidate WHERE (%4$s) AND num_nulls(%1$s) = 1))',
        pg_get_indexdef(indexrelid, k + 1, true), oprnamespace::regnamespace, oprname, applies,
        indnullsnotdistinct::text, 'COLLATE ' || nullif(indcollation[k], 0)::regcollation), ' AND '
            ORDER BY k)) COLLATE "C"
    FROM pg_index, generate_series(0, indnkeyatts - 1) k, pg_opclass c, pg_amop, pg_operator o,
        LATERAL (SELECT coalesce(pg_get_expr(indpred, indrelid), 'true') AS applies) partial
    WHERE indrelid = $1 AND indisunique AND indisready
        AND indexrelid IS DISTINCT FROM (SELECT quorate.key_index($1))
        AND c.oid = indclass[k]
        AND (amopfamily, amoplefttype, amoprighttype) = (opcfamily, opcintype, opcintype)
        AND amopstrategy = 3 AND o.oid = amopopr
    GROUP BY indexrelid, applies ORDER BY 1);

-- The condition that a row may leave its region, or null if all rows may.
CREATE OR REPLACE FUNCTION quorate.travels(regclass) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT pg_get_expr(prqual, prrelid)
        FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
            WHERE prrelid = $1 AND pubname = 'quorate_regions');
END $$;

-- A table for Quorate's code. Types have no length: a cast to a shorter type cuts values silently.
-- `columns` lacks the generated ones, which each region computes.
CREATE OR REPLACE FUNCTION quorate.describe(regclass) RETURNS json LANGUAGE sql STABLE
RETURN (
    SELECT json_build_object(
        'id', coalesce(e.id, 0), 'name', quorate.name_of($1), 'sql', $1::text, 'scan',
            quorate.scan($1),
        'is_partitioned', relkind = 'p', 'rule', coalesce(e.rule, '{"writes": "anywhere"}'), 'key',
            quorate.key($1),
        'collisions', quorate.collisions($1), 'travels', quorate.travels($1),
        'stored', ARRAY(SELECT attname FROM quorate.columns($1) ORDER BY attnum),
        'generated', ARRAY(SELECT format('%s AS %I', pg_get_expr(adbin, adrelid), attname)
                           FROM quorate.columns($1)
                               JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
                           WHERE attgenerated <> ''),
        'dropped', ARRAY(SELECT name FROM quorate.column_name n
            WHERE n.relid = $1 AND NOT is_retired
                         AND attnum NOT IN (SELECT attnum FROM quorate.columns($1)
                             WHERE attgenerated = '')),
        'columns', (
            SELECT coalesce(json_agg(json_build_object(
                'name', attname, 'type_name', format_type(atttypid, -1),
                'is_collatable', attcollation <> 0, 'is_fixed', attidentity = 'a',
                'is_serial', attname IN (SELECT name FROM quorate.sequences($1) WHERE is_integer),
                'element', (SELECT format_type(nullif(typelem, 0), -1) FROM pg_type t
                    WHERE t.oid = atttypid),
                'names', coalesce(known.names, '{}'), 'filler', known.filler) ORDER BY attnum),
                    '[]')
            FROM quorate.columns($1) a, LATERAL (
                SELECT array_agg(name) AS names, max(filler) AS filler FROM quorate.column_name n
                WHERE n.relid = $1 AND n.attnum = a.attnum AND NOT is_retired) known
            WHERE attgenerated = ''))
    FROM pg_class c LEFT JOIN quorate.exchanged e ON e.relid = c.oid WHERE c.oid = $1
);
