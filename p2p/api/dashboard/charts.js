// Time series drawn as SVG. Nothing depends on colour alone: lines differ by dash, and each chart has a legend and a table.

import { h, place, say, svg } from "./dom.js";
import { NONE, clock, duration, short } from "./format.js";

const W = 600;
const H = 120;

/** A sparkline. `update(values)` takes numbers or null, oldest first. */
export function sparkline(kind = "calm") {
  const area = svg("path", { class: "area" });
  const line = svg("path", { class: "line", "vector-effect": "non-scaling-stroke" });
  const node = svg("svg", { class: `spark ${kind}`, viewBox: `0 0 ${W} ${H}`, preserveAspectRatio: "none", "aria-hidden": "true", focusable: "false" }, area, line);
  return {
    node,
    update(values) {
      const most = Math.max(...values.filter(Number.isFinite), 0) || 1;
      const { path, closed } = trace(values, most);
      line.setAttribute("d", path);
      area.setAttribute("d", closed);
      node.classList.toggle("empty", !path);
    },
  };
}

/** A sparkline of finished jobs per minute. `update({completed, failed})` takes numbers, oldest first. */
export function sparkbars() {
  const marks = ["good", "bad"].map((kind) => svg("path", { class: `bar ${kind}` }));
  const node = svg("svg", { class: "spark bars", viewBox: `0 0 ${W} ${H}`, preserveAspectRatio: "none", "aria-hidden": "true", focusable: "false" }, marks);
  return {
    node,
    update({ completed, failed }) {
      const most = Math.max(...completed.map((n, i) => n + failed[i]), 1);
      const floor = completed.map(() => 0);
      [completed, failed].forEach((row, i) => marks[i].setAttribute("d", columns(row, floor, most)));
    },
  };
}

/** The title for a chart's time span, which is under an hour on a recently started node. */
export function lately(seconds) {
  const minutes = Math.max(Math.round(seconds / 60), 1);
  return minutes >= 58 ? "The last hour" : minutes === 1 ? "The last minute" : `The last ${minutes} minutes`;
}

/** A meter from 0 to 1. `kind` selects the colour. The caller shows the value as text beside it. */
export function meter(kind = "calm") {
  const bar = svg("rect", { x: 0, y: 0, height: 10, width: 0, rx: 2, class: "level" });
  const node = svg("svg", { class: `meter ${kind}`, viewBox: "0 0 100 10", preserveAspectRatio: "none", "aria-hidden": "true", focusable: "false" }, svg("rect", { width: 100, height: 10, rx: 2, class: "ground" }), bar);
  return {
    node,
    update(part) {
      const width = Number.isFinite(part) ? Math.round(Math.min(Math.max(part, 0), 1) * 100) : 0;
      bar.setAttribute("width", width);
      node.classList.toggle("full", width >= 90);
    },
  };
}

/** A chart with a title, latest values, an axis, a reading under the pointer, and a table of the data. `series` is [{name, kind}], with kinds from
 * app.css. `bars` are stacked, and lines are not. In `update({at, values, most})`, `values` has one list per series. */
export function chart({ title, series, format = short, bars = false, from = null }) {
  const top = h("span", { class: "tick" });
  const reading = h("span", { class: "reading" });
  const marks = series.map(({ kind }) => svg("path", { class: `${bars ? "bar" : "line"} ${kind}`, "vector-effect": bars ? null : "non-scaling-stroke" }));
  const cursor = svg("line", { class: "cursor", y1: 0, y2: H, "vector-effect": "non-scaling-stroke" });
  const plot = svg("svg", { class: "plot", viewBox: `0 0 ${W} ${H}`, preserveAspectRatio: "none", "aria-hidden": "true", focusable: "false" }, svg("line", { class: "grid", x1: 0, x2: W, y1: H / 2, y2: H / 2, "vector-effect": "non-scaling-stroke" }), svg("line", { class: "grid", x1: 0, x2: W, y1: H - 0.5, y2: H - 0.5, "vector-effect": "non-scaling-stroke" }), marks, cursor);
  const legend = h("span", { class: "legend", hidden: series.length < 2 }, series.map(({ name, kind }) => h("span", { class: `key ${kind}` }, svg("svg", { viewBox: "0 0 16 8", "aria-hidden": "true", class: "swatch" }, svg("path", { d: "M0 4H16", class: `line ${kind}` })), name)));
  const began = h("span", { class: "tick" });
  const body = h("tbody");
  const details = h(
    "details",
    { class: "as-table", ontoggle: () => fillTable() },
    h("summary", {}, "As a table"),
    h("div", { class: "scroll short", tabindex: "0", role: "region", "aria-label": `${title}, as a table` }, h("table", {}, h("caption", { class: "unseen" }, title), h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "at"), series.map(({ name }) => h("th", { scope: "col", class: "n" }, name)))), body)),
  );
  const node = h("figure", { class: "chart" }, h("figcaption", {}, h("span", { class: "title" }, title), legend), h("div", { class: "frame" }, top, plot), h("div", { class: "axis" }, began, reading, h("span", { class: "tick" }, "now")), details);
  let shown = { at: [], values: series.map(() => []) };

  plot.addEventListener("pointermove", (event) => {
    const box = plot.getBoundingClientRect();
    read(Math.floor(((event.clientX - box.left) / box.width) * shown.at.length));
  });
  plot.addEventListener("pointerleave", () => read(null));

  function read(index) {
    const n = shown.at.length;
    const there = index !== null && index >= 0 && index < n;
    cursor.classList.toggle("on", there);
    if (there) {
      const x = ((index + 0.5) / n) * W;
      cursor.setAttribute("x1", x);
      cursor.setAttribute("x2", x);
    }
    const i = there ? index : n - 1;
    const words = series.map(({ name }, s) => `${series.length > 1 ? `${name} ` : ""}${told(shown.values[s][i])}`).join(", ");
    say(reading, n ? `${there ? `${clock(shown.at[i])}: ` : ""}${words}` : "no data yet");
  }

  function told(value) {
    return Number.isFinite(value) ? format(value) : NONE;
  }

  function fillTable() {
    if (!details.open) return;
    place(body, shown.at.map((at, i) => h("tr", {}, h("th", { scope: "row" }, clock(at)), shown.values.map((row) => h("td", { class: "n" }, told(row[i]))))).reverse());
  }

  return {
    node,
    update({ at, values, most = null }) {
      shown = { at, values };
      const sums = bars ? at.map((_, i) => values.reduce((sum, row) => sum + (row[i] ?? 0), 0)) : values.flat().filter(Number.isFinite);
      const peak = most ?? rounded(Math.max(...sums, 0) || 1, format);
      const floor = at.map(() => 0);
      marks.forEach((mark, s) => mark.setAttribute("d", bars ? columns(values[s], floor, peak) : trace(values[s], peak).path));
      say(top, format(peak));
      say(began, from ?? (at.length ? clock(at[0]) : ""));
      read(null);
      fillTable();
    },
  };
}

/** Rounds up to a readable maximum for a chart: 61 becomes 80, and 94 s becomes 2 min. */
export function rounded(peak, format) {
  const unit = format === duration ? [3_600, 60].find((of) => peak >= of) ?? 1 : 1;
  const ten = 10 ** Math.floor(Math.log10(peak / unit) + 1e-9);
  return unit * ten * [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find((step) => step * ten * unit >= peak * (1 - 1e-9));
}

function trace(values, most) {
  const step = W / Math.max(values.length - 1, 1);
  let path = "";
  let closed = "";
  let begun = null;
  const shut = (x) => {
    if (begun !== null) closed += `L${x} ${H}L${begun} ${H}Z`;
    begun = null;
  };
  values.forEach((value, i) => {
    const x = round(i * step);
    if (!Number.isFinite(value)) return shut(round((i - 1) * step));
    const y = round(H - 2 - (Math.min(value, most) / most) * (H - 6));
    const word = `${begun === null ? "M" : "L"}${x} ${y}`;
    if (begun === null) begun = x;
    path += word;
    closed += word;
    const alone = !Number.isFinite(values[i - 1]) && !Number.isFinite(values[i + 1]);
    if (alone) path += `H${x > 5 ? x - 5 : x + 5}`; // a point between two gaps would be invisible
    return undefined;
  });
  shut(W);
  return { path, closed };
}

function columns(values, floor, most) {
  const wide = W / Math.max(values.length, 1);
  let path = "";
  values.forEach((value, i) => {
    if (!value) return;
    const low = H - (floor[i] / most) * (H - 4);
    floor[i] += value;
    const high = H - (floor[i] / most) * (H - 4);
    path += `M${round(i * wide + wide * 0.12)} ${round(low)}H${round((i + 1) * wide - wide * 0.12)}V${round(high)}H${round(i * wide + wide * 0.12)}Z`;
  });
  return path;
}

function round(x) {
  return Math.round(x * 10) / 10;
}
