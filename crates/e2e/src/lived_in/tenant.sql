-- One tenant's schema. All tenants use the same names, and find their own through "$user".
CREATE SCHEMA :tenant AUTHORIZATION :tenant;
SET LOCAL ROLE :tenant;

CREATE TABLE :tenant.customers (id int PRIMARY KEY, name varchar(80), manager name DEFAULT user);
CREATE TABLE :tenant.products (id int PRIMARY KEY, price int CHECK (price >= 0));
CREATE TABLE :tenant.orders (
    id bigserial PRIMARY KEY,
    customer int REFERENCES :tenant.customers ON DELETE CASCADE,
    total int
);
CREATE TABLE :tenant.addresses (customer int PRIMARY KEY, city varchar(80));
CREATE TABLE :tenant.preferences (name varchar(40) PRIMARY KEY, value varchar(200));

-- These only grow, so they need no replica identity.
CREATE TABLE :tenant.payments (order_id bigint, amount int);
CREATE TABLE :tenant.migrations (version int);
CREATE TABLE :tenant.audit (order_id bigint, action varchar(8)) PARTITION BY LIST (action);
CREATE TABLE :tenant.audit_inserts PARTITION OF :tenant.audit FOR VALUES IN ('INSERT');
CREATE TABLE :tenant.audit_others PARTITION OF :tenant.audit DEFAULT;

CREATE VIEW :tenant.revenue AS SELECT customer, sum(total) FROM :tenant.orders GROUP BY customer;

ALTER TABLE :tenant.customers ENABLE ROW LEVEL SECURITY;
CREATE POLICY managed ON :tenant.customers USING (manager = user);

CREATE FUNCTION :tenant.audit_order() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO :tenant.audit VALUES (NEW.id, TG_OP);
    RETURN NULL;
END $$;

CREATE TRIGGER audit AFTER INSERT OR UPDATE ON :tenant.orders
    FOR EACH ROW EXECUTE FUNCTION :tenant.audit_order();

CREATE FUNCTION :tenant.place_order(buyer int, amount int, OUT placed bigint) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext(':tenant'), buyer);
    INSERT INTO :tenant.orders (customer, total) VALUES (buyer, amount) RETURNING id INTO placed;
END $$;

INSERT INTO :tenant.customers VALUES (1, 'first customer');
RESET ROLE;
