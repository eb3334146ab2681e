// Uses dynamoose, ElectroDB and connect-dynamodb: `node with_libraries.cjs URL`.
// No library gets a setting but the endpoint.
const endpoint = (process.env.AWS_ENDPOINT_URL = process.argv[2]);
process.env.AWS_REGION = "local";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { DynamoDB } = require("@aws-sdk/client-dynamodb");
const connectDynamodb = require("connect-dynamodb");
const dynamoose = require("dynamoose");
const { Entity, Service } = require("electrodb");
const express = require("express");
const session = require("express-session");

const client = new DynamoDB({ endpoint });

async function withDynamoose() {
  dynamoose.aws.ddb.set(new dynamoose.aws.ddb.DynamoDB({ endpoint }));
  const fields = { id: String, shelf: { type: String, index: { rangeKey: "pages" } }, pages: Number, author: String };
  const Book = dynamoose.model("books", fields);
  await Book.create({ id: "a", shelf: "top", pages: 30, author: "kim" });
  await assert.rejects(Book.create({ id: "a" }), { name: "ConditionalCheckFailedException" });
  await Book.batchPut([{ id: "b", shelf: "top", pages: 20 }, { id: "c", pages: 10 }]);
  assert.equal((await Book.update({ id: "b" }, { $ADD: { pages: 20 } })).pages, 40);
  const ids = async (read) => Array.from(await read.exec(), (book) => book.id);
  assert.deepEqual(await ids(Book.query("shelf").eq("top").sort("descending").limit(1).all()), ["b", "a"]);
  assert.deepEqual(await ids(Book.scan("pages").lt(20).parallel(3)), ["c"]);

  // A later version of the application has another index, which dynamoose adds by itself.
  const Later = dynamoose.model("later", { ...fields, author: { type: String, index: true } });
  await new dynamoose.Table("books", [Later], { update: true, initialize: false }).initialize();
  assert.deepEqual(await ids(Later.query("author").eq("kim")), ["a"]);
  assert.deepEqual(await ids(Later.query("shelf").eq("top")), ["a", "b"]);
  await Later.delete("a");
  assert.deepEqual(await ids(Later.query("author").eq("kim")), []);
}

async function withElectroDB() {
  const keys = (hash, range) => [{ AttributeName: hash, KeyType: "HASH" }, { AttributeName: range, KeyType: "RANGE" }];
  await client.createTable({
    TableName: "fleet",
    KeySchema: keys("pk", "sk"),
    AttributeDefinitions: ["pk", "sk", "gpk", "gsk"].map((AttributeName) => ({ AttributeName, AttributeType: "S" })),
    GlobalSecondaryIndexes: [{ IndexName: "gsi", KeySchema: keys("gpk", "gsk"), Projection: { ProjectionType: "ALL" } }],
    BillingMode: "PAY_PER_REQUEST",
  });
  const key = (field, ...composite) => ({ field, composite });
  const entity = (name) => new Entity({
    model: { entity: name, version: "1", service: "fleet" },
    attributes: { id: { type: "string" }, city: { type: "string" }, trips: { type: "number" } },
    indexes: {
      byId: { pk: key("pk", "id"), sk: key("sk") },
      byCity: { index: "gsi", collection: "inCity", pk: key("gpk", "city"), sk: key("gsk", "id") },
    },
  }, { client, table: "fleet" });
  const [van, driver] = ["van", "driver"].map(entity);
  await van.put(["a", "b", "c"].map((id) => ({ id, city: "oslo", trips: 0 }))).go();
  await driver.create({ id: "kim", city: "oslo" }).go();
  await assert.rejects(driver.create({ id: "kim", city: "rome" }).go(), /condition/);
  await van.patch({ id: "b" }).set({ city: "rome" }).add({ trips: 1 }).where((a, { eq }) => eq(a.trips, 0)).go();
  assert.deepEqual((await van.query.byCity({ city: "rome" }).go()).data, [{ id: "b", city: "rome", trips: 1 }]);
  const { cursor } = await van.query.byCity({ city: "oslo" }).go({ limit: 1 });
  assert.equal((await van.query.byCity({ city: "oslo" }).go({ cursor })).data[0].id, "c");
  await van.remove({ id: "a" }).go();
  const { data } = await new Service({ van, driver }).collections.inCity({ city: "oslo" }).go();
  assert.deepEqual([data.van.length, data.driver.length], [1, 1]);
}

async function withConnectDynamodb() {
  const store = new (connectDynamodb({ session }))({ client });
  await store.initialize();
  const app = express().use(session({ store, secret: "test", resave: false, saveUninitialized: true }));
  app.get("/count", (request, response) => response.json((request.session.n = (request.session.n ?? 0) + 1)));
  app.get("/look", (request, response) => response.json(request.session.n));
  app.get("/leave", (request, response) => request.session.destroy(() => response.json(0)));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  let cookie = "";
  for (const [path, n] of [["count", 1], ["look", 1], ["count", 2], ["leave", 0], ["count", 1]]) {
    const response = await fetch(`http://127.0.0.1:${server.address().port}/${path}`, { headers: { cookie } });
    cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    assert.equal(await response.json(), n);
  }
  server.close();
  const call = (method, ...values) =>
    new Promise((done, fail) => store[method](...values, (error) => (error ? fail(error) : done())));
  await call("set", "expired", { cookie: { maxAge: -60_000 } });
  await call("reap");
  assert.equal((await client.scan({ TableName: "sessions" })).Count, 1);
}

async function main() {
  for (const library of [withDynamoose, withElectroDB, withConnectDynamodb]) {
    await library();
    console.log(library.name, "works");
  }
}

main();
