-- Lists the objects that users have defined in a database, for PostgreSQL 12 and newer.
--
-- Each row is [kind, name, parent, properties]. A property that an older version lacks is left out
-- there. Properties without an effect on results are left out everywhere: comments, storage
-- parameters, statistics, tablespaces and replica identities. A text that may hold a secret is hashed.
WITH version (major) AS (
    SELECT current_setting('server_version_num')::int / 10000
), schemas AS (
    SELECT oid, nspowner, nspacl FROM pg_namespace
    WHERE nspname !~ '^(pg_|information_schema$|quorate$|quorate_copy_|quorate_upgrade$)'
), members AS (
    -- An extension has made these, or a range type.
    SELECT classid, objid FROM pg_depend WHERE objid >= 16384 AND (deptype = 'e'
        OR deptype = 'i' AND classid IN ('pg_proc'::regclass, 'pg_type'::regclass, 'pg_cast'::regclass)
            AND refclassid = 'pg_type'::regclass)
), relations AS (
    SELECT c.tableoid AS catalog, c.*, c.oid::regclass::text AS name FROM pg_class c
    WHERE relnamespace IN (SELECT oid FROM schemas) AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c')
        AND NOT EXISTS (SELECT FROM members WHERE (classid, objid) IN ((c.tableoid, c.oid), ('pg_type'::regclass, reltype)))
), of_relations (kind, name, parent, owner, acl, properties) AS (
    SELECT CASE relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'f' THEN 'foreign table' ELSE 'table' END,
        name, '', relowner, coalesce(relacl, acldefault('r', relowner)), jsonb_build_object(
            'persistence', CASE relkind WHEN 'r' THEN CASE relpersistence WHEN 'u' THEN 'unlogged' ELSE 'logged' END END,
            'partition key', CASE relkind WHEN 'p' THEN pg_get_partkeydef(oid) END,
            'partition bound', pg_get_expr(relpartbound, oid, true),
            'parents', (SELECT string_agg(inhparent::regclass::text, ', ' ORDER BY inhseqno) FROM pg_inherits WHERE inhrelid = r.oid),
            'column order', CASE WHEN NOT relispartition THEN (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum)
                FROM pg_attribute WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped) END,
            'row security', CASE WHEN relrowsecurity THEN CASE WHEN relforcerowsecurity THEN 'forced' ELSE 'on' END END,
            'query', CASE WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(oid, true) END,
            'options', CASE relkind
                WHEN 'v' THEN (SELECT string_agg(it, ', ' ORDER BY it COLLATE "C") FROM unnest(reloptions) it)
                WHEN 'f' THEN (SELECT concat(srvname, ' ', (SELECT sum(hashtextextended(it COLLATE "C", 0)) FROM unnest(ftoptions) it))
                    FROM pg_foreign_table JOIN pg_foreign_server s ON s.oid = ftserver WHERE ftrelid = r.oid) END)
    FROM relations r WHERE relkind NOT IN ('S', 'c')
    UNION ALL
    SELECT 'sequence', name, '', relowner, coalesce(relacl, acldefault('s', relowner)), jsonb_build_object(
            'type', seqtypid::regtype::text, 'start', seqstart, 'increment', seqincrement, 'minimum', seqmin,
            'maximum', seqmax, 'cycle', seqcycle,
            'column', (SELECT format('%s.%I', attrelid::regclass, attname)
                FROM pg_depend JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
                WHERE (classid, objid, refclassid) = (catalog, r.oid, catalog) AND deptype IN ('a', 'i')))
    FROM relations r JOIN pg_sequence ON seqrelid = oid
    UNION ALL
    SELECT 'column', quote_ident(attname), name, NULL, attacl, jsonb_build_object(
            'type', format_type(atttypid, atttypmod),
            'collation', (SELECT format('%s.%I', collnamespace::regnamespace, collname) FROM pg_collation
                WHERE oid = attcollation AND collname <> 'default'),
            'NOT NULL', attnotnull,
            'identity', CASE attidentity WHEN 'a' THEN 'always' WHEN 'd' THEN 'by default' END,
            'generation', CASE attgenerated WHEN 's' THEN 'stored' WHEN 'v' THEN 'virtual' END,
            'default', pg_get_expr(adbin, adrelid, true))
    FROM relations r JOIN pg_attribute ON attrelid = r.oid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attnum > 0 AND NOT attisdropped AND relkind <> 'S'
    UNION ALL
    -- An invalid index has an effect only if it rejects duplicates. Version 19 does not name GiST's inet_ops, its default.
    SELECT CASE WHEN indisunique THEN 'unique index' ELSE 'index' END, quote_ident(i.relname), name, NULL, NULL,
        jsonb_build_object('validity', CASE WHEN indisvalid THEN 'valid' ELSE 'invalid' END,
            'definition', substring(regexp_replace(pg_get_indexdef(indexrelid, 0, true), ' inet_ops\M', '', 'g')
                FROM ' USING (.*?)(?: WITH \([^()]*\))?(?: WHERE .*)?$'),
            'predicate', pg_get_expr(indpred, indrelid, true))
    FROM relations r JOIN pg_index ON indrelid = r.oid JOIN pg_class i ON i.oid = indexrelid
    WHERE (indisvalid OR indisunique AND indisready)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = indexrelid AND contype IN ('p', 'u', 'x'))
    UNION ALL
    -- Each version names a foreign key's copies on partitions in its own way.
    SELECT CASE contype WHEN 'f' THEN 'foreign key' ELSE 'constraint' END, quote_ident(conname), name, NULL, NULL,
        jsonb_build_object('definition', regexp_replace(pg_get_constraintdef(c.oid, true), ' NOT VALID$| WITH \([^()]*\)| inet_ops\M', '', 'g'),
            'validity', CASE WHEN convalidated AND (contype = 'f' OR NOT EXISTS (
                SELECT FROM pg_index WHERE indexrelid = conindid AND NOT indisvalid)) THEN 'valid' ELSE 'invalid' END)
    FROM relations r JOIN pg_constraint c ON conrelid = r.oid
    WHERE contype IN ('c', 'p', 'u', 'x') OR contype = 'f' AND conparentid = 0 OR contype = 'n' AND NOT convalidated
    UNION ALL
    SELECT 'trigger', quote_ident(tgname), name, NULL, NULL,
        jsonb_build_object('definition', pg_get_triggerdef(t.oid, true), 'state', CASE tgenabled
            WHEN 'O' THEN 'enabled' WHEN 'D' THEN 'disabled' WHEN 'R' THEN 'for replicas' ELSE 'always' END)
    FROM relations r JOIN pg_trigger t ON tgrelid = r.oid
    WHERE tgname !~ '^quorate_' AND (NOT tgisinternal
        OR tgconstraint = 0 AND EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (t.tableoid, t.oid, 'P')))
    UNION ALL
    SELECT 'rule', quote_ident(rulename), name, NULL, NULL,
        jsonb_build_object('query', pg_get_ruledef(w.oid, true), 'state', ev_enabled)
    FROM relations r JOIN pg_rewrite w ON ev_class = r.oid WHERE ev_type <> '1'
    UNION ALL
    SELECT 'policy', quote_ident(polname), name, NULL, NULL, jsonb_build_object(
            'command', polcmd, 'permissive', polpermissive, 'predicate', pg_get_expr(polqual, polrelid, true),
            'check', pg_get_expr(polwithcheck, polrelid, true),
            'roles', (SELECT string_agg(it::regrole::text, ', ' ORDER BY it::regrole::text COLLATE "C") FROM unnest(polroles) it))
    FROM relations r JOIN pg_policy ON polrelid = r.oid
), others (catalog, oid, namespace, owner, acl, properties) AS (
    SELECT 'pg_namespace'::regclass::oid, oid, oid, nspowner, coalesce(nspacl, acldefault('n', nspowner)), '{}'::jsonb FROM schemas
    UNION ALL
    SELECT tableoid, oid, pronamespace, proowner, coalesce(proacl, acldefault('f', proowner)), jsonb_build_object(
            'language', (SELECT lanname FROM pg_language WHERE oid = prolang),
            'arguments', regexp_replace(pg_get_function_arguments(oid), '(^|, )IN ', '\1', 'g'),
            'result', pg_get_function_result(oid),
            'body', hashtextextended(concat(prosrc, probin) COLLATE "C", 0)::text,
            'query', CASE WHEN prosrc = '' THEN substring(pg_get_functiondef(oid) FROM '\n(?:BEGIN ATOMIC|RETURN ).*') END,
            'volatility', provolatile, 'strictness', proisstrict, 'SECURITY DEFINER', prosecdef,
            'LEAKPROOF', proleakproof, 'parallel safety', proparallel,
            'settings', (SELECT sum(hashtextextended(it COLLATE "C", 0))::text FROM unnest(proconfig) it),
            'steps', (SELECT concat_ws(' ', aggtransfn::oid::regprocedure, aggfinalfn::oid::regprocedure,
                aggtranstype::regtype, agginitval) FROM pg_aggregate WHERE aggfnoid = p.oid))
    FROM pg_proc p WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, typnamespace, typowner, coalesce(typacl, acldefault('T', typowner)), jsonb_build_object(
            'labels', (SELECT string_agg(quote_literal(enumlabel), ', ' ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid),
            'base', CASE typtype WHEN 'd' THEN format_type(typbasetype, typtypmod)
                WHEN 'r' THEN (SELECT rngsubtype::regtype::text FROM pg_range WHERE rngtypid = t.oid)
                WHEN 'b' THEN typinput::text ELSE typtype::text END,
            'collation', (SELECT collname FROM pg_collation WHERE oid = typcollation AND collname <> 'default'),
            'NOT NULL', typnotnull, 'default', coalesce(pg_get_expr(typdefaultbin, 0, true), typdefault),
            'column order', (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum)
                FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped),
            'check', (SELECT string_agg(pg_get_constraintdef(c.oid, true), ', ' ORDER BY conname)
                FROM pg_constraint c WHERE contypid = t.oid AND contype = 'c'))
    FROM pg_type t WHERE oid >= 16384 AND (typrelid = 0 OR typrelid IN (SELECT oid FROM relations WHERE relkind = 'c'))
    UNION ALL
    SELECT tableoid, oid, oprnamespace, oprowner, NULL, jsonb_build_object('function', oprcode::oid::regprocedure::text)
    FROM pg_operator WHERE oid >= 16384 AND oprcode <> 0
    UNION ALL
    SELECT tableoid, oid, opcnamespace, opcowner, NULL, jsonb_build_object('type', opcintype::regtype::text, 'default use', opcdefault)
    FROM pg_opclass WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, opfnamespace, opfowner, NULL, jsonb_build_object(
        'operators', (SELECT string_agg(it, ', ' ORDER BY it COLLATE "C")
            FROM pg_amop, concat(amopstrategy, ' ', amopopr::regoperator) it WHERE amopfamily = f.oid),
        'functions', (SELECT string_agg(it, ', ' ORDER BY it COLLATE "C")
            FROM pg_amproc, concat(amprocnum, ' ', amproc::oid::regprocedure) it WHERE amprocfamily = f.oid))
    FROM pg_opfamily f WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, collnamespace, collowner, NULL, jsonb_build_object('deterministic', collisdeterministic,
        'locale', coalesce(to_jsonb(c) ->> 'colllocale', to_jsonb(c) ->> 'colliculocale', collcollate::text))
    FROM pg_collation c WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, connamespace, conowner, NULL, jsonb_build_object('function', conproc::text, 'default use', condefault)
    FROM pg_conversion WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, cfgnamespace, cfgowner, NULL, jsonb_build_object('mappings', (
        SELECT string_agg(concat(maptokentype, ' ', mapdict::regdictionary), ', ' ORDER BY maptokentype, mapseqno)
        FROM pg_ts_config_map WHERE mapcfg = c.oid))
    FROM pg_ts_config c WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, dictnamespace, dictowner, NULL, jsonb_build_object('options', dictinitoption)
    FROM pg_ts_dict WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, prsnamespace, NULL, NULL, '{}' FROM pg_ts_parser WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, tmplnamespace, NULL, NULL, '{}' FROM pg_ts_template WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, NULL, NULL, NULL, jsonb_build_object('function', castfunc::regprocedure::text, 'context', castcontext)
    FROM pg_cast WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, NULL, NULL, NULL, '{}' FROM pg_transform WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, NULL, NULL, NULL, jsonb_build_object('function', amhandler::text) FROM pg_am WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, NULL, lanowner, coalesce(lanacl, acldefault('l', lanowner)), '{}' FROM pg_language WHERE oid >= 16384
    UNION ALL
    SELECT tableoid, oid, NULL, fdwowner, coalesce(fdwacl, acldefault('F', fdwowner)), jsonb_build_object('function', fdwhandler::regproc::text)
    FROM pg_foreign_data_wrapper
    UNION ALL
    SELECT tableoid, oid, NULL, srvowner, coalesce(srvacl, acldefault('S', srvowner)), jsonb_build_object(
        'options', (SELECT sum(hashtextextended(it COLLATE "C", 0))::text FROM unnest(srvoptions) it),
        'users', (SELECT string_agg(usename, ', ' ORDER BY usename) FROM pg_user_mappings WHERE srvid = s.oid))
    FROM pg_foreign_server s
    UNION ALL
    SELECT tableoid, oid, NULL, evtowner, NULL, jsonb_build_object(
        'event', evtevent, 'function', evtfoid::regprocedure::text, 'state', evtenabled, 'tags', evttags::text)
    FROM pg_event_trigger WHERE evtname !~ '^quorate_'
    UNION ALL
    SELECT tableoid, oid, NULL, NULL, NULL, jsonb_build_object('version', extversion, 'schema', extnamespace::regnamespace::text)
    FROM pg_extension WHERE extname <> 'plpgsql'
    UNION ALL
    SELECT tableoid, oid, NULL, NULL, defaclacl, '{}' FROM pg_default_acl
), objects (kind, name, parent, owner, acl, properties) AS (
    TABLE of_relations
    UNION ALL
    SELECT type, replace(identity, ' on language ', ' language '), '', owner, acl, properties FROM others o, pg_identify_object(catalog, oid, 0)
    WHERE (namespace IS NULL OR namespace IN (SELECT oid FROM schemas))
        AND NOT EXISTS (SELECT FROM members WHERE (classid, objid) = (catalog, o.oid))
    UNION ALL
    SELECT 'database', '', '', datdba, coalesce(datacl, acldefault('d', datdba)), jsonb_build_object('encoding', pg_encoding_to_char(encoding),
        'locale', lower(translate(concat_ws(' ', datcollate, datctype, to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale'), '-', '')))
    FROM pg_database d WHERE datname = current_database()
    UNION ALL
    -- Some settings belong to a cluster or its hosts, and a subscription's owner gets one from Quorate.
    SELECT 'setting', concat(name, ' of ', 'role ' || nullif(setrole, 0)::regrole || ' in ', 'the database'), '', NULL, NULL,
        jsonb_build_object('value', hashtextextended(replace(substr(pair, length(name) + 2), ', ', ',') COLLATE "C", 0)::text)
    FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) pair, lower(split_part(pair, '=', 1)) name
    WHERE datname = current_database() AND name !~ 'synchronous_commit|_libraries$|tablespace'
        AND (setrole = 0 OR pair <> 'transaction_timeout=0') AND setrole::regrole::text !~ '^quorate($|_)'
)
SELECT json_build_array(kind, name, parent, properties || jsonb_build_object('owner', owner::regrole::text, 'grants', grants)
    || CASE WHEN major >= 17 THEN jsonb_build_object('grants of MAINTAIN', maintainers) ELSE '{}' END)
FROM objects, version, LATERAL (
    SELECT string_agg(DISTINCT it, ', ') FILTER (WHERE privilege_type <> 'MAINTAIN'),
        string_agg(DISTINCT it, ', ') FILTER (WHERE privilege_type = 'MAINTAIN')
    FROM aclexplode(nullif(acl, '{}')), LATERAL (SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END) r (role),
        LATERAL (SELECT concat(privilege_type, ' to ', role, CASE WHEN is_grantable THEN ' with grant option' END) COLLATE "C") g (it)
    WHERE role !~ '^(quorate($|_)|copy_[0-9a-f]{8}$)'
) rights (grants, maintainers)
