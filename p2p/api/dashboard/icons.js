// Icons for roles and states, so that nothing depends on colour alone.

import { h, svg } from "./dom.js";

const SHAPES = {
  leader: "M8 1.6 10 6l4.8.4-3.7 3.1 1.2 4.7L8 11.7l-4.3 2.5 1.2-4.7L1.2 6.4 6 6Z", // a star
  follower: "M8 2.2A5.8 5.8 0 1 0 8 13.8 5.8 5.8 0 1 0 8 2.2Z", // a disc: it has a copy of the journal
  worker: "M8 2.2A5.8 5.8 0 1 0 8 13.8 5.8 5.8 0 1 0 8 2.2ZM8 4.6A3.4 3.4 0 1 1 8 11.4 3.4 3.4 0 1 1 8 4.6Z", // a ring
  alive: "M6.4 12.6 2 8.2l1.7-1.7 2.7 2.7 6-6 1.7 1.7Z",
  suspect: "M7 2h2.2v7.5H7ZM7 11.5h2.2V14H7Z",
  dead: "M3.6 2 8 6.4 12.4 2 14 3.6 9.6 8 14 12.4 12.4 14 8 9.6 3.6 14 2 12.4 6.4 8 2 3.6Z",
  left: "M2 7h8L7.5 4.5 9 3l5 5-5 5-1.5-1.5L10 9H2Z",
  cordoned: "M2 6.8h12v2.6H2Z",
  draining: "M6.8 2h2.4v7l2.6-2.6L13.4 8 8 13.6 2.6 8l1.6-1.6L6.8 9Z",
};
Object.assign(SHAPES, {
  removed: SHAPES.left,
  drained: SHAPES.draining,
  completed: SHAPES.alive,
  failed: SHAPES.dead,
  cancelled: SHAPES.cordoned,
  running: "M4 2.4 13.4 8 4 13.6Z",
  claimed: "M8 2.2A5.8 5.8 0 1 0 8 13.8 5.8 5.8 0 1 0 8 2.2ZM8 4.2A3.8 3.8 0 0 1 8 11.8Z",
  pending: "M7.2 3h1.8v4.6l3 1.8-.9 1.5-3.9-2.3Z M8 .8A7.2 7.2 0 1 0 8 15.2 7.2 7.2 0 1 0 8 .8ZM8 2.4A5.6 5.6 0 1 1 8 13.6 5.6 5.6 0 1 1 8 2.4Z",
  stopped: "M3.4 3.4h9.2v9.2H3.4Z",
  backoff: "M4 3h2.8v10H4ZM9.2 3H12v10H9.2Z",
  waiting: "M4 3h2.8v10H4ZM9.2 3H12v10H9.2Z",
});

export function icon(name) {
  const path = svg("path", { d: SHAPES[name] ?? SHAPES.suspect, "fill-rule": "evenodd" });
  return svg("svg", { class: `icon ${name}`, viewBox: "0 0 16 16", "aria-hidden": "true", focusable: "false" }, path);
}

export function pill(name, text = name) {
  return h("span", { class: `pill ${name}` }, icon(name), text);
}
