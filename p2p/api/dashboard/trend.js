// A chart of one number of a model over calendar time. The line is the mean of each step of time, and the band is its range. Marks differ by shape.

import { axis, dates, tickText } from "./axis.js";
import { h, place, say, svg, table } from "./dom.js";
import { clock, plural } from "./format.js";
import { figure } from "./plot.js";

const W = 600;
const H = 150;
const [TOP, BOTTOM] = [0.08, 0.12]; // the room for marks, as fractions of the plot
const NEAR = 0.015; // maximum distance from the pointer to a mark, likewise
const MOST_NAMED = 3; // marks under the pointer
const MOST_LINES = 12; // more roll-backs or deploys get no line across the plot, which would hide the curve
const SHAPES = { promotion: "M0-4 4 3H-4Z", "roll-back": "M0 5 5-4H-5Z", deploy: "M0-5 4.5 0 0 5-4.5 0Z" };

export function marksLegend() {
  return h("span", { class: "legend" }, Object.entries(SHAPES).map(([type, d]) => h("span", { class: "key" }, svg("svg", { width: 12, height: 12, viewBox: "-6 -6 12 12", "aria-hidden": "true" }, svg("path", { class: type, d })), type)));
}

/** Creates a chart for `list`. `update` takes a result of `curvesOf`, with `title`, the period `from` and `until`, and `isSmall`. */
export function trend() {
  const [title, about, latest, reading] = [h("span", { class: "title" }), h("span", { class: "dim" }), h("strong", { class: "push" }), h("span", { class: "reading" })];
  const scales = svg("svg", { class: "scales", "aria-hidden": "true" });
  const [band, line, spot] = ["area", "line", "spot"].map((kind) => svg("path", { class: kind, "vector-effect": "non-scaling-stroke" }));
  const area = svg("svg", { class: "plot", viewBox: `0 0 ${W} ${H}`, preserveAspectRatio: "none", "aria-hidden": "true" }, band, line, spot);
  const above = svg("svg", { class: "scales marks", "aria-hidden": "true" });
  const frame = h("div", { class: "frame" }, scales, area, above);
  const details = h("details", { class: "as-table", ontoggle: fillTable }, h("summary", {}, "As a table"));
  const node = h("figure", { class: "chart curve trend" }, h("figcaption", {}, title, about, latest), frame, h("div", { class: "foot" }, details, reading));
  let shown = null;
  let drawn = "";

  area.addEventListener("pointermove", (event) => {
    const box = area.getBoundingClientRect();
    read((event.clientX - box.left) / box.width);
  });
  area.addEventListener("pointerleave", () => (say(reading, ""), spot.removeAttribute("d")));

  /** Shows the point and all marks near this position, from 0 to 1. */
  function read(x) {
    const { points, marks, across, down } = shown;
    const far = ({ at }) => Math.abs(across(at) - x);
    const near = marks.filter((mark) => far(mark) < NEAR).sort((a, b) => (a.type === "promotion") - (b.type === "promotion"));
    const point = points.length ? points.reduce((a, b) => (far(b) < far(a) ? b : a)) : null;
    if (point) spot.setAttribute("d", `M${across(point.at) * W} ${down(point.mean) * H}h0`);
    const words = [point && `${minute(point.at)}: ${figure(point.mean)}`, ...near.slice(0, MOST_NAMED).map(({ type, text }) => `${type}: ${text}`), near.length > MOST_NAMED && `and ${plural(near.length - MOST_NAMED, "more mark")}`];
    say(reading, words.filter(Boolean).join(" · "));
  }

  function fillTable() {
    if (!details.open) return;
    const rows = table(`${shown.title}, as a table`, [["Time", null], [shown.number, "n"], ["Event", null]]);
    const entries = [...shown.points, ...shown.marks].sort((a, b) => b.at - a.at);
    rows.node.classList.add("short");
    place(rows.body, entries.map(({ at, mean, type, text }) => h("tr", {}, h("th", { scope: "row" }, minute(at)), h("td", { class: "n" }, type ? "" : figure(mean)), h("td", {}, type && `${type}: ${text}`))));
    place(details, [details.firstChild, rows.node]);
  }

  return {
    node,
    update(curve) {
      if (drawn === (drawn = JSON.stringify(curve))) return;
      const { points, marks, threshold, from, until, isSmall } = curve;
      const ys = axis([...points.flatMap(({ min, max }) => [min, max]), threshold].filter(Number.isFinite), "linear", 5);
      const across = (at) => Math.min(Math.max((at - from) / (until - from || 1), 0), 1);
      const down = (y) => 1 - BOTTOM - (1 - TOP - BOTTOM) * ys.at(y);
      const through = (some, field) => some.map((point) => `${(across(point.at) * W).toFixed(1)} ${(down(point[field]) * H).toFixed(1)}`).join("L");
      shown = { ...curve, across, down };
      say(title, curve.title);
      say(about, isSmall ? curve.number : `${curve.number}${curve.condition}`);
      say(latest, resultOf(curve)).title = curve.reverted ? "The result of the current version. Later ones were withdrawn or dropped." : "The latest result";
      line.setAttribute("d", points.length ? `M${through(points, "mean")}${points.length === 1 ? "h0" : ""}` : "");
      band.setAttribute("d", points.length ? `M${through(points, "max")}L${through(points.toReversed(), "min")}Z` : "");
      place(scales, [
        ...ys.ticks.flatMap((y) => [level("grid", down(y)), svg("text", { class: "y", x: -6, y: share(down(y)) }, tickText(y))]),
        ...dates(from, until, isSmall ? 3 : 7).flatMap(([at, text]) => [upright("grid", across(at)), svg("text", { class: "x", x: share(across(at)), y: "100%", dy: 15 }, text)]),
      ]);
      const lined = [...Map.groupBy(marks, ({ type }) => type)].flatMap(([type, some]) => (type !== "promotion" && some.length <= MOST_LINES ? some : []));
      place(above, [
        threshold !== undefined && level("threshold", down(threshold)),
        ...lined.map(({ type, at }) => upright(type, across(at))),
        ...marks.toSorted((a, b) => a.type.localeCompare(b.type)).map(({ type, at }) => svg("svg", { x: share(across(at)), y: type === "promotion" ? "100%" : 0 }, svg("path", { class: type, d: SHAPES[type] }))),
      ]);
      frame.style.setProperty("--digits", Math.max(4, ...ys.ticks.map((y) => tickText(y).length)));
      if (!details.contains(document.activeElement)) fillTable(); // new rows would reset the scroll position
    },
  };
}

function resultOf({ points, reverted, isSmall }) {
  if (reverted) return reverted.value === undefined ? "rolled back" : `${isSmall ? "" : "back at "}@${reverted.version}: ${figure(reverted.value)}`;
  return points.length ? `${isSmall ? "" : "latest "}${figure(points.at(-1).last)}` : "no results";
}

export function minute(at) {
  return clock(at).slice(0, -3);
}

function share(part) {
  return `${(100 * part).toFixed(2)}%`;
}

function level(kind, y) {
  return svg("line", { class: kind, x2: "100%", y1: share(y), y2: share(y) });
}

function upright(kind, x) {
  return svg("line", { class: kind, y2: "100%", x1: share(x), x2: share(x) });
}
