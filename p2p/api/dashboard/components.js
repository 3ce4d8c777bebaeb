// The components of a job: a card on the page of its first component, and a summary for lists.

import { changed, h, place, table } from "./dom.js";
import { NONE, count } from "./format.js";
import { pill } from "./icons.js";

const WORDS = { cancelled: "stopped", claimed: "starting" }; // copies are cancelled whenever their job ends
const copies = ({ counts }) => Object.entries(counts).map(([state, n]) => [state, `${count(n)} ${WORDS[state] ?? state}`]);
const link = (kind, id, words = id) => h("a", { href: `#/${kind}/${encodeURIComponent(id)}` }, words);

/** Such as "players: 28 running, 2 pending". Empty for a job without components. */
export function componentsInBrief({ components = [] }) {
  return components.slice(1).map((one) => `${one.name}: ${copies(one).map(([, words]) => words).join(", ")}`).join("; ");
}

export function componentsCard() {
  const rows = table("Components of the job", [["Component", null], ["Copies", null], ["Nodes", "extra"], ["Details", "what"]], { wide: true });
  const node = h("section", { class: "card", "aria-label": "Components", hidden: true }, h("h2", {}, "Components"), rows.node);
  return {
    node,
    update({ components = [] }) {
      node.hidden = !components.length;
      if (changed(node, components)) place(rows.body, components.map(row));
    },
  };
}

function row(one) {
  const why = one.copy ? [h("p", {}, link("jobs", one.copy, one.name + one.copy.slice(one.id.length)), `: ${one.why}`)] : [];
  const details = [...why, ...one.warnings.map((text) => h("p", {}, h("strong", {}, "Warning: "), text))];
  const nodes = one.nodes.length > 5 ? `${count(one.nodes.length)} nodes` : one.nodes.map((name) => [link("nodes", name), " "]);
  return h("tr", {}, h("th", { scope: "row" }, link("jobs", one.id, one.name)), h("td", {}, h("span", { class: "badges" }, copies(one).map(([state, words]) => pill(state, words)))), h("td", { class: "extra" }, one.nodes.length ? nodes : NONE), h("td", { class: "what" }, details));
}
