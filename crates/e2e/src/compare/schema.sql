-- Logins and statements choose these as their role.
CREATE ROLE clerk ROLE app;
CREATE ROLE auditor ROLE app;

-- No unique key, so that a write which ran twice leaves two rows.
CREATE TABLE items (owner int, id int) WITH (autovacuum_enabled = off);
CREATE INDEX ON items (owner);

-- Some writes also leave a key, which another session can retry with ON CONFLICT DO NOTHING.
CREATE TABLE keys (owner int, id int, PRIMARY KEY (owner, id)) WITH (autovacuum_enabled = off);

CREATE TABLE deferred (owner int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE SEQUENCE numbers;

CREATE FUNCTION volatile_write(int, int) RETURNS int LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO items VALUES ($1, $2);
    INSERT INTO keys VALUES ($1, $2) ON CONFLICT DO NOTHING;
    RETURN $2;
END $$;

CREATE FUNCTION stable_write(int, int) RETURNS int STABLE LANGUAGE plpgsql AS $$
BEGIN
    RETURN volatile_write($1, $2);
END $$;

CREATE PROCEDURE write_and_commit(int, int, pause float8 = 0) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM volatile_write($1, $2);
    COMMIT;
    PERFORM pg_sleep(pause);
END $$;

-- For the directed cases.
CREATE TABLE stock AS SELECT 1 AS n;
CREATE TABLE barrier AS SELECT 1 AS n;
CREATE TABLE seats AS SELECT generate_series(1, 2) AS n;

-- Waits for `barrier` at the second row. Its notice makes PostgreSQL send the first one whole.
CREATE FUNCTION stable_wait(int) RETURNS int STABLE LANGUAGE plpgsql AS $$
BEGIN
    IF $1 > 1 THEN
        RAISE NOTICE 'waiting';
        PERFORM FROM barrier;
    END IF;
    RETURN $1;
END $$;

GRANT ALL ON ALL TABLES IN SCHEMA public TO app, clerk, auditor;
GRANT ALL ON numbers TO app, clerk, auditor;
