// The active alerts. The most serious one is the page's headline, and the others get one line each.

import { needs } from "./account.js";
import { post } from "./api.js";
import { attempt } from "./dialog.js";
import { h, list, say } from "./dom.js";
import { clock, duration, middle, plural, sentences } from "./format.js";
import { icon } from "./icons.js";
import { now, refresh, state } from "./store.js";

const MOST = 20;

export function alerts() {
  const rows = h("ul", { class: "alerts", "aria-label": "Active alerts" });
  const untold = h("p", { class: "dim", hidden: true });
  const show = list(rows, (alert) => `${alert.node ?? ""} ${alert.alert}`, alertRow);
  return {
    nodes: [rows, untold],
    /** Draws the alerts, and returns the most serious one, if any. */
    update() {
      const standing = worstFirst(state.alerts?.alerts ?? state.queue?.alerts ?? []);
      show(standing.slice(0, MOST));
      rows.hidden = !standing.length;
      const silent = state.alerts?.unreachable ?? [];
      const left = [
        standing.length > MOST ? `${plural(standing.length - MOST, "less serious alert")} not shown.` : null,
        silent.length ? `More alerts are active on ${silent.slice(0, 8).join(", ")}${silent.length > 8 ? ` and ${silent.length - 8} others` : ""}, which did not respond.` : null,
      ];
      say(untold, left.filter(Boolean).join(" "));
      untold.hidden = !untold.textContent;
      return standing[0];
    },
  };
}

/** One line for the first page: the most serious problem of the cluster, and how many others there are. */
export function headline() {
  const text = h("span");
  const link = h("a", { href: "#/cluster" });
  const node = h("p", { class: "headline", role: "status", hidden: true }, icon("suspect"), h("span", {}, text, " ", link));
  return {
    node,
    update() {
      const standing = worstFirst(state.alerts?.alerts ?? state.queue?.alerts ?? []);
      const dead = Object.entries(state.nodes?.nodes ?? {}).filter(([, member]) => member.state === "dead" && !member.departure); // spot nodes raise no alert
      const message = standing.length ? standing[0].message || standing[0].alert : dead.length ? `${dead[0][0]} is down. Its jobs are retried on other nodes.` : "";
      node.hidden = !message;
      say(text, middle(sentences(message)[0].replace(/^((?:[^\s:]+ ){2,}[^\s:]+): .*/s, "$1."), 240)); // the details follow a colon
      say(link, standing.length > 1 ? `What to do, and ${plural(standing.length - 1, "more alert")}` : standing.length ? "What to do" : "See the cluster");
    },
  };
}

/** The alerts whose cause persists, sorted by the node's rank and then newest first. */
function worstFirst(all) {
  return all.filter((alert) => !alert.over).sort((a, b) => a.rank - b.rank || b.since - a.since);
}

// The page on which each alert can be investigated or fixed.
const PLACES = [
  [/^(queue_depth|time_since_completion|fits_nowhere|no_worker)$/, () => ["Pending jobs", "#/jobs?state=pending"]],
  [/^failure_rate$/, () => ["Failed jobs", "#/jobs?state=failed"]],
  [/^(stuck|silent)_jobs$/, () => ["Stalled jobs", "#/queue"]],
  [/^node_(cordoned|dead):[^*]/, ({ alert }) => [alert.split(":")[1], `#/nodes/${encodeURIComponent(alert.split(":")[1])}`]],
  [/^daemon_failed:/, ({ node }) => ["Daemons", `#/automation?${new URLSearchParams({ node })}`]],
  [/^/, ({ node }) => (node ? [node, `#/nodes/${encodeURIComponent(node)}`] : null)],
];

/** An alert's row for `list`: the problem, the remedy, the start time and an action. */
export function alertRow(first) {
  const what = h("strong");
  const fix = h("span", { class: "fix" });
  const about = h("span", { class: "since" });
  const ours = first.source === "operator"; // raised manually, so it must be cleared manually
  const link = h("a", { class: "button" });
  const clear = h("button", { type: "button", "aria-label": `Clear ${first.alert}`, onclick: () => clearAlert(first.alert, clear) }, "Clear");
  const node = h("li", {}, icon("suspect"), h("span", { class: "what" }, what, " ", fix, " ", about), ours ? needs(clear, "admin") : link);
  return {
    node,
    update(alert) {
      node.className = `alert ${["critical", "warning", "info"].includes(alert.severity) ? alert.severity : "warning"}`;
      const [says, helps] = sentences(alert.message || alert.alert);
      say(what, says);
      say(fix, helps);
      say(about, `${alert.severity ?? "warning"}: ${alert.alert}${alert.node ? `, on ${alert.node}` : ""}, since ${clock(alert.since)} (${duration(now() - alert.since)})`);
      const [words, href] = PLACES.find(([named]) => named.test(alert.alert))[1](alert) ?? [];
      link.hidden = !words;
      if (words) say(link, words).setAttribute("href", href);
    },
  };
}

async function clearAlert(name, button) {
  await attempt(button, () => post("/alerts/clear", { name }), `${name} is cleared.`);
  refresh("alerts", "queue");
}
