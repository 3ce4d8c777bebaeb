// The table of runs from /results, with their parameters and metrics. The node sorts and pages the runs, so any number of them can be shown.

import { inOrder } from "./curves.js";
import { h, svg } from "./dom.js";
import { NONE, count, duration, middle, plural } from "./format.js";
import { pill } from "./icons.js";
import { figure, lineKind } from "./plot.js";
import { statePill } from "./warnings.js";

const WORDS = { min: "lowest", max: "highest", last: "last" };
const WIDEST = 40;

/** The label of each run by its id: the parameters in which the runs differ, or else its name. */
export function labels({ runs, common_params }) {
  const named = runs.map(({ params, name }) => assignments(params, common_params) || name);
  return new Map(runs.map(({ id, number }, i) => [id, !named[i] ? `job ${number}` : named.indexOf(named[i]) === named.lastIndexOf(named[i]) ? named[i] : `${named[i]} · ${id.split(".")[1] ?? number}`]));
}

function assignments(params, except = {}) {
  return Object.entries(params).filter(([name]) => !Object.hasOwn(except, name)).map(([name, value]) => `${name}=${middle(String(value), WIDEST)}`).join(" ");
}

export function swatch(n) {
  return svg("svg", { viewBox: "0 0 16 8", "aria-hidden": "true", class: "swatch" }, svg("path", { d: "M0 4H16", class: lineKind(n) }));
}

export function runLink(id, text) {
  return h("a", { href: `#/jobs/${encodeURIComponent(id)}` }, text);
}

/** The paragraphs above the table: the best run, the common parameters, and the metrics that have no column. */
export function summary({ best, best_note, passed_over, sort, counts, common_params, metrics }) {
  const hidden = metrics.filter((metric) => !metric.included).length;
  const common = assignments(common_params);
  const goal = sort?.value === "last" ? `${sort.descending ? "highest" : "lowest"} last` : WORDS[sort?.value];
  return [
    best && h("p", {}, `The ${goal} ${sort.name} of ${plural(counts.completed, "completed run")}${passed_over ? ` (${count(passed_over)} passed over)` : ""} is `, h("strong", {}, figure(best.metrics[sort.name][sort.value])), ", in ", runLink(best.id, assignments(best.params, common_params) || best.name || `job ${best.number}`), "."),
    best_note && h("p", { class: "dim" }, `${best_note}.`),
    common && h("p", { class: "dim" }, `All runs have ${common}.`),
    hidden && h("p", { class: "dim" }, `${plural(hidden, "more metric has", "more metrics have")} no column. Sort by a metric to show it.`),
  ];
}

/** What the best member of a pipeline's source was chosen by, as in " (lowest val: 0.25)". Empty for any other source. */
export function choiceOf({ best, score, note }) {
  if (!best) return "";
  const [, metric, suffixes] = best.trim().match(/^(.*?)((?::last)?(?::min|:max)?|(?::min|:max):last)$/is);
  const goal = `${/:max/i.test(suffixes) ? "highest" : "lowest"} ${/:last/i.test(suffixes) ? "last " : ""}${metric}`;
  return ` (${goal}${score === undefined ? "" : `: ${figure(score)}`}${note ? `; ${note}` : ""})`;
}

/** The number of runs, by state. */
export function totals({ total, counts, stopped_early, gpu_hours }) {
  const states = Object.entries(counts).map(([state, n]) => `${count(n)} ${state}${state === "completed" && stopped_early ? ` (${count(stopped_early)} stopped early)` : ""}`);
  return `${plural(total, "run")}: ${states.join(", ")}${gpu_hours ? `; ${figure(gpu_hours)} GPU hours` : ""}`;
}

/** Each column is {head, key, cell, kind}. `key` is its `sort` parameter, and `kind` is its class. */
function columnsOf({ params, common_params, metrics, display_order, gpu_hours }, seen) {
  const included = new Map(inOrder(metrics, display_order).filter((metric) => metric.included).map((metric) => [metric.name, metric]));
  for (const name of included.keys()) seen.add(name);
  const own = (from, name) => (Object.hasOwn(from, name) ? from[name] : undefined);
  const number = (summary, part) => (!summary ? NONE : `${summary[part] === null ? "NaN" : figure(summary[part])}${summary.incomplete ? " (incomplete)" : ""}`);
  return [
    { head: "State", key: "run.state", cell: (run) => (run.stopped_early && !warningsIn(run).length ? pill("stopped", "stopped early") : statePill(run, warningsIn(run))) },
    ...params.filter((name) => !Object.hasOwn(common_params, name)).map((name) => ({ head: name, key: `params.${name}`, cell: (run) => String(own(run.params, name) ?? NONE) })),
    ...[...seen].flatMap((name) => included.get(name) ?? []).flatMap(({ name, best, changes }) => (changes ? [best, "last"] : [best]).map((part) => ({ head: changes ? `${WORDS[part]} ${name}` : name, key: `${name}:${part}`, kind: "n", cell: (run) => number(own(run.metrics, name), part) }))),
    { head: "Duration", key: "run.duration", kind: "n", cell: (run) => duration(run.duration_seconds) },
    ...(gpu_hours ? [{ head: "GPU hours", key: "run.gpu_hours", kind: "n", cell: (run) => figure(run.gpu_hours) }] : []),
  ];
}

/** The warnings that /results reports of a run. */
function warningsIn({ restarted, warning_codes: codes = [] }) {
  return [...(restarted ? ["not_resumed"] : []), ...codes].map((code) => ({ code }));
}

function keyOf({ kind, name, value }) {
  return kind === "metric" ? `${name}:${value}` : `${kind === "param" ? "params" : "run"}.${name}`;
}

/** Creates the table. `sortBy(key, descending)` handles a click on a heading, `action(run)` fills the last column, and `point(id)` is called with
 * the run under the pointer. `seen` collects the names of the metrics, so that their columns keep their order when the sorting changes. */
export function resultsTable(results, { sortBy, action, point, seen }) {
  const columns = columnsOf(results, seen);
  const { sort, runs } = results;
  const isArray = runs.every(({ id }) => id.startsWith(`${runs[0].id.split(".")[0]}.`));
  const heading = ({ head, key, kind }) => {
    const sorted = sort && keyOf(sort) === key;
    const descending = sorted ? !sort.descending : key.endsWith(":max");
    const next = key.replace(/:(min|max)$/, descending ? ":max" : ":min"); // the reverse order of a best value is by the opposite one
    const button = h("button", { type: "button", "data-key": key.replace(/:(min|max)$/, ""), title: head, onclick: () => sortBy(next, descending) }, middle(head, WIDEST));
    return h("th", { scope: "col", class: kind, "aria-sort": sorted && (sort.descending ? "descending" : "ascending") }, button);
  };
  const row = (run, i) => {
    const id = isArray ? `#${run.id.split(".")[1]}` : `job ${run.number}`;
    const name = run.name && !(isArray && Object.keys(run.params).some((param) => run.name.includes(`${param}=`))) ? run.name : id;
    const first = h("th", { scope: "row" }, swatch(i), " ", runLink(run.id, middle(name, WIDEST)), name !== id && h("span", { class: "dim id" }, id));
    const cells = columns.map(({ cell, kind }) => [cell(run), kind]).map(([value, kind]) => h("td", { class: kind, title: value.length > WIDEST && value }, value.length > WIDEST ? middle(value, WIDEST) : value));
    return h("tr", { onpointerenter: () => point(run.id), onpointerleave: () => point(null) }, first, cells, action && h("td", { class: "acts" }, action(run)));
  };
  const head = h("tr", {}, h("th", { scope: "col" }, "Run"), columns.map(heading), action && h("th", { scope: "col" }, h("span", { class: "unseen" }, "Remove")));
  return h("table", {}, h("thead", {}, head), h("tbody", {}, runs.map(row)));
}
