// A chart of one metric of one or more jobs, over steps or time. Lines differ by colour and dash, and hovering identifies them.

import { axis, smoothed, tickText } from "./axis.js";
import { attr, h, place, say, svg } from "./dom.js";
import { NONE, count, duration } from "./format.js";

const W = 600;
const H = 150;
const UNTIMED = -1e9; // a report without a time is dated 1970, and times are relative to the job's start
const MARGIN = 0.03; // above and below the lines, as a fraction of the plot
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

/** Creates a chart. In `update({name, over, lines}, label, number, {log, weight})`, the data comes from /curves, `label(job)` names a job,
 * `number(job)` selects its line style, and `weight` is that of `smoothed`. */
export function plot() {
  const title = h("span", { class: "title" });
  const over = h("span", { class: "dim" });
  const scales = svg("svg", { class: "scales", "aria-hidden": "true", focusable: "false" });
  const omitted = h("p", { class: "omitted" });
  const reading = h("span", { class: "reading" });
  const marks = svg("g");
  const at = svg("path", { class: "spot", "vector-effect": "non-scaling-stroke" });
  const area = svg("svg", { class: "plot", viewBox: `0 0 ${W} ${H}`, preserveAspectRatio: "none", "aria-hidden": "true", focusable: "false" }, marks, at);
  const body = h("tbody");
  const table = h("table", {}, h("thead", {}, h("tr", {}, ["job", "first", "last", "min", "max"].map((text, i) => h("th", { scope: "col", class: i ? "n" : null }, text)))), body);
  const details = h("details", { class: "as-table" }, h("summary", {}, "As a table"), h("div", { class: "scroll short", tabindex: "0", role: "region" }, table));
  const frame = h("div", { class: "frame" }, scales, area);
  const node = h("figure", { class: "chart curve" }, h("figcaption", {}, title, over), frame, omitted, h("div", { class: "axis" }, reading), details);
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
      for (const point of line.spots) {
        const far = Math.hypot(point.across - x, (point.down - y) / 2);
        if (far < least) [near, least] = [{ ...point, line }, far];
      }
    }
    attr(at, "d", near ? `M${near.across * W} ${near.down * H}h0` : null);
    stress(near?.line);
    if (near) say(reading, `${label(near.job) ? `${label(near.job)}: ` : ""}${figure(near.y)} at ${across(near.x)}${near.mean === undefined ? "" : ` (smoothed ${figure(near.mean)})`}`);
    else say(reading, drawn.length === 1 ? `last ${figure(drawn[0].line.points.at(-1)[1])}` : "");
  }

  function stress(chosen) {
    for (const line of drawn) {
      line.raw?.classList.toggle("faint", Boolean(chosen) && line !== chosen);
      line.mark.classList.toggle("faint", Boolean(chosen) && line !== chosen);
      line.mark.classList.toggle("chosen", line === chosen && drawn.length > 1);
    }
  }

  return {
    node,
    /** Highlights the line of a job, or none. */
    point: (job) => stress(drawn.find(({ line }) => line.jobs.includes(job))),
    update(chart, named, number, { log, weight }) {
      label = named;
      across = chart.over === "time" ? duration : figure;
      const isTimed = (x) => chart.over !== "time" || x > UNTIMED;
      const all = chart.lines.flatMap((line) => line.points);
      const timed = all.filter(([x]) => isTimed(x));
      const fits = (y) => !log || y > 0;
      const values = timed.map(([, y]) => y).filter(fits);
      const xs = axis(timed.map(([x]) => x), ...(chart.over === "time" ? ["time", 4] : ["linear", 6]));
      const ys = axis(values, log ? "log" : "linear", 7);
      const down = (y) => 1 - MARGIN - (1 - 2 * MARGIN) * ys.at(y);
      drawn = chart.lines.map((line) => {
        const isRun = line.jobs.length === 1; // the other lines join several runs, whose average would mean nothing
        const means = weight && isRun ? smoothed(line.points.map(([, y]) => y), weight) : null;
        const spotsAt = (height) => line.points.map(([x, y], i) => (isTimed(x) && fits(y) && fits(height(y, i)) ? { x, y, mean: means?.[i], job: line.jobs[i] ?? line.jobs[0], across: xs.at(x), down: down(height(y, i)) } : null));
        const [raw, even] = [spotsAt((y) => y), means && spotsAt((_, i) => means[i])];
        const mark = (spots, more = "") => svg("path", { class: `${lineKind(isRun ? number(line.jobs[0]) : 0)}${more}`, d: pathOf(spots), "vector-effect": "non-scaling-stroke" });
        return { line, spots: [...raw, ...(even ?? [])].filter(Boolean), mark: mark(even ?? raw), raw: even && mark(raw, " raw") };
      });
      place(marks, [...drawn.map(({ mark }) => mark), ...drawn.map(({ raw }) => raw)].reverse()); // the first line is on top
      const share = (part) => `${(100 * part).toFixed(2)}%`;
      const xText = (x) => (chart.over === "time" && x >= 1 ? duration(x) : tickText(x));
      place(scales, [
        ...ys.ticks.map((y) => [share(down(y)), tickText(y)]).flatMap(([y, text]) => [svg("line", { class: "grid", x2: "100%", y1: y, y2: y }), svg("text", { class: "y", x: -6, y }, text)]),
        ...xs.ticks.map((x) => [share(xs.at(x)), xText(x)]).flatMap(([x, text]) => [svg("line", { class: "grid", y2: "100%", x1: x, x2: x }), svg("text", { class: "x", x, y: "100%", dy: 15 }, text)]),
      ]);
      frame.style.setProperty("--digits", Math.max(4, ...ys.ticks.map((y) => tickText(y).length)));
      say(title, chart.name);
      say(over, `${log ? "on a log scale, " : ""}over ${WORDS[chart.over] ?? chart.over}`);
      const reasons = [timed.length < all.length && "reported without a time", values.length < timed.length && "not positive"].filter(Boolean);
      say(omitted, reasons.length ? `${count(all.length - values.length)} of ${count(all.length)} points left out: ${reasons.join(", or ")}` : "");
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

/** The path through these points, with a gap for each null. A path of one point ends in "h0", which app.css draws as a large dot. */
function pathOf(spots) {
  const path = spots.map((spot, i) => (!spot ? "" : `${spots[i - 1] ? "L" : "M"}${Math.round(spot.across * W * 10) / 10} ${Math.round(spot.down * H * 10) / 10}${spots[i - 1] || spots[i + 1] ? "" : "h.1"}`)).join("");
  return spots.filter(Boolean).length === 1 ? `${path}h0` : path;
}
