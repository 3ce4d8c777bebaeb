// A table of jobs and arrays. It hides the columns in which they do not differ. A table of runs also has their latest metrics, and checkboxes that
// select them for the Compare page.

import { attr, changed, h, list, place, say, table } from "./dom.js";
import { NONE, ago, count, duration, exact, middle, plural, ranFor, sentences, shell } from "./format.js";
import { latestMetrics } from "./latest.js";
import { attemptOf, farBar, nameOf, newsOf } from "./progress.js";
import { withWarnings } from "./records.js";
import { now } from "./store.js";
import { allWarningsOf, lookOf, statePill } from "./warnings.js";

// Each column is [heading, class, value]. One with a `value(job)` is shown only if the values differ. Undefined means that it does not apply.
const COLUMNS = [
  ["No.", "pick"],
  ["Job", null],
  ["State", "doing"],
  ["Latest metric", "metric"],
  ["User", "extra user", (job) => job.user ?? NONE],
  ["Kind", "extra less", (job) => job.kind],
  ["Group", "extra less", (job) => job.group],
  ["Worker", "extra", (job) => job.worker ?? undefined],
  ["Attempt", "n extra less", (job) => job.attempt || undefined],
  ["Run time", "n extra"],
  ["When", "n since"],
  ["Details", "what"],
];

const selected = new Set(); // ids; it outlives a page, so that runs from several lists can be compared

/** Creates the table. `show(jobs)` also accepts {id, part} for a heading. `signal` ends its requests. */
export function jobTable(caption, { runs = false, signal }) {
  const rows = table(caption, COLUMNS, { wide: true });
  const headings = rows.node.querySelector("thead tr").children;
  const all = h("input", { type: "checkbox", "aria-label": "Select all listed jobs", onchange: () => select(jobs, all.checked) });
  const same = h("p", { class: "dim same" });
  const compare = h("a", { class: "button" });
  const bar = h("div", { class: "row selection", hidden: true }, compare, h("button", { type: "button", class: "quiet", onclick: clear }, "Clear selection"));
  const latest = runs ? latestMetrics(draw, signal) : null;
  const warned = withWarnings(draw, signal);
  const showRows = list(rows.body, (job) => job.id, ({ part }) => (part ? { node: h("tr", { class: "part" }, h("th", { colspan: COLUMNS.length, scope: "rowgroup" }, part)) } : jobRow(runs && select, latest)));
  let listed = [];
  let jobs = [];
  if (runs) headings[0].replaceChildren(h("label", {}, all, "No."));

  function select(some, on) {
    for (const { id } of some) selected[on ? "add" : "delete"](id);
    draw();
  }

  function clear() {
    selected.clear();
    rows.node.focus({ preventScroll: true }); // the button is about to disappear
    draw();
  }

  function draw() {
    showRows(listed.map(warned.whole));
    const values = COLUMNS.map(([, , value]) => value && [...new Set(jobs.map(value))].filter((cell) => cell !== undefined));
    const hidden = COLUMNS.map(([, kind], i) => (kind === "metric" ? !jobs.some((job) => latest?.of(job)) : values[i]?.length < 2));
    for (const cells of [headings, ...[...rows.body.querySelectorAll("tr:not(.part)")].map((row) => row.children)]) hidden.forEach((is, i) => attr(cells[i], "hidden", is));
    const arrays = jobs.filter((job) => job.counts); // their rows say nothing about their members' workers and attempts
    const common = COLUMNS.flatMap(([name, , value], i) => (values[i]?.length === 1 ? [h("span", { class: name === "User" ? "user" : null }, `${name.toLowerCase()} `, h("strong", {}, String(values[i][0])), arrays.some((job) => value(job) === undefined) && " (arrays aside)")] : []));
    if (changed(same, values, arrays.length)) place(same, common.length ? [h("span", {}, "In common:"), ...common] : []);
    const n = jobs.filter(({ id }) => selected.has(id)).length;
    all.checked = n > 0 && n === jobs.length;
    all.indeterminate = n > 0 && n < jobs.length;
    bar.hidden = !runs || !selected.size;
    say(compare, `Compare ${count(selected.size)} selected${selected.size > n ? ` (${count(selected.size - n)} not listed here)` : ""}`);
    attr(compare, "href", `#/compare?${new URLSearchParams({ jobs: [...selected].join() })}`);
  }

  return {
    node: h("div", { class: "job-table" }, latest?.trouble, rows.node, same, bar),
    show(given) {
      listed = given;
      jobs = given.filter((job) => !job.part);
      latest?.look(jobs);
      warned.look(jobs);
      draw();
    },
  };
}

/** The row of a job or array, for `list`. */
function jobRow(select, latest) {
  const cells = COLUMNS.map(([, kind], i) => (i === 1 ? h("th", { scope: "row" }) : h("td", { class: kind })));
  const [pick, name, at, metric, owner, kind, group, where, attempt, took, when, what] = cells;
  const [link, user, worker] = [h("a"), h("a"), h("a")];
  const [number, size, metricName, metricValue, text] = [h("span"), h("span", { class: "dim" }), h("span", { class: "dim" }), h("span"), h("span")];
  const box = select ? h("input", { type: "checkbox" }) : null;
  const bar = farBar();
  pick.append(h(box ? "label" : "span", {}, box, number));
  name.append(link, size);
  metric.append(metricName, " ", metricValue);
  owner.append(user);
  where.append(worker);
  what.append(bar.node, text);
  return {
    node: h("tr", {}, cells),
    update(job) {
      const command = shell(job.command);
      const called = job.others ? `${job.name || job.array.index} and ${plural(job.others, "other")}` : nameOf(job) || middle(command, 60) || job.id;
      attr(say(link, middle(called, 160)), "href", job.others ? `#/jobs?${new URLSearchParams({ array: job.id, worker: job.worker, state: job.state })}` : `#/jobs/${encodeURIComponent(job.id)}`);
      link.title = called.length > 160 ? `${called}\n${job.id}` : job.id;
      say(number, job.others ? job.array.number : job.number);
      say(size, job.counts || job.others ? `array of ${count(job.count ?? job.array.size)}` : "");
      if (box) {
        attr(box, "aria-label", `Select ${job.number}, ${middle(called, 60)}`).checked = selected.has(job.id);
        box.onchange = () => select([job], box.checked);
      }
      if (changed(at, lookOf(job))) place(at, [statePill(job)]);
      const value = latest?.of(job);
      attr(say(metricName, value && middle(value.name, 24)), "title", value?.name);
      say(metricValue, value?.text);
      attr(say(user, job.user), "href", `#/jobs?${new URLSearchParams({ user: job.user })}`).hidden = !job.user;
      say(kind, job.kind);
      say(group, job.group);
      attr(say(worker, job.worker), "href", `#/nodes/${encodeURIComponent(job.worker)}`).hidden = !job.worker;
      say(attempt, job.counts || job.others ? "" : attemptOf(job));
      say(took, duration(ranFor(job, now())));
      const since = job.finished_at ?? job.started_at ?? job.created_at;
      say(when, ago(since, now())).title = exact(since);
      bar.update(job);
      const words = [newsOf(job), job.state !== "failed" && sentences(allWarningsOf(job)[0]?.message ?? "")[0]].filter(Boolean).join("; ") || (called.includes(command) ? "" : command);
      say(text, words.length > 160 ? `${words.slice(0, 160)}…` : words);
    },
  };
}
