// A live view of the newest 256 kB of a job's log. It resumes by byte offset after a disconnect.

import { open } from "./api.js";
import { h, say } from "./dom.js";
import { count } from "./format.js";

const MOST_CHARS = 256 * 1024;
const LONGEST_MS = 15_000;

/** Removes terminal control sequences: colours, and overwritten lines such as progress bars. */
export function plain(text) {
  const bare = text.replaceAll(/\u001b(\[[0-9;?]*[ -/]*[@-~]|\][^\u0007\u001b]*(\u0007|\u001b\\)|[@-_])/g, "").replaceAll("\r\n", "\n");
  return bare.includes("\r") ? bare.split("\n").map((line) => line.slice(line.lastIndexOf("\r", line.length - 2) + 1)).join("\n") : bare;
}

export function logView(job) {
  const box = h("pre", { class: "log", tabindex: "0", "aria-label": "Log", role: "region" });
  const unended = document.createTextNode(""); // the last line, which may still be overwritten
  const told = h("span", { class: "dim" });
  const streams = ["stdout", "stderr"].map((name) => h("button", { type: "button", "aria-pressed": String(name === "stdout"), onclick: () => ((preferred = null), choose(name)) }, name));
  const follow = h("button", { type: "button", "aria-pressed": "true", onclick: () => stick(!sticking) }, "Follow");
  const node = h("div", { class: "logs" }, h("div", { class: "row" }, h("span", { class: "group-of", role: "group", "aria-label": "Stream" }, streams), follow, told), box);
  let stream = "stdout";
  let attempt = null; // null: the newest
  let rank = 0; // of the selected gang member
  let ending = null;
  let preferred = null; // [stream, fallback if it is empty], until the user chooses
  let instead = null;
  let sticking = true;
  let kept = 0;
  let dropped = false;

  box.addEventListener("scroll", () => {
    const end = box.scrollHeight - box.scrollTop - box.clientHeight < 30;
    if (end !== sticking) stick(end, { move: false });
  });

  function stick(on, { move = true } = {}) {
    sticking = on;
    follow.setAttribute("aria-pressed", String(on));
    if (on && move) box.scrollTop = box.scrollHeight;
  }

  function choose(name) {
    mark(name);
    begin();
  }

  function mark(name) {
    stream = name;
    streams.forEach((button) => button.setAttribute("aria-pressed", String(button.textContent === name)));
  }

  function add(text) {
    if (!text) return;
    box.insertBefore(document.createTextNode(text), unended);
    kept += text.length;
    while (kept > MOST_CHARS) {
      const { firstChild } = box;
      const over = kept - MOST_CHARS; // drop whole lines, because one chunk may be nearly the whole log
      const gone = firstChild.length > over ? firstChild.data.indexOf("\n", over - 1) + 1 || over : firstChild.length;
      if (gone < firstChild.length) firstChild.deleteData(0, gone);
      else firstChild.remove();
      kept -= gone;
      dropped = true;
    }
    if (sticking) box.scrollTop = box.scrollHeight;
  }

  function start() {
    if (preferred) mark(preferred[0]);
    instead = preferred?.[1] ?? null;
    begin();
  }

  function begin() {
    ending?.abort();
    ending = new AbortController();
    unended.data = "";
    box.replaceChildren(unended);
    kept = 0;
    dropped = false;
    stick(true);
    run(ending.signal);
  }

  function path(more) {
    const asked = new URLSearchParams({ stream, ...more });
    if (attempt !== null) asked.set("attempt", attempt);
    if (rank > 0) asked.set("rank", rank);
    return `/jobs/${encodeURIComponent(job)}/logs?${asked}`;
  }

  async function run(signal) {
    let at = null; // offset of the next byte
    let tries = 0;
    let rest = "";
    let midway = false; // the first line is incomplete
    let decoder = new TextDecoder();
    while (!signal.aborted) {
      try {
        if (at === null) {
          const { headers } = await open(path({ limit: 0 }), { signal });
          const [size, start] = ["Size", "Start"].map((name) => Number(headers.get(`X-P2P-Log-${name}`) ?? 0));
          const next = size === 0 ? instead : null;
          instead = null;
          if (next) return choose(next);
          at = Math.max(start, size - MOST_CHARS);
          dropped = midway = at > 0;
        }
        const response = await open(path({ offset: at, follow: 1 }), { signal });
        const begin = Number(response.headers.get("X-P2P-Log-Offset") ?? at);
        if (begin > at) take(`\n[${count(begin - at)} bytes are not kept any more]\n`);
        at = begin;
        const copiedAt = response.headers.get("X-P2P-Log-Copied-At");
        const copy = copiedAt && `a copy from ${new Date(copiedAt * 1000).toLocaleString()}; later output is missing`;
        say(told, copy ?? "live");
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
        unended.data = "";
        add(plain(rest));
        say(told, at ? `${count(at)} bytes, ${copy ?? "complete"}${dropped ? `; the newest are shown` : ""}` : (copy ?? "the log is empty"));
        return undefined;
      } catch (problem) {
        if (signal.aborted) return undefined;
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

    /** Appends complete lines, and shows the incomplete last line provisionally. */
    function take(text) {
      rest += text;
      if (midway && rest.includes("\n")) {
        rest = rest.slice(rest.indexOf("\n") + 1);
        midway = false;
      }
      const end = rest.lastIndexOf("\n") + 1;
      if (end) add(plain(rest.slice(0, end)));
      rest = rest.slice(end);
      if (rest.length > 4_096) {
        add(plain(rest)); // too long for one line
        rest = "";
      }
      unended.data = midway ? "" : plain(rest);
      if (sticking) box.scrollTop = box.scrollHeight;
    }
  }

  return {
    node,
    start,
    stop: () => ending?.abort(),
    /** Shows this stream unless one is already shown, or `otherwise` if it is empty. */
    show(name, otherwise = null) {
      if (ending !== null) return;
      preferred = [name, otherwise];
      start();
    },
    ofAttempt(n, member = 0) {
      if (attempt === n && rank === member) return;
      [attempt, rank] = [n, member];
      start();
    },
    ofMember(n) {
      if (rank === n) return;
      rank = n;
      start();
    },
  };
}
