// Lays out a graph with cycles from top to bottom. It does not touch the DOM. The edges that close a cycle return upwards in lanes on the right,
// and `layOut` arranges the others.

import { layOut } from "./layers.js";

const GAP = { along: 26, across: 16 };
const LANE = 14;
const WIDTH = { least: 190, most: 440 };

/** Splits a graph into its connected parts, as [{ids, edges}]. */
export function partsOf(ids, edges) {
  const left = new Set(ids);
  const parts = [];
  for (const id of left) {
    const part = reached(id, [...edges, ...edges.map(({ from, to }) => ({ from: to, to: from }))]);
    for (const member of part) left.delete(member);
    parts.push({ ids: ids.filter((member) => part.has(member)), edges: edges.filter(({ from }) => part.has(from)) });
  }
  return parts;
}

function reached(start, edges) {
  const next = Map.groupBy(edges, ({ from }) => from);
  const found = new Set([start]);
  for (const id of found) for (const { to } of next.get(id) ?? []) found.add(to);
  return found;
}

/** Returns {ids, forward, back}, with each id after its predecessors. Of the edges of a cycle, the last one goes back. */
export function ordered({ ids, edges }) {
  const [forward, back] = [[], []];
  for (const edge of edges) (reached(edge.to, forward).has(edge.from) ? back : forward).push(edge);
  const sorted = new Set();
  const add = (id) => {
    if (sorted.has(id)) return;
    for (const edge of forward) if (edge.to === id) add(edge.from);
    sorted.add(id);
  };
  ids.forEach(add);
  return { ids: [...sorted], forward, back };
}

/** Arranges the result of `ordered` in about `room` pixels of width. `heightsAt(width)` returns each box's height by id. Returns the size, the
 * most boxes abreast, the boxes as {x, y, width, height} by id, the points of each forward edge, and the corners of each back edge. */
export function arranged({ ids, forward, back }, room, heightsAt) {
  const flat = (width) => layOut(ids, forward, { along: 1, across: width }, { along: 1, across: GAP.across }); // layer n is from 2n to 2n + 1
  const bare = flat(0);
  const abreast = Math.max(...[...Map.groupBy(bare.corners.values(), ({ along }) => along).values()].map((layer) => layer.length));
  const gutter = back.length && (Math.min(back.length, 4) + 1) * LANE;
  const width = Math.floor(Math.min(Math.max((room - gutter - bare.size.across) / abreast, WIDTH.least), WIDTH.most));
  const { size, corners, lines } = flat(width);
  const heights = heightsAt(width);
  const levels = []; // the top and the bottom of each layer
  for (let along = 0; along < size.along; along += 2) {
    const top = along && levels.at(-1) + GAP.along;
    levels.push(top, top + Math.max(...ids.filter((id) => corners.get(id).along === along).map((id) => heights.get(id))));
  }
  const boxes = new Map([...corners].map(([id, { along, across }]) => [id, { x: across, y: levels[along], width, height: levels[along + 1] - levels[along] }]));
  const returns = returning(back, boxes, size.across);
  return {
    size: { width: Math.max(size.across, ...returns.flat().map(({ x }) => x + 2)), height: levels.at(-1) },
    abreast,
    boxes,
    lines: lines.map((points) => points.map(({ along, across }) => ({ along: levels[along], across }))),
    returns,
  };
}

/** The corners of each back edge. Short edges get the inner lanes. */
function returning(back, boxes, right) {
  const span = ({ from, to }) => [boxes.get(to).y, boxes.get(from).y];
  const lanes = [];
  const routes = new Map();
  for (const edge of back.toSorted((a, b) => span(a)[1] - span(a)[0] - span(b)[1] + span(b)[0])) {
    const [top, bottom] = span(edge);
    let lane = 0;
    while (lanes[lane]?.some(([from, to]) => from <= bottom && to >= top)) lane += 1;
    (lanes[lane] ??= []).push([top, bottom]);
    const x = right + (lane + 1.5) * LANE;
    routes.set(edge, [...toLane(boxes.get(edge.from), x, boxes), ...toLane(boxes.get(edge.to), x, boxes).reverse()]);
  }
  return back.map((edge) => routes.get(edge));
}

/** The way from a box to a lane. It passes below the boxes on its right. */
function toLane(box, lane, boxes) {
  const isLast = ![...boxes.values()].some((other) => other.y === box.y && other.x > box.x);
  const [right, bottom] = [box.x + box.width, box.y + box.height];
  if (isLast) return [{ x: right, y: bottom - box.height / 2 }, { x: lane, y: bottom - box.height / 2 }];
  return [{ x: right - 20, y: bottom }, { x: right - 20, y: bottom + GAP.along * 0.6 }, { x: lane, y: bottom + GAP.along * 0.6 }];
}
