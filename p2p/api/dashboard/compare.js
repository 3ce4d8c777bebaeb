// The Compare page: one row per job with its latest metrics, and one chart per metric. The URL holds all state, so it can be shared.

import { curvePaths, plots, telling } from "./curves.js";
import { changed, h, list, place, say, svg, table } from "./dom.js";
import { plural } from "./format.js";
import { pill } from "./icons.js";
import { figure, lineKind } from "./plot.js";
import { source } from "./source.js";

const EVERY_MS = 5_000;
const MOST_COLUMNS = 5;

export function mount(root, { query }) {
  const ending = new AbortController();
  const more = h("input", { name: "jobs", placeholder: "ids of jobs or arrays", "aria-label": "Jobs to add", autocomplete: "off", spellcheck: "false", "data-search": true });
  const over = h("select", { name: "over", "aria-label": "X axis", onchange: () => go(ids, over.value) });
  const form = h("form", { class: "filters", onsubmit: (event) => (event.preventDefault(), add()) }, more, h("button", { type: "submit" }, "Add"), over);
  const told = h("p", { class: "dim", "aria-live": "polite" });
  const trouble = h("p", { class: "banner warn", role: "status", hidden: true });
  const missing = h("p", { class: "banner warn", hidden: true });
  const card = h("section", { class: "card flush", "aria-label": "Jobs" });
  const drawn = plots();
  const curves = h("section", { class: "card", "aria-label": "Curves", hidden: true }, drawn.node);
  place(root, [h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "Compare"), told), form, trouble, missing, card, curves]);

  let ids = [];
  let above = ""; // the x axis; "" means steps
  const asked = source({ name: "The curves", path: () => curvePaths(ids, above), every: EVERY_MS, draw: (answer) => ids.length && draw(answer), trouble, signal: ending.signal });
  adopt(query);

  function adopt(next) {
    ids = (next.get("jobs") ?? "").split(",").filter(Boolean);
    above = next.get("over") ?? "";
    draw({ jobs: [], charts: [], missing: [] });
    say(told, ids.length ? "" : "Enter the ids of some jobs, or of an array.");
    if (ids.length) asked.reset();
  }

  function go(jobs, next) {
    location.hash = `#/compare?${new URLSearchParams({ jobs: jobs.join(","), ...(next ? { over: next } : {}) })}`;
  }

  function add() {
    const given = more.value.split(/[\s,]+/).filter(Boolean);
    more.value = "";
    if (given.length) go([...new Set([...ids, ...given])], over.value);
  }

  function draw(answer) {
    const { jobs, charts } = answer;
    const some = telling(charts);
    const numbers = new Map(jobs.map((job, i) => [job.id, i]));
    const called = new Set();
    const again = new Set(jobs.filter(({ name }) => called.size === called.add(name).size).map(({ name }) => name));
    const names = new Map(jobs.map(({ id, name }) => [id, !name ? id : again.has(name) ? `${name} · ${id.split(".")[1] ?? id.slice(-6)}` : name]));
    say(told, some.length ? `${plural(jobs.length, "job")}, ${plural(some.length, "metric")} that changed` : "No metrics have been reported yet. A job reports them in progress.json.");
    const notes = [...answer.missing.map((one) => `${names.get(one.job)}, attempt ${one.attempt} on ${one.node}: ${one.why}`), ...(answer.warnings ?? [])];
    say(missing, notes.join("; "));
    missing.hidden = !notes.length;
    choices([...new Set(charts.map((chart) => chart.over))].filter((name) => !["time", "index", "job"].includes(name)));
    card.hidden = !jobs.length;
    if (changed(card, jobs, some)) place(card, jobs.length ? [rows(jobs, some, names)] : []);
    curves.hidden = !some.length;
    drawn.update(some, (job) => names.get(job) ?? job, (job) => numbers.get(job) ?? 0);
  }

  function choices(steps) {
    const all = [["", "over steps"], ["time", "over time"], ...[...new Set([...steps, above])].filter((one) => one && one !== "time").map((one) => [one, `over ${one}`])];
    if (changed(over, all)) place(over, all.map(([value, text]) => h("option", { value }, text)));
    over.value = above;
  }

  function rows(jobs, charts, names) {
    const columns = charts.slice(0, MOST_COLUMNS);
    const made = table("Jobs and their latest metrics", [["Job", null], ["State", null], ...columns.map((chart) => [chart.name, "n"]), ["Remove", "acts"]]);
    list(made.body, (job) => job.id, (job) => ({ node: row(job, names.get(job.id), jobs, columns) }))(jobs);
    return made.node;
  }

  function row(job, name, jobs, columns) {
    const swatch = svg("svg", { viewBox: "0 0 16 8", "aria-hidden": "true", class: "swatch" }, svg("path", { d: "M0 4H16", class: lineKind(jobs.indexOf(job)) }));
    const own = ids.includes(job.id) && ids.length > 1;
    const drop = own ? h("button", { type: "button", "aria-label": `Remove ${name}`, onclick: () => go(ids.filter((id) => id !== job.id), over.value) }, "Remove") : null;
    return h("tr", {}, h("th", { scope: "row" }, swatch, " ", h("a", { href: `#/jobs/${encodeURIComponent(job.id)}` }, name), job.name ? h("span", { class: "dim id" }, job.id) : null), h("td", {}, pill(job.state)), columns.map((chart) => h("td", { class: "n" }, figure(newest(chart, job.id)))), h("td", { class: "acts" }, drop));
  }

  return { update: () => ids.length && asked.look(), turn: adopt, stop: () => ending.abort() };
}

/** The last value of a job in a chart. */
function newest({ lines }, id) {
  for (const { jobs, points } of lines) {
    const at = jobs.indexOf(id);
    if (at >= 0) return (jobs.length > 1 ? points[at] : points.at(-1))[1];
  }
  return undefined;
}
