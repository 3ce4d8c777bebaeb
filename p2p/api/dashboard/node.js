// The page of one node: its resources, GPU history, jobs and maintenance actions.

import { needs } from "./account.js";
import { get, post } from "./api.js";
import { chart, lately, meter } from "./charts.js";
import { gpuWords, healthOf } from "./cluster.js";
import { ask, attempt } from "./dialog.js";
import { changed, h, list, place, say } from "./dom.js";
import { NONE, bytes, clock, count, duration, megabytes, percent, plural } from "./format.js";
import { alertRow } from "./alerts.js";
import { icon, pill } from "./icons.js";
import { folded } from "./jobs.js";
import { jobTable } from "./jobtable.js";
import { refresh, state } from "./store.js";

const HISTORY_MS = 10_000;
const JOBS_MS = 4_000;
const FILES_MS = 30_000;

const MARKS = {
  drain: ["Drain", "No new jobs are placed here. Running jobs may finish, or are stopped and requeued at the deadline."],
  undrain: ["Undrain", "The node accepts jobs again."],
  cordon: ["Cordon", "No new jobs are placed here. Running jobs continue."],
  uncordon: ["Uncordon", "The node accepts jobs again."],
};

function drainOf({ departure, draining, drained }) {
  if (departure) return departure.safe_to_stop ? "leaving: safe to stop" : `leaving: not safe to stop (${departure.remaining.join("; ")})`;
  if (!draining) return null;
  return drained ? "drained: safe to restart" : "draining";
}

export function mount(root, { id }) {
  const ending = new AbortController();
  const title = h("h1", { tabindex: "-1" });
  const badges = h("span", { class: "badges" });
  const actions = h("div", { class: "row actions" });
  const facts = h("dl", { class: "facts-list" });
  const showFacts = list(facts, ([name]) => name, fact);
  const marked = h("p", { class: "note" });
  const alerts = h("ul", { class: "alerts", "aria-label": "Active alerts on this node" });
  const showAlerts = list(alerts, (alert) => alert.alert, alertRow);
  const charts = h("div", { class: "charts small" });
  const cards = h("div", { class: "gpus" });
  const showCards = list(cards, (gpu) => gpu.uuid, gpuCard);
  const span = h("h2", { id: "past-title" }, "The last hour");
  const silent = h("p", { class: "dim" });
  const jobs = jobTable(`Jobs on ${id}`, { signal: ending.signal });
  const none = h("p", { class: "dim" });
  let past = null;
  let kept = null;
  let failed = null;
  let due = { history: 0, jobs: 0, files: 0 };
  let busy = false;

  const cpu = chart({ title: "CPU", series: [{ name: "busy", kind: "a" }], format: percent });
  const memory = chart({ title: "Memory", series: [{ name: "used", kind: "b" }], format: megabytes });
  const running = chart({ title: "Running jobs", series: [{ name: "jobs", kind: "c" }], format: count });

  place(root, [
    h("p", { class: "crumbs" }, h("a", { href: "#/cluster" }, "Cluster"), " / ", id),
    h("div", { class: "row" }, title, badges, h("span", { class: "push" }), actions),
    marked,
    alerts,
    h("section", { class: "card", "aria-label": "Details" }, facts),
    h("section", { class: "card", "aria-labelledby": "gpus-title" }, h("h2", { id: "gpus-title" }, "GPUs"), cards),
    h("section", { class: "card", "aria-labelledby": "past-title" }, span, silent, charts),
    h("section", { class: "card", "aria-labelledby": "runs-title" }, h("div", { class: "row" }, h("h2", { id: "runs-title" }, "Jobs here"), h("span", { class: "push" }), h("a", { href: `#/automation?node=${encodeURIComponent(id)}` }, "Daemons"), h("a", { href: `#/jobs?worker=${encodeURIComponent(id)}` }, "All jobs on this node")), none, jobs.node),
  ]);
  say(title, id);

  function update() {
    const member = state.nodes?.nodes?.[id];
    if (!member) {
      say(marked, state.nodes ? `There is no node ${id} in this cluster now.` : "Loading the nodes…");
      marked.hidden = false;
      return;
    }
    place(badges, [h("span", { class: "pill plain" }, icon(member.role), member.role), pill(healthOf(member))]);
    const marks = [member.cordoned ? "cordoned" : null, healthOf(member) === "removed" ? "removed" : drainOf(member)].filter(Boolean);
    say(marked, marks.length ? `${marks.join(" and ")}${member.mark_reason && member.mark_reason !== "operator" ? `: “${member.mark_reason}”` : ""}${member.marked_at ? `, since ${clock(member.marked_at)}` : ""}${member.drain_deadline ? `; until ${clock(member.drain_deadline)}` : ""}${Number.isFinite(member.jobs_left) && member.draining ? `; ${plural(member.jobs_left, "job")} left` : ""}.` : "");
    marked.hidden = !marks.length;
    buttons(member);
    const standing = (state.alerts?.alerts ?? []).filter((alert) => alert.node === id);
    showAlerts(standing);
    alerts.hidden = !standing.length;
    const has = member.resources;
    showFacts([
      ["Address", member.address ?? "none (outbound-only)"],
      ["Last seen", Number.isFinite(member.last_seen_age) ? `${duration(member.last_seen_age)} ago` : NONE],
      ["Version", member.version ?? NONE],
      ["CPUs", has ? String(has.cpus) : "unknown"],
      ["Memory", has ? megabytes(has.memory_mb) : "unknown"],
      ["Disk", has ? megabytes(has.disk_mb) : "unknown"],
      ["GPUs", has ? gpuWords(has.gpus ?? []) || "none" : "unknown"],
      ["Driver, CUDA", has?.gpu_driver ? `${has.gpu_driver}, ${has.cuda ?? NONE}` : NONE],
      ["Labels", Object.entries(has?.labels ?? {}).map(([key, value]) => `${key}=${value}`).join(", ") || NONE],
      ["Running jobs", count(member.running_jobs)],
      ...(kept ? [["Files", `${bytes(kept.used_bytes)} of ${bytes(kept.limit_bytes)}, ${plural(kept.trees, "folder")}${kept.coming_bytes ? `, ${bytes(kept.coming_bytes)} downloading` : ""}`]] : []),
      ...(failed ? [["Failures in the last day", [`${plural(failed.attempts, "attempt")} of ${plural(failed.jobs, "job")}; ${failed.succeeded_elsewhere} of these succeeded elsewhere`, failed.suspect && "check this node"].filter(Boolean).join(": ")]] : []),
      ...(has?.gpu_error ? [["GPU error", has.gpu_error]] : []),
      ...(has?.gpus_left_out ? [["GPUs left out", `It ${has.gpus_left_out}`]] : []),
    ]);
    showCards((has?.gpus ?? []).map((gpu, at) => ({ ...gpu, number: at, past: past?.gpus?.find((earlier) => earlier.uuid === gpu.uuid), at: past?.at })));
    if (!has?.gpus?.length && !cards.firstChild) place(cards, [h("p", { class: "dim" }, "This node offers no GPU.")]);
    look();
  }

  function buttons(member) {
    const verbs = [member.draining ? "undrain" : "drain", member.cordoned ? "uncordon" : "cordon"];
    if (!changed(actions, verbs)) return;
    place(actions, verbs.map((verb) => needs(h("button", { type: "button", "data-verb": verb, onclick: (event) => mark(verb, event.currentTarget) }, MARKS[verb][0]), "admin")));
  }

  async function mark(verb, button) {
    const fields = [{ name: "reason", label: "Reason (optional)" }];
    if (verb === "drain") fields.push({ name: "minutes", label: "Deadline in minutes (empty: none)", hint: "Jobs that are still running then are stopped and requeued." });
    const told = await ask({ title: `${MARKS[verb][0]}: ${id}`, text: MARKS[verb][1], fields, confirm: MARKS[verb][0] });
    if (!told) return;
    const body = { reason: told.reason || undefined };
    if (told.minutes) body.deadline_seconds = Number(told.minutes) * 60;
    await attempt(button, () => post(`/nodes/${encodeURIComponent(id)}/${verb}`, body), `${id}: ${verb} is done.`);
    refresh("nodes");
  }

  /** Fetches this page's own data, one request at a time, unless the serving node is unreachable. */
  async function look() {
    if (busy || state.lost || document.hidden) return;
    busy = true;
    try {
      if (performance.now() >= due.history) await lookBack();
      if (performance.now() >= due.jobs) await lookAtJobs();
      if (performance.now() >= due.files) await lookAtFiles();
    } finally {
      busy = false;
    }
  }

  async function lookBack() {
    due.history = performance.now() + HISTORY_MS;
    try {
      past = (await get(`/nodes/${encodeURIComponent(id)}/history?minutes=60`, { signal: ending.signal })).body;
    } catch (problem) {
      if (ending.signal.aborted) return;
      say(silent, `The history is not available now: ${problem.message}`);
      silent.hidden = false;
      return;
    }
    silent.hidden = true;
    say(span, lately(past.at.at(-1) - past.at[0] || 0));
    place(charts, [cpu.node, memory.node, running.node]);
    cpu.update({ at: past.at, values: [past.cpu_percent ?? []], most: 100 });
    memory.update({ at: past.at, values: [past.memory_used_mb ?? []], most: past.memory_mb || null });
    running.update({ at: past.at, values: [past.running_jobs ?? []] });
    update();
  }

  async function lookAtFiles() {
    due.files = performance.now() + FILES_MS;
    try {
      [failed] = (await get(`/work_queue/failed_attempts?limit=1&node=${encodeURIComponent(id)}`, { signal: ending.signal })).body.nodes;
    } catch {
      // there is no leader now
    }
    try {
      kept = (await get(`/nodes/${encodeURIComponent(id)}/files`, { signal: ending.signal })).body;
    } catch (problem) {
      if (problem.status === 404) due.files = Infinity; // the node is gone
    }
  }

  async function lookAtJobs() {
    due.jobs = performance.now() + JOBS_MS;
    const found = [];
    try {
      for (const state_ of ["running", "claimed"]) {
        found.push(...(await get(`/jobs?state=${state_}&worker=${encodeURIComponent(id)}&limit=200`, { signal: ending.signal })).body.jobs);
      }
    } catch (problem) {
      if (!ending.signal.aborted) say(none, `The jobs are not available now: ${problem.message}`);
      return;
    }
    jobs.show(folded(found));
    say(none, found.length ? "" : "No jobs are running here.");
    jobs.node.hidden = !found.length;
    none.hidden = found.length > 0;
  }

  update();
  return { update, stop: () => ending.abort() };
}

function fact() {
  const name = h("dt");
  const value = h("dd");
  return { node: h("div", {}, name, value), update: ([key, text]) => (say(name, key), say(value, text)) };
}

/** Formats "48 of 80 GB", with a shared unit written once. */
function of(part, whole) {
  const [figure, unit] = part.split(" ");
  return `${unit && whole.endsWith(` ${unit}`) ? figure : part} of ${whole}`;
}

function gpuCard() {
  const name = h("h3");
  const words = h("p", { class: "gpu-words" });
  const who = h("p", { class: "gpu-who" });
  const use = meter("gpu");
  const memory = meter("memory");
  const useWords = h("span");
  const memoryWords = h("span");
  const charts = h("div", { class: "charts" });
  const span = h("summary", {}, "The last hour");
  const usePast = chart({ title: "Utilisation", series: [{ name: "busy", kind: "a" }], format: percent });
  const memoryPast = chart({ title: "Memory", series: [{ name: "used", kind: "b" }], format: megabytes });
  const node = h("article", { class: "gpu-card" }, name, words, h("div", { class: "levels" }, h("div", {}, useWords, use.node), h("div", {}, memoryWords, memory.node)), who, h("details", { class: "past", open: window.innerWidth > 640 }, span, charts));
  return {
    node,
    update(gpu) {
      const newest = (row) => row?.findLast(Number.isFinite);
      const busy = gpu.utilization ?? newest(gpu.past?.utilization);
      const used = gpu.used_mb ?? newest(gpu.past?.memory_used_mb);
      say(name, `${gpu.number} · ${gpu.model || "GPU"}`);
      say(words, `${gpu.uuid}${gpu.healthy === false ? ` · unhealthy: ${gpu.why}` : ""}${Number.isFinite(gpu.temperature) ? ` · ${gpu.temperature} °C` : ""}${Number(gpu.compute_capability) > 0 ? ` · compute ${gpu.compute_capability}` : ""}`);
      node.classList.toggle("unfit", gpu.healthy === false);
      say(useWords, `Utilisation ${percent(busy)}`);
      use.update((busy ?? 0) / 100);
      say(memoryWords, `Memory ${of(megabytes(used), megabytes(gpu.memory_mb))}`);
      memory.update((used ?? 0) / (gpu.memory_mb || 1));
      say(who, (gpu.holders ?? []).map((holder) => `${holder.name ?? `pid ${holder.pid}`} holds ${megabytes(holder.memory_mb)}${holder.job ? ` (job ${holder.job})` : ""}`).join("; "));
      who.hidden = !who.textContent;
      if (gpu.past && gpu.at) {
        if (!charts.firstChild) place(charts, [usePast.node, memoryPast.node]);
        say(span, lately(gpu.at.at(-1) - gpu.at[0] || 0));
        usePast.update({ at: gpu.at, values: [gpu.past.utilization ?? []], most: 100 });
        memoryPast.update({ at: gpu.at, values: [gpu.past.memory_used_mb ?? []], most: gpu.memory_mb || null });
      }
    },
  };
}

