// A chart of one metric of one or more jobs, over steps or time. Lines differ by colour and dash, and hovering identifies them.

import { attr, h, place, say, svg } from "./dom.js";
import { NONE, duration } from "./format.js";

const W = 600;
const H = 150;
export const KINDS = 8; // number of line styles in app.css; further lines are grey
const NEAR = 0.15; // maximum distance from the pointer to a line, as a fraction of the plot
const WORDS = { time: "time", index: "the list index", job: "the jobs in order" };

/** 1234.5678 as 1,235, 0.012345 as 0.01235. */
export function figure(n) {
  if (!Number.isFinite(n)) return NONE;
  if (n !== 0 && (Math.abs(n) < 1e-3 || Math.abs(n) >= 1e9)) return n.toPrecision(3);
  return n.toLocaleString("en", Math.abs(n) >= 1000 ? { maximumFractionDigits: 0 } : { maximumSignificantDigits: 4 });
}

export function lineKind(n) {
  return n < KINDS ? `line l${n}` : "line rest";
}

/** Creates a chart. In `update({name, over, lines}, label, number)`, the data comes from /curves, `label(job)` names a job, and `number(job)` selects
 * its line style. */
export function plot() {
  const title = h("span", { class: "title" });
  const over = h("span", { class: "dim" });
  const top = h("span", { class: "tick" });
  const bottom = h("span", { class: "tick low" });
  const left = h("span", { class: "tick" });
  const right = h("span", { class: "tick" });
  const reading = h("span", { class: "reading" });
  const marks = svg("g");
  const at = svg("path", { class: "spot", "vector-effect": "non-scaling-stroke" });
  const area = svg("svg", { class: "plot", viewBox: `0 0 ${W} ${H}`, preserveAspectRatio: "none", "aria-hidden": "true", focusable: "false" }, marks, at);
  const body = h("tbody");
  const table = h("table", {}, h("thead", {}, h("tr", {}, ["job", "first", "last", "min", "max"].map((text, i) => h("th", { scope: "col", class: i ? "n" : null }, text)))), body);
  const details = h("details", { class: "as-table" }, h("summary", {}, "As a table"), h("div", { class: "scroll short", tabindex: "0", role: "region" }, table));
  const node = h("figure", { class: "chart curve" }, h("figcaption", {}, title, over), h("div", { class: "frame" }, top, area, bottom), h("div", { class: "axis" }, left, reading, right), details);
  let drawn = [];
  let label = (job) => job;
  let across = figure;

  area.addEventListener("pointermove", (event) => {
    const box = area.getBoundingClientRect();
    read((event.clientX - box.left) / box.width, (event.clientY - box.top) / box.height);
  });
  area.addEventListener("pointerleave", () => read());

  /** Shows the point nearest to this position (0 to 1 on both axes), or without one the last values. */
  function read(x, y) {
    let near = null;
    let least = NEAR;
    for (const line of drawn) {
      for (const point of line.points) {
        const far = Math.hypot(point.across - x, (point.down - y) / 2);
        if (far < least) [near, least] = [{ ...point, line }, far];
      }
    }
    attr(at, "d", near ? `M${near.across * W} ${near.down * H}h0` : null);
    stress(near?.line);
    if (near) say(reading, `${label(near.job)}: ${figure(near.y)} at ${across(near.x)}`);
    else say(reading, drawn.length === 1 ? figure(drawn[0].points.at(-1).y) : "");
  }

  function stress(chosen) {
    for (const one of drawn) {
      one.mark.classList.toggle("faint", Boolean(chosen) && one !== chosen);
      one.mark.classList.toggle("chosen", one === chosen && drawn.length > 1);
    }
  }

  return {
    node,
    /** Highlights the line of a job, or none. */
    point: (job) => stress(drawn.find(({ line }) => line.jobs.includes(job))),
    update(chart, named, number) {
      label = named;
      across = chart.over === "time" ? duration : figure;
      const [low, high] = range(chart.lines, 1);
      const [from, to] = range(chart.lines, 0);
      const spot = (x, y) => ({ across: (x - from) / (to - from), down: 0.03 + 0.94 * ((high - y) / (high - low)) });
      drawn = chart.lines.map((line) => {
        const points = line.points.map(([x, y], i) => ({ x, y, job: line.jobs[i] ?? line.jobs[0], ...spot(x, y) }));
        const path = points.map((one, i) => `${i ? "L" : "M"}${Math.round(one.across * W * 10) / 10} ${Math.round(one.down * H * 10) / 10}`).join("");
        const kind = line.jobs.length > 1 ? lineKind(0) : lineKind(number(line.jobs[0]));
        return { line, points, mark: svg("path", { class: kind, d: points.length > 1 ? path : `${path}h0`, "vector-effect": "non-scaling-stroke" }) };
      });
      place(marks, drawn.map(({ mark }) => mark).reverse()); // the first line is on top
      say(title, chart.name);
      say(over, `over ${WORDS[chart.over] ?? chart.over}`);
      say(top, figure(high));
      say(bottom, figure(low));
      say(left, across(from));
      say(right, across(to));
      attr(details.lastChild, "aria-label", `${chart.name}, as a table`);
      place(body, rows(chart.lines).map(([job, ...values]) => h("tr", {}, h("th", { scope: "row" }, label(job)), values.map((value) => h("td", { class: "n" }, figure(value))))));
      read();
    },
  };
}

/** Returns [job, first, last, min, max] for each job. */
function rows(lines) {
  return lines.flatMap(({ jobs, points }) => {
    const values = points.map(([, y]) => y);
    if (jobs.length > 1) return jobs.map((job, i) => [job, values[i], values[i], values[i], values[i]]);
    return [[jobs[0], values[0], values.at(-1), values.reduce((a, b) => Math.min(a, b)), values.reduce((a, b) => Math.max(a, b))]];
  });
}

/** The range of x or y, widened if it is empty. */
function range(lines, axis) {
  let low = Infinity;
  let high = -Infinity;
  for (const { points } of lines) {
    for (const point of points) {
      low = Math.min(low, point[axis]);
      high = Math.max(high, point[axis]);
    }
  }
  if (high - low > Math.abs(high) * 1e-12) return [low, high];
  const room = Math.abs(low) * 0.1 || 1;
  return [low - room, high + room];
}
