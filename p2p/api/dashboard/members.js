// The cards about the parts of a job: the members of an array or a gang, and components.

import { changed, h, place, table } from "./dom.js";
import { NONE, clock, plural } from "./format.js";
import { pill } from "./icons.js";
import { jobsPart } from "./jobs.js";
import { activityOf, copiesOf } from "./progress.js";
import { isOver } from "./records.js";
import { warningLine } from "./warnings.js";

export function arrayOf(id, signal) {
  const node = h("section", { class: "card", "aria-label": "Array", hidden: true });
  let which = "";
  const some = jobsPart("Runs", () => `/jobs?${new URLSearchParams({ array: id, state: which, limit: 50 })}`, signal, { runs: true });
  return {
    node,
    update(job) {
      node.hidden = false;
      which = ["failed", "running", "pending"].find((name) => job.counts[name]) ?? "completed";
      some.look();
      if (!changed(node, job.counts, job.to_come, job.count)) return;
      place(node, [
        h("h2", {}, `Array of ${plural(job.count ?? 0, "job")}`),
        h("p", { class: "badges" }, Object.entries(job.counts).filter(([, n]) => n).map(([name, n]) => h("a", { href: `#/jobs?${new URLSearchParams({ array: id, state: name })}` }, pill(name, `${n} ${activityOf({ state: name })}`)))),
        h("p", {}, h("a", { href: `#/jobs?${new URLSearchParams({ array: id })}` }, "All runs"), job.to_come ? ` (${plural(job.to_come, "run")} not created yet)` : "", " · ", h("a", { href: `#/compare?jobs=${encodeURIComponent(id)}` }, "Compare results and curves")),
        some.node,
      ]);
    },
  };
}

/** `onlog(rank)` shows the log of a member. */
export function gangOf(onlog) {
  const rows = table("Ranks of the gang", [["Rank", "n"], ["Worker", null], ["State", null], ["GPUs", "extra"], ["Started", "n extra"], ["Log", "acts"]]);
  const node = h("section", { class: "card", "aria-label": "Gang", hidden: true }, h("h2", {}, "Gang"), rows.node);
  const row = (member, over) =>
    h(
      "tr",
      {},
      h("th", { scope: "row", class: "n" }, String(member.rank)),
      h("td", {}, member.worker ? h("a", { href: `#/nodes/${encodeURIComponent(member.worker)}` }, member.worker) : NONE),
      h("td", {}, standing(member, over)),
      h("td", { class: "extra" }, (member.gpus ?? []).map((gpu) => (typeof gpu === "string" ? gpu : (gpu.uuid ?? JSON.stringify(gpu)))).join(", ") || NONE),
      h("td", { class: "n extra" }, clock(member.started_at)),
      h("td", { class: "acts" }, h("button", { type: "button", "aria-label": `Show the log of rank ${member.rank}`, onclick: () => onlog(member.rank) }, "Show")),
    );
  return {
    node,
    update(job) {
      node.hidden = !job.members?.length;
      if (changed(node, job.members, isOver(job))) place(rows.body, (job.members ?? []).map((member) => row(member, isOver(job))));
    },
  };
}

/** A gang member's state. In a finished gang no member is running, whatever it last reported. */
function standing({ state: how }, over) {
  if (how === "ended") return "completed";
  return over ? "failed, or was stopped with the others" : (how ?? NONE);
}

export function componentsOf() {
  const rows = table("Components of the job", [["Component", null], ["Copies", null], ["Nodes", "extra"], ["Details", "what"]], { wide: true });
  const node = h("section", { class: "card", "aria-label": "Components", hidden: true }, h("h2", {}, "Components"), rows.node);
  return {
    node,
    update({ components }) {
      node.hidden = !components;
      if (changed(node, components)) place(rows.body, (components ?? []).map(componentRow));
    },
  };
}

function componentRow(component) {
  const link = (id, words) => h("a", { href: `#/jobs/${encodeURIComponent(id)}` }, words);
  const why = component.copy ? h("p", {}, link(component.copy, component.name + component.copy.slice(component.id.length)), `: ${component.why}`) : null;
  const warnings = component.warnings.map((message) => warningLine({ code: "other", message }));
  const copies = h("span", { class: "badges" }, copiesOf(component).map(([name, words]) => pill(name, words)));
  return h("tr", {}, h("th", { scope: "row" }, link(component.id, component.name)), h("td", {}, copies), h("td", { class: "extra" }, component.nodes.length > 5 ? plural(component.nodes.length, "node") : component.nodes.join(", ") || NONE), h("td", { class: "what" }, why, warnings));
}
