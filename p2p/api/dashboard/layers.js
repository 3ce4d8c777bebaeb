// Lays out an acyclic graph in layers (Sugiyama et al., 1981). It does not touch the DOM. Positions have two axes: `along` follows the edges, and
// `across` runs within a layer.

const LANE = 6; // the width of an edge that passes through a layer
const SWEEPS = 2;

/** `ids` has each node after its predecessors, and `edges` are {from, to, kind}. `box` and `gap` are {along, across}. Returns the size, the corner
 * of each node, and the points of each edge. Long edges of one node and kind share a lane between the boxes. */
export function layOut(ids, edges, box, gap) {
  const slots = new Map(ids.map((id) => [id, { layer: 0, size: box.across, before: new Set(), after: new Set() }]));
  const boxes = new Map(slots);
  for (const id of ids) for (const edge of edges) if (edge.to === id) slots.get(id).layer = Math.max(slots.get(id).layer, slots.get(edge.from).layer + 1);
  const routes = edges.map((edge) => routeOf(edge, slots));
  const layers = [];
  for (const slot of slots.values()) (layers[slot.layer] ??= []).push(slot);

  const across = Math.max(...layers.map((layer) => widthOf(layer, gap)));
  for (const layer of layers) spread(layer, across, gap);
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    for (const layer of [...layers].reverse()) spread(sorted(layer, "after"), across, gap);
    for (const layer of layers) spread(sorted(layer, "before"), across, gap);
  }
  const start = (slot) => slot.layer * (box.along + gap.along);
  return {
    size: { along: layers.length * (box.along + gap.along) - gap.along, across },
    corners: new Map([...boxes].map(([id, slot]) => [id, { along: start(slot), across: slot.middle - slot.size / 2 }])),
    lines: routes.map((route) => route.flatMap((slot) => [0, box.along].map((offset) => ({ along: start(slot) + offset, across: slot.middle }))).slice(1, -1)),
  };
}

/** The slots that an edge passes, from box to box. Adds the lanes to `slots`. */
function routeOf({ from, to, kind }, slots) {
  const route = [slots.get(from)];
  for (let layer = route[0].layer + 1; layer < slots.get(to).layer; layer += 1) {
    const key = `${from} ${kind} ${layer}`;
    if (!slots.has(key)) slots.set(key, { layer, size: LANE, before: new Set(), after: new Set() });
    route.push(slots.get(key));
  }
  route.push(slots.get(to));
  route.slice(1).forEach((slot, i) => {
    slot.before.add(route[i]);
    route[i].after.add(slot);
  });
  return route;
}

function widthOf(layer, gap) {
  return layer.reduce((sum, slot) => sum + slot.size + gap.across, -gap.across);
}

/** Centres a layer. */
function spread(layer, across, gap) {
  let at = (across - widthOf(layer, gap)) / 2;
  for (const slot of layer) {
    slot.middle = at + slot.size / 2;
    at += slot.size + gap.across;
  }
}

/** Orders a layer by the mean position of each slot's neighbours on one side, which reduces crossings. */
function sorted(layer, side) {
  const mean = (slot) => (slot[side].size ? [...slot[side]].reduce((sum, other) => sum + other.middle, 0) / slot[side].size : slot.middle);
  return layer.sort((a, b) => mean(a) - mean(b));
}
