// Tests the page of a real cluster in a headless Chromium, during failures and actions. See README.md.
import { rmSync } from "node:fs";
import { Browser, BEHIND_MS_MAX, judge, last, must, option, sleep } from "./browser.mjs";
import { Cluster, serving } from "./cluster.mjs";
import { Behind } from "./behind.mjs";
import { clients } from "./clients.mjs";
import { database } from "./database.mjs";

// Timeouts for changes of the cluster and of the page, on a busy machine.
const TURN_MS_MAX = 180000, PAGE_MS_MAX = 30000;
// The browser shows the page of HERE, which fails only at the end. VICTIM fails before.
const HERE = "n2", VICTIM = "n1";
const SIZES = { desk: [1200, 760, false], phone: [390, 844, true] };

const sentence = `document.querySelector(".sentence").lastChild.nodeValue`;
const isLive = `document.getElementById("link").textContent === "live"`;

async function looks(tab) {
  await tab.look(...SIZES.desk, "light");
  await tab.paint();
  must(await tab.until(isLive, PAGE_MS_MAX), "the page is live");
  must(await tab.until(`${sentence}.includes("All is well: ${VICTIM} writes")`, PAGE_MS_MAX), "and reports that all is well");
  await sleep(12000);
  await tab.shot("normal");
  for (const [what, size] of Object.entries(SIZES)) {
    for (const scheme of ["light", "dark"]) {
      await tab.look(...size, scheme);
      await tab.contrast(`${what}, ${scheme}`);
      if (what === "phone") await tab.narrow(`${what}, ${scheme}`);
      await tab.shot(`${what}-${scheme}`);
      await tab.shot(`${what}-${scheme}-whole`, true);
    }
  }
  await tab.look(...SIZES.desk, "light");
}

async function https(browser, cluster) {
  const tab = await browser.tab(cluster.origin(HERE).replace("http:", "https:"));
  await tab.send("Security.setIgnoreCertificateErrors", { ignore: true });
  await tab.go("/");
  must(await tab.until(isLive, PAGE_MS_MAX), "the page is live over HTTPS");
  await logIn(tab, cluster.token(HERE));
  const { cookies } = await tab.send("Network.getCookies");
  must(cookies.length === 1 && cookies[0].secure && cookies[0].httpOnly && cookies[0].sameSite === "Strict", "the login's cookie is hidden from scripts, other sites and HTTP");
  await reach(tab, `#login button`);
  await tab.leads(() => tab.enter());
  must((await tab.text("#login")).includes("read-only"), "after logging out the page is read-only");
  tab.clean("HTTPS");
}

// Requests without a login, or from a foreign page.
async function rejected(cluster, tab) {
  await tab.go("/page/actions");
  must(!await tab.ask(`document.querySelector("#act form, #act button")`), "without a login the page offers no action");
  must((await tab.text("#act")).includes("log in"), "only a link to log in");
  await tab.go("/");
  const origin = cluster.origin(HERE);
  const ask = async (path, headers = {}, body = undefined) => {
    const answer = await fetch(origin + path, { method: path.includes("?") ? "GET" : "POST", headers, body, redirect: "manual" });
    return [answer.status, answer.headers.get("location"), await answer.text(), answer.headers.get("set-cookie")];
  };
  const form = (fields) => new URLSearchParams(fields);
  const [, asked] = await ask("/page/act?deed=pause");
  const [, confirmed] = await ask("/page/act", {}, form({ deed: "pause" }));
  must(asked === "/page/login" && confirmed === "/page/login", "actions without a login lead to the login");
  const [bare, , why] = await ask("/api/pause");
  must(bare === 401 && why.includes("admin token"), `the API rejects them: ${why}`);
  const [wrong] = await ask("/api/pause", { authorization: "Bearer nonsense" });
  must(wrong === 401, "and a wrong token");
  const [, , , cookie] = await ask("/page/login", { origin }, form({ token: cluster.token(HERE) }));
  const login = cookie.split(";")[0];
  const [foreign] = await ask("/page/act", { cookie: login, origin: "http://elsewhere.example" }, form({ deed: "pause" }));
  must(foreign === 403, "a foreign page cannot use the login");
  const [unread, , again] = await ask("/page/act", { cookie: login, origin }, form({ deed: "pause", read: "something else" }));
  must(unread === 409 && again.includes("Quorate did nothing"), "a confirmation of other consequences leads to a new question");
  const [status, events] = [await cluster.get(HERE, "/api/status"), await cluster.get(HERE, "/api/events")];
  must(!status.paused && !events.some((e) => e.kind === "operator"), "none of these requests had an effect");
}

async function failover(cluster, tab, behind) {
  await behind.reset();
  await tab.ask(`window.same = true`);
  await cluster.kill(VICTIM);
  // A failover may be over within half a second, so this looks at the recorded facts.
  must(await tab.until(`"nobody writes" in window.shown`, PAGE_MS_MAX), "the page reports the lost writer without a reload");
  await tab.shot("lost");
  const next = serving(await cluster.until(HERE, (s) => s.writer !== VICTIM && serving(s), TURN_MS_MAX, 20));
  must(await tab.until(`${sentence}.startsWith("${next} writes")`, BEHIND_MS_MAX * 5), `and then that ${next} writes`);
  must((await tab.text(`#node-${VICTIM}`)).includes("gone") && (await tab.text(".source .name")) === next, "the section Cluster shows both nodes");
  await sleep(2000);
  await tab.shot("after");
  await behind.report("the loss of the writer");
  await behind.reset();
  cluster.start(VICTIM);
  await cluster.settled(HERE, TURN_MS_MAX);
  await sleep(2000);
  must(await tab.until(`document.getElementById("node-${VICTIM}").textContent.includes("following")`, PAGE_MS_MAX), "the lost node follows again");
  await behind.report("its return");
  must(await tab.ask(`window.same === true`), "all that without a reload");
  await tab.shot("back");
}

// Presses Tab until this element has the focus, which must always be visible.
async function reach(tab, selector, back = false) {
  for (let stops = 0; stops < 120; stops++) {
    if (await tab.ask(`document.activeElement.matches(${JSON.stringify(selector)})`)) return true;
    await tab.tabulate(back);
    const seen = `(() => { const e = document.activeElement, r = e.getBoundingClientRect();
      return e === document.body || e === document.documentElement || (getComputedStyle(e).outlineStyle !== "none" && r.width > 0 && r.bottom > 0 && r.top < innerHeight && r.right > 0); })()`;
    if (!await tab.until(seen, 2000)) must(false, `the focus is invisible on ${await tab.ask("document.activeElement.outerHTML.slice(0, 120)")}`);
  }
  return false;
}

async function logIn(tab, token) {
  await tab.go("/");
  must(await reach(tab, `#login a`), "the login can be reached by keyboard");
  await tab.leads(() => tab.enter());
  must(await tab.until(`document.activeElement.id === "token"`, PAGE_MS_MAX), "its field has the focus");
  await tab.type(token);
  await tab.leads(() => tab.enter());
}

async function wrongToken(cluster, tab) {
  await logIn(tab, "nonsense");
  must((await tab.text(".bad")).includes("not this node's admin token"), "the login rejects a wrong token with a reason");
  await tab.shot("wrong-token");
  // The browser logs the 401 as an error.
  tab.errors = tab.errors.filter((e) => !e.includes("401"));
  await tab.type(cluster.token(HERE));
  await tab.leads(() => tab.enter());
  must((await tab.text(".banner:not([hidden])")).includes("logged in") && (await tab.text("#login")).includes("log out"), "the right token logs in");
  must(await tab.until(`document.querySelector("#act form") && !location.search`, PAGE_MS_MAX), "and the page offers actions");
  await tab.show("#act");
  await tab.shot("act");
}

// Requests an action by keyboard, and returns the text of the question.
async function ask(tab, action, choose = undefined) {
  await tab.go("/page/actions");
  const form = `#act form:has([name=deed][value=${action}])`;
  must(await reach(tab, `${form} ${choose ? "select" : "button"}`), `the action ${action} can be reached by keyboard`);
  if (choose) {
    await tab.ask(`document.activeElement.value = ${JSON.stringify(choose)}`);
    await reach(tab, `${form} button`);
  }
  await tab.leads(() => tab.enter());
  return tab.text(".ask");
}

async function confirm(tab) {
  must(await reach(tab, ".ask form button", true), "the button that confirms can be reached by keyboard");
  await tab.leads(() => tab.enter());
}

// Checks that the request for an action is an event.
async function recorded(cluster, tab, action) {
  const sentence = `an operator at 127.0.0.1 asked the web page of ${HERE} to ${action}`;
  const events = await cluster.get(HERE, "/api/events");
  must(events.some((e) => e.kind === "operator" && e.because.sentence === sentence), `there is an event: ${sentence}`);
  await tab.go("/page/events");
  must(await tab.until(`document.getElementById("events").textContent.includes(${JSON.stringify(sentence)})`, PAGE_MS_MAX), "and the page shows it");
}

async function switchover(cluster, tab, behind) {
  const from = serving(await cluster.settled(HERE, TURN_MS_MAX));
  const text = await ask(tab, "switchover", VICTIM);
  must(text.includes(`Switch over from ${from} to ${VICTIM}?`) && text.includes("Writes pause"), `a question shows the consequences: ${text}`);
  must(await tab.until(`document.activeElement.id === "leave"`, PAGE_MS_MAX), "Cancel has the focus");
  await tab.shot("question");
  await tab.leads(() => tab.key("Escape", 27));
  must(await tab.ask(`location.pathname === "/page/actions"`), "Escape cancels the action");
  must(serving(await cluster.get(HERE, "/api/status")) === from, "and the writer stays the same");
  await ask(tab, "switchover", VICTIM);
  await behind.reset();
  await confirm(tab);
  must((await tab.text(".banner:not([hidden])")).includes("requested"), "a notice confirms the request");
  await cluster.until(HERE, (s) => serving(s) === VICTIM, TURN_MS_MAX, 20);
  must(await behind.tab.until(`${sentence}.includes("${VICTIM} writes")`, PAGE_MS_MAX), `${VICTIM} writes`);
  await cluster.settled(HERE, TURN_MS_MAX);
  await behind.report("a switchover");
  await recorded(cluster, tab, `switch over to ${VICTIM}`);
}

// A stopped writer sends no reports, but a node cannot know whether it still writes. The page must show this.
async function silent(cluster, behind) {
  const victim = cluster.children[VICTIM];
  await behind.reset();
  await behind.tab.look(...SIZES.phone, "dark");
  victim.kill("SIGSTOP");
  must(await behind.tab.until(`/^(No|Probably no) node/.test(${sentence})`, PAGE_MS_MAX), `the page reports a silent writer: ${await behind.tab.ask(sentence)}`);
  await behind.tab.shot("silent-phone");
  const next = serving(await cluster.until(HERE, (s) => s.writer !== VICTIM && serving(s), TURN_MS_MAX, 20));
  must(await behind.tab.until(`${sentence}.startsWith("${next} writes")`, PAGE_MS_MAX), `and then that ${next} writes`);
  await behind.report("a silent writer");
  await behind.tab.narrow("a silent writer, dark");
  await behind.tab.look(...SIZES.desk, "light");
  victim.kill("SIGCONT");
  await cluster.settled(HERE, TURN_MS_MAX);
  await cluster.quorate("switchover", "--to", VICTIM, "--dir", cluster.home(HERE));
  await cluster.until(HERE, (s) => serving(s) === VICTIM, TURN_MS_MAX);
  await cluster.settled(HERE, TURN_MS_MAX);
}

// `behind.tab` is not logged in, and has to show the pause too.
async function paused(cluster, tab, behind) {
  await behind.reset();
  must((await ask(tab, "pause")).includes("no standby takes over"), "the question shows the consequences of a pause");
  await confirm(tab);
  must(await behind.tab.until(`document.body.textContent.includes("automation is paused")`, PAGE_MS_MAX), "the page shows the pause");
  await tab.go("/page/actions");
  must(await tab.until(`document.querySelector("#act [value=resume]")`, PAGE_MS_MAX), "and offers to resume");
  await recorded(cluster, tab, "pause automation");
  await cluster.kill(VICTIM);
  must(await behind.tab.until(`${sentence}.includes("${VICTIM} is down, and automation is paused")`, PAGE_MS_MAX), "the page reports a writer lost during the pause, and why no standby takes over");
  await sleep(3000);
  must((await behind.tab.text(".sentence")).includes("is down"), "it still does after three seconds");
  await behind.tab.shot("paused");
  for (const scheme of ["dark", "light"]) {
    await behind.tab.look(...SIZES.desk, scheme);
    await behind.tab.contrast(`no writer, ${scheme}`);
  }
  await ask(tab, "resume");
  await confirm(tab);
  const next = serving(await cluster.until(HERE, (s) => s.writer !== VICTIM && serving(s), TURN_MS_MAX));
  must(await behind.tab.until(`${sentence}.startsWith("${next} writes")`, PAGE_MS_MAX), `after the pause ${next} takes over`);
  await recorded(cluster, tab, "resume automation");
  cluster.start(VICTIM);
  await cluster.settled(HERE, TURN_MS_MAX);
  await behind.report("a writer lost during a pause");
}

async function rebuild(cluster, tab, behind) {
  const status = await cluster.settled(HERE, TURN_MS_MAX);
  // On a busy machine, another node may have become the writer.
  const victim = cluster.names.find((n) => n !== HERE && n !== serving(status));
  await tab.go("/page/actions");
  must(await tab.until(`document.querySelector("#act option[value=${victim}]")`, PAGE_MS_MAX), `the page offers to rebuild ${victim}`);
  const text = await ask(tab, "rebuild", victim);
  must(text.includes(`${victim} replaces its data directory`) && text.includes("data nodes are left"), `the question names the remaining copies: ${text}`);
  await tab.shot("question-grave");
  await behind.reset();
  await confirm(tab);
  must(await behind.tab.until(`document.getElementById("node-${victim}").textContent.includes("cloning")`, PAGE_MS_MAX), "the page shows that the node copies the data");
  await behind.tab.shot("rebuild");
  await cluster.settled(HERE, TURN_MS_MAX);
  must(await behind.tab.until(`document.getElementById("node-${victim}").textContent.includes("following")`, PAGE_MS_MAX), "and that it follows again");
  await behind.report("a rebuild");
  await recorded(cluster, tab, `rebuild ${victim}`);
}

async function drill(cluster, tab, behind) {
  await cluster.settled(HERE, TURN_MS_MAX);
  must((await ask(tab, "drill", "switchover")).includes("Possible impact"), "the question shows a drill's possible impact");
  await tab.shot("question-drill");
  await confirm(tab);
  must(await behind.tab.until(`document.querySelector("#summary").textContent.includes("running")`, PAGE_MS_MAX), "the page reports the running drill");
  await behind.tab.shot("drill");
  const link = `#drills a[href="/page/drill?id=1"]`;
  await tab.go("/page/drills");
  must(await tab.until(`document.querySelector(${JSON.stringify(link)})`, TURN_MS_MAX), "after the drill there is a link to its report");
  // On a busy machine the drill may fail, which the page has to show as well.
  const result = (await tab.text("#drills")).match(/passed|failed|aborted/)?.[0];
  must(result, `and its result: ${result}`);
  await recorded(cluster, tab, "run the drill switchover");
  await tab.go("/page/drills");
  must(await reach(tab, link), "the report can be reached by keyboard");
  await tab.shot("drills");
  await tab.leads(() => tab.enter());
  const report = await tab.text("body");
  must([result, "Writes and errors over time", "Checks", "acknowledged writes lost"].every((w) => report.includes(w)), "the report is complete");
  await tab.contrast("report");
  await tab.shot("report", true);
  await tab.look(...SIZES.phone, "dark");
  await tab.narrow("report");
  await tab.shot("report-phone");
  await tab.look(...SIZES.desk, "light");
  await reach(tab, `a[href="/page/drills"]`);
  await tab.leads(() => tab.enter());
  must(await tab.until(isLive, PAGE_MS_MAX), "and has a link back to the page");
  const works = `document.getElementById("review-proved")?.textContent.includes("a switchover works")`;
  if (result === "passed") must(await tab.until(works, 60000), "the review shows what the drill has proved");
  await tab.ask(`document.getElementById("review-unknown").open = true`);
  await tab.show("#review");
  await tab.shot("review");
}

async function phone(tab) {
  for (const scheme of ["light", "dark"]) {
    await tab.look(...SIZES.phone, scheme);
    await tab.go("/page/actions");
    await tab.until(isLive, PAGE_MS_MAX);
    await tab.narrow(`acting, ${scheme}`);
    await tab.contrast(`acting, ${scheme}`);
    await tab.shot(`phone-act-${scheme}`);
    await tab.go("/page/act?deed=switchover");
    await tab.narrow(`a question, ${scheme}`);
    await tab.contrast(`a question, ${scheme}`);
    await tab.shot(`phone-question-${scheme}`);
  }
  await tab.look(...SIZES.desk, "light");
}

async function lost(cluster, tab) {
  await tab.go("/page/actions");
  await tab.until(isLive, PAGE_MS_MAX);
  const before = tab.errors.length;
  await cluster.kill(HERE);
  must(await tab.until(`document.getElementById("link").textContent.startsWith("not connected since")`, PAGE_MS_MAX), "the page reports that its own node is lost");
  must(await tab.ask(`!document.getElementById("lost").hidden && document.title.startsWith("? ")`), "and that it is out of date");
  await tab.shot("not-connected");
  cluster.start(HERE);
  must(await tab.until(isLive, TURN_MS_MAX), "the page finds the restarted node");
  must(await tab.ask(`document.getElementById("lost").hidden && !document.title.startsWith("? ")`), "and removes the notice");
  must(await tab.until(`document.getElementById("login").textContent.includes("read-only") && !document.querySelector("#act form")`, PAGE_MS_MAX), "the login has ended, and the page shows this");
  // The browser logs failed connections as errors.
  tab.errors = tab.errors.filter((e, i) => i < before || !e.includes("ERR_"));
}

// Options: the program to test, the cluster's directory, and the first of its nine ports.
const cluster = new Cluster(option("--program"), option("--dir"), Number(option("--port") ?? 17432));
const browser = new Browser();
last(() => { cluster.drop(); browser.child.kill("SIGKILL"); });
try {
  await cluster.begin();
  await clients(browser, cluster);
  const watching = await browser.tab(cluster.origin(HERE));
  await looks(watching);
  await rejected(cluster, watching);
  const behind = await new Behind(cluster, HERE, watching).begin();
  await failover(cluster, watching, behind);
  await https(browser, cluster);
  const acting = await browser.tab(cluster.origin(HERE));
  await acting.look(...SIZES.desk, "light");
  await wrongToken(cluster, acting);
  await switchover(cluster, acting, behind);
  await silent(cluster, behind);
  await paused(cluster, acting, behind);
  await rebuild(cluster, acting, behind);
  await drill(cluster, acting, behind);
  await phone(acting);
  await behind.end();
  watching.clean("watching");
  await lost(cluster, acting);
  acting.clean("acting");
  await cluster.settled(HERE);
  await database(browser, cluster);
} catch (error) {
  must(false, error.stack);
} finally {
  await cluster.end();
  await browser.stop();
}
judge();
// `judge` ends the script if a check failed, and so keeps the nodes' logs.
rmSync(cluster.dir, { recursive: true, force: true });
