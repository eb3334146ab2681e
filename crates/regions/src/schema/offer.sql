-- The whole schemas as a joining region gets them.

-- The schemas when the last join token was made. A joining region runs later changes from the log.
CREATE TABLE quorate.offer (script text NOT NULL, state jsonb NOT NULL);

-- What belongs to a dump of the schemas. `outside` has the schemas that it leaves out.
CREATE FUNCTION quorate.offer_state() RETURNS jsonb LANGUAGE sql STABLE
RETURN (
    SELECT jsonb_build_object('changes', changes, 'region', quorate.schema_region(), 'is_migrating', migration IS NOT NULL,
        'schemas', ARRAY(SELECT name FROM quorate.whole_schema ORDER BY 1),
        'rules', (SELECT jsonb_object_agg(name, rule) FROM quorate.rule),
        'ids', (SELECT coalesce(jsonb_object_agg(name, id), '{}') FROM quorate.exchanged),
        'of_extensions', ARRAY(SELECT DISTINCT nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
                               WHERE NOT quorate.is_whole(nspname) AND nspname <> 'pg_catalog' ORDER BY 1),
        'outside', ARRAY(SELECT nspname FROM pg_namespace WHERE NOT quorate.is_whole(nspname) AND nspname !~ '^pg_' ORDER BY 1))
    FROM quorate.plan WHERE region IS NOT NULL);

-- A new `admit` in join.sql checks more, and then calls this one.
ALTER FUNCTION quorate.admit RENAME TO add_caller;
REVOKE ALL ON FUNCTION quorate.add_caller FROM quorate_invited;

-- Enrols the tables that an offer's script has created.
CREATE FUNCTION quorate.accept_offer(state jsonb) RETURNS void LANGUAGE sql
BEGIN ATOMIC
    SELECT quorate.adopt(state);
    UPDATE quorate.plan SET region = state ->> 'region', changes = (state ->> 'changes')::bigint;
    UPDATE quorate.heartbeat SET needs = (state ->> 'changes')::bigint;
END;
