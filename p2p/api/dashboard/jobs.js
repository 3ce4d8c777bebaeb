// The job list: running, waiting and finished jobs, with each array as one row. Filtering by node, array or text lists individual members instead.
// The filters are in the URL, and paging uses the server's cursor. My jobs is the same list, limited to the signed-in user.

import { changed, h, place, say, warningBanner } from "./dom.js";
import { copyOf, count } from "./format.js";
import { jobTable } from "./jobtable.js";
import { activityOf } from "./progress.js";
import { answered, orStale, source } from "./source.js";
import { isDue, state } from "./store.js";

const PAGE = 50;
const EVERY_MS = 3_000;
const LONGEST_MS = 30_000;
const STATES = ["waiting", "pending", "claimed", "running", "completed", "failed", "cancelled"];
const FILTERS = ["q", "state", "kind", "user", "group", "worker", "array"];
const SINGLE = ["q", "worker", "array"]; // filters that list individual jobs
const ORDER = ["running", "claimed", "pending", "waiting", "failed", "cancelled", "completed"];
const PARTS = { running: "In progress", claimed: "In progress", pending: "Waiting", waiting: "Waiting" };

export function mount(root, { page: path, query }) {
  const isMine = path === "mine";
  const here = `#/${path}`;
  const ending = new AbortController();
  const search = h("input", { type: "search", name: "q", placeholder: "Search id, name, command, error…", "aria-label": "Search the jobs", "data-search": true, autocomplete: "off", spellcheck: "false" });
  const at = h("select", { name: "state", "aria-label": "State" }, [["", "any state"], ...STATES.map((name) => [name, activityOf({ state: name })])].map(([value, text]) => h("option", { value }, text)));
  const kinds = h("datalist", { id: "kinds" });
  const groups = h("datalist", { id: "groups" });
  const workers = h("datalist", { id: "workers" });
  const inputs = {
    q: search,
    state: at,
    user: input("user", null),
    kind: input("kind", "kinds"),
    group: input("group", "groups"),
    worker: input("worker", "workers"),
    array: input("array", null),
  };
  const told = h("p", { class: "dim", "aria-live": "polite" });
  const sums = h("p", { class: "ways" });
  const trouble = h("p", { class: "banner warn", hidden: true });
  const { node: rows, show } = jobTable("Jobs, newest first", { runs: true, signal: ending.signal });
  const first = h("a", {}, "Newest");
  const older = h("a", { class: "push" }, "Older jobs");
  const form = h(
    "form",
    { class: "filters", role: "search", onsubmit: (event) => (event.preventDefault(), go()) },
    h("div", { class: "searching" }, search),
    at,
    isMine ? null : inputs.user,
    inputs.kind,
    inputs.group,
    inputs.worker,
    inputs.array,
    h("button", { type: "submit" }, "Find"),
    h("a", { href: here, class: "button quiet" }, "Reset"),
    kinds,
    groups,
    workers,
  );
  at.addEventListener("change", go);
  const pages = h("nav", { class: "row", "aria-label": "Pages of jobs" }, first, older);
  place(root, [h("div", { class: "row" }, h("h1", { tabindex: "-1" }, isMine ? "My jobs" : "Jobs"), isMine ? null : sums, told), form, trouble, h("section", { class: "card flush", "aria-label": "Jobs" }, rows), pages]);

  let wanted = query;
  let due = 0;
  let began = 0;
  let asking = null;
  let found = [];
  let owner = null; // whose jobs My jobs shows
  adopt(query);

  function input(name, from) {
    return h("input", { name, class: name === "user" ? name : null, list: from, placeholder: name, "aria-label": name[0].toUpperCase() + name.slice(1), autocomplete: "off", spellcheck: "false" });
  }

  function adopt(next) {
    wanted = next;
    for (const [name, field] of Object.entries(inputs)) if (document.activeElement !== field) field.value = next.get(name) ?? "";
    found = [];
    due = 0;
    asking?.abort();
    asking = null;
    say(told, "Asking…");
    look();
  }

  function go() {
    const next = new URLSearchParams();
    for (const name of FILTERS) if (inputs[name].value.trim()) next.set(name, inputs[name].value.trim());
    const hash = `${here}${next.size ? `?${next}` : ""}`;
    if (location.hash === hash) adopt(next);
    else location.hash = hash;
  }

  async function look() {
    if (isMine && owner !== (state.me?.user ?? null)) {
      owner = state.me?.user ?? null;
      show([]);
      adopt(wanted);
      return;
    }
    if (isMine && !owner) {
      say(told, state.me ? "Sign in with your own token to see your jobs." : "Asking…");
      return;
    }
    if (asking || !isDue(due, began) || state.lost || document.hidden) return;
    const mine = (asking = new AbortController());
    const stop = () => mine.abort();
    ending.signal.addEventListener("abort", stop);
    try {
      began = performance.now();
      const page = await fetchPage(mine.signal);
      found = page.jobs;
      due = performance.now() + Math.min(Math.max(EVERY_MS, (performance.now() - began) * 10), LONGEST_MS);
      draw(page);
    } catch (problem) {
      if (mine.signal.aborted) return;
      due = performance.now() + EVERY_MS;
      say(trouble, `The jobs are not available now: ${problem.sentence ?? problem.message}`);
      trouble.hidden = false;
      say(told, found.length ? "showing earlier data" : "");
    } finally {
      ending.signal.removeEventListener("abort", stop);
      if (asking === mine) asking = null;
    }
  }

  /** Reads from the leader, or else from this node's copy. */
  async function fetchPage(signal) {
    const asked = new URLSearchParams({ limit: PAGE });
    for (const name of [...FILTERS, "cursor"]) if (wanted.get(name)) asked.set(name, wanted.get(name));
    if (isMine) asked.set("user", owner);
    const page = SINGLE.some((name) => wanted.get(name)) ? "/jobs" : "/job_list";
    return (await answered(orStale(`${page}?${asked}`), signal)).body;
  }

  function draw(page) {
    const stale = page.as_of?.consistency === "stale";
    trouble.hidden = !stale;
    if (stale) say(trouble, `No leader is responding, so this is ${copyOf(page.as_of)}.`);
    show(["state", ...SINGLE].some((name) => wanted.get(name)) ? page.jobs : inParts(page.jobs));
    const queue = state.queue;
    const by = ORDER.map((name) => [name, queue?.by_state?.[name]]).filter(([, n]) => n);
    if (changed(sums, by)) place(sums, by.map(([name, n]) => h("a", { href: `#/jobs?state=${name}` }, `${count(n)} ${activityOf({ state: name })}`)));
    say(told, page.jobs.length ? "" : page.cursor ? "no matches on this page; older jobs may match" : "No jobs found.");
    const plain = new URLSearchParams([...wanted].filter(([name]) => name !== "cursor"));
    first.hidden = !wanted.get("cursor");
    first.setAttribute("href", `${here}${plain.size ? `?${plain}` : ""}`);
    older.hidden = !page.cursor;
    if (page.cursor) {
      plain.set("cursor", page.cursor);
      older.setAttribute("href", `${here}?${plain}`);
    }
    offer(kinds, Object.keys(queue?.by_kind ?? {}));
    offer(groups, Object.keys(queue?.by_group ?? {}));
    offer(workers, Object.keys(state.nodes?.nodes ?? {}));
  }

  return { update: look, turn: adopt, stop: () => ending.abort() };
}

/** Inserts headings before the running, waiting and finished jobs, if the list is grouped that way. */
function inParts(jobs) {
  const parts = jobs.map((job) => PARTS[job.state] ?? "Finished");
  const first = parts.map((part, i) => part !== parts[i - 1]);
  if (first.filter(Boolean).length > new Set(parts).size) return jobs;
  return jobs.flatMap((job, i) => (first[i] ? [{ id: parts[i], part: parts[i] }, job] : [job]));
}

/** Merges the members of an array that run on the same node into one row. */
export function folded(jobs) {
  const by = Map.groupBy(jobs, (job) => job.array?.id ?? job.id);
  return [...by].map(([id, [first, ...others]]) => (others.length ? { ...first, id, others: others.length } : first));
}

/** A job list embedded in another page. `path()` returns its API path, and an empty path hides it. For `runs`, see `jobTable`. */
export function jobsPart(title, path, signal, { chosen = (jobs) => jobs, runs = false }) {
  const { node: rows, show } = jobTable(title, { runs, signal });
  const trouble = warningBanner();
  const node = h("div", { hidden: true }, trouble, rows);
  const draw = ({ jobs }) => {
    const some = chosen(jobs);
    show(some);
    node.hidden = !some.length;
  };
  return { node, look: source({ name: title, path: () => orStale(path()), draw, trouble, signal }).look };
}

function offer(where, names) {
  const some = names.slice(0, 200);
  if (changed(where, some)) place(where, some.map((value) => h("option", { value })));
}
