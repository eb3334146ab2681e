-- Makes room for the current definitions.

-- An event trigger would run a mix of old and new functions. Other sessions never miss the
-- triggers, because this transaction creates them again.
DO $$
DECLARE
    name name;
BEGIN
    FOR name IN
        SELECT evtname FROM pg_event_trigger JOIN pg_proc p ON p.oid = evtfoid
        WHERE pronamespace = 'quorate'::regnamespace AND evtname ~ '^(aa_)?quorate_'
    LOOP
        EXECUTE format('DROP EVENT TRIGGER %I', name);
    END LOOP;
END $$;

-- Before 0.4.0, this function had another result type, which CREATE OR REPLACE cannot change.
DO $$
BEGIN
    IF pg_get_function_result(to_regproc('quorate.columns')) = 'SETOF pg_attribute' THEN
        ALTER FUNCTION quorate.columns RENAME TO former_columns;
    END IF;
END $$;
