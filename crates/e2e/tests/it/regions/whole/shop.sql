CREATE TABLE customer (id serial PRIMARY KEY, name text NOT NULL UNIQUE, joined timestamptz DEFAULT now());
CREATE TABLE product (id serial PRIMARY KEY, title text NOT NULL, price numeric(12, 2) CHECK (price >= 0));
CREATE TABLE stock (
    id serial PRIMARY KEY,
    product int NOT NULL REFERENCES product,
    warehouse text NOT NULL,
    allocated int NOT NULL DEFAULT 0,
    UNIQUE (product, warehouse));
CREATE TABLE orders (
    id bigserial PRIMARY KEY,
    number bigint NOT NULL UNIQUE,
    customer int NOT NULL REFERENCES customer,
    state text NOT NULL DEFAULT 'open',
    details jsonb);
CREATE TABLE line (
    id bigserial PRIMARY KEY,
    orders bigint NOT NULL REFERENCES orders ON DELETE CASCADE,
    stock int NOT NULL REFERENCES stock,
    quantity int NOT NULL);
CREATE INDEX ON line (orders);
CREATE TABLE audit (at timestamptz DEFAULT now(), what text);
CREATE TABLE picture (id int PRIMARY KEY, body text);

CREATE FUNCTION allocate() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE stock SET allocated = allocated + NEW.quantity WHERE id = NEW.stock;
    INSERT INTO audit (what) VALUES ('line ' || NEW.id);
    RETURN NULL;
END $$;
CREATE TRIGGER allocate AFTER INSERT ON line FOR EACH ROW EXECUTE FUNCTION allocate();

INSERT INTO customer (name) SELECT 'customer ' || n FROM generate_series(1, 20) n;
INSERT INTO product (title, price) SELECT 'product ' || n, n FROM generate_series(1, 5) n;
INSERT INTO stock (product, warehouse) SELECT id, 'main' FROM product;
