// Writes with node-postgres. The protocol is in src/attack/drivers/protocol.rs.
"use strict";

const { createInterface } = require("node:readline");
const { setTimeout: pause } = require("node:timers/promises");
const { Client, DatabaseError } = require("pg");

const TABLE = process.argv[2];
const INSERT = { name: "insert", text: `INSERT INTO ${TABLE} VALUES ($1, $2)` };

/** @typedef {(db: Client, action: string, id: number, thinkMs: number) => Promise<void>} Write */

class Abandoned extends Error {}

/** @type {(host: string, port: number, timeoutMs: number) => Promise<Client>} */
async function connect(host, port, timeoutMs) {
  const timeouts = { connectionTimeoutMillis: timeoutMs, query_timeout: timeoutMs };
  const db = new Client({ host, port, ...timeouts });
  // Without a listener, a connection that breaks between two queries ends the process.
  db.on("error", (error) => console.error(error.message));
  await db.connect();
  return db;
}

/** @type {(db: Client, id: number, part: number) => Promise<void>} */
async function insert(db, id, part) {
  await db.query({ ...INSERT, values: [id, part] });
}

/** @type {Write} */
async function work(db, action, id, thinkMs) {
  await insert(db, id, 1);
  if (action === "nested") {
    await db.query("SAVEPOINT kept");
    await insert(db, id, 2);
    await db.query("RELEASE SAVEPOINT kept");
    await db.query("SAVEPOINT undone");
    await insert(db, id, 3);
    await pause(thinkMs);
    await db.query("ROLLBACK TO SAVEPOINT undone");
    return;
  }
  await insert(db, id, 2);
  await pause(thinkMs);
  if (action === "abandon") {
    throw new Abandoned();
  }
}

/**
 * node-postgres has no transaction helper. Applications send the statements, and ignore their tags.
 * @type {Write}
 */
async function transaction(db, action, id, thinkMs) {
  try {
    await db.query("BEGIN");
    await work(db, action, id, thinkMs);
  } catch (error) {
    await db.query("ROLLBACK");
    throw error;
  }
  console.log("committing");
  await db.query("COMMIT");
}

/** @type {Write} */
async function write(db, action, id, thinkMs) {
  if (action === "prepared") {
    await insert(db, id, 1);
  } else if (action === "literal") {
    await db.query(`INSERT INTO ${TABLE} VALUES (${id}, 1)`);
  } else if (action === "keyed") {
    await db.query(`INSERT INTO ${TABLE}_keyed VALUES ($1, 1) ON CONFLICT DO NOTHING`, [id]);
  } else {
    await transaction(db, action, id, thinkMs);
  }
}

/** @type {(error: unknown) => string} */
function answerTo(error) {
  if (error instanceof Abandoned) {
    return "abandoned";
  }
  const sqlstate = error instanceof DatabaseError ? error.code : "-";
  return `error ${sqlstate} ${JSON.stringify(String(error))}`;
}

/** @type {() => Promise<void>} */
async function main() {
  let db = new Client();
  console.log("ok");
  for await (const line of createInterface({ input: process.stdin })) {
    const [action, ...words] = line.split(" ");
    try {
      if (action === "connect") {
        // A silent gateway would never confirm the end.
        void db.end();
        db = await connect(words[0], Number(words[1]), 1000 * Number(words[2]));
      } else {
        await write(db, action, Number(words[0]), Number(words[1]));
      }
      console.log("ok");
    } catch (error) {
      console.log(answerTo(error));
    }
  }
  process.exit();
}

void main();
