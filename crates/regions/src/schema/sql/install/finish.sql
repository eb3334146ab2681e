-- Removes what only earlier releases had, and gives their exchanged tables what new ones get.

DO $$
BEGIN
    DROP FUNCTION IF EXISTS quorate.former_columns;
EXCEPTION WHEN dependent_objects_still_exist THEN
    -- An operator's own view or function must not stop the upgrade.
END $$;

-- A user's publication FOR ALL TABLES, as Debezium creates it, includes Quorate's tables.
-- PostgreSQL then rejects updates of those without a replica identity.
DO $$
DECLARE
    keyless regclass;
BEGIN
    FOR keyless IN
        SELECT oid FROM pg_class c
        WHERE relnamespace = 'quorate'::regnamespace AND relkind = 'r' AND relreplident = 'd'
            AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)
    LOOP
        EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', keyless);
    END LOOP;
END $$;

-- Earlier revisions may have set a sequence's step without recording it.
SELECT quorate.accept_steps(ARRAY(SELECT seq FROM quorate.sequences(relid)))
FROM quorate.exchanged, quorate.schema_version WHERE coalesce(revision, 0) < 4;

SELECT quorate.create_functions(e), quorate.record_columns(relid) FROM quorate.exchanged e;
UPDATE quorate.exchanged e SET last_key_sql = quorate.last_key_sql(e) WHERE e.last_key_sql IS NULL;
SELECT quorate.adapt(NULL), quorate.align_sequences(), quorate.record_obstacles();
