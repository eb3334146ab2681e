// Updates the page with the sections that the node sends. Without this script, the page reloads itself.
"use strict";
(() => {
  const body = document.body;
  // On a page with a question, Escape means Cancel.
  const leave = document.getElementById("leave");
  if (leave) document.addEventListener("keydown", (event) => { if (event.key === "Escape") leave.click(); });
  // A reload does not show the notice again.
  if (location.search.includes("done=")) history.replaceState(null, "", location.pathname + location.hash);
  if (!body.dataset.live || !window.EventSource || !document.getElementById("link")) return;
  // Every live page has both elements.
  const link = /** @type {HTMLElement} */ (document.getElementById("link"));
  const lost = /** @type {HTMLElement} */ (document.getElementById("lost"));
  // The node sends an event at least every two seconds.
  const SILENT_MS = 6000, WAIT_LEAST_MS = 500, WAIT_MOST_MS = 10000;
  const title = document.title.replace(/^[!✗] /, "");
  let heard = Date.now(), wait = WAIT_LEAST_MS, again = 0, watch = 0;
  /** @type {EventSource | null} */
  let source = null;
  /** @type {Date | null} */
  let lostAt = null;

  /**
   * Changes only what differs: the focus, the scroll positions and unfolded details stay.
   * @param {Node} old
   * @param {Node} now
   */
  function adapt(old, now) {
    if (!(old instanceof Element && now instanceof Element)) {
      if (old.nodeValue !== now.nodeValue) old.nodeValue = now.nodeValue;
      return;
    }
    // A copy, because removing an attribute shifts the live list.
    for (const { name } of Array.from(old.attributes)) {
      const kept = name === "open" && old.nodeName === "DETAILS";
      if (!now.hasAttribute(name) && !kept) old.removeAttribute(name);
    }
    for (const { name, value } of now.attributes) {
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    /** @type {(ChildNode & { id?: string })[][]} */
    const [before, after] = [[...old.childNodes], [...now.childNodes]];
    after.forEach((child, i) => {
      const there = before[i];
      if (!there) old.append(child);
      else if (there.nodeType !== child.nodeType || there.nodeName !== child.nodeName || there.id !== child.id) there.replaceWith(child);
      else if (!there.isEqualNode(child)) adapt(there, child);
    });
    before.slice(after.length).forEach((child) => child.remove());
  }

  /** @param {string} data */
  function update(data) {
    const end = data.indexOf("\n");
    const [id, mark] = data.slice(0, end).split(" ");
    const live = document.querySelector(`#${CSS.escape(id)} > .live`);
    if (!live) return;
    const now = /** @type {HTMLElement} */ (live.cloneNode(false));
    now.innerHTML = data.slice(end + 1);
    now.dataset.mark = mark;
    adapt(live, now);
    if (id === "now") markTitle();
  }

  // The tab's title starts with a sign if there are problems.
  function markTitle() {
    const { classList } = /** @type {Element} */ (document.querySelector("#now .verdict"));
    document.title = (classList.contains("critical") ? "✗ " : classList.contains("warning") ? "! " : "") + title;
  }

  function connected() {
    heard = Date.now();
    wait = WAIT_LEAST_MS;
    if (lostAt) markTitle();
    lostAt = null;
    body.classList.remove("stale");
    lost.hidden = true;
    link.classList.remove("lost");
    if (link.textContent !== "live") link.textContent = "live";
  }

  function disconnected() {
    if (source) source.close();
    source = null;
    lostAt = lostAt || new Date(heard);
    body.classList.add("stale");
    lost.hidden = false;
    document.title = "? " + title;
    link.classList.add("lost");
    const text = `not connected since ${lostAt.toISOString().slice(11, 19)}Z`;
    if (link.textContent !== text) link.textContent = text;
    clearTimeout(again);
    again = window.setTimeout(connect, wait);
    wait = Math.min(wait * 2, WAIT_MOST_MS);
  }

  function connect() {
    const parts = /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll("[id] > .live"));
    const have = [...parts].map((e) => `${/** @type {Element} */ (e.parentNode).id}:${e.dataset.mark}`);
    heard = lostAt ? heard : Date.now();
    const opened = Date.now();
    source = new EventSource(`/page/live?over=${body.dataset.live}&have=${have.join(",")}`);
    source.addEventListener("section", (event) => { connected(); update(event.data); });
    source.addEventListener("alive", connected);
    source.onerror = disconnected;
    clearInterval(watch);
    watch = window.setInterval(() => {
      if (source && Date.now() - Math.max(heard, opened) > SILENT_MS) disconnected();
    }, 1000);
  }

  window.addEventListener("pageshow", (event) => { if (event.persisted) disconnected(); });
  connect();
})();
