-- The event triggers of [regions.tables], as far as whole schemas change them.

CREATE OR REPLACE FUNCTION quorate.follow_schema() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.is_own_change() OR current_setting('quorate.has_adapted') = 'on' OR NOT EXISTS (
        SELECT FROM pg_event_trigger_ddl_commands()
        WHERE schema_name IS DISTINCT FROM 'pg_temp' AND schema_name IS DISTINCT FROM 'quorate')
    THEN
        RETURN;
    END IF;
    PERFORM quorate.adapt(NULL);
    -- The streams then describe their tables again, and the receivers compare the types.
    IF TG_TAG IN ('ALTER TYPE', 'ALTER DOMAIN') AND NOT quorate.has_schemas() THEN
        ALTER PUBLICATION quorate_regions SET (publish = 'insert, update, delete, truncate');
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.check_code() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    name text;
BEGIN
    -- Quorate checks once for all statements of a table rule.
    IF quorate.is_own_change() OR TG_TAG ~ '^(DROP |COMMENT|GRANT|REFRESH|REINDEX|(CREATE|ALTER) SEQUENCE)'
        OR TG_TAG ~ '^(CREATE TABLE|CREATE INDEX|SELECT INTO)'
        AND NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands() WHERE schema_name IS DISTINCT FROM 'pg_temp')
    THEN
        RETURN;
    END IF;
    -- Code that runs as the applier could otherwise make these functions run as their callers.
    SELECT object_identity INTO name FROM pg_event_trigger_ddl_commands() JOIN pg_proc p ON (p.tableoid, p.oid) = (classid, objid)
    WHERE proowner = 'quorate_apply'::regrole AND NOT quorate.is_superuser(current_setting('quorate.author'));
    IF FOUND THEN
        RAISE 'only a superuser may change function %', name USING ERRCODE = 'insufficient_privilege';
    END IF;
    -- A superuser reads the sequence by its name, and no lock keeps a schema's name from changing meanwhile.
    SELECT c.oid::regclass INTO name FROM pg_event_trigger_ddl_commands() JOIN pg_class c ON relnamespace = objid
    WHERE command_tag = 'ALTER SCHEMA' AND c.oid IN (SELECT unnest(sequences) FROM quorate.exchanged)
        AND NOT EXISTS (SELECT FROM quorate.exchanged JOIN pg_class t ON t.oid = relid WHERE t.relnamespace = objid)
        AND current_query() !~* '^[[:space:]]*alter[[:space:]]+schema[[:space:]]+[^[:space:]]+[[:space:]]+owner[[:space:]]+to[[:space:]]+[^[:space:];]+[[:space:];]*$';
    IF FOUND THEN
        RAISE 'cannot change the schema of sequence %, which an exchanged table uses', name
            USING ERRCODE = 'feature_not_supported', HINT = 'Move the sequence with ALTER SEQUENCE … SET SCHEMA first.';
    END IF;
    PERFORM FROM quorate.code_lock FOR SHARE;
    IF TG_TAG = 'REVOKE' THEN
        -- Taking a right away must always work.
        PERFORM quorate.record_obstacles();
    ELSE
        PERFORM quorate.reject_obstacles(NULL);
    END IF;
END $$;

-- With whole schemas, `quorate.after_change` decides which changes the tables allow.
CREATE FUNCTION quorate.end_table_checks() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DROP EVENT TRIGGER IF EXISTS quorate_schema;
    DROP EVENT TRIGGER IF EXISTS quorate_drop;
    DROP EVENT TRIGGER IF EXISTS quorate_rewrite;
END $$;
