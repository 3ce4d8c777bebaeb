// One job or array on the first page: what it is, how far it has come, its latest curve, and what needs attention.

import { curvePaths, telling } from "./curves.js";
import { changed, h, place, say, svg } from "./dom.js";
import { ago, causeOf, duration, middle, plural, ranFor, shell } from "./format.js";
import { COUNTER, latestOf } from "./latest.js";
import { figure, lineKind } from "./plot.js";
import { farBar, nameOf, newsOf } from "./progress.js";
import { isOver, recordOf } from "./records.js";
import { answered } from "./source.js";
import { now } from "./store.js";
import { allWarningsOf, lookOf, statePill, warningLine } from "./warnings.js";

const MOST_LINES = 5; // of an array's members
const MOST_WARNINGS = 2;

/** Returns {record, chart, member}. For an array, the chart is of a few members, and `member` is the record of one of them. */
export async function loadTraining(job, signal) {
  if (["pending", "waiting"].includes(job.state) && !job.attempt) return {};
  const record = await recordOf(job.id, signal);
  const some = job.counts && `/jobs?${new URLSearchParams({ array: job.id, state: ["running", "failed", "completed"].find((name) => job.counts[name]) ?? job.state, limit: MOST_LINES })}`;
  const runs = some ? (await answered([some], signal)).body.jobs : [job];
  const member = some && runs.length ? await recordOf(runs.at(-1).id, signal) : null;
  const ids = runs.filter((run) => run.attempt).map(({ id }) => id);
  const curves = ids.length ? (await answered(curvePaths(ids), signal)).body : {};
  const chart = telling(curves).find(({ name }) => !COUNTER.test(name));
  // A chart omits values that are not finite, so its last point may not be the latest value.
  const results = chart && curves.warnings?.length && (await answered([`/results?${new URLSearchParams({ jobs: ids.join() })}`], signal)).body;
  return { record, member, chart: chart && { ...chart, latest: results ? latestOf(results.runs, [chart])?.text : null } };
}

/** A row for `list`, whose items are [job, result of `loadTraining`, whether to name the user]. */
export function trainingRow() {
  const [link, badge, about, words, metric, risk] = [h("a"), h("span"), h("p", { class: "dim" }), h("p"), h("p"), h("p", { class: "risk" })];
  const next = h("p", { class: "dim" });
  const bar = farBar();
  const curve = svg("svg", { class: "spark", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  const notes = h("div", { class: "note warn", hidden: true });
  const node = h("li", {}, h("div", {}, h("h3", {}, link, " ", badge), about), h("div", { class: "news" }, words, next, bar.node), h("div", { class: "latest" }, curve, metric), risk, notes);
  return {
    node,
    update([row, { record, chart, member } = {}, hasUsers]) {
      const isCurrent = record?.state === row.state && record.attempt === row.attempt;
      const job = isCurrent ? { ...record, ...row } : row;
      const warnings = allWarningsOf(isCurrent && (row.counts || row.components || row.warnings.length <= record.warnings.length) ? record : row);
      say(link, middle(nameOf(job) || shell(job.command), 80)).href = `#/jobs/${encodeURIComponent(job.id)}`;
      if (changed(badge, lookOf(job, warnings))) place(badge, [statePill(job, warnings)]);
      say(about, [`Job ${job.number}`, hasUsers && job.user, ...whereAndWhen(job)].filter(Boolean).join(" · "));
      bar.update(job);
      const failure = job.counts && member?.state === "failed" && `run ${member.array.index}: ${causeOf(member)}`;
      say(words, middle([newsOf(job), failure].filter(Boolean).join("; "), 400)).classList.toggle("trouble", job.state === "failed");
      say(next, (member ?? job).next_step);
      if (changed(curve, chart)) drawCurve(chart);
      const atRisk = job.state === "running" && (member ?? job).at_risk;
      if (changed(risk, atRisk)) place(risk, atRisk ? [h("span", { class: "dim", title: "What losing its machine would cost now" }, member ? `At risk in run ${member.array.index}` : "At risk"), h("span", {}, atRisk.says)] : []);
      notes.hidden = !warnings.length;
      const others = warnings.length - MOST_WARNINGS;
      if (changed(notes, warnings)) place(notes, [...warnings.slice(0, MOST_WARNINGS).map(warningLine), others > 0 && h("p", {}, `Its page has ${plural(others, "more warning")}.`)]);
    },
  };

  function drawCurve(chart) {
    const lines = chart?.lines.map(({ points }) => points) ?? [];
    const [across, up] = [0, 1].map((i) => scale(lines.flat().map((point) => point[i])));
    place(curve, lines.map((points, n) => svg("path", { class: lineKind(n), d: `M${points.map(([x, y]) => `${across(x)} ${100 - up(y)}`).join("L")}`, "vector-effect": "non-scaling-stroke" })));
    const last = lines.map((points) => points.at(-1)[1]);
    place(metric, chart ? [h("span", { class: "dim" }, middle(chart.name, 24)), h("strong", {}, chart.latest ?? [...new Set([Math.min(...last), Math.max(...last)].map(figure))].join(" to "))] : []);
  }
}

/** Maps these values to 0…100. */
function scale(values) {
  const [least, most] = [Math.min(...values), Math.max(...values)];
  return (value) => Math.round((1000 * (value - least)) / (most - least || 1)) / 10;
}

/** Short phrases, some of them empty, on where a job runs and for how long. */
export function whereAndWhen(job) {
  const ran = ranFor(job, now());
  const where = job.counts ? `array of ${plural(job.count, "job")}` : ran !== null || job.state === "claimed" ? job.worker && `on ${job.worker}${job.nodes > 1 ? ` and ${job.nodes - 1} more` : ""}` : "";
  const when = isOver(job) ? `finished ${ago(job.finished_at, now())}` : ran === null ? `submitted ${ago(job.created_at, now())}` : `for ${duration(ran)}`;
  return [where, job.attempt > 1 && `attempt ${job.attempt}`, when];
}
