// The graph of the steps that are connected to a job. The boxes are an ordinary list of links, and each states its dependencies in words, so the
// lines behind them are only decoration for a screen reader.

import { attr, changed, h, list, place, say, svg } from "./dom.js";
import { plural } from "./format.js";
import { farOf, nameOf } from "./progress.js";
import { layOut } from "./layers.js";
import { withWarnings } from "./records.js";
import { orStale, source } from "./source.js";
import { lookOf, statePill } from "./warnings.js";

const BOX = { width: 208, height: 96 };
const NARROW_BOX = { width: 146, height: 96 };
const NARROW = 640; // below this width, the graph runs from top to bottom
const WAITS = { completed: "waits for", ended: "waits for any result of", failed: "waits for a failure of" };
const KINDS = { files: "passes files", order: "order only", failed: "only after a failure" };

export function pipelineOf(id, signal) {
  const trouble = h("p", { class: "note", hidden: true });
  const omitted = h("p", { class: "dim" });
  const legend = h("span", { class: "legend" });
  const lines = svg("svg", { "aria-hidden": "true" });
  const boxes = h("ol");
  const showBoxes = list(boxes, ({ step }) => step.id, stepBox);
  const canvas = h("div", { class: "graph" }, lines, boxes);
  const frame = h("div", { class: "scroll graph-frame", tabindex: "0", role: "region", "aria-label": "Steps of the pipeline" }, canvas);
  const node = h("section", { class: "card pipeline", "aria-labelledby": "pipeline-title", hidden: true }, h("div", { class: "row" }, h("h2", { id: "pipeline-title" }, "Pipeline"), h("span", { class: "push" }), legend), trouble, omitted, frame);
  const path = `/jobs/${encodeURIComponent(id)}/graph`;
  let known = null;
  let corners = null;
  let isCentred = false;
  const poll = source({ name: "The pipeline", path: () => orStale(path), draw, trouble, signal });
  const warned = withWarnings(() => draw(known), signal);
  window.addEventListener("resize", () => known && draw(known), { signal });

  function draw(graph) {
    known = graph;
    node.hidden = !graph.edges.length;
    if (node.hidden) return;
    const edges = graph.edges.map((edge) => ({ ...edge, kind: edge.paths.length ? "files" : edge.when === "failed" ? "failed" : "order" }));
    const names = new Map(graph.steps.map((step) => [step.id, nameOf(step) || step.id]));
    const isUpright = window.innerWidth < NARROW;
    const size = isUpright ? NARROW_BOX : BOX;
    if (changed(canvas, [...names.keys()], edges, isUpright)) corners = arrange([...names.keys()], edges, size, isUpright);
    showBoxes(graph.steps.map((step) => ({ step: warned.whole(step), name: names.get(step.id), corner: corners.get(step.id), size, isCurrent: step.id === graph.id, needs: needsOf(step, edges, names) })));
    say(omitted, [graph.omitted ? `The graph is limited to ${graph.steps.length} steps. At least ${plural(graph.omitted, "more step is", "more steps are")} connected to those marked +.` : "", graph.searched_all ? "" : "The newest jobs have not been searched for later steps."].join(" ").trim());
    omitted.hidden = !omitted.textContent;
    if (!isCentred) frame.scrollTo(corners.get(graph.id).x + (size.width - frame.clientWidth) / 2, corners.get(graph.id).y + (size.height - frame.clientHeight) / 2);
    isCentred = frame.clientWidth > 0;
    warned.look(graph.steps);
  }

  /** Draws the lines and the legend, and returns the corner of each box. */
  function arrange(ids, edges, { width, height }, isUpright) {
    const point = ({ along, across }) => (isUpright ? { x: across, y: along } : { x: along, y: across });
    const layout = layOut(ids, edges, isUpright ? { along: height, across: width } : { along: width, across: height }, { along: isUpright ? 40 : 64, across: 12 });
    const { x, y } = point(layout.size);
    Object.assign(canvas.style, { width: `${x}px`, height: `${y}px` });
    place(lines, edges.map((edge, i) => arrow(layout.lines[i], edge.kind, point)));
    const sample = [{ along: 0, across: 6 }, { along: 30, across: 6 }];
    const kinds = Object.entries(KINDS).filter(([kind]) => edges.some((edge) => edge.kind === kind));
    place(legend, kinds.map(([kind, words]) => h("span", {}, svg("svg", { width: 30, height: 12, "aria-hidden": "true" }, arrow(sample, kind, ({ along, across }) => ({ x: along, y: across }))), ` ${words}`)));
    return new Map([...layout.corners].map(([step, corner]) => [step, point(corner)]));
  }

  return { node, update: poll.look };
}

/** A curve through the points, with an arrowhead at the last. */
export function arrow(points, kind, point) {
  const at = (along, across) => Object.values(point({ along, across })).join(",");
  const tip = points.at(-1);
  const stops = [...points.slice(0, -1), { ...tip, along: tip.along - 8 }];
  const curves = stops.slice(1).map((to, i) => {
    const middle = (stops[i].along + to.along) / 2;
    return `C${at(middle, stops[i].across)} ${at(middle, to.across)} ${at(to.along, to.across)}`;
  });
  const head = [at(tip.along, tip.across), at(tip.along - 9, tip.across - 5), at(tip.along - 9, tip.across + 5)];
  return svg("g", { class: `edge ${kind}` }, svg("path", { d: `M${at(stops[0].along, stops[0].across)}${curves.join("")}` }), svg("polygon", { points: head.join(" ") }));
}

/** A step's dependencies in words. */
function needsOf(step, edges, names) {
  const words = ({ from, when, paths }) => (paths.length ? `gets ${paths.join(", ")} from ${names.get(from)}` : `${WAITS[when]} ${names.get(from)}`);
  return edges.filter((edge) => edge.to === step.id).map(words).join("; ");
}

function stepBox() {
  const title = h("strong");
  const badge = h("span", { class: "row" });
  const members = h("span", { class: "dim members" });
  const spoken = h("span", { class: "unseen" });
  const link = h("a", {}, title, badge, members, spoken);
  const node = h("li", {}, link);
  return {
    node,
    update({ step, name, corner, size, isCurrent, needs }) {
      const words = step.counts ? farOf(step).words : "";
      Object.assign(node.style, { left: `${corner.x}px`, top: `${corner.y}px`, width: `${size.width}px`, height: `${size.height}px` });
      attr(link, "href", step.state === "deleted" ? null : `#/jobs/${encodeURIComponent(step.id)}`);
      attr(link, "aria-current", isCurrent && "page");
      attr(link, "class", step.state);
      attr(link, "title", [name, words, needs].filter(Boolean).join("\n"));
      say(title, name);
      say(members, words);
      say(spoken, needs);
      members.hidden = !words;
      const more = step.omitted ? h("span", { class: "dim push" }, "+", h("span", { class: "unseen" }, " has connections that are not shown")) : null;
      if (changed(badge, lookOf(step), step.omitted)) place(badge, [statePill(step), more]);
    },
  };
}
