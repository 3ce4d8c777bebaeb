// What jobs report in progress.json and result.json, as charts: on the page of one job, and for several laid over each other.

import { changed, h, list, say } from "./dom.js";
import { plot } from "./plot.js";
import { answered } from "./source.js";

/** Where the charts of these jobs are, for `source` and `answered`. */
export function curvePaths(jobs, over) {
  const path = `/curves?${new URLSearchParams({ jobs: jobs.join(","), ...(over ? { over } : {}) })}`;
  return [path, `${path}&consistency=stale`];
}

/** Those worth a chart: whatever has changed, but not what others are drawn over. */
export function telling(charts) {
  const below = new Set(charts.map((chart) => chart.over));
  return charts.filter((chart) => !below.has(chart.name) && chart.lines.some(({ points }) => new Set(points.map(([, y]) => y)).size > 1));
}

/** Charts that follow what is known. `update(charts, label, number)`, see `plot`. */
export function plots() {
  const node = h("div", { class: "charts small" });
  let label = null;
  let number = null;
  const show = list(node, (chart) => `${chart.name} ${chart.over}`, () => {
    const one = plot();
    return { node: one.node, update: (chart) => changed(one.node, chart) && one.update(chart, (job) => label(job), (job) => number(job)) };
  });
  return {
    node,
    update(charts, named, numbered) {
      label = named;
      number = numbered;
      show(charts);
    },
  };
}

/** The card on the page of one job. */
export function curvesOf(job, signal) {
  const drawn = plots();
  const told = h("span", { class: "dim" });
  const node = h("section", { class: "card", "aria-labelledby": "curves-title", hidden: true }, h("div", { class: "row" }, h("h2", { id: "curves-title" }, "Curves"), told, h("span", { class: "push" }), h("a", { href: `#/compare?jobs=${encodeURIComponent(job)}` }, "Compare with other jobs")), drawn.node);
  return {
    node,
    /** Asks again if the job's record says something new. */
    async update({ progress, result, state, attempt }) {
      if (!attempt || (progress ?? result ?? null) === null || !changed(node, progress, result, state)) return;
      try {
        const { charts, missing, warnings = [] } = (await answered(curvePaths([job]), signal)).body;
        const some = telling(charts);
        node.hidden = !some.length;
        const without = missing.length ? [`without ${missing.map((one) => `attempt ${one.attempt} on ${one.node}: ${one.why}`).join("; ")}`] : [];
        say(told, [...without, ...warnings].join("; "));
        drawn.update(some, () => "", () => 0);
      } catch {
        // the page says by itself that the node does not answer; what was drawn stays
      }
    },
  };
}
