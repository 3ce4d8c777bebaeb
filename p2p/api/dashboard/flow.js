// The graph of the recurring work. Its boxes are the steps of /flows and the names between them, and all variants share a box. Each step states its
// names in words, so the lines are only decoration for a screen reader.

import { arranged, ordered, partsOf } from "./cycles.js";
import { changed, h, list, place, svg } from "./dom.js";
import { nameBox, stepBox } from "./flowboxes.js";
import { arrow } from "./pipeline.js";

const EDGES = { files: "publishes or triggers", order: "is read by" }; // by their classes in app.css
const CORNER = 8;

/** Returns {node, legend, update(steps, names, context)}. The boxes get `context`. */
export function flowGraph(signal) {
  const frame = h("div", { class: "scroll flows", tabindex: "0", role: "region", "aria-label": "Steps and names" });
  const showParts = list(frame, (part) => part.ids[0], () => partOf(frame));
  const sample = (kind) => arrow([{ along: 0, across: 6 }, { along: 30, across: 6 }], kind, ({ along, across }) => ({ x: along, y: across }));
  const legend = h("span", { class: "legend push" }, Object.entries(EDGES).map(([kind, words]) => h("span", {}, svg("svg", { width: 30, height: 12, "aria-hidden": "true" }, sample(kind)), ` ${words}`)));
  let parts = [];
  const resized = new ResizeObserver(() => requestAnimationFrame(() => showParts(parts)));
  resized.observe(frame);
  signal.addEventListener("abort", () => resized.disconnect());
  return {
    node: frame,
    legend,
    update(steps, names, context) {
      const { boxes, edges } = graphOf(steps, names);
      parts = partsOf([...boxes.keys()], edges).map((part) => ({ ...part, boxes, context }));
      showParts(parts);
      if (changed(frame, parts.map((part) => part.ids[0]))) showParts(parts); // a new part can be measured only once it is in the page
    },
  };
}

/** Returns the boxes by id, and the edges. Those that only read come last, so that they are the ones to close the cycles. */
function graphOf(steps, names) {
  const known = new Map(names.map((name) => [name.name, name]));
  const boxes = new Map(steps.map((step) => [`${step.type} ${step.name}`, { step }]));
  const variants = [...boxes].flatMap(([id, { step }]) => step.variants.map((variant) => [id, variant]));
  const edges = new Map();
  const idOf = (name) => {
    const { template } = known.get(name);
    if (!boxes.has(`name ${template}`)) boxes.set(`name ${template}`, { template, members: new Set() });
    boxes.get(`name ${template}`).members.add(known.get(name));
    return `name ${template}`;
  };
  const add = (from, to, kind) => edges.has(`${from}\n${to}`) || edges.set(`${from}\n${to}`, { from, to, kind });
  for (const [id, { publishes }] of variants) for (const name of publishes) add(id, idOf(name), "files");
  for (const [id, { triggers }] of variants) for (const { name } of triggers) if (known.has(name)) add(idOf(name), id, "files");
  for (const [id, { reads }] of variants.toReversed()) for (const name of reads) add(idOf(name), id, "order");
  return { boxes, edges: [...edges.values()] };
}

/** One connected part of the graph, for `list`. */
function partOf(frame) {
  const lines = svg("svg", { "aria-hidden": "true" });
  const items = h("ol");
  const nodes = new Map();
  const show = list(items, ({ id }) => id, ({ id, step }) => {
    const box = (step ? stepBox : nameBox)();
    nodes.set(id, box.node);
    return box;
  });
  const node = h("div", { class: "flow-part" }, lines, items);
  let graph = null;
  return {
    node,
    update({ ids, edges, boxes, context }) {
      if (changed(items, ids, edges)) graph = ordered({ ids, edges });
      show(graph.ids.map((id) => ({ id, ...boxes.get(id), context })));
      const heights = () => graph.ids.map((id) => nodes.get(id).firstChild.offsetHeight + 2); // with the border
      if (!changed(node, ids, edges, frame.clientWidth, heights())) return;
      const layout = arranged(graph, frame.clientWidth, (width) => {
        for (const id of ids) nodes.get(id).style.width = `${width}px`;
        return new Map(heights().map((height, i) => [graph.ids[i], height]));
      });
      node.classList.toggle("broad", layout.abreast > 2); // it then gets the whole width of the page
      Object.assign(node.style, { width: `${layout.size.width}px`, height: `${layout.size.height}px` });
      for (const [id, { x, y, height }] of layout.boxes) Object.assign(nodes.get(id).style, { left: `${x}px`, top: `${y}px`, height: `${height}px` });
      const upright = ({ along, across }) => ({ x: across, y: along });
      place(lines, [...graph.forward.map(({ kind }, i) => arrow(layout.lines[i], kind, upright)), ...graph.back.map(({ kind }, i) => elbow(layout.returns[i], kind))]);
    },
  };
}

/** A line with rounded right angles, and an arrowhead at its last point. */
function elbow(points, kind) {
  const towards = (from, to, far) => `${from.x + Math.sign(to.x - from.x) * far},${from.y + Math.sign(to.y - from.y) * far}`;
  const turns = points.slice(1, -1).map((at, i) => `L${towards(at, points[i], CORNER)}Q${at.x},${at.y} ${towards(at, points[i + 2], CORNER)}`);
  const [before, tip] = points.slice(-2);
  const head = svg("polygon", { points: "0,0 9,-5 9,5", transform: `translate(${tip.x} ${tip.y}) rotate(${before.x === tip.x ? 90 : 0})` });
  return svg("g", { class: `edge ${kind}` }, svg("path", { d: `M${points[0].x},${points[0].y}${turns.join("")}L${towards(tip, before, 8)}` }), head);
}
