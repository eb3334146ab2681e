// Tests the page of a simulated cluster in a headless Chromium. See README.md.
import { spawn } from "node:child_process";
import { Browser, BEHIND_MS_MAX, answers, judge, last, must, option, silent, within } from "./browser.mjs";

const BYTES_MAX = 150 * 1024;
const port = option("--port") ?? "16434", origin = `http://127.0.0.1:${port}`;

// Starts the server, which is a test of the program. It gets its own process group, so that `stop` also
// ends the processes that cargo starts.
function serve(nodes, still = "") {
  const program = option("--program");
  const [command, ...rest] = program
    ? [program, "--ignored", "a_page_for_a_browser"]
    : ["cargo", "test", "-q", "-p", "quorate-server", "--lib", "--", "--ignored", "a_page_for_a_browser"];
  const env = { ...process.env, QUORATE_PAGE_AT: `127.0.0.1:${port}`, QUORATE_PAGE_NODES: String(nodes), QUORATE_PAGE_STILL: still };
  const child = spawn(command, rest, { env, detached: true, stdio: "ignore" });
  return { stop: () => { try { process.kill(-child.pid, "SIGKILL"); } catch { /* it has ended already */ } } };
}

async function first(browser) {
  const tab = await browser.tab(origin);
  await tab.look(1280, 1500, false, "light");
  await tab.paint();
  const fresh = await browser.tab(origin);
  await fresh.send("Network.setCacheDisabled", { cacheDisabled: true });
  await fresh.go("/");
  must(fresh.bytes > 1000 && fresh.bytes <= BYTES_MAX, `${fresh.bytes} bytes in all`);
  await tab.shot("light");
  await views(tab);
  await live(tab);
  await keyboard(tab);
  for (const scheme of ["light", "dark"]) {
    await tab.look(1280, 1500, false, scheme);
    await tab.contrast(scheme);
  }
  await tab.shot("dark");
  await tab.look(390, 844, true, "light");
  await tab.narrow("light");
  await tab.shot("phone");
  tab.clean("looking");
  return tab;
}

// The overview of a healthy cluster fits a laptop's screen, and every view is readable on a phone.
async function views(tab) {
  await tab.look(1280, 720, false, "light");
  const fits = `document.querySelector(".sentence").textContent.includes("All is well") && document.documentElement.scrollHeight <= innerHeight`;
  must(await tab.until(fits, 6000), "the overview fits 1280 by 720 pixels");
  for (const address of await tab.ask(`[...document.querySelectorAll("body > nav a")].map((a) => a.pathname)`)) {
    const name = address.split("/").at(-1) || "overview";
    for (const [width, phone, scheme] of [[1280, false, "light"], [390, true, "dark"]]) {
      await tab.look(width, 844, phone, scheme);
      await tab.go(address);
      await tab.contrast(`${name}, ${scheme}`);
      if (phone) await tab.narrow(name);
      await tab.shot(`${name}-${width}`, true);
    }
  }
  await tab.look(1280, 1500, false, "light");
}

async function live(tab) {
  await tab.go("/page/events");
  must(await tab.until(`document.getElementById("link").textContent === "live"`, 5000), "the page is live");
  const sentence = `document.querySelector(".sentence").textContent`;
  const well = `${sentence}.includes("All is well")`;
  await tab.until(well, 6000);
  await tab.ask(`document.querySelector("#events details").open = true; window.same = true; document.querySelector("#events summary").focus()`);
  must(await tab.until(`!${well}`, 6000), "problems appear without a reload");
  must(await tab.ask(`document.title.startsWith("! ")`), "also in the title");
  must(await tab.ask(`window.same && document.querySelector("#events details").open`), "unfolded details stay open");
  must(await tab.ask(`document.activeElement.nodeName === "SUMMARY"`), "the focus stays");
  // The simulated cluster changes every two seconds. A larger or smaller distance shows a late update.
  const turns = await tab.ask(`new Promise((done) => { const seen = []; new MutationObserver(() => { seen.push(performance.now()); if (seen.length > 3) done(seen); })
    .observe(document.querySelector("#now .live"), { subtree: true, childList: true, characterData: true, attributes: true }); })`);
  const late = Math.max(...turns.slice(1).map((at, i) => (at - turns[i]) % 2000).map((ms) => Math.min(ms, 2000 - ms)));
  within(late, BEHIND_MS_MAX, "changes appear within");
}

async function keyboard(tab) {
  await tab.go("/");
  await tab.tabulate();
  must(await tab.ask(`document.activeElement.className === "skip"`), "the first Tab reaches the link to the content");
  must(await tab.ask(`document.activeElement.getBoundingClientRect().left >= 0`), "which is visible");
  await tab.enter();
  must(await tab.until(`document.activeElement.id === "main"`, 1000), "and works");
  let stops = 0;
  for (; stops < 8; stops++) {
    await tab.tabulate();
    if (!await tab.ask(`getComputedStyle(document.activeElement).outlineStyle !== "none"`)) break;
  }
  must(stops === 8, "the focus is always visible");
}

async function withoutScript(browser) {
  const tab = await browser.tab(origin);
  await tab.send("Emulation.setScriptExecutionDisabled", { value: true });
  await tab.go("/");
  const { root } = await tab.send("DOM.getDocument", { depth: -1 });
  const { outerHTML } = await tab.send("DOM.getOuterHTML", { nodeId: root.nodeId });
  must(outerHTML.includes("Zone b") && outerHTML.includes('http-equiv="refresh"'), "without JavaScript the page is complete and reloads itself");
}

async function action(browser) {
  const tab = await browser.tab(origin);
  const fill = (token) => tab.ask(`document.getElementById("token").value = "${token}"; document.querySelector("main form").submit()`);
  await tab.go("/page/login");
  await fill("nonsense");
  must(await tab.until(`document.querySelector(".bad")?.textContent.includes("not this node's")`, 3000), "a wrong token is rejected");
  await fill("secret");
  must(await tab.until(`document.querySelector(".banner:not([hidden])")?.textContent.includes("logged in")`, 3000), "the right token logs in");
  must(!await tab.ask(`document.cookie.includes("quorate")`), "scripts cannot read the login's cookie");
  await tab.ask(`document.querySelector('[name=deed][value=pause], [name=deed][value=resume]').form.submit()`);
  must(await tab.until(`document.querySelector("h1")?.textContent.includes("utomation?")`, 3000), "an action asks for a confirmation");
  must(await tab.ask(`document.querySelector(".ask").textContent.includes("no standby takes over")`), "and shows its consequences");
  await tab.look(1280, 700, false, "light");
  await tab.shot("question");
  await tab.ask(`document.querySelector("main form").submit()`);
  must(await tab.until(`document.querySelector(".banner:not([hidden])")`, 3000), "a confirmation from the node's own page is accepted");
}

async function lost(tab, server) {
  await tab.go("/");
  await tab.until(`document.getElementById("link").textContent === "live"`, 5000);
  server.stop();
  must(await tab.until(`document.getElementById("link").textContent.startsWith("not connected since")`, 9000), "the page reports a lost server");
  const again = serve(3);
  await answers(origin);
  must(await tab.until(`document.getElementById("link").textContent === "live"`, 25000), "and finds it again");
  return again;
}

// The page of fifty nodes and five hundred slots must still be small, quick and readable.
async function huge(browser) {
  const tab = await browser.tab(origin);
  await tab.look(1280, 1000, false, "light");
  await tab.paint();
  const fresh = await browser.tab(origin);
  await fresh.send("Network.setCacheDisabled", { cacheDisabled: true });
  await fresh.go("/");
  must(fresh.bytes > 1000 && fresh.bytes <= BYTES_MAX, `fifty nodes: ${fresh.bytes} bytes in all`);
  must(await tab.ask(`document.querySelectorAll(".zone").length === 5 && document.querySelectorAll(".zone [id^=node-]").length === 49`), "fifty nodes: the page shows each node in its zone");
  const overflowing = `[...document.querySelectorAll(".card, .chip")].filter((e) => e.scrollWidth > e.clientWidth + 1).map((e) => e.id).join(" ")`;
  for (const [width, height, phone, screens] of [[1280, 1000, false, 8], [390, 844, true, 24]]) {
    const name = phone ? "phone" : "desktop";
    for (const scheme of ["light", "dark"]) {
      await tab.look(width, height, phone, scheme);
      await tab.contrast(`fifty nodes, ${name}, ${scheme}`);
      await tab.shot(`fifty-${name}-${scheme}`);
    }
    const long = await tab.ask(`document.documentElement.scrollHeight / ${height}`);
    must(long <= screens, `fifty nodes: ${long.toFixed(1)} screens of a ${name}, at most ${screens}`);
    must(await tab.ask(overflowing) === "", `fifty nodes: no text overflows on a ${name} ${await tab.ask(overflowing)}`);
  }
  await tab.narrow("fifty nodes");
  for (const address of await tab.ask(`[...document.querySelectorAll("body > nav a")].map((a) => a.pathname)`)) {
    await tab.go(address);
    await tab.ask(`document.querySelectorAll("details").forEach((e) => { e.open = true; })`);
    await tab.narrow(`fifty nodes, ${address} unfolded`);
  }
  tab.clean("fifty nodes");
}

// Saves the pictures of the manual.
async function pictures(browser) {
  for (const [still, height] of [["well", 720], ["trouble", 900]]) {
    server = serve(3, still);
    await answers(origin);
    const tab = await browser.tab(origin);
    await tab.look(1280, height, false, "light");
    await tab.go("/");
    must(await tab.until(`document.getElementById("link").textContent === "live"`, 5000), `the page is live: ${still}`);
    await tab.shot(`page-${still}`);
    if (still === "well") {
      await tab.look(840, 380, false, "light");
      await tab.go("/page/act?deed=pause");
      await tab.shot("page-question");
    }
    server.stop();
    await silent(origin);
  }
}

async function all(browser) {
  server = serve(3);
  await answers(origin);
  const tab = await first(browser);
  await withoutScript(browser);
  await action(browser);
  server = await lost(tab, server);
  server.stop();
  await silent(origin);
  server = serve(50);
  await answers(origin);
  await huge(browser);
}

let server = { stop() {} };
const browser = new Browser();
last(() => { server.stop(); browser.child.kill("SIGKILL"); });
try {
  await (process.argv.includes("--pictures") ? pictures(browser) : all(browser));
} finally {
  server.stop();
  await browser.stop();
}
judge();
