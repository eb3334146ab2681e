CREATE EXTENSION citext;
CREATE TYPE state AS ENUM ('open', 'paid', 'sent');
CREATE DOMAIN money_amount AS numeric(12, 2) CHECK (VALUE >= 0);
CREATE TABLE customers (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, mail citext UNIQUE, orders int NOT NULL DEFAULT 0);
CREATE TABLE orders (
    id bigint PRIMARY KEY, customer int NOT NULL REFERENCES customers, state state NOT NULL DEFAULT 'open',
    total money_amount, details jsonb, tags text[]);
CREATE INDEX ON orders (customer) WHERE state = 'open';
CREATE TABLE visits (id bigserial, shard int, PRIMARY KEY (id, shard)) PARTITION BY LIST (shard);
CREATE TABLE visits_even PARTITION OF visits FOR VALUES IN (0);
CREATE TABLE visits_odd PARTITION OF visits FOR VALUES IN (1);
CREATE TABLE audit (line text);
CREATE VIEW open_orders AS SELECT * FROM orders WHERE state = 'open';
CREATE FUNCTION count_order() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE public.customers SET orders = orders + 1 WHERE id = new.customer;
    INSERT INTO public.audit VALUES ('order ' || new.id);
    RETURN new;
END $$;
CREATE TRIGGER counted AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION count_order();
INSERT INTO customers (mail) SELECT n || '@example.com' FROM generate_series(1, 20) n;
INSERT INTO orders VALUES (0, 1);
INSERT INTO visits (shard) VALUES (0);
