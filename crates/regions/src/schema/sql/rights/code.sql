-- Finds the code that would run as quorate_apply, and the roles that control it.
--
-- The applier may read and write all exchanged tables. SET ROLE cannot confine a function, and
-- neither can SECURITY DEFINER: the function may still change the session's settings and prepared
-- statements. So the applier runs only the code of *trusted* roles, which have the same rights
-- anyway. Other roles may combine harmless functions of trusted roles. Everything else is an
-- *obstacle*.
--
-- The applier runs no defaults, because it gives every column a value; no policies, because it
-- bypasses row security; and no triggers or rules unless they are enabled for replicas.

-- Whether a role may read and write every row of a table.
CREATE OR REPLACE FUNCTION quorate.has_all_rows(role oid, relation oid) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT pg_has_role(role, relowner, 'USAGE')
            OR has_table_privilege(role, c.oid, 'SELECT')
                AND has_table_privilege(role, c.oid, 'INSERT')
                AND has_table_privilege(role, c.oid, 'UPDATE')
                AND has_table_privilege(role, c.oid, 'DELETE')
                AND (NOT relrowsecurity OR (SELECT rolbypassrls FROM pg_roles r WHERE r.oid = role))
        FROM pg_class c WHERE c.oid = relation);
END $$;

CREATE OR REPLACE FUNCTION quorate.is_trusted(role oid) RETURNS boolean LANGUAGE sql STABLE
RETURN NOT EXISTS (SELECT FROM quorate.exchanged WHERE NOT quorate.has_all_rows(role, relid));

CREATE OR REPLACE FUNCTION quorate.is_in_extension(class oid, id oid) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e'));
END $$;

-- Whether a function only computes a value from its arguments and the clock, so that any role may
-- choose them. STABLE is not enough: table_to_xml reads tables, and domain_in runs any domain's
-- constraints.
CREATE OR REPLACE FUNCTION quorate.is_harmless(function oid) RETURNS boolean LANGUAGE sql STABLE
RETURN (
    SELECT provolatile = 'i'
        OR pronamespace = 'pg_catalog'::regnamespace AND proname IN (
            'now', 'transaction_timestamp', 'statement_timestamp', 'clock_timestamp', 'age',
                'date_part', 'date_trunc',
            'extract', 'timezone', 'to_char', 'to_date', 'to_number', 'to_timestamp',
                'array_to_string', 'concat',
            'concat_ws', 'format', 'convert_from', 'convert_to', 'length', 'to_json', 'to_jsonb',
                'jsonb_build_array',
            'jsonb_build_object', 'to_tsvector')
        OR provolatile = 's' AND EXISTS (
            SELECT FROM (SELECT tableoid, oid FROM pg_operator WHERE oprcode = p.oid
                         UNION ALL SELECT tableoid, oid FROM pg_cast
                         WHERE castfunc = p.oid) o (class, id)
            WHERE id < 16384 OR quorate.is_in_extension(class, id))
    FROM pg_proc p WHERE p.oid = function);

-- The type, function or operator with a name, or null. PostgreSQL 15 fails if an argument's type is
-- gone.
CREATE OR REPLACE FUNCTION quorate.object_named(kind text, name text) RETURNS oid
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE kind WHEN 'type' THEN to_regtype(name)::oid
        WHEN 'function' THEN to_regprocedure(name)::oid
        WHEN 'operator' THEN to_regoperator(name)::oid END;
EXCEPTION WHEN undefined_object OR invalid_schema_name OR invalid_text_representation
    OR syntax_error THEN
    RETURN NULL;
END $$;

-- All objects that reading and writing these tables uses. `obstacle` is null if the applier may run
-- the object. PostgreSQL's own objects have IDs below 16384.
CREATE OR REPLACE FUNCTION quorate.code_of(tables regclass[], with_former_names boolean)
RETURNS TABLE (relid regclass, kind text, id oid, name text, is_trusted boolean, obstacle text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_hashjoin = on SET enable_seqscan = on AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY WITH RECURSIVE used (relid, kind, id, class, holder, chooser) AS (
        SELECT t, 'relation' COLLATE "C", t::oid, NULL::oid, NULL::oid, NULL::oid
        FROM unnest(tables) t
        UNION SELECT e.relid, 'function', p.oid, NULL, NULL, NULL
        FROM quorate.exchanged e
            JOIN pg_proc p ON proname = split_part(rule ->> 'function', '.', 2)::name
            JOIN pg_namespace n ON n.oid = pronamespace
                AND nspname || '.' || proname = rule ->> 'function'
        WHERE e.relid = ANY (tables) AND rule ->> 'judge' = (SELECT h.name FROM quorate.home h)
        UNION SELECT relid, kind, found, NULL, NULL, NULL
        FROM quorate.used_name, quorate.object_named(kind, name) found
        WHERE with_former_names AND relid = ANY (tables) AND found <> id
        UNION SELECT relid, CASE field[1] WHEN 'relid' THEN 'relation' WHEN 'opno' THEN 'operator'
            WHEN 'funcid' THEN 'function' WHEN 'fnoid' THEN 'function' ELSE 'type' END,
                field[2]::oid, e.class, e.holder, e.chooser
        FROM used, quorate.expressions_of(kind, id) e,
            regexp_matches(tree, '(funcid|fnoid|opno|relid|type|typid|typeid) ([1-9][0-9]*)',
                'g') field
        WHERE field[1] = 'funcid' OR field[2]::oid >= 16384
    ), owned AS MATERIALIZED (
        SELECT *, CASE kind
            WHEN 'relation' THEN (SELECT relowner FROM pg_class WHERE oid = id)
            WHEN 'type' THEN (SELECT typowner FROM pg_type WHERE oid = id)
            WHEN 'function' THEN (SELECT proowner FROM pg_proc WHERE oid = id)
            ELSE (SELECT oprowner FROM pg_operator WHERE oid = id) END AS owner,
            CASE kind WHEN 'relation' THEN id::regclass::text WHEN 'type' THEN id::regtype::text
            WHEN 'function' THEN id::regprocedure::text ELSE id::regoperator::text END AS name
        FROM used
    ), roles (role) AS MATERIALIZED (SELECT owner FROM owned UNION SELECT chooser FROM owned
    ), untrusted AS MATERIALIZED (SELECT role FROM roles
        WHERE role IS NOT NULL AND NOT quorate.is_trusted(role))
    SELECT relid, kind, id, name COLLATE "default", owner IS NOT NULL
        AND owner NOT IN (TABLE untrusted),
        'table ' || relid || ' uses ' || CASE
            WHEN class = 'pg_rewrite'::regclass AND chooser IN (TABLE untrusted)
            THEN format('%s of role %s', pg_describe_object(class, holder, 0), chooser::regrole)
            WHEN owner IN (TABLE untrusted)
                AND (kind = 'function' OR kind = 'relation'
                    AND id NOT IN (SELECT e.relid FROM quorate.exchanged e))
            THEN format('%s %s of role %s', kind, name, owner::regrole)
                || coalesce(' in ' || pg_describe_object(class, holder, 0), '')
            WHEN kind = 'function' AND chooser IN (TABLE untrusted) AND NOT quorate.is_harmless(id)
            THEN format('function %s, which is not IMMUTABLE, in %s of role %s',
                name, pg_describe_object(class, holder, 0), chooser::regrole)
        END COLLATE "default"
    FROM owned;
END $$;

-- The message for some obstacles, or null for none.
CREATE OR REPLACE FUNCTION quorate.explain_obstacles(obstacles text[]) RETURNS text
LANGUAGE sql STABLE
RETURN (
    SELECT 'quorate_apply runs no code of a role that cannot read and write all exchanged tables, but '
        || string_agg(DISTINCT one, '; ' ORDER BY one)
            || '. Remove that code, or use only IMMUTABLE functions '
        'that a superuser owns, or grant the role SELECT, INSERT, UPDATE and DELETE on all exchanged tables'
    FROM unnest(obstacles) one);

-- Whether the applier may read a table that regions do not exchange. No event trigger guards such a
-- table, so trusted roles must own the table, its partitions and their schemas.
CREATE OR REPLACE FUNCTION quorate.is_safe_to_read(relation regclass) RETURNS boolean
LANGUAGE sql STABLE
RETURN relation IN (SELECT relid FROM quorate.exchanged) OR NOT EXISTS (
    SELECT FROM (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) parts (part)
        JOIN pg_class c ON c.oid = part JOIN pg_namespace n ON n.oid = relnamespace
    WHERE pg_get_userbyid(nspowner) <> 'pg_database_owner' AND NOT quorate.is_trusted(nspowner)
        OR EXISTS (SELECT FROM quorate.code_of(ARRAY[part], false) WHERE obstacle IS NOT NULL));

-- Ends with an error whose message is the query's value.
CREATE OR REPLACE FUNCTION quorate.raise_value(query text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    value text;
BEGIN
    EXECUTE query INTO value;
    RAISE USING ERRCODE = 'QR029', MESSAGE = coalesce(value, '');
END $$;
ALTER FUNCTION quorate.raise_value OWNER TO quorate_apply;

-- Reads one value from an exchanged table for a superuser, who must not run even a trusted role's
-- code. The query runs as the applier, and the rollback discards the settings and temporary objects
-- that it leaves.
CREATE OR REPLACE FUNCTION quorate.read_value(exchanged regclass, query text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    problem text := quorate.explain_obstacles(ARRAY(SELECT obstacle
        FROM quorate.code_of(ARRAY[exchanged], false)));
BEGIN
    IF problem IS NOT NULL THEN
        RAISE '%', problem;
    END IF;
    PERFORM quorate.raise_value(query);
EXCEPTION WHEN SQLSTATE 'QR029' THEN
    RETURN nullif(SQLERRM, '');
END $$;

-- The expressions that run when an object is used: each with the catalog row that holds it, and the
-- role that chooses it, or null for a superuser. pg_depend omits built-in functions, so these are
-- PostgreSQL's node trees. A plain reference has the form of a tree's field. The planner already
-- runs the functions of indexes, statistics and partition keys, if their arguments are constants.
-- The operator classes and casts of extensions are left out, because they are many and only a
-- superuser can change them.
CREATE OR REPLACE FUNCTION quorate.own_expressions_of(kind text, id oid)
RETURNS TABLE (class oid, holder oid, chooser oid, tree text) LANGUAGE plpgsql STABLE ROWS 3 AS $$
BEGIN
    IF kind = 'relation' THEN
        RETURN QUERY SELECT part.class, part.holder, relowner, part.tree FROM pg_class c, LATERAL (
            SELECT c.tableoid, c.oid, ':type ' || reltype
            UNION ALL SELECT tableoid, oid, conbin::text FROM pg_constraint
            WHERE conrelid = id AND contype = 'c'
            UNION ALL SELECT c.tableoid, indexrelid, concat(indexprs, indpred) FROM pg_index
            WHERE indrelid = id
            UNION ALL SELECT tableoid, oid, stxexprs::text FROM pg_statistic_ext WHERE stxrelid = id
            UNION ALL SELECT c.tableoid, c.oid, partexprs::text FROM pg_partitioned_table
            WHERE partrelid = id
            UNION ALL SELECT tableoid, oid, concat(':relid ', id, ' ', ev_qual, ev_action)
            FROM pg_rewrite
            WHERE ev_class = id AND (ev_enabled IN ('A', 'R') OR ev_type = '1')
            UNION ALL SELECT t.tableoid, t.oid, concat(':funcid ', tgfoid, ' ', tgqual)
            FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid
            WHERE tgrelid = id AND tgenabled IN ('A', 'R')
                AND pronamespace <> 'quorate'::regnamespace
            -- An older snapshot may lack the function.
            UNION ALL SELECT tableoid, oid, ':funcid ' || tgfoid FROM pg_trigger
            WHERE tgrelid = id AND NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = tgfoid)
        ) part (class, holder, tree) WHERE c.oid = id;
        RETURN QUERY SELECT 'pg_class'::regclass::oid, indexrelid, NULL::oid, member
        FROM pg_index, LATERAL (
            SELECT opcfamily FROM pg_opclass o
            WHERE o.oid = ANY (indclass) AND o.oid >= 16384
                AND NOT quorate.is_in_extension(o.tableoid, o.oid) OFFSET 0
        ) own, LATERAL (
            SELECT ':funcid ' || amproc::oid FROM pg_amproc WHERE amprocfamily = opcfamily
            UNION ALL SELECT ':opno ' || amopopr FROM pg_amop
            WHERE amopfamily = opcfamily) members (member)
        WHERE indrelid = id;
    ELSIF kind = 'type' THEN
        RETURN QUERY SELECT part.* FROM pg_type t, LATERAL (
            SELECT t.tableoid, t.oid, typowner, format(':type %s :type %s', typbasetype, typelem)
            UNION ALL SELECT t.tableoid, t.oid, typowner, ':type ' || atttypid FROM pg_attribute
            WHERE attrelid = typrelid AND atttypid >= 16384
            UNION ALL SELECT t.tableoid, t.oid, typowner,
                format(':type %s :funcid %s', rngsubtype, rngsubdiff::oid)
            FROM pg_range WHERE id IN (rngtypid, rngmultitypid)
            UNION ALL SELECT tableoid, oid, typowner, conbin::text FROM pg_constraint
            WHERE contypid = id
            UNION ALL SELECT t.tableoid, t.oid, NULL, ':funcid ' || amproc::oid FROM pg_amproc
            WHERE amproclefttype = id
                AND NOT quorate.is_in_extension('pg_opfamily'::regclass, amprocfamily)
            UNION ALL SELECT c.tableoid, c.oid, side.typowner,
                format(':funcid %s :type %s', castfunc, casttarget)
            FROM pg_cast c JOIN pg_type side ON side.oid IN (castsource, casttarget)
            WHERE c.oid >= 16384 AND (castsource = id OR casttarget = id AND castsource < 16384)
                AND NOT (quorate.is_in_extension(c.tableoid, c.oid) AND side.typtype = 'b')
        ) part WHERE t.oid = id;
    ELSIF kind = 'function' THEN
        RETURN QUERY SELECT tableoid, oid, proowner, concat(prosqlbody, proargdefaults,
            ' :type ' || array_to_string(proargtypes::oid[] || prorettype, ' :type '))
        FROM pg_proc WHERE oid = id AND id >= 16384;
    ELSE
        RETURN QUERY SELECT tableoid, oid, oprowner,
            format(':funcid %s :opno %s :opno %s', oprcode::oid, oprcom, oprnegate)
        FROM pg_operator WHERE oid = id;
    END IF;
END $$;

-- A write to a table also runs the code of its partitions and of its generated columns.
CREATE OR REPLACE FUNCTION quorate.expressions_of(kind text, id oid)
RETURNS TABLE (class oid, holder oid, chooser oid, tree text) LANGUAGE plpgsql STABLE ROWS 3 AS $$
BEGIN
    IF kind <> 'relation' THEN
        RETURN QUERY SELECT * FROM quorate.own_expressions_of(kind, id);
        RETURN;
    END IF;
    RETURN QUERY SELECT e.*
        FROM quorate.family(id) member, quorate.own_expressions_of(kind, member) e
    UNION ALL SELECT d.tableoid, d.oid, relowner, adbin::text
    FROM quorate.family(id) member JOIN pg_class c ON c.oid = member
        JOIN pg_attrdef d ON adrelid = c.oid
        JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) AND attgenerated <> '';
END $$;
