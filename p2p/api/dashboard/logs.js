// A live view of the newest 256 kB of a job's stdout and stderr. It resumes by byte offset after a disconnect.

import { open } from "./api.js";
import { h, optionsOf, say } from "./dom.js";
import { count } from "./format.js";
import { terminal } from "./terminal.js";

const MOST_CHARS = 256 * 1024;
const LONGEST_MS = 15_000;

/** The card with both streams, one above the other. They are stored separately, so the order of their lines is unknown. `ranks` selects a gang
 * member, and calls `onmember(rank)`. */
export function logCard(job, onmember) {
  const attempts = h("select", { class: "push", "aria-label": "Attempt", onchange: start });
  const ranks = h("select", { class: "push", "aria-label": "Rank", hidden: true, onchange: () => showMember(Number(ranks.value)) });
  const [showAttempts, showRanks] = [attempts, ranks].map(optionsOf);
  const panes = ["stdout", "stderr"].map((stream) => pane(stream, (more) => path({ stream, ...more })));
  const node = h("section", { class: "card log-card", "aria-labelledby": "log-title", hidden: true }, h("div", { class: "row" }, h("h2", { id: "log-title" }, "Log"), attempts), h("div", { class: "logs" }, panes.map((shown) => shown.node)));
  let newest = 0;

  function path(query) {
    const asked = new URLSearchParams(query);
    if (attempts.value) asked.set("attempt", attempts.value);
    else if (Number(ranks.value)) asked.set("rank", ranks.value); // the members of older attempts are not recorded
    return `/jobs/${encodeURIComponent(job)}/logs?${asked}`;
  }

  function offerRanks() {
    ranks.hidden = attempts.value !== "" || ranks.options.length < 2;
  }

  function start() {
    offerRanks();
    for (const logPane of panes) logPane.start();
  }

  function showMember(rank) {
    [attempts.value, ranks.value] = ["", rank];
    start();
    onmember(rank);
  }

  return {
    node,
    ranks,
    showMember,
    stop: () => panes.forEach((logPane) => logPane.stop()),
    update({ attempt: n = 0, members = [] }) {
      node.hidden = n === 0;
      showRanks(members.map((member) => [String(member.rank), `rank ${member.rank}, ${member.worker ?? "nowhere"}`]));
      showAttempts([["", "newest attempt"], ...Array.from({ length: Math.min(n, 50) }, (_, i) => [String(n - i), `attempt ${n - i}`])]);
      attempts.hidden = n < 2;
      offerRanks();
      // A new attempt has started, so show its log from the start.
      if (n > newest && !attempts.value) start();
      newest = Math.max(newest, n);
    },
  };
}

/** Waits until the tab is visible, and returns a signal that is aborted when it is hidden again. A browser allows six connections per host, so the
 * logs of a few hidden tabs would block the dashboard. */
async function whileVisible(signal) {
  const onChange = (act) => document.addEventListener("visibilitychange", act, { once: true, signal });
  while (document.hidden) await new Promise(onChange);
  const hiding = new AbortController();
  onChange(() => hiding.abort());
  return AbortSignal.any([signal, hiding.signal]);
}

/** One stream. While it is empty, only its heading is shown. */
function pane(stream, path) {
  const box = h("pre", { class: "log", tabindex: "0", "aria-label": stream, role: "region", hidden: true });
  const unended = document.createTextNode(""); // the last lines, which may still be overwritten
  const told = h("span", { class: "dim" });
  const follow = h("button", { type: "button", class: "push", "aria-pressed": "true", "aria-label": `Follow ${stream}`, hidden: true, onclick: () => stick(!sticking) }, "Follow");
  const node = h("div", { class: "stream" }, h("div", { class: "row" }, h("h3", {}, stream), told, follow), box);
  let ending = null;
  let sticking = true;
  let kept = 0;
  let dropped = false;
  // A scroll event that follows a change of height is not the user's.
  let height = 0;

  box.addEventListener("scroll", () => {
    const end = box.scrollHeight - box.scrollTop - box.clientHeight < 30;
    if (height && box.clientHeight === height && end !== sticking) stick(end, { move: false });
  });

  // A hidden element cannot scroll, and each tab gives it another height.
  new ResizeObserver(() => ((height = box.clientHeight), stick(sticking))).observe(box);

  function stick(on, { move = true } = {}) {
    sticking = on;
    follow.setAttribute("aria-pressed", String(on));
    if (on && move) box.scrollTop = box.scrollHeight;
  }

  function add(text, lastLines) {
    if (text) unended.before(text);
    // Appending keeps the user's selection.
    if (lastLines.startsWith(unended.data)) unended.appendData(lastLines.slice(unended.length));
    else unended.data = lastLines;
    kept += text.length;
    while (kept + unended.length > MOST_CHARS) {
      const { firstChild } = box;
      const over = kept + unended.length - MOST_CHARS; // drop whole lines, because one chunk may be nearly the whole log
      const gone = firstChild.length > over ? firstChild.data.indexOf("\n", over - 1) + 1 || over : firstChild.length;
      if (gone < firstChild.length) firstChild.deleteData(0, gone);
      else firstChild.remove();
      kept -= gone;
      dropped = true;
    }
    if (sticking) box.scrollTop = box.scrollHeight;
  }

  function start() {
    ending?.abort();
    ending = new AbortController();
    unended.data = "";
    box.replaceChildren(unended);
    box.hidden = follow.hidden = true;
    kept = 0;
    dropped = false;
    stick(true);
    run(ending.signal);
  }

  async function run(signal) {
    let at = null; // offset of the next byte
    let tries = 0;
    const write = terminal();
    let midway = false; // the first line is incomplete
    let decoder = new TextDecoder();
    while (!signal.aborted) {
      const visible = await whileVisible(signal);
      try {
        if (at === null) {
          const { headers } = await open(path({ limit: 0 }), { signal });
          const [size, start] = ["Size", "Start"].map((name) => Number(headers.get(`X-P2P-Log-${name}`) ?? 0));
          at = Math.max(start, size - MOST_CHARS);
          dropped = midway = at > 0;
        }
        const response = await open(path({ offset: at, follow: 1 }), { signal: visible });
        const begin = Number(response.headers.get("X-P2P-Log-Offset") ?? at);
        if (begin > at) take(`\n[${count(begin - at)} bytes are not kept any more]\n`);
        at = begin;
        const copiedAt = response.headers.get("X-P2P-Log-Copied-At");
        const copy = copiedAt && `a copy from ${new Date(copiedAt * 1000).toLocaleString()}; later output is missing`;
        say(told, copy ?? (at ? "live" : "nothing yet"));
        const reader = response.body.getReader();
        for (;;) {
          const { value, done } = await reader.read();
          if (done) break;
          tries = 0;
          at += value.length;
          take(decoder.decode(value, { stream: true }));
          say(told, copy ?? `live${dropped ? ` · the newest ${count(MOST_CHARS / 1024)} kB` : ""}`);
        }
        take(decoder.decode());
        say(told, at ? `${count(at)} bytes, ${copy ?? "complete"}${dropped ? `; the newest are shown` : ""}` : (copy ?? "empty"));
        return undefined;
      } catch (problem) {
        if (visible.aborted) continue;
        if (problem.status === 416) {
          at = null; // the job has truncated the file
          decoder = new TextDecoder();
        } else if (problem.status >= 400 && problem.status < 500 && problem.status !== 429) {
          say(told, problem.sentence);
          return undefined;
        }
        say(told, `not connected: ${problem.message}`);
        await new Promise((again) => setTimeout(again, Math.min(500 * 2 ** tries++, LONGEST_MS)));
      }
    }
    return undefined;

    function take(text) {
      if (!text) return;
      box.hidden = follow.hidden = false;
      add(...write(midway ? text.replace(/^[^\r\n]*\n(?!$)/, "") : text));
      midway = false;
    }
  }

  return { node, start, stop: () => ending?.abort() };
}
