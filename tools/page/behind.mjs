// Measures how much later than the API the page shows a change.
import { BEHIND_MS_MAX, must, sleep, within } from "./browser.mjs";
import { serving } from "./cluster.mjs";

const POLL_MS = 50;
// The overview shows this many events.
const EVENTS_SHOWN = 4;
const WORDS = ["gone", "silent", "writing", "following", "recovering", "cloning"];

// Records from when to when each fact was true. `seen` has a list of spans by fact; `facts` are those that
// are true now.
const spans = (seen, facts) => {
  const now = Date.now();
  for (const [fact, all] of Object.entries(seen)) if (!facts.has(fact)) all.at(-1).to ??= now;
  for (const fact of facts) {
    const all = seen[fact] ??= [];
    if (!all.length || all.at(-1).to) all.push({ from: now });
  }
};

// Records the writer, the state of each node, and each event, both from the API and from the page. Both
// use this machine's clock.
export class Behind {
  constructor(cluster, name, tab) { Object.assign(this, { cluster, name, tab, reported: {}, answers: 0, ends: false }); }
  async begin() {
    await this.tab.ask(`(() => {
      const spans = ${spans};
      window.shown = {};
      window.record = () => {
        const facts = new Set();
        facts.add(/^(No|Probably no) node/.test(document.querySelector(".sentence").lastChild.nodeValue) ? "nobody writes" : document.querySelector(".source .name").textContent + " writes");
        for (const card of document.querySelectorAll(".map .card[id]")) facts.add(card.id.slice(5) + " " + card.querySelectorAll(".tag")[1]?.lastChild.nodeValue);
        for (const li of document.querySelectorAll("#recent .timeline li")) facts.add("event " + li.querySelector("b").textContent + " " + li.querySelector("time").title.slice(11, 23));
        spans(window.shown, facts);
      };
      window.record();
      new MutationObserver(window.record).observe(document.querySelector("main"), { subtree: true, childList: true, characterData: true, attributes: true });
    })()`);
    this.polls = this.poll();
    return this;
  }
  async poll() {
    for (; !this.ends; await sleep(POLL_MS)) {
      const [status, events] = await Promise.all([this.cluster.get(this.name, "/api/status"), this.cluster.get(this.name, "/api/events")]).catch(() => []);
      if (!status) continue;
      const facts = new Set();
      const writer = serving(status), lost = (node) => node.gone ? "gone" : node.heard_ms > 1000 ? "silent" : null;
      facts.add(writer && !lost(status.nodes[writer]) ? `${writer} writes` : "nobody writes");
      for (const [name, node] of Object.entries(status.nodes)) {
        const word = lost(node) ?? node.status?.doing;
        if (WORDS.includes(word)) facts.add(`${name} ${word}`);
      }
      for (const { kind, at } of events.slice(-EVENTS_SHOWN)) facts.add(`event ${kind} ${new Date(at).toISOString().slice(11, 23)}`);
      spans(this.reported, facts);
      this.answers++;
    }
  }
  // From now on, `report` looks only at changes after this moment.
  async reset() {
    // The answer to a request that is already running may be older.
    for (const until = this.answers + 2; this.answers < until && !this.ends;) await sleep(POLL_MS);
    this.since = Date.now();
    await this.tab.ask(`window.shown = {}; window.record()`);
  }
  // The page must have shown every fact that lasted for BEHIND_MS_MAX. It may miss shorter ones.
  async report(what) {
    await sleep(BEHIND_MS_MAX);
    const shown = await this.tab.ask(`window.shown`), now = Date.now();
    const late = [];
    for (const [fact, all] of Object.entries(this.reported)) {
      for (const { from, to = now } of all.filter((span) => span.from > this.since && span.from < now - BEHIND_MS_MAX)) {
        const seen = (shown[fact] ?? []).find((span) => (span.to ?? now) > from);
        if (seen && (seen.from < to || to - from >= BEHIND_MS_MAX)) late.push([Math.max(0, seen.from - from), fact]);
        else if (!seen && to - from >= BEHIND_MS_MAX) must(false, `${what}: the page shows "${fact}"`);
      }
    }
    late.sort(([a], [b]) => a - b);
    const [worst, fact] = late.at(-1) ?? [0, "nothing"];
    console.log(`     ${what}: ${late.length} changes, half of them on the page within ${late[late.length >> 1]?.[0] ?? 0} ms`);
    within(worst, BEHIND_MS_MAX, `${what}: the slowest change ("${fact}") was on the page after`);
  }
  async end() {
    this.ends = true;
    await this.polls;
  }
}
