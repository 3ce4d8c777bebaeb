// The card with the commands that open a shell in a running job and reach its ports. It has no link to a port, because a job's pages must never
// share the dashboard's origin.

import { changed, h, place, table } from "./dom.js";
import { source } from "./source.js";

const EVERY_MS = 5_000;

export function connect(id, signal) {
  const trouble = h("p", { class: "dim" });
  const rows = table("Ways to connect", [["To", null], ["Command", null]]);
  const node = h("section", { class: "card", "aria-labelledby": "connect-title", hidden: true }, h("h2", { id: "connect-title" }, "Connect"), rows.node, trouble);
  let job = null;
  let rank = 0;
  let found = null;
  const path = () => [`/jobs/${encodeURIComponent(id)}/ports${rank ? `?rank=${rank}` : ""}`];
  const asks = source({ name: "The list of ports", path, every: EVERY_MS, draw: (body) => draw((found = body)), trouble, signal });

  function draw() {
    const member = rank ? ` --rank ${rank}` : "";
    const ports = new Map(found?.attempt === job.attempt ? found.ports.map((listener) => [listener.port, listener.command]) : []);
    const lines = [
      ["Shell", `p2pctl jobs shell ${job.number}${member}`],
      ...(job.service ? [["The service, wherever it runs", `p2pctl jobs port-forward ${job.name}`]] : []),
      ...[...ports].map(([port, program]) => [`Port ${port} (${program})`, `p2pctl jobs port-forward ${job.number} ${port}${member}`]),
    ];
    if (changed(rows.body, lines)) place(rows.body, lines.map(([to, command]) => h("tr", {}, h("th", { scope: "row" }, to), h("td", {}, h("code", {}, command)))));
  }

  return {
    node,
    update(record) {
      job = record;
      node.hidden = job.state !== "running";
      if (node.hidden) return;
      draw();
      asks.look();
    },
    /** Selects a gang member. */
    ofMember(n) {
      if (rank === n) return;
      [rank, found] = [n, null];
      if (node.hidden) return;
      draw();
      asks.reset();
    },
  };
}
