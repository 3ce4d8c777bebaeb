// The card with a running job's processes and stack traces, for diagnosing a job that seems to hang.

import { needs } from "./account.js";
import { get, post } from "./api.js";
import { attempt } from "./dialog.js";
import { changed, h, place, say, table } from "./dom.js";
import { NONE, bytes, duration, megabytes, percent } from "./format.js";
import { source } from "./source.js";

const EVERY_MS = 5_000;

export function doing(job, signal) {
  const told = h("p");
  const trouble = h("p", { class: "dim" });
  const stack = h("pre", { tabindex: "0", role: "region", "aria-label": "Stack", hidden: true });
  const button = h("button", { type: "button", onclick: showStack }, "Python stack trace");
  const rows = table("Processes", [["Process", null], ["Activity", null], ["For", "n"], ["CPU", "n"], ["Memory", "n"], ["Disk", "n extra"], ["GPU memory", "n extra"]], { tall: true });
  const node = h("section", { class: "card", "aria-labelledby": "doing-title", hidden: true }, h("div", { class: "row" }, h("h2", { id: "doing-title" }, "Now"), h("span", { class: "push" }), button), told, trouble, rows.node, stack);
  rows.node.hidden = true;
  let rank = 0;
  let runs = false;
  const path = (what) => `/jobs/${encodeURIComponent(job)}/${what}${rank ? `?rank=${rank}` : ""}`;
  const asks = source({ name: "The processes", path: () => [path("processes")], every: EVERY_MS, draw, trouble, signal });

  function draw({ says, processes }) {
    say(told, says.charAt(0).toUpperCase() + says.slice(1));
    rows.node.hidden = !processes.length;
    if (changed(rows.body, processes)) place(rows.body, processes.map(row));
  }

  async function showStack() {
    const found = await attempt(button, async () => (runs ? post(path("stack"), {}) : (await get(path("stack"))).body), "");
    if (found) say(stack, `Attempt ${found.attempt} on ${found.node}, ${found.text}`);
    stack.hidden = !found;
  }

  return {
    node,
    update({ state, user = null, history = [] }) {
      runs = state === "running";
      needs(button, ...(runs ? ["member", user] : ["viewer"]));
      node.hidden = !runs && !history.some(({ reason }) => /no_sign_of_life|timeout|hung/.test(reason));
      if (runs) asks.look();
      else if (!node.hidden) draw({ says: "the job is not running. Its stack trace is kept if it was terminated for its time limit, for inactivity or for a hang.", processes: [] });
    },
    /** Selects a gang member. */
    ofMember(n) {
      if (rank === n) return;
      rank = n;
      if (runs) asks.reset();
    },
  };
}

function row(process) {
  const moved = process.read_bytes_per_second === null ? NONE : `${bytes(process.read_bytes_per_second + process.written_bytes_per_second)}/s`;
  return h(
    "tr",
    {},
    h("th", { scope: "row", title: `pid ${process.pid}` }, h("code", {}, "\u2003".repeat(Math.min(process.depth, 8)), process.command)),
    h("td", {}, process.says),
    h("td", { class: "n" }, process.state === "works" ? NONE : duration(process.idle_seconds)),
    h("td", { class: "n" }, percent(process.cpu_percent)),
    h("td", { class: "n" }, megabytes(process.memory_mb)),
    h("td", { class: "n extra" }, moved),
    h("td", { class: "n extra" }, process.gpu_memory_mb === null ? NONE : megabytes(process.gpu_memory_mb)),
  );
}
