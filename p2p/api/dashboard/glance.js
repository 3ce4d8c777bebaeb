// The queue summary at the top of the Cluster and Queue pages: health, active alerts and key figures.

import { alerts } from "./alerts.js";
import { sparkline } from "./charts.js";
import { changed, h, place, say } from "./dom.js";
import { count, duration, percent, plural, short } from "./format.js";
import { icon } from "./icons.js";
import { reasons } from "./reasons.js";
import { state } from "./store.js";

/** `signal` is aborted when the page closes. `most` limits the reasons in each list. */
export function summary({ signal, most }) {
  const health = h("p", { class: "health" });
  const spare = h("p", { class: "spare", hidden: true }, icon("suspect"), h("span"));
  const standing = alerts();
  const why = reasons({ most, signal });
  const tiles = [
    { name: "Pending", link: "#/jobs?state=pending", kind: "calm", figure: (queue) => queue.pending, past: (past) => past.pending, about: (queue) => (queue.pending ? `oldest ${duration(queue.oldest_item_age_seconds)}` : "none pending") },
    { name: "In progress", link: "#/jobs?state=running", kind: "calm", figure: (queue) => queue.in_progress, about: (queue) => (queue.as_of?.consistency === "stale" ? "" : plural(queue.active_workers, "active worker")) },
    { name: "Completed, 1 h", link: "#/jobs?state=completed", kind: "good", figure: (queue) => queue.completed_hour, past: (past) => whole(past.total?.completed), about: (_, past) => rate(past?.total?.completed) },
    { name: "Failed, 1 h", link: "#/jobs?state=failed", kind: "bad", figure: (queue) => queue.failed_hour, past: (past) => whole(past.total?.failed), about: (queue) => (queue.failed_hour ? `${percent((100 * queue.failed_hour) / (queue.failed_hour + queue.completed_hour))} of finished jobs` : "") },
    { name: "Waited, median", link: "#/queue", kind: "calm", figure: (_, past) => past?.wait_seconds?.median.findLast(Number.isFinite), words: duration, past: (past) => whole(past.wait_seconds?.median), about: (_, past) => (past?.wait_seconds?.p90.some(Number.isFinite) ? `p90 ${duration(past.wait_seconds.p90.findLast(Number.isFinite))}` : "") },
    { name: "Stalled", link: "#/queue", kind: "bad", figure: (queue) => queue.stalled, alarm: (queue) => queue.stalled > 0, about: (queue) => (queue.stalled ? "show no activity" : queue.as_of?.consistency === "stale" ? "" : queue.in_progress ? "all are active" : "none running") },
  ].map((tile) => {
    const value = h("span", { class: "value" }, "–");
    const note = h("span", { class: "about" });
    const line = tile.past ? sparkline(tile.kind) : null;
    return { ...tile, value, note, line, node: h("a", { class: "stat", href: tile.link }, h("span", { class: "name" }, tile.name), value, note, line?.node) };
  });
  return {
    node: h("section", { class: "summary", "aria-label": "The queue at a glance" }, standing.nodes, health, spare, h("div", { class: "stats" }, tiles.map((tile) => tile.node)), why.node),
    update() {
      const { queue, history } = state;
      why.update();
      const known = queue?.health;
      const past = state.lost || !state.peer?.leader_id; // a red banner is shown, so do not show a green tick
      const worst = standing.update();
      const mood = !known || (past && known.is_healthy) ? "unknown" : known.is_healthy ? "good" : "bad";
      health.className = `health ${mood}`;
      const first = ["critical", "warning"].includes(worst?.severity); // avoid a green tick or a duplicate message beside an alert
      health.hidden = first && mood !== "unknown" && (known.is_healthy || worst.alert in (known.details?.breaches ?? {}));
      const is = past ? ["was", "needed"] : ["is", "needs"];
      const verdict = known?.is_healthy ? `The queue ${is[0]} healthy.` : `The queue ${is[1]} attention: ${known?.message}`;
      const unknown = known?.details?.breaches?.no_leader ? `The queue's current state is unknown: ${known.message}` : null;
      const text = known ? (unknown ?? verdict) : (state.problems.queue?.sentence ?? "Loading the queue…");
      if (changed(health, text, mood)) place(health, [icon({ good: "alive", bad: "suspect", unknown: "worker" }[mood]), h("span", {}, text)]);
      say(spare.lastChild, lostVoters());
      spare.hidden = !spare.textContent;
      for (const tile of tiles) {
        if (queue) say(tile.value, (tile.words ?? short)(tile.figure(queue, history)));
        if (queue) say(tile.note, tile.about(queue, history));
        tile.node.classList.toggle("alarm", Boolean(queue && tile.alarm?.(queue)));
        const values = tile.past && history ? tile.past(history) : null;
        if (values) tile.line.update(values);
      }
    },
  };
}

/** Names the failed voters if the cluster cannot lose another. Without a leader, the banner does that. */
function lostVoters() {
  const voters = Object.entries(state.nodes?.nodes ?? {}).filter(([, node]) => node.role !== "worker");
  const gone = voters.filter(([, node]) => node.state === "dead" || node.state === "left").map(([name]) => name);
  if (!gone.length || state.lost || !state.peer?.leader_id) return "";
  const needed = Math.floor(voters.length / 2) + 1;
  return voters.length - gone.length > needed ? "" : `${gone.join(", ")} ${gone.length > 1 ? "are" : "is"} down: losing one more voter would stop the queue.`;
}

/** Drops the current, incomplete minute, which would look like a decline. */
function whole(counts) {
  return counts?.slice(0, -1);
}

/** The rate in the last complete minute. */
function rate(counts) {
  const n = counts?.at(-2);
  return n ? `${count(n)} per minute` : "";
}
