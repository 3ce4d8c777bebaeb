// The Queue page: the last hour's history, job counts by kind, group and state, and bulk actions.

import { needs, whoseJobs } from "./account.js";
import { post } from "./api.js";
import { chart, lately, sparkbars } from "./charts.js";
import { ask, attempt } from "./dialog.js";
import { attr, h, list, optionsOf, place, say, table, warningBanner } from "./dom.js";
import { NONE, count, duration, plural } from "./format.js";
import { summary } from "./glance.js";
import { jobsPart } from "./jobs.js";
import { source } from "./source.js";
import { refresh, state } from "./store.js";

const STATES = ["waiting", "pending", "claimed", "running", "completed", "failed", "cancelled"];
const FEW = new Set(["pending", "running", "completed", "failed"]); // the states shown on a narrow screen
const MOST_ROWS = 200;
const FEW_ROWS = 20;
const STUCK_MS = 5_000;

export const POPULATE = {
  name: "Populate",
  title: "Fill the queue now",
  text: "The populator adds jobs of each kind up to its target.",
  fields: [{ name: "force", label: "Run even if the populator is disabled or not due (force)", type: "checkbox" }],
  act: ({ force }) => post("/populator/populate", { force }),
  told: ({ added }) => `${plural(added, "job")} added.`,
};
const ORDERS = [
  POPULATE,
  {
    name: "Release stuck",
    title: "Release stuck jobs",
    text: "Jobs in progress for an hour or more that show no activity return to the queue. Their attempts are not counted.",
    act: () => post("/work_queue/release_stuck", {}),
    told: ({ released }) => `${plural(released, "job")} released.`,
  },
  {
    name: "Retry failed",
    role: "member",
    title: "Retry failed jobs",
    text: "The jobs are restarted with a full set of attempts, newest first.",
    fields: [
      { name: "kind", label: "Only of this kind (empty: any)" },
      { name: "group", label: "Only of this group (empty: any)" },
      { name: "max_age_hours", label: "Hours since the failure, at most (empty: any time)" },
    ],
    act: (told) => post("/work_queue/retry_failed", given(told)),
    told: ({ retried }) => `${plural(retried, "job")} retried.`,
  },
  {
    name: "Clear…",
    role: "member",
    danger: true,
    title: "Clear the queue",
    text: "Every job that has not started is cancelled. This cannot be undone; cancelled jobs can be retried one by one.",
    fields: [
      { name: "include_running", label: "Also cancel running jobs", type: "checkbox" },
      { name: "sure", label: "Type clear to confirm", must: "clear" },
    ],
    act: ({ include_running }) => post("/work_queue/clear", { include_running }),
    told: ({ cleared }) => `${plural(cleared, "job")} cancelled.`,
  },
];

function given({ kind, group, max_age_hours }) {
  const body = {};
  if (kind) body.kind = kind;
  if (group) body.group = group;
  if (max_age_hours) body.max_age_hours = Number(max_age_hours);
  return body;
}

/** Asks for confirmation, runs the action and reports the outcome. */
export async function order(action, button) {
  const told = await ask({ title: action.title, text: action.text + whoseJobs(), fields: action.fields, confirm: action.name.replace("…", ""), danger: action.danger });
  if (!told) return;
  await attempt(button, () => action.act(told), action.told);
  refresh("queue", "history");
}

/** A table of job counts by kind or group and by state, each linking to its jobs. `past` adds sparklines of finished jobs. */
function sumsTable(caption, parameter, { past = false } = {}) {
  const made = table(caption, [[caption.split(" ")[0], null], ...STATES.map((name) => [name, FEW.has(name) ? "n" : "n extra"]), ...(past ? [["Finished per minute", "extra flow"]] : [])]);
  const show = list(
    made.body,
    ([name]) => name,
    ([name]) => {
      const cells = STATES.map((at) => h("a", { href: `#/jobs?${new URLSearchParams({ [parameter]: name, state: at })}` }));
      const flow = past ? sparkbars() : null;
      const words = h("span", { class: "unseen" });
      const ended = flow ? h("td", { class: "extra flow" }, flow.node, words) : null;
      const node = h("tr", {}, h("th", { scope: "row" }, h("a", { href: `#/jobs?${new URLSearchParams({ [parameter]: name })}` }, name)), cells.map((cell, i) => h("td", { class: FEW.has(STATES[i]) ? "n" : "n extra" }, cell)), ended);
      return {
        node,
        update([, sums]) {
          cells.forEach((cell, i) => {
            const n = sums[STATES[i]] ?? 0;
            say(cell, count(n));
            cell.className = n ? "" : "zero";
          });
          if (!flow || !state.history) return;
          const ends = state.history.kinds?.[name] ?? { completed: [], failed: [] }; // none within the hour
          flow.update(ends);
          const sum = (row) => row.reduce((all, n) => all + n, 0);
          say(words, `${count(sum(ends.completed))} completed, ${count(sum(ends.failed))} failed`);
          ended.title = words.textContent; // for users who cannot distinguish green from red
        },
      };
    },
  );
  const more = h("p", { class: "dim" });
  const turn = h("button", { type: "button", class: "quiet", "aria-expanded": "false", hidden: true, onclick: toggle });
  let newest = null;
  let whole = false;

  function toggle() {
    whole = !whole;
    attr(turn, "aria-expanded", String(whole));
    update(newest);
  }

  function update(rows) {
    newest = rows;
    const all = Object.entries(rows ?? {});
    const total = (sums) => STATES.slice(0, 4).reduce((sum, name) => sum + (sums[name] ?? 0), 0);
    all.sort((a, b) => total(b[1]) - total(a[1]) || a[0].localeCompare(b[0], "en", { numeric: true }));
    show(all.slice(0, whole ? MOST_ROWS : FEW_ROWS));
    made.node.hidden = !all.length;
    turn.hidden = all.length <= FEW_ROWS;
    say(turn, whole ? `Show the first ${FEW_ROWS}` : all.length > MOST_ROWS ? `Show ${count(MOST_ROWS)} of ${count(all.length)}` : `Show all ${count(all.length)}`);
    say(more, all.length > MOST_ROWS ? `${count(all.length)} in all, the busiest first. Use the Jobs page to find the others.` : all.length ? "" : "None yet.");
    more.hidden = !more.textContent;
  }

  return { node: h("div", {}, made.node, h("div", { class: "row" }, turn, more)), update };
}

export function mount(root) {
  const ending = new AbortController();
  const { signal } = ending;
  const glance = summary({ signal, most: 10 });
  const facts = h("p", { class: "dim" });
  const actions = h("div", { class: "row actions" }, ORDERS.map((action) => needs(h("button", { type: "button", class: action.danger ? "danger" : null, onclick: (event) => order(action, event.currentTarget) }, action.name), action.role ?? "admin")));
  const kinds = sumsTable("Kind by state", "kind", { past: true });
  const groups = sumsTable("Group by state", "group");
  const span = h("h2", { id: "hour-title" }, "The last hour");
  const quiet = h("p", { class: "dim" });
  const drawings = h("div", { class: "charts" });
  const flow = chart({ title: "Finished per minute", series: [{ name: "completed", kind: "good" }, { name: "failed", kind: "bad" }, { name: "cancelled", kind: "idle" }], bars: true, format: count });
  const depth = chart({ title: "Pending", series: [{ name: "pending", kind: "a" }], format: count });
  const wait = chart({ title: "Wait time", series: [{ name: "median", kind: "a" }, { name: "p90", kind: "b" }], format: duration });
  const run = chart({ title: "Run time", series: [{ name: "median", kind: "a" }, { name: "p90", kind: "b" }], format: duration });
  const chosen = h("select", { "aria-label": "Kind shown in the charts", onchange: () => update() });
  const options = optionsOf(chosen);

  const stalled = stalledPart(signal);
  const now = jobsPart("Running and waiting jobs", () => "/job_list?limit=12", signal, { chosen: (jobs) => jobs.filter((job) => !job.finished_at) });

  place(root, [
    h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "Queue"), facts, h("span", { class: "push" }), actions),
    glance.node,
    stalled.node,
    h("section", { class: "card", "aria-label": "Jobs now" }, h("div", { class: "row" }, h("h2", {}, "Running and waiting jobs"), h("span", { class: "push" }), h("a", { href: "#/jobs" }, "All jobs")), now.node),
    h("section", { class: "card", "aria-labelledby": "hour-title" }, h("div", { class: "row" }, span, h("span", { class: "push" }), h("label", { class: "inline" }, "ended: ", chosen)), quiet, drawings),
    h("section", { class: "card", "aria-label": "By kind" }, h("h2", {}, "By kind"), kinds.node),
    h("section", { class: "card", "aria-label": "By group" }, h("h2", {}, "By group"), groups.node),
  ]);

  function update() {
    glance.update();
    stalled.update();
    now.look();
    const { queue, history } = state;
    if (queue) {
      say(facts, queue.array_members_to_come ? `${plural(queue.array_members_to_come, "run")} of arrays not created yet` : "");
      kinds.update(queue.by_kind);
      groups.update(queue.by_group);
    }
    say(quiet, history ? "" : (state.problems.history?.sentence ?? "Loading the past hour…"));
    quiet.hidden = !quiet.textContent;
    if (!history) return;
    if (!drawings.firstChild) place(drawings, [flow.node, depth.node, wait.node, run.node]);
    options([["", "all kinds"], ...Object.keys(history.kinds ?? {}).sort().map((name) => [name, name])]);
    const ends = history.kinds?.[chosen.value] ?? history.total ?? {};
    const at = history.minutes ?? [];
    say(span, lately(60 * at.length));
    const over = (row) => (row ?? at.map(() => 0)).slice(0, -1); // the current, incomplete minute would look like a decline
    depth.update({ at, values: [history.pending ?? []] });
    flow.update({ at: over(at), values: ["completed", "failed", "cancelled"].map((name) => over(ends[name])) });
    for (const [drawing, figures] of [[wait, history.wait_seconds], [run, history.run_seconds]]) {
      drawing.update({ at: over(at), values: [over(figures?.median), over(figures?.p90)] });
    }
  }

  update();
  return { update, stop: () => ending.abort() };
}

/** Lists the stalled jobs, if there are any. */
function stalledPart(signal) {
  const rows = table("Jobs without activity", [["Job", null], ["Worker", null], ["In progress for", "n"], ["Why", "what"]]);
  const show = list(rows.body, (job) => job.id, stalledRow);
  const more = h("p", { class: "dim", hidden: true });
  const trouble = warningBanner();
  const node = h("section", { class: "card", "aria-labelledby": "stalled-title", hidden: true }, h("h2", { id: "stalled-title" }, "Stalled"), trouble, rows.node, more);
  const asked = source({ name: "The stalled jobs", path: () => ["/work_queue/stuck"], every: STUCK_MS, draw, trouble, signal });

  function draw({ jobs }) {
    show(jobs.slice(0, MOST_ROWS));
    say(more, jobs.length > MOST_ROWS ? `${count(jobs.length - MOST_ROWS)} more are not shown.` : "");
    more.hidden = !more.textContent;
  }

  return {
    node,
    update() {
      node.hidden = !state.queue?.stalled;
      if (!node.hidden) asked.look();
    },
  };
}

function stalledRow(first) {
  const worker = h("a");
  const since = h("td", { class: "n" });
  const why = h("td", { class: "what" });
  const node = h("tr", {}, h("th", { scope: "row" }, h("a", { href: `#/jobs/${encodeURIComponent(first.id)}` }, first.name || first.id)), h("td", {}, worker), since, why);
  return {
    node,
    update(job) {
      say(worker, job.worker ?? NONE);
      worker.setAttribute("href", `#/nodes/${encodeURIComponent(job.worker ?? "")}`);
      say(since, duration(job.seconds_in_progress));
      say(why, job.reason);
    },
  };
}
