-- A client's `search_path` decides which of these gets its row.
CREATE SCHEMA acme;
CREATE SCHEMA globex;
CREATE TABLE public.notes (
    id int,
    author text DEFAULT current_user,
    zone text DEFAULT current_setting('TimeZone'),
    tenant text
);
CREATE TABLE acme.notes (LIKE public.notes INCLUDING DEFAULTS);
CREATE TABLE globex.notes (LIKE public.notes INCLUDING DEFAULTS);

-- No rollback undoes `nextval`, so this counts how often statements have run.
CREATE SEQUENCE runs;
CREATE TABLE payments (amount int);

-- An argument above 100 chooses an error that an outdated prepared statement can also cause.
CREATE FUNCTION attempt(int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    codes text[] := '{42501, 42P01, 22012, 22P02, 0A000, 26000, XX000}';
BEGIN
    PERFORM nextval('runs');
    IF $1 > 100 THEN
        RAISE 'rejected' USING ERRCODE = codes[$1 - 100];
    END IF;
    RETURN $1;
END $$;

CREATE FUNCTION stable_attempt(int) RETURNS int STABLE LANGUAGE plpgsql AS $$
BEGIN
    RETURN attempt($1);
END $$;

CREATE PROCEDURE try(int) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM attempt($1);
END $$;

CREATE FUNCTION check_payment() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM attempt(NEW.amount);
    RETURN NEW;
END $$;

CREATE TRIGGER check_payment BEFORE INSERT ON payments FOR EACH ROW EXECUTE FUNCTION check_payment();

-- Sleeps until it is cancelled. If the cancel is lost, it ends before the client's patience does.
CREATE FUNCTION stable_nap(int) RETURNS int STABLE LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_sleep(20);
    RETURN $1;
END $$;

-- Customer 999 has only the five oldest orders. A plan for the other customers searches from the
-- newest order on, and reads the whole table for this one. ANALYZE reads all rows of so small a
-- table, so every server has the same statistics.
CREATE TABLE orders (id int PRIMARY KEY, customer int, note text) WITH (autovacuum_enabled = off);
INSERT INTO orders
SELECT id, CASE WHEN id <= 5 THEN 999 ELSE id % 20 END, repeat('x', 100)
FROM generate_series(1, 20000) id;
-- From version 19 on, the first query of a newly filled page would also read the visibility map.
CLUSTER orders USING orders_pkey;
CREATE INDEX ON orders (customer);
ANALYZE orders;

CREATE FUNCTION pages_read() RETURNS bigint STABLE LANGUAGE plpgsql AS $$
BEGIN
    RETURN pg_stat_get_xact_blocks_fetched('orders'::regclass);
END $$;

-- Wrongly declared: a plan keeps its value. PostgreSQL forgives that unless it keeps the plan.
CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
BEGIN
    RETURN current_setting('app.tenant', true);
END $$;

CREATE FUNCTION reset_zone() RETURNS void LANGUAGE plpgsql AS 'BEGIN RESET TimeZone; END';
CREATE FUNCTION reset_role() RETURNS void LANGUAGE sql AS 'RESET ROLE';
CREATE PROCEDURE reset_all() LANGUAGE plpgsql AS 'BEGIN RESET ALL; END';

CREATE FUNCTION reset_by_name(text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE 'RESET ' || $1;
END $$;

CREATE TABLE visits (id int);

CREATE FUNCTION end_visit() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    SET search_path TO DEFAULT;
    RETURN NULL;
END $$;

CREATE TRIGGER end_visit BEFORE INSERT ON visits FOR EACH ROW EXECUTE FUNCTION end_visit();

GRANT USAGE ON SCHEMA acme, globex TO PUBLIC;
GRANT ALL ON ALL TABLES IN SCHEMA public, acme, globex TO PUBLIC;
GRANT ALL ON runs TO PUBLIC;
