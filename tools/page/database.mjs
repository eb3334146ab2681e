// Tests the view "Database" on a real cluster: a slow statement with HTML in its text runs on a replica.
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { must } from "./browser.mjs";
import { serving } from "./cluster.mjs";

const PAGE_MS_MAX = 60000;
const HTML = "<img src=x onerror=alert(1)><b>planted</b>";
const SLOW = `select count(*) as "${HTML}" from orders a, orders b where a.id + b.id < 0`;
const MAIN = `document.querySelector("main")`;

/**
 * Runs statements through a gateway.
 * @param {import("./cluster.mjs").Cluster} cluster
 * @param {string[]} statements
 * @returns {Promise<void>}
 */
async function sql(cluster, ...statements) {
  const password = readFileSync(join(cluster.home("n1"), "superuser.password"), "utf8").trim();
  const env = { ...process.env, PGPASSWORD: password, PGAPPNAME: "<i>report</i>" };
  const words = ["-qX", "-vON_ERROR_STOP=1", `postgresql://postgres@${cluster.address("n1", 0)}/postgres`];
  await promisify(execFile)("psql", [...words, ...statements.flatMap((it) => ["-c", it])], { env });
}

/**
 * An expression for the cells of a table's first row, by their labels.
 * @param {string} label
 * @returns {string}
 */
const first = (label) => `Object.fromEntries([...document.querySelectorAll('[aria-label^="${label}"] tbody:first-of-type td')]
  .map((td) => [td.dataset.label, td.textContent]))`;

/**
 * Restarts all servers, and so changes the writer.
 * @param {import("./browser.mjs").Browser} browser
 * @param {import("./cluster.mjs").Cluster} cluster
 * @returns {Promise<void>}
 */
export async function database(browser, cluster) {
  const tab = await browser.tab(cluster.origin("n3"));
  await tab.look(1280, 720, false, "light");
  await tab.go("/page/database");
  must(await tab.until(`${MAIN}.textContent.includes("shared_preload_libraries")`, PAGE_MS_MAX), "the page says how to enable pg_stat_statements");
  const terms = `document.querySelectorAll("#db-sessions .term").length`;
  const termsBefore = await tab.ask(terms);
  await cluster.quorate("config", "set", "postgresql.shared_preload_libraries", "pg_stat_statements", "--dir", cluster.home("n1"));
  await cluster.quorate("restart", "--rolling", "--dir", cluster.home("n1"));
  const writer = serving(await cluster.settled("n1"));
  await sql(cluster, "create extension pg_stat_statements",
    "create table orders with (autovacuum_enabled = off) as select generate_series(1, 12000) id", "delete from orders where id > 10000",
    "select pg_sleep(1)", "set quorate.read_from = replica", SLOW);

  const slowest = first("Statements by time");
  must(await tab.until(`${slowest}.Application === "<i>report</i>" && ${slowest}.Nodes !== "${writer}"`, PAGE_MS_MAX), "a replica's slow statement appears without a reload");
  const { Nodes: replica } = await tab.ask(slowest);
  must(await tab.ask(`document.querySelector('[aria-label^="Active sessions of ${replica}"] .on-processor').getBBox().height > 0`), "that replica's chart shows its processor");
  must(await tab.ask(terms) > termsBefore, "the charts mark the new writer");
  must(await tab.until(`${first("Read in sequence")}.Table === "public.orders"`, PAGE_MS_MAX), "its table is the most scanned");
  must(await tab.until(`${first("Most in need")}.Autovacuum === "off"`, PAGE_MS_MAX), "and needs a vacuum most");
  const whole = await (await fetch(`${tab.origin}/page/database`)).text();
  must(whole.includes("public.orders") && !whole.includes("planted") && !(await tab.ask(slowest)).Statement, "a reader sees no statement");

  await tab.go("/page/login");
  await tab.until(`document.activeElement.id === "token"`, PAGE_MS_MAX);
  await tab.type(cluster.token("n3"));
  await tab.leads(() => tab.enter());
  await tab.go("/page/database");
  must((await tab.ask(slowest)).Statement.includes(HTML), "an operator sees the statement");
  must(await tab.ask(`!${MAIN}.querySelector("img, i")`), "as text");
  await tab.contrast("database, light");
  await tab.shot("database", true);
  await tab.look(390, 844, true, "dark");
  await tab.contrast("database, dark");
  await tab.narrow("database");
  await tab.shot("database-phone");
  await tab.ask(`fetch("/page/logout", { method: "POST" }).then(() => true)`);
  must(await tab.until(`!${MAIN}.textContent.includes("planted")`, PAGE_MS_MAX), "an open page loses the statements with its login");
  tab.clean("database");
  await tab.send("Page.close");
}
