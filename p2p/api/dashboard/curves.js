// Charts of jobs' metrics, for the job page and the Compare page.

import { changed, h, list, oncePerFrame, say } from "./dom.js";
import { plot } from "./plot.js";
import { answered, orStale } from "./source.js";

// On the page of a job, until the user asks for all.
const FIRST_CHARTS = window.innerWidth > 900 ? 4 : 2;
const REFRESH_MS = 5000; // a node reads a running job's metrics this often

/** The API paths of these jobs' charts, for `source` and `answered`. */
export function curvePaths(jobs, over) {
  return orStale(`/curves?${new URLSearchParams({ jobs: jobs.join(","), ...(over ? { over } : {}) })}`);
}

/** Sorts charts or metrics by the `display_order` of their response. */
export function inOrder(named, order) {
  return named.toSorted((a, b) => order.indexOf(a.name) - order.indexOf(b.name));
}

/** Selects and sorts the charts of a response whose values change, except those that serve as an x axis. */
export function telling({ charts = [], display_order }) {
  const below = new Set(charts.map((chart) => chart.over));
  return inOrder(charts, display_order).filter((chart) => !below.has(chart.name) && chart.lines.some(({ points }) => new Set(points.map(([, y]) => y)).size > 1));
}

/** The query of the page's URL. */
export function hashQuery() {
  return new URLSearchParams(location.hash.split("?")[1]);
}

/** A set of charts, with controls for the log scale and smoothing that are kept in the URL. For `update(charts, label, number)`, see `plot`. */
export function plots() {
  const all = h("div", { class: "charts small" });
  const log = h("input", { type: "checkbox", onchange: () => (draw(), remember()) });
  const smooth = h("input", { type: "range", min: 0, max: 0.99, step: 0.01, "aria-label": "Smoothing", oninput: oncePerFrame(draw), onchange: remember });
  const weight = h("span");
  const node = h("div", { class: "stack plots" }, h("div", { class: "row view" }, h("label", {}, log, "Log scale"), h("label", {}, "Smoothing", smooth), weight), all);
  let [charts, label, number] = [[], null, null];
  const made = new WeakMap(); // each chart by its element
  const show = list(all, (chart) => `${chart.name} ${chart.over}`, () => {
    const figure = plot();
    made.set(figure.node, figure);
    const update = (chart) => {
      const view = { log: log.checked, weight: Number(smooth.value) };
      if (changed(figure.node, chart, view, chart.lines.map(({ jobs }) => [label(jobs[0]), number(jobs[0])]))) figure.update(chart, (job) => label(job), (job) => number(job), view);
    };
    return { node: figure.node, update };
  });

  function draw() {
    say(weight, Number(smooth.value) ? `${smooth.value}; the faint lines and the tables have the raw values` : "off");
    show(charts);
  }

  function remember() {
    const query = hashQuery();
    for (const [name, value] of [["log", Number(log.checked)], ["smooth", Number(smooth.value)]]) {
      if (value) query.set(name, value);
      else query.delete(name);
    }
    history.replaceState(null, "", `${location.hash.split("?")[0]}${query.size ? `?${query}` : ""}`);
  }

  /** Sets the controls from the URL. */
  function adopt() {
    log.checked = hashQuery().get("log") === "1";
    smooth.value = Number(hashQuery().get("smooth")) || 0;
    draw();
  }

  adopt();
  return {
    node,
    adopt,
    point: (job) => [...all.children].forEach((child) => made.get(child).point(job)),
    update(...given) {
      [charts, label, number] = given;
      draw();
    },
  };
}

/** The card on the page of one job. */
export function curvesOf(job, signal) {
  const drawn = plots();
  const told = h("p", { class: "dim" });
  const all = h("button", { type: "button", class: "link", hidden: true, onclick: () => ((isWhole = !isWhole), draw()) });
  const node = h("section", { class: "card curves", "aria-labelledby": "curves-title", hidden: true }, h("div", { class: "row" }, h("h2", { id: "curves-title" }, "Curves"), h("span", { class: "push" }), all, h("a", { href: `#/compare?jobs=${encodeURIComponent(job)}` }, "Compare with other jobs")), drawn.node, told);
  let [some, isWhole] = [[], false];

  function draw() {
    say(all, isWhole ? "Show fewer" : `Show all ${some.length}`).hidden = some.length <= FIRST_CHARTS;
    drawn.update(isWhole ? some : some.slice(0, FIRST_CHARTS), () => "", () => 0);
  }

  return {
    node,
    /** Fetches the charts again if the job's record has changed, and periodically while the job runs. */
    async update({ progress, result, state, attempt }) {
      const period = state === "running" ? Math.floor(performance.now() / REFRESH_MS) : null;
      if (!attempt || !changed(node, progress, result, state, period)) return;
      try {
        const { body } = await answered(curvePaths([job]), signal);
        const { missing, warnings = [] } = body;
        some = telling(body);
        node.hidden = !some.length;
        const without = missing.length ? [`without ${missing.map((gap) => `attempt ${gap.attempt} on ${gap.node}: ${gap.why}`).join("; ")}`] : [];
        say(told, [...without, ...warnings.map((text) => text.replace(`${job}, `, ""))].join("; "));
        told.hidden = !told.textContent;
        draw();
      } catch {
        // A banner already reports an unreachable node, so keep the old charts.
      }
    },
  };
}
