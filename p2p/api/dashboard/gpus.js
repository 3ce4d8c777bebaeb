// The GPUs page: current allocations, a timeline and GPU hours. A node's GPUs with identical data share a row.

import { meter } from "./charts.js";
import { changed, choice, h, list, place, say, svg, table, warningBanner } from "./dom.js";
import { NONE, clock, count, duration, megabytes, percent, plural } from "./format.js";
import { source } from "./source.js";
import { now } from "./store.js";

const MOST_ROWS = 300;
const STATES = { stranger: "held by other programs", unhealthy: "unhealthy", unknown: "unknown" };
const ORDER = ["allocated", "stranger", "unhealthy", "unknown", "free"];
const W = 1_000;

export function mount(root) {
  const ending = new AbortController();
  const part = (name, path, every, draw) => {
    const trouble = warningBanner();
    return { trouble, ...source({ name, path: () => [path()], every, draw, trouble, signal: ending.signal }) };
  };
  const filter = h("input", { type: "search", placeholder: "node, user, job, model…", "aria-label": "Filter the GPUs", "data-search": true, autocomplete: "off", oninput: () => (drawNow(), drawPast()) });
  const totals = h("p", { class: "dim", "aria-live": "off" });
  const silent = h("p", { class: "note", hidden: true });
  const axis = h("div", { class: "axis" });
  const [heldCut, pastCut] = [0, 0].map(() => h("p", { class: "dim", hidden: true }));
  const held = table("Current GPU allocations", [["GPU", null], ["Job", null], ["User", null], ["For", "n"], ["Busy", "n"], ["Memory", "n extra"], ["Model", "extra"]], { tall: true });
  const past = table("GPU allocation history", [["GPU", null], [axis, "strip"], ["Allocated", "n extra"]]);
  const spent = table("GPU hours", [["Owner", null], ["Allocated", "n"], ["Busy", "n"], ["Busy share", "extra"]]);
  const [showHeld, showPast, showSpent] = [list(held.body, (row) => row.key, heldRow), list(past.body, (row) => row.key, pastRow), list(spent.body, (row) => String(row.of), spentRow)];
  const hours = choice("Show the last", { 6: "6 hours", 24: "24 hours", 72: "3 days", 168: "7 days", 720: "30 days" }, "24", () => timeline.reset());
  const by = choice("Sum by", { user: "user", group: "group", kind: "kind" }, "user", () => sums.reset());
  const days = choice("In the last", { 1: "day", 7: "7 days", 30: "30 days" }, "7", () => sums.reset());
  let known = null;
  let told = null;
  const current = part("The list", () => "/gpus", 5_000, (body) => ((known = body), drawNow()));
  const timeline = part("The timeline", () => `/gpus/timeline?hours=${hours.value}`, 30_000, (body) => ((told = body), drawPast()));
  const sums = part("The hours", () => `/gpus/hours?by=${by.value}&days=${days.value}`, 60_000, drawHours);

  const card = (title, beside, ...rest) => h("section", { class: "card", "aria-label": title }, h("div", { class: "row" }, h("h2", {}, title), h("span", { class: "push" }), beside), rest);
  place(root, [
    h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "GPUs"), totals, h("span", { class: "push" }), filter),
    silent,
    card("Now", null, current.trouble, held.node, heldCut),
    card("Timeline", hours, timeline.trouble, h("p", { class: "dim" }, "A bar's height shows the GPU's utilization. A thin line is a job that leaves its GPU idle."), past.node, pastCut),
    card("GPU hours", [by, days], sums.trouble, spent.node),
  ]);
  say(totals, "Asking…");

  function fits(texts) {
    const all = texts.join(" ").toLowerCase();
    return filter.value.toLowerCase().split(/\s+/).every((word) => all.includes(word));
  }

  function drawNow() {
    if (!known) return;
    const { all, allocated, free, ...rest } = known.totals;
    say(totals, all ? [`${count(allocated)} of ${plural(all, "GPU")} allocated`, `${count(free)} free`, ...Object.entries(STATES).filter(([state]) => rest[state]).map(([state, words]) => `${count(rest[state])} ${words}`)].join(", ") : "There is no GPU.");
    say(silent, known.unreachable.length ? `No response from: ${known.unreachable.join(", ")}.` : "");
    silent.hidden = !silent.textContent;
    const since = (row) => Math.min(...row.jobs.map((job) => job.since ?? now()), now());
    const rows = alike(known.gpus, (gpu) => [gpu.node, gpu.model, gpu.state, gpu.why, gpu.jobs.map((job) => [job.id, job.attempt]), others(gpu).length ? gpu.uuid : ""]);
    rows.sort((a, b) => ORDER.indexOf(a.state) - ORDER.indexOf(b.state) || since(a) - since(b));
    showHeld(first(heldCut, rows.filter((row) => fits([row.node, row.model, row.state, ...row.jobs.flatMap((job) => [job.id, job.name, job.user, job.group]), ...others(row).flatMap((occupant) => [occupant.name, occupant.user, occupant.job])]))));
  }

  function drawPast() {
    if (!told) return;
    const rows = alike(told.gpus, (gpu) => [gpu.node, gpu.present.map((span) => span.map(Math.round)), gpu.bars.map((bar) => [bar.job, bar.jobs, Math.round(bar.began), Math.round(bar.ended)])]);
    showPast(first(pastCut, rows.filter((row) => fits([row.node, ...row.bars.flatMap((bar) => [bar.job, bar.name, bar.user, bar.group])]))).map((row) => ({ ...row, since: told.since, until: told.until })));
    place(axis, [told.since, (told.since + told.until) / 2].map((at) => h("span", { class: "tick" }, clock(at).replace(/:\d\d$/, ""))).concat(h("span", { class: "tick" }, "now")));
  }

  function drawHours(body) {
    const had = body.rows.reduce((sum, row) => sum + row.allocated_hours, 0);
    showSpent([...body.rows.slice(0, MOST_ROWS), { of: "(no job)", allocated_hours: Math.max(body.present_hours - had, 0) }]);
  }

  const update = () => [current, timeline, sums].forEach((section) => section.look());
  update();
  return { update, stop: () => ending.abort() };
}

/** Limits the rows for speed, and notes that in `cut`. */
function first(cut, rows) {
  say(cut, rows.length ? `Showing ${MOST_ROWS} of ${count(rows.length)} rows. Use the filter to find the others.` : "None.");
  cut.hidden = rows.length > 0 && rows.length <= MOST_ROWS;
  return rows.slice(0, MOST_ROWS);
}

/** Merges GPUs with the same `story` into one row with all their `indexes`. */
function alike(gpus, story) {
  const rows = new Map();
  for (const gpu of gpus) {
    const key = JSON.stringify(story(gpu));
    if (!rows.has(key)) rows.set(key, { ...gpu, key, each: [] });
    rows.get(key).each.push(gpu);
  }
  return [...rows.values()];
}

/** Formats indexes as ranges, such as "0–3, 6". */
function numbers(devices) {
  const runs = [];
  for (const { index } of devices) {
    if (runs.at(-1)?.[1] === index - 1) runs.at(-1)[1] = index;
    else runs.push([index, index]);
  }
  return runs.map(([first, last]) => (first === last ? first : `${first}–${last}`)).join(", ");
}

function whose(row) {
  return [h("a", { href: `#/nodes/${encodeURIComponent(row.node)}` }, row.node), h("span", {}, ` ${numbers(row.each)}`)];
}

/** The processes on a GPU that do not belong to its jobs. Those that keep jobs away come first. */
function others(gpu) {
  const occupants = gpu.occupants ?? [];
  return [...occupants, ...gpu.strangers.filter((occupant) => !occupants.some(({ pid }) => pid === occupant.pid))];
}

function holding(occupant) {
  const facts = [occupant.job && `job ${occupant.job}, which was not given this GPU`, occupant.user && `user ${occupant.user}`, occupant.pid !== null && `pid ${occupant.pid}`].filter(Boolean);
  const who = facts.length ? `${occupant.name ?? "a program"} (${facts.join(", ")})` : "an unlisted program";
  return occupant.memory_mb === null ? who : `${who} holds ${megabytes(occupant.memory_mb)}`;
}

function heldRow() {
  const name = h("th", { scope: "row" });
  const cells = [null, null, "n", "n", "n extra", "extra"].map((kind) => h("td", { class: kind }));
  return {
    node: h("tr", {}, name, cells),
    update(row) {
      const known = row.each.map((gpu) => gpu.utilization).filter(Number.isFinite);
      const [least, most] = [Math.min(...known), Math.max(...known)];
      const since = Math.min(...row.jobs.map((job) => job.since ?? Infinity));
      const strangers = others(row).map((occupant) => h("span", { class: "dim at" }, holding(occupant)));
      const jobs = row.jobs.map((job) => h("div", {}, h("a", { href: `#/jobs/${encodeURIComponent(job.id)}` }, job.name ?? job.id), job.share < 1 ? ` (${job.share} of it)` : ""));
      if (changed(name, row.key)) place(name, whose(row));
      if (changed(cells[0], row.key, others(row))) place(cells[0], [...(jobs.length ? jobs : [h("span", { class: row.state === "free" ? "dim" : "trouble" }, STATES[row.state] ?? row.state, row.why ? `: ${row.why}` : "")]), ...strangers]);
      say(cells[1], [...new Set([...row.jobs.map((job) => job.user ?? NONE), ...others(row).flatMap((occupant) => (occupant.user && !occupant.job ? [occupant.user] : []))])].join(", "));
      say(cells[2], Number.isFinite(since) ? duration(now() - since) : "");
      say(cells[3], !known.length ? NONE : most - least > 30 ? `${Math.round(least)}–${percent(most)}` : percent(known.reduce((sum, use) => sum + use, 0) / known.length));
      say(cells[4], `${megabytes(Math.max(...row.each.map((gpu) => gpu.used_mb ?? 0)))} of ${megabytes(row.memory_mb)}`);
      say(cells[5], row.model);
    },
  };
}

function pastRow() {
  const name = h("th", { scope: "row" });
  const strip = svg("svg", { class: "held", viewBox: `0 0 ${W} 10`, preserveAspectRatio: "none", "aria-hidden": "true", focusable: "false" });
  const part = h("td", { class: "n extra" });
  return {
    node: h("tr", {}, name, h("td", { class: "strip" }, strip), part),
    update(row) {
      if (!changed(strip, row.bars, row.present, row.until)) return;
      const x = (at) => Math.max(((at - row.since) / (row.until - row.since)) * W, 0);
      const box = (from, to, high, more, ...inside) => svg("rect", { x: x(from).toFixed(1), width: Math.max(x(to) - x(from), 1).toFixed(1), y: 10 - high, height: high, ...more }, inside);
      const there = row.present.reduce((sum, [from, to]) => sum + to - from, 0);
      place(name, whose(row));
      place(strip, [...row.present.map(([from, to]) => box(from, to, 10, { class: "ground" })), ...row.bars.map((bar) => box(bar.began, bar.ended, bar.busy === null ? 9 : 1.5 + Math.min(bar.busy, 100) * 0.075, { class: `k${hue(bar.job ?? bar.user ?? "")}`, onclick: bar.job && (() => (location.hash = `#/jobs/${encodeURIComponent(bar.job)}`)) }, svg("title", {}, words(bar))))]);
      say(part, there ? percent(Math.min((row.bars.reduce((sum, bar) => sum + bar.hours, 0) * 360_000) / there, 100)) : NONE);
    },
  };
}

function words(bar) {
  const who = bar.jobs > 1 ? plural(bar.jobs, "job") : (bar.name ?? bar.job);
  return [who, bar.user, `${clock(bar.began)} to ${clock(bar.ended)}`, bar.busy === null ? "" : `${percent(bar.busy)} busy`].filter(Boolean).join(", ");
}

/** Picks a stable colour for a job. */
function hue(text) {
  return [...text].reduce((sum, char) => (sum * 31 + char.codePointAt(0)) % 9_973, 7) % 5;
}

function spentRow() {
  const name = h("th", { scope: "row" });
  const cells = ["n", "n", "extra"].map((kind) => h("td", { class: kind }));
  const bar = meter("gpu");
  const share = h("span");
  place(cells[2], [share, bar.node]);
  return {
    node: h("tr", {}, name, cells),
    update(row) {
      const part = row.measured_hours ? row.busy_hours / row.measured_hours : null;
      const shown = (hours) => (Number.isFinite(hours) ? hours.toFixed(hours < 100 ? 1 : 0) : NONE);
      say(name, row.of ?? "unknown");
      say(cells[0], shown(row.allocated_hours));
      say(cells[1], shown(part === null ? null : row.allocated_hours * part));
      say(share, part === null ? NONE : percent(part * 100));
      bar.node.classList.toggle("gone", part === null);
      bar.update(part);
    },
  };
}
