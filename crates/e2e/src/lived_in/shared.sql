-- The schema that every role may use.
CREATE SCHEMA shop;
GRANT USAGE ON SCHEMA shop TO PUBLIC;
ALTER DEFAULT PRIVILEGES IN SCHEMA shop GRANT ALL ON TABLES TO PUBLIC;
ALTER DEFAULT PRIVILEGES IN SCHEMA shop GRANT ALL ON SEQUENCES TO PUBLIC;

CREATE DOMAIN shop.amount AS numeric(12, 2) CHECK (VALUE >= 0);
CREATE TABLE shop.transfers (id int PRIMARY KEY, amount shop.amount);

-- Row security: each request names its tenant, which is the last digit of a document's ID.
CREATE FUNCTION shop.current_tenant() RETURNS int STABLE LANGUAGE sql AS $$
    SELECT nullif(current_setting('app.tenant', true), '')::int
$$;

CREATE FUNCTION shop.enter(tenant int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('app.tenant', tenant::text, true);
END $$;

CREATE TABLE shop.documents (id int PRIMARY KEY, tenant int NOT NULL, title text);
INSERT INTO shop.documents SELECT n, n % 10, 'document ' || n FROM generate_series(1, :rows) n;
ALTER TABLE shop.documents ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON shop.documents USING (tenant = shop.current_tenant());
ANALYZE shop.documents;

-- An insert into `events` reaches a default, a sequence, a partition and a trigger.
CREATE SEQUENCE shop.ids;

CREATE FUNCTION shop.next_id() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN nextval('shop.ids');
END $$;

CREATE FUNCTION shop.stamp() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.at := now();
    RETURN NEW;
END $$;

CREATE TABLE shop.events (id bigint PRIMARY KEY DEFAULT shop.next_id(), document int, at timestamptz)
    PARTITION BY HASH (id);
CREATE TABLE shop.events_0 PARTITION OF shop.events FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE shop.events_1 PARTITION OF shop.events FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TRIGGER stamp BEFORE INSERT ON shop.events FOR EACH ROW EXECUTE FUNCTION shop.stamp();
CREATE MATERIALIZED VIEW shop.activity AS SELECT document, count(*) FROM shop.events GROUP BY 1;

-- Code that leaves session state. Statements that cannot reach it should not pay for it.
CREATE FUNCTION shop.report() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    CREATE TEMP TABLE IF NOT EXISTS report_lines AS SELECT * FROM shop.activity;
    RETURN (SELECT count(*) FROM report_lines);
END $$;

CREATE FUNCTION shop.remember(setting text, value text) RETURNS text LANGUAGE sql AS $$
    SELECT set_config(setting, value, false)
$$;

CREATE FUNCTION shop.count_rows(relation regclass, OUT total bigint) LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('SELECT count(*) FROM %s', relation) INTO total;
END $$;

CREATE PROCEDURE shop.import_events(total int) LANGUAGE plpgsql AS $$
BEGIN
    SET LOCAL synchronous_commit = off;
    INSERT INTO shop.events (document) SELECT generate_series(1, total);
END $$;

CREATE FUNCTION shop.claim_job() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_lock(NEW.id);
    PERFORM set_config('app.job', NEW.id::text, false);
    RETURN NEW;
END $$;

CREATE TABLE shop.jobs (id bigserial PRIMARY KEY, worker text);
CREATE TRIGGER claim BEFORE UPDATE ON shop.jobs FOR EACH ROW EXECUTE FUNCTION shop.claim_job();
CREATE VIEW shop.free_jobs AS SELECT id FROM shop.jobs WHERE pg_try_advisory_lock(id);
