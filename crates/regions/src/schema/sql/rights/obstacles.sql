-- Rejects the schema changes and table rules that would add an obstacle (see code.sql), and stops
-- the applier while obstacles exist that no statement could reject.

CREATE OR REPLACE FUNCTION quorate.code_problem() RETURNS text LANGUAGE sql STABLE
RETURN quorate.explain_obstacles(ARRAY(SELECT description FROM quorate.obstacle));

-- Records the names that these tables use, or all tables for null. Returns the obstacles that are
-- not recorded, and whether an untrusted role owns a new object.
CREATE OR REPLACE FUNCTION quorate.survey_code(tables regclass[], OUT obstacles text[],
    OUT has_new_use boolean)
LANGUAGE plpgsql AS $$
BEGIN
    -- Usually only trusted roles own anything. A table's owner owns its row type.
    IF NOT EXISTS (
        SELECT FROM (SELECT typowner FROM pg_type WHERE oid >= 16384 UNION SELECT proowner
            FROM pg_proc WHERE oid >= 16384
                     UNION SELECT oprowner FROM pg_operator
                     WHERE oid >= 16384 OFFSET 0) owners (role)
        WHERE NOT quorate.is_trusted(role) AND role <> 'quorate_apply'::regrole)
    THEN
        SELECT '{}', false INTO obstacles, has_new_use;
        RETURN;
    END IF;
    WITH code AS (SELECT *
        FROM quorate.code_of(coalesce(tables, ARRAY(SELECT relid FROM quorate.exchanged)), true)),
    added AS (
        INSERT INTO quorate.used_name SELECT relid, kind, id, name, is_trusted FROM code
            WHERE id >= 16384
        EXCEPT TABLE quorate.used_name RETURNING is_trusted)
    SELECT ARRAY(SELECT obstacle FROM code WHERE obstacle IS NOT NULL
        EXCEPT TABLE quorate.obstacle),
        EXISTS (SELECT FROM added WHERE NOT is_trusted)
    INTO obstacles, has_new_use;
END $$;

-- Fails if these tables have new obstacles. Recorded ones pass, so that each can be removed by
-- itself.
CREATE OR REPLACE FUNCTION quorate.reject_obstacles(tables regclass[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    survey record := quorate.survey_code(tables);
BEGIN
    IF survey.obstacles = '{}' AND survey.has_new_use THEN
        IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
            RAISE 'cannot check which code this change makes regions run: the transaction''s snapshot may be outdated'
                USING ERRCODE = 'feature_not_supported',
                    HINT = 'Use the isolation level READ COMMITTED.';
        END IF;
        UPDATE quorate.code_lock SET changes = changes + 1;
        survey := quorate.survey_code(tables);
    END IF;
    IF survey.obstacles <> '{}' THEN
        RAISE '%', quorate.explain_obstacles(survey.obstacles);
    END IF;
END $$;

-- Checks a table that has just got its rule. A role that lacks rights on it is trusted no longer,
-- and may control code of any other table.
CREATE OR REPLACE FUNCTION quorate.check_enrolled(added regclass) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.reject_obstacles(CASE WHEN NOT EXISTS (
        SELECT FROM pg_roles r
        WHERE CASE WHEN NOT quorate.has_all_rows(r.oid, added) THEN NOT EXISTS (
            SELECT FROM quorate.exchanged
            WHERE relid <> added AND NOT quorate.has_all_rows(r.oid, relid)) END)
    THEN ARRAY[added] END);
END $$;

-- Records the obstacles that have arisen without a schema change. Returns the message for all.
CREATE OR REPLACE FUNCTION quorate.record_obstacles() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO quorate.obstacle SELECT unnest(obstacles) FROM quorate.survey_code(NULL);
    RETURN quorate.code_problem();
END $$;

-- Forgets the obstacles that are gone, and all former names. The applier must have no sessions.
-- Returns the message for the remaining obstacles.
CREATE OR REPLACE FUNCTION quorate.forget_obstacles() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (TABLE quorate.obstacle
               EXCEPT SELECT obstacle
               FROM quorate.code_of(ARRAY(SELECT relid FROM quorate.exchanged), false))
    THEN
        UPDATE quorate.code_lock SET changes = changes + 1;
        DELETE FROM quorate.used_name;
        DELETE FROM quorate.obstacle;
        RETURN quorate.record_obstacles();
    END IF;
    RETURN quorate.code_problem();
END $$;

-- Prepares the removal of a table's rule. If untrusted roles own the table or its types, this keeps
-- new sessions of the applier waiting, and returns true: the caller must end the old ones before it
-- commits.
CREATE OR REPLACE FUNCTION quorate.hold_applier(removed regclass) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM quorate.code_of(ARRAY[removed], true) WHERE NOT is_trusted;
    IF FOUND THEN
        LOCK quorate.obstacle;
    END IF;
    RETURN FOUND;
END $$;

-- CREATE INDEX CONCURRENTLY commits its index before the statement ends. At the start, only the
-- text is known. An index without a second parenthesis and without WHERE has no expressions.
CREATE OR REPLACE FUNCTION quorate.check_concurrent_index() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_query() ~* '\mconcurrently\M' AND current_query() ~* '\(.*\(|where\M'
        AND EXISTS (SELECT FROM (SELECT DISTINCT relowner
            FROM quorate.exchanged JOIN pg_class c ON c.oid = relid OFFSET 0) owners
                    WHERE pg_has_role(session_user, relowner, 'MEMBER')
                        AND NOT quorate.is_trusted(relowner))
        AND NOT quorate.is_trusted((SELECT oid FROM pg_roles WHERE rolname = session_user))
    THEN
        RAISE 'role % can create an index concurrently only on plain columns, because it owns an exchanged table and cannot read and write all others',
            session_user USING ERRCODE = 'feature_not_supported',
                HINT = 'Leave out CONCURRENTLY, or let a superuser create the index.';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.check_code() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    name text;
BEGIN
    -- Quorate checks once for all statements of a table rule.
    IF quorate.is_own_change()
        OR TG_TAG ~ '^(DROP |COMMENT|GRANT|REFRESH|REINDEX|(CREATE|ALTER) SEQUENCE)'
        OR TG_TAG ~ '^(CREATE TABLE|CREATE INDEX|SELECT INTO)'
        AND NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands()
            WHERE schema_name IS DISTINCT FROM 'pg_temp')
    THEN
        RETURN;
    END IF;
    -- Code that runs as the applier could otherwise make these functions run as their callers.
    SELECT object_identity INTO name FROM pg_event_trigger_ddl_commands()
        JOIN pg_proc p ON (p.tableoid, p.oid) = (classid, objid)
    WHERE proowner = 'quorate_apply'::regrole
        AND NOT quorate.is_superuser(current_setting('quorate.author'));
    IF FOUND THEN
        RAISE 'only a superuser may change function %', name
            USING ERRCODE = 'insufficient_privilege';
    END IF;
    -- A superuser reads the sequence by its name, and no lock keeps a schema's name from changing
    -- meanwhile.
    SELECT c.oid::regclass INTO name FROM pg_event_trigger_ddl_commands()
        JOIN pg_class c ON relnamespace = objid
    WHERE command_tag = 'ALTER SCHEMA' AND c.oid IN (SELECT unnest(sequences)
        FROM quorate.exchanged)
        AND NOT EXISTS (SELECT FROM quorate.exchanged JOIN pg_class t ON t.oid = relid
            WHERE t.relnamespace = objid)
        AND current_query() !~* '^[[:space:]]*alter[[:space:]]+schema[[:space:]]+[^[:space:]]+[[:space:]]+owner[[:space:]]+to[[:space:]]+[^[:space:];]+[[:space:];]*$';
    IF FOUND THEN
        RAISE 'cannot change the schema of sequence %, which an exchanged table uses', name
            USING ERRCODE = 'feature_not_supported',
                HINT = 'Move the sequence with ALTER SEQUENCE … SET SCHEMA first.';
    END IF;
    PERFORM FROM quorate.code_lock FOR SHARE;
    IF TG_TAG = 'REVOKE' THEN
        -- Taking a right away must always work.
        PERFORM quorate.record_obstacles();
    ELSE
        PERFORM quorate.reject_obstacles(NULL);
    END IF;
END $$;
