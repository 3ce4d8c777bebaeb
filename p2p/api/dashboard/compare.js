// The Compare page: a sortable table of runs, and one chart per metric for the listed runs. The URL holds all state, so it can be shared.

import { curvePaths, hashQuery, plots, telling } from "./curves.js";
import { changed, h, place, say, warningBanner } from "./dom.js";
import { count } from "./format.js";
import { KINDS } from "./plot.js";
import { labels, resultsTable, runLink, summary, swatch, totals } from "./results.js";
import { orStale, source } from "./source.js";

const EVERY_MS = 5_000;
const FINISHED_MS = 30_000; // the polling interval when all runs have finished
const PAGE = 100; // the most jobs that /curves accepts
const MOST_METRICS = 8;

export function mount(root, { query }) {
  const ending = new AbortController();
  const more = h("input", { name: "jobs", placeholder: "numbers or ids of jobs or arrays", "aria-label": "Jobs to add", autocomplete: "off", spellcheck: "false", "data-search": true });
  const order = h("select", { name: "sort", "aria-label": "Metric to sort by", onchange: () => go({ sort: order.value, desc: "", offset: "" }) });
  const over = h("select", { name: "over", "aria-label": "X axis", onchange: () => go({ over: over.value }) });
  const form = h("form", { class: "filters", onsubmit: (event) => (event.preventDefault(), add()) }, more, h("button", { type: "submit" }, "Add"), order, over);
  const told = h("p", { class: "dim", "aria-live": "polite" });
  const [trouble, warnings, curveTrouble, missing] = [0, 1, 2, 3].map(warningBanner);
  const about = h("div");
  const rows = h("div", { class: "scroll results", tabindex: "0", role: "region", "aria-label": "Runs with their parameters and metrics" });
  const range = h("span", { class: "dim" });
  const [previous, next] = [["Previous", -PAGE], ["Next", PAGE]].map(([text, step]) => h("button", { type: "button", onclick: () => go({ offset: Math.max(offset() + step, 0) || "" }) }, text));
  const pager = h("div", { class: "row end", hidden: true }, range, previous, next);
  const card = h("section", { class: "card flush", "aria-label": "Runs", hidden: true }, rows);
  const drawn = plots();
  const legend = h("p", { class: "legend runs" });
  const curves = h("section", { class: "card overlaid", "aria-label": "Curves", hidden: true }, legend, drawn.node);
  place(root, [h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "Compare"), told), form, trouble, warnings, about, card, pager, curveTrouble, curves, missing]);

  let ids = [];
  let names = new Map(); // the labels of the listed runs, in their order
  let started = []; // those of them that may have curves
  let restUntil = 0;
  const seen = new Set();
  const offset = () => Number(query.get("offset")) || 0;
  const results = source({ name: "The results", path: resultPaths, every: EVERY_MS, draw: (answer) => ids.length && drawRuns(answer), trouble, signal: ending.signal });
  const charts = source({ name: "The curves", path: () => curvePaths(started, query.get("over")), every: EVERY_MS, draw: (answer) => started.length && drawCurves(answer), trouble: curveTrouble, signal: ending.signal });
  adopt(query);

  function adopt(given) {
    const same = given.get("jobs") === ids.join();
    query = given;
    drawn.adopt();
    ids = (query.get("jobs") ?? "").split(",").filter(Boolean);
    started = [];
    restUntil = 0;
    if (!same) {
      for (const part of [warnings, about, card, pager, missing, curves, order, over]) part.hidden = true;
      say(told, ids.length ? "" : "Select jobs in the job list, or enter their numbers.");
    }
    if (ids.length) results.reset();
  }

  function resultPaths() {
    const given = ["sort", "desc", "offset"].filter((name) => query.get(name)).map((name) => [name, query.get(name)]);
    return orStale(`/results?${new URLSearchParams([["jobs", ids.join()], ["limit", PAGE], ["most_metrics", MOST_METRICS], ...given])}`);
  }

  function go(changes) {
    location.hash = `#/compare?${new URLSearchParams(Object.entries({ ...Object.fromEntries(hashQuery()), ...changes }).filter(([, value]) => value))}`;
  }

  function add() {
    const given = more.value.split(/[\s,]+/).filter(Boolean);
    more.value = "";
    if (given.length) go({ jobs: [...new Set([...ids, ...given])].join() });
  }

  function removeButton({ id, number }) {
    const others = ids.filter((other) => other !== id && other !== String(number));
    const rest = { jobs: others.join(), sort: "", desc: "", offset: "" };
    return others.length < ids.length && h("button", { type: "button", "aria-label": `Remove ${names.get(id)}`, onclick: () => go(rest) }, "Remove");
  }

  function drawRuns({ as_of, ...answer }) {
    const { runs, total, counts, metrics, sort } = answer;
    restUntil = ["waiting", "pending", "claimed", "running"].some((state) => counts[state]) ? 0 : performance.now() + FINISHED_MS;
    names = labels(answer);
    say(told, totals(answer));
    note(warnings, answer.warnings);
    options(order, [["", "sort by a metric"], ...metrics.map(({ name, best }) => [`${name}:${best}`, `by ${name}`])], `${sort?.name}:${sort?.value}`);
    order.hidden = !metrics.length;
    about.hidden = card.hidden = false;
    pager.hidden = total <= PAGE && !offset();
    say(range, runs.length ? `Runs ${count(offset() + 1)} to ${count(offset() + runs.length)} of ${count(total)}` : "");
    previous.disabled = !offset();
    next.disabled = offset() + PAGE >= total;
    if (changed(rows, answer, ids)) {
      const focused = rows.contains(document.activeElement) && document.activeElement.dataset.key;
      const sortBy = (key, descending) => go({ sort: key, desc: descending ? "1" : "", offset: "" });
      place(about, summary(answer));
      place(rows, [resultsTable(answer, { sortBy, action: ids.length > 1 && removeButton, point: drawn.point, seen })]);
      [...rows.querySelectorAll("thead button")].find((button) => button.dataset.key === focused)?.focus({ preventScroll: true });
    }
    const before = started.join();
    started = runs.filter((run) => run.attempts).map((run) => run.id);
    if (!started.length) curves.hidden = missing.hidden = true;
    else if (started.join() !== before) charts.reset();
    else charts.look();
    if (!before) rows.scrollTop = 0;
  }

  function drawCurves(answer) {
    const some = telling(answer);
    const listed = [...names.keys()];
    note(missing, [...answer.missing.map((gap) => `${names.get(gap.job)}, attempt ${gap.attempt} on ${gap.node}: ${gap.why}`), ...(answer.warnings ?? [])]);
    const axes = new Set(["time", ...answer.charts.map((chart) => chart.over), query.get("over")].filter((name) => name && !["index", "job"].includes(name)));
    options(over, [["", "over steps"], ...[...axes].map((name) => [name, `over ${name}`])], query.get("over"));
    over.hidden = false;
    curves.hidden = !some.length;
    legend.hidden = !some.some(({ lines }) => lines[0].jobs.length === 1); // other lines join several runs
    const first = listed.slice(0, KINDS);
    const keys = first.map((id, i) => h("span", { class: "key", onpointerenter: () => drawn.point(id), onpointerleave: () => drawn.point(null) }, swatch(i), runLink(id, names.get(id))));
    if (changed(legend, [...names])) place(legend, [...keys, listed.length > KINDS && h("span", { class: "key" }, swatch(KINDS), "the other listed runs; point at a line or a row")]);
    drawn.update(some, (job) => names.get(job) ?? job, (job) => listed.indexOf(job));
  }

  return { update: () => ids.length && performance.now() >= restUntil && results.look(), turn: adopt, stop: () => ending.abort() };
}

/** Fills a banner with the first notes, or hides it. */
function note(banner, notes) {
  say(banner, [...notes.slice(0, 5), ...(notes.length > 5 ? [`and ${notes.length - 5} more`] : [])].join("; "));
  banner.hidden = !notes.length;
}

function options(select, all, chosen) {
  if (changed(select, all)) place(select, all.map(([value, text]) => h("option", { value }, text)));
  select.value = all.some(([value]) => value === chosen) ? chosen : "";
}
