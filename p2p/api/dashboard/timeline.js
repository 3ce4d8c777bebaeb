// The Attempts tab of a job: its goodput, a bar of where its time went, its attempts, and its changes of state.

import { get } from "./api.js";
import { changed, h, place, say, svg, table } from "./dom.js";
import { NONE, clock, duration, exact } from "./format.js";
import { icon } from "./icons.js";

// Each part's name, and the top and height of its bar, so that colour is not the only signal.
const PARTS = {
  productive: ["kept work", 0, 10],
  unknown: ["possibly repeated work", 0, 6],
  repeated: ["repeated work", 4, 6],
  hung: ["hung", 2, 6],
  startup: ["start-up", 6, 4],
  waiting: ["waiting", 8, 2],
  first_startup: ["first start-up (not counted)", 6, 4],
  queued: ["queued (not counted)", 8, 2],
  stopped: ["until a manual retry (not counted)", 8, 2],
};
const COLUMNS = [["Start-up", "first_startup", "startup"], ["Kept", "productive"], ["Unknown", "unknown"], ["Repeated", "repeated"], ["Hung", "hung"], ["Waiting", "waiting"]];
const LEAST_SECONDS = 0.05;

/** Rounds as the node does in `says`. */
const rounded = (seconds) => duration(seconds < 10 ? seconds : Math.round(seconds));

export function timelineOf(signal) {
  const says = h("p");
  const bar = svg("svg", { class: "times", viewBox: "0 0 100 10", preserveAspectRatio: "none", "aria-hidden": "true" });
  const legend = h("ul", { class: "legend runs" });
  const notes = h("div", { class: "dim" });
  const slow = h("div", { class: "note warn", hidden: true });
  const attempts = table("Attempts", [["Attempt", "n"], ["Node", null], ["Claimed", "n extra"], ...COLUMNS.map(([name]) => [name, "n extra"]), ["Steps/s", "n extra"], ["Lost", "n"], ["Ended", null]]);
  const node = h("section", { class: "card timeline", "aria-label": "Timeline", hidden: true }, h("h2", {}, "Timeline"), says, bar, legend, notes, slow, attempts.node);

  async function lookForSlowNodes(names) {
    const found = await get("/work_queue/slow_nodes", { signal }).then(({ body }) => body.nodes, () => []);
    const here = found.filter((verdict) => names.includes(verdict.node));
    slow.hidden = !here.length;
    place(slow, here.map((verdict) => h("p", {}, h("strong", {}, "Slow node: "), verdict.says)));
  }

  function update({ timeline, requires }) {
    node.hidden = !timeline;
    if (!timeline || !changed(node, timeline)) return;
    say(says, `Goodput: ${timeline.says}`);
    place(bar, rects(timeline.attempts));
    place(legend, Object.keys(PARTS).filter((part) => timeline.seconds[part] >= LEAST_SECONDS).map((part) => key(part, timeline.seconds[part])));
    if (changed(notes, timeline.notes)) place(notes, timeline.notes.map((text) => h("p", {}, `Note on ${text.startsWith("attempt") ? "" : "the timeline: "}${text}.`)));
    attempts.node.hidden = timeline.attempts.length < 2;
    place(attempts.body, timeline.attempts.map(row));
    const names = timeline.attempts.flatMap((attempt) => attempt.nodes);
    if (requires?.gpus && changed(slow, names)) lookForSlowNodes(names);
  }

  return { node, update };
}

/** The bar starts at the first listed claim. */
function rects(attempts) {
  const spans = attempts.flatMap((attempt) => Object.entries(attempt.seconds).filter(([part]) => part in PARTS).map(([part, seconds]) => [attempt.attempt, part, seconds]));
  const whole = spans.reduce((sum, [, , seconds]) => sum + seconds, 0);
  let x = 0;
  return spans.map(([attempt, part, seconds]) => {
    const width = (100 * seconds) / whole;
    x += width;
    return rect(part, x - width, width, svg("title", {}, `attempt ${attempt}: ${rounded(seconds)} ${PARTS[part][0]}`));
  });
}

function rect(part, x, width, title = null) {
  const [, y, height] = PARTS[part];
  return svg("rect", { class: part, x, y, width, height }, title);
}

function key(part, seconds) {
  return h("li", {}, svg("svg", { class: "times key", viewBox: "0 0 10 10", "aria-hidden": "true" }, rect(part, 0, 10)), `${rounded(seconds)} ${PARTS[part][0]}`);
}

function row({ attempt, nodes, claimed_at: claimed, seconds, steps_per_second: pace, ending }) {
  const sum = (parts) => {
    const total = parts.reduce((all, part) => all + (seconds[part] ?? 0), 0);
    return total >= LEAST_SECONDS ? rounded(total) : NONE;
  };
  return h(
    "tr",
    {},
    h("th", { scope: "row", class: "n" }, String(attempt)),
    h("td", {}, nodes.join(", ")),
    h("td", { class: "n extra" }, h("time", { title: exact(claimed) }, clock(claimed))),
    COLUMNS.map(([, ...parts]) => h("td", { class: "n extra" }, sum(parts))),
    h("td", { class: "n extra" }, pace ? String(pace) : NONE),
    h("td", { class: "n" }, sum(["startup", "repeated", "hung", "waiting"])),
    h("td", {}, ending ?? "in progress"),
  );
}

export function historyOf() {
  const story = h("ol", { class: "story" });
  const step = (row, before) =>
    h(
      "li",
      { class: row.state },
      h("span", { class: "dot" }, icon(row.state)),
      h("span", { class: "step" }, h("strong", {}, row.state), row.attempt ? ` attempt ${row.attempt}` : "", row.worker ? [" on ", h("a", { href: `#/nodes/${encodeURIComponent(row.worker)}` }, row.worker)] : null, row.reason ? h("span", { class: "reason" }, row.says ?? row.reason) : null),
      h("span", { class: "at" }, h("time", { title: exact(row.at) }, clock(row.at)), before ? h("span", { class: "dim" }, ` +${duration(row.at - before.at)}`) : null),
    );
  return {
    node: h("section", { class: "card", "aria-labelledby": "story-title" }, h("h2", { id: "story-title" }, "History"), story),
    update({ history: rows = [] }) {
      if (rows.length && changed(story, rows)) place(story, rows.map((row, i) => step(row, rows[i - 1])));
    },
  };
}
