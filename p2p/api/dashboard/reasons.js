// Failed and pending jobs grouped by reason, with counts, times and actions.

import { needs, whoseJobs } from "./account.js";
import { post } from "./api.js";
import { ask, attempt } from "./dialog.js";
import { h, list, say, warningBanner } from "./dom.js";
import { ago, clock, count, plural } from "./format.js";
import { source } from "./source.js";
import { now, refresh, state } from "./store.js";

const EVERY_MS = 10_000;
const LEAST_SEARCHED = 8;
const PLACED_SECONDS = 10;
const LOOKED_AT = 2_000; // a node examines at most this many of the newest failures

/** The search text for an error: its longest part without numbers, which differ between jobs. */
export function common(error) {
  if (/^exit code \d+$/.test(error)) return error;
  const parts = error.split(/0x[0-9a-f]+|\S*\d\S*/i).map((part) => part.trim());
  const longest = parts.reduce((best, part) => (part.length > best.length ? part : best), "");
  return longest.length >= LEAST_SEARCHED ? longest : error;
}

/** A card that is hidden while it is empty. `most` limits the reasons in each list. */
export function reasons({ most, signal }) {
  const trouble = warningBanner();
  const failed = part("Why jobs failed", (group) => group.error, causeRow);
  const pending = part("Why jobs wait", (group) => group.why, waitRow);
  const node = h("section", { class: "card reasons", "aria-label": "Reasons for failed and pending jobs", hidden: true }, trouble, failed.node, pending.node);
  const asked = source({ name: "The reasons", path: () => ["/work_queue/reasons"], every: EVERY_MS, draw, trouble, signal });
  let known = null;

  function draw(body) {
    const waits = body.as_of?.consistency === "stale" ? (known?.pending ?? []) : body.pending.filter(isKept); // only the leader knows them
    known = { ...body, pending: waits };
    failed.update(body.failed, most, body.failures_looked_at < LOOKED_AT ? "" : `of the newest ${count(LOOKED_AT)} failures`);
    pending.update(waits, most);
  }

  return {
    node,
    update() {
      const { queue } = state;
      const due = queue?.failed_hour > 0 || queue?.pending > 0;
      node.hidden = !due || !(known?.failed.length || known?.pending.length);
      if (due || !queue) asked.look(); // immediately, or the layout would shift while the user is reading
    },
  };

  function part(title, words, row) {
    const more = h("span", { class: "dim" });
    const rows = h("ol");
    const show = list(rows, (group) => group.key, () => row(asked));
    const node_ = h("div", {}, h("h2", {}, title, more), rows);
    return {
      node: node_,
      update(all, n, of = "") {
        show(keyed(all.slice(0, n), words));
        const some = all.length > n ? `the ${count(n)} most frequent` : ""; // the total is unknown, because the node truncates the list
        say(more, [some, of].filter(Boolean).join(", "));
        node_.hidden = !all.length;
      },
    };
  }
}

/** Gives each reason a stable `key`, so that its row keeps the focus. The key is its text without numbers, plus a counter for duplicates. */
function keyed(all, words) {
  const times = new Map();
  return all.map((group) => {
    const bare = words(group).replaceAll(/\d+/g, "#");
    times.set(bare, (times.get(bare) ?? 0) + 1);
    return { ...group, key: `${times.get(bare)} ${bare}` };
  });
}

/** Excludes jobs that were just submitted and are about to be placed. */
function isKept({ diagnosis, since }) {
  return !(diagnosis.code === "fits_now" && now() - since < PLACED_SECONDS);
}

function reason(kind, ...acts) {
  const many = h("span", { class: "many" });
  const words = h("a", { class: "words" });
  const about = h("span", { class: "dim about" });
  const node = h("li", { class: kind }, many, h("div", {}, words, about), h("span", { class: "acts" }, acts));
  return { node, many, words, about };
}

function causeRow(asked) {
  const look = h("a", { class: "button" }, "Show");
  const again = h("button", { type: "button", onclick: () => retry(newest, again, asked) }, "Retry…");
  const row = reason("bad", look, needs(again, "member"));
  let newest = null;
  return {
    node: row.node,
    update(group) {
      newest = group;
      say(row.many, count(group.jobs));
      say(row.words, group.error);
      row.words.setAttribute("href", `#/jobs/${encodeURIComponent(group.newest)}`);
      row.words.title = "The newest of these jobs";
      const where = group.worker_count === 1 ? `all on ${group.workers[0]}` : group.worker_count ? `on ${plural(group.worker_count, "node")}` : null;
      const since = group.jobs > 1 ? `since ${clock(group.first_at)}, last ${ago(group.last_at, now())}` : ago(group.last_at, now());
      say(row.about, [group.kinds.join(", "), where, since].filter(Boolean).join(" · "));
      look.setAttribute("href", `#/jobs?${new URLSearchParams({ q: common(group.error), state: "failed" })}`);
      look.setAttribute("aria-label", `Show the jobs that failed with: ${group.error}`);
      again.setAttribute("aria-label", `Retry the jobs that failed with: ${group.error}`);
    },
  };
}

async function retry({ error, jobs }, button, asked) {
  const told = await ask({
    title: jobs === 1 ? "Retry this job?" : `Retry these ${count(jobs)} jobs?`,
    text: `Jobs that failed with “${error}” in the last hour are restarted with a full set of attempts.${whoseJobs()}`,
    confirm: "Retry",
  });
  if (!told) return;
  await attempt(button, () => post("/work_queue/retry_failed", { error, max_age_hours: 1 }), ({ retried }) => `${plural(retried, "job")} retried.`);
  asked.again();
  refresh("queue", "history");
}

function waitRow() {
  const look = h("a", { class: "button", href: "#/jobs?state=pending", "aria-label": "Show the pending jobs" }, "Show");
  const row = reason("calm", look);
  return {
    node: row.node,
    update(group) {
      say(row.many, count(group.jobs));
      say(row.words, group.why);
      row.words.setAttribute("href", `#/jobs/${encodeURIComponent(group.next)}`);
      row.words.title = "The next of these jobs";
      say(row.about, `the next in line was submitted at ${clock(group.since)}, ${ago(group.since, now())}`);
    },
  };
}
