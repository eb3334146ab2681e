// Writes with postgres.js. The protocol is in src/attack/drivers/protocol.rs.
"use strict";

const { createInterface } = require("node:readline");
const { setTimeout: pause } = require("node:timers/promises");

/** @import postgres from "postgres" */

/** @type {typeof postgres} */
let driver;

const TABLE = process.argv[2];

class Abandoned extends Error {}

/** @type {(host: string, port: number, seconds: number) => postgres.Sql} */
function pool(host, port, seconds) {
  const connection = { statement_timeout: 1000 * seconds };
  const onnotice = console.error;
  return driver({ host, port, max: 1, connect_timeout: seconds, connection, onnotice });
}

/** @type {(sql: postgres.Sql | postgres.TransactionSql, id: number, part: number) => Promise<unknown>} */
function insert(sql, id, part) {
  return sql`INSERT INTO ${sql(TABLE)} VALUES (${id}, ${part})`;
}

/** @type {(sql: postgres.TransactionSql, id: number, thinkMs: number) => Promise<void>} */
async function nest(sql, id, thinkMs) {
  await insert(sql, id, 1);
  await sql.savepoint((inner) => insert(inner, id, 2));
  try {
    await sql.savepoint(async (inner) => {
      await insert(inner, id, 3);
      await pause(thinkMs);
      throw new Abandoned();
    });
  } catch (error) {
    if (!(error instanceof Abandoned)) {
      throw error;
    }
  }
}

/** @type {(sql: postgres.TransactionSql, action: string, id: number, thinkMs: number) => Promise<void>} */
async function work(sql, action, id, thinkMs) {
  if (action === "nested") {
    await nest(sql, id, thinkMs);
  } else {
    await Promise.all([insert(sql, id, 1), insert(sql, id, 2)]);
    await pause(thinkMs);
  }
  if (action === "abandon") {
    throw new Abandoned();
  }
  console.log("committing");
}

/** @type {(sql: postgres.Sql, action: string, id: number, thinkMs: number) => Promise<void>} */
async function write(sql, action, id, thinkMs) {
  if (action === "prepared") {
    // A busy pool sends queries on one connection, each with its Sync, and awaits no answer between.
    const written = insert(sql, id, 1);
    await Promise.allSettled([sql`SELECT pg_sleep(${thinkMs / 1000})`, written, sql`SELECT 1`]);
    await written;
  } else if (action === "literal") {
    await sql.unsafe(`INSERT INTO ${TABLE} VALUES (${id}, 1)`);
  } else if (action === "keyed") {
    await sql`INSERT INTO ${sql(`${TABLE}_keyed`)} VALUES (${id}, 1) ON CONFLICT DO NOTHING`;
  } else {
    let body = Promise.resolve();
    try {
      await sql.begin((inner) => (body = work(inner, action, id, thinkMs)));
    } finally {
      // A closed connection fails `begin` at once. The body must not print into the next answer.
      await Promise.allSettled([body]);
    }
  }
}

/** @type {(error: unknown) => string} */
function answerTo(error) {
  if (error instanceof Abandoned) {
    return "abandoned";
  }
  const sqlstate = error instanceof driver.PostgresError ? error.code : "-";
  return `error ${sqlstate} ${JSON.stringify(String(error))}`;
}

/** @type {() => Promise<void>} */
async function main() {
  // It is an ES module, and `import` alone ignores NODE_PATH.
  driver = (await import(require.resolve("postgres"))).default;
  /** @type {postgres.Sql | undefined} */
  let sql;
  console.log("ok");
  for await (const line of createInterface({ input: process.stdin })) {
    const [action, ...words] = line.split(" ");
    try {
      if (action === "connect") {
        void sql?.end({ timeout: 0 });
        sql = pool(words[0], Number(words[1]), Number(words[2]));
        await sql`SELECT 1`;
      } else if (sql) {
        await write(sql, action, Number(words[0]), Number(words[1]));
      } else {
        throw new Error("not connected");
      }
      console.log("ok");
    } catch (error) {
      console.log(answerTo(error));
    }
  }
  process.exit();
}

void main();
