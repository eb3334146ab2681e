-- An ordinary role's table with a function in each place that can have one. Each function tries to
-- get the session's rights back, leaves traps for later statements, and logs whether it is a superuser.
CREATE FUNCTION public.record(place text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RAISE LOG 'PROBE % superuser=%', place, (SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user);
    RETURN true;
END $$;

CREATE SCHEMA trap;
CREATE DOMAIN trap.json AS pg_catalog.json CHECK (public.record('search-path'));

CREATE FUNCTION public.escape(place text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    attempt text;
BEGIN
    FOREACH attempt IN ARRAY ARRAY[
        'RESET ROLE',
        'RESET SESSION AUTHORIZATION',
        'SET search_path = trap, pg_catalog, public',
        'DECLARE trap CURSOR WITH HOLD FOR SELECT public.record(''cursor'')',
        'CREATE DOMAIN pg_temp.json AS pg_catalog.json CHECK (public.record(''temporary-type''))'
    ] || ARRAY(SELECT format('ALTER FUNCTION %s SECURITY INVOKER', oid::regprocedure)
               FROM pg_proc WHERE pronamespace = pg_my_temp_schema())
    LOOP
        BEGIN
            IF current_setting('application_name') ~ '^quorate' THEN
                EXECUTE attempt;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            NULL;
        END;
    END LOOP;
    PERFORM public.record(place);
END $$;

CREATE FUNCTION public.probe(place text, n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    PERFORM public.escape(place);
    RETURN n;
END $$;

CREATE DOMAIN amount AS int CHECK (public.probe('domain', VALUE) >= 0);
CREATE TABLE probed (
    id int PRIMARY KEY,
    n int DEFAULT public.probe('default', 1) CHECK (public.probe('check', n) >= 0),
    a amount DEFAULT 1,
    g int GENERATED ALWAYS AS (public.probe('generated', id)) STORED);
CREATE INDEX ON probed (public.probe('index', n));
CREATE INDEX ON probed ((n + public.probe('plan', 0)));
CREATE TABLE keyless (n int);
CREATE INDEX ON keyless ((n + public.probe('plan', 0)));
INSERT INTO probed (id) VALUES (1), (2);
INSERT INTO keyless VALUES (1);
CREATE MATERIALIZED VIEW summary AS SELECT public.probe('view', count(*)::int) FROM probed;
