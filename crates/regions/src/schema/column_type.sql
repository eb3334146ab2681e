-- Gives `quorate.columns` a result that is the same in all versions of PostgreSQL.
--
-- `pg_dump` writes a stored function body with the names of all columns that its called functions return.
-- Those of `pg_attribute` change between major versions, so `pg_upgrade` could not restore the callers.
DO $$
DECLARE
    former CONSTANT regprocedure := 'quorate.columns(regclass)';
    statements text[];
    statement text;
BEGIN
    IF (SELECT prorettype FROM pg_proc WHERE oid = former) <> 'pg_attribute'::regtype THEN
        RETURN;
    END IF;
    statements := ARRAY(
        SELECT DISTINCT regexp_replace(pg_get_functiondef(objid), '\(attrelid, attname, atttypid, [a-z0-9_, ]*\)', '', 'g')
        FROM pg_depend
        WHERE (classid, refclassid, refobjid) = ('pg_proc'::regclass, 'pg_proc'::regclass, former)
    ) || ARRAY(
        SELECT format('GRANT EXECUTE ON FUNCTION quorate.columns TO %s', coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'))
        FROM pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner)))
        WHERE oid = former);

    ALTER FUNCTION quorate.columns RENAME TO former_columns;
    CREATE FUNCTION quorate.columns(regclass) RETURNS TABLE (
        attrelid oid, attname name, atttypid oid, attnum int2, atttypmod int4, attcollation oid,
        attnotnull boolean, atthasdef boolean, attidentity "char", attgenerated "char",
        atthasmissing boolean, attmissingval text
    ) LANGUAGE sql STABLE AS '
        SELECT attrelid, attname, atttypid, attnum, atttypmod, attcollation,
            attnotnull, atthasdef, attidentity, attgenerated, atthasmissing, attmissingval::pg_catalog.text
        FROM pg_catalog.pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped';
    REVOKE ALL ON FUNCTION quorate.columns FROM PUBLIC;
    FOREACH statement IN ARRAY statements LOOP
        EXECUTE statement;
    END LOOP;
    DROP FUNCTION quorate.former_columns;
END $$;
