// Tests the list of clients on a real cluster: a client of n3 waits for a lock that a client of n2 holds.
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { must } from "./browser.mjs";

const PAGE_MS_MAX = 30000;
const SECTION = `document.getElementById("clients").textContent`;
const STATEMENT = "update seen set at = now() where '<b>secret</b>' <> '';";

/**
 * Starts a psql that stays connected until its input ends.
 * @param {import("./cluster.mjs").Cluster} cluster
 * @param {string} node
 * @param {string} application
 * @param {string} sql
 */
function connect(cluster, node, application, sql) {
  const password = readFileSync(join(cluster.home("n1"), "superuser.password"), "utf8").trim();
  const env = { ...process.env, PGPASSWORD: password, PGAPPNAME: application };
  const psql = spawn("psql", ["-qX", `postgresql://postgres@${cluster.address(node, 0)}/postgres`], { env, stdio: ["pipe", "ignore", "ignore"] });
  psql.stdin.write(`${sql}\n`);
  return psql;
}

/**
 * An expression for the cells of an application's row, by their labels.
 * @param {string} application
 * @returns {string}
 */
const row = (application) => `[...document.querySelectorAll("#clients tbody")]
  .map((body) => Object.fromEntries([...body.querySelectorAll("td")].map((td) => [td.dataset.label, td.textContent])))
  .find((cells) => cells.Application === "${application}")`;

/**
 * Needs n1 as the writer.
 * @param {import("./browser.mjs").Browser} browser
 * @param {import("./cluster.mjs").Cluster} cluster
 * @returns {Promise<void>}
 */
export async function clients(browser, cluster) {
  const tab = await browser.tab(cluster.origin("n3"));
  await tab.look(1280, 720, false, "light");
  await tab.go("/page/clients");
  await tab.until(`${row("psql")}?.State === "idle"`, PAGE_MS_MAX);
  const blocker = connect(cluster, "n2", "billing", "begin; update seen set at = now();");
  must(await tab.until(`${row("billing")}?.State === "idle in transaction"`, PAGE_MS_MAX), "a new client appears without a reload");
  const blocked = connect(cluster, "n3", "checkout", STATEMENT);
  must(await tab.until(`${row("checkout")}?.State === "blocked"`, PAGE_MS_MAX), "the page shows a blocked client");
  const holder = await tab.ask(row("billing"));
  const waiter = await tab.ask(row("checkout"));
  must(waiter.Locks.includes(`waits for ${holder.ID}`) && holder.Locks.includes("blocks 1"), "and its blocker");
  must(holder.Gateway === "n2" && holder.Process.startsWith("n1/") && holder.Address.startsWith("127.0.0.1:"), "with gateway, server process and address");
  const whole = await (await fetch(`${tab.origin}/page/clients`)).text();
  must(!waiter.Statement && whole.includes("checkout") && !whole.includes("secret"), "a reader sees no statement");

  await tab.go("/page/login");
  await tab.until(`document.activeElement.id === "token"`, PAGE_MS_MAX);
  await tab.type(cluster.token("n3"));
  await tab.leads(() => tab.enter());
  await tab.go("/page/clients");
  must((await tab.ask(row("checkout"))).Statement === STATEMENT, "an operator sees the statement, as text");
  await tab.contrast("clients, light");
  await tab.shot("clients");
  await tab.look(390, 844, true, "dark");
  await tab.contrast("clients, dark");
  await tab.narrow("clients");
  await tab.shot("clients-phone");
  await tab.ask(`fetch("/page/logout", { method: "POST" }).then(() => true)`);
  must(await tab.until(`${SECTION}.includes("checkout") && !${SECTION}.includes("secret")`, PAGE_MS_MAX), "an open page loses the statements with its login");

  blocker.stdin.end();
  blocked.stdin.end();
  must(await tab.until(`!${row("billing")} && !${row("checkout")}`, PAGE_MS_MAX), "clients that have left disappear");
  tab.clean("clients");
  await tab.send("Page.close");
}
