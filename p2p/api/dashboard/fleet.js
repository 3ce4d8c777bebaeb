// The Fleet page: the recurring work as a graph, its models' numbers over time, and the incidents of the period.

import { headline } from "./alerts.js";
import { get } from "./api.js";
import { attr, changed, choice, h, list, optionsOf, place, say, table, warningBanner } from "./dom.js";
import { flowGraph } from "./flow.js";
import { count, duration, exact, inPairs, middle, plural } from "./format.js";
import { pill } from "./icons.js";
import { agree, pastOf } from "./past.js";
import { source } from "./source.js";
import { marksLegend, minute, trend } from "./trend.js";

const PERIODS = { "3h": "3 hours", "24h": "24 hours", "7d": "7 days", "30d": "30 days", "90d": "90 days", "365d": "1 year" };
const HISTORY_EVERY_MS = 15_000;
const MOST_LARGE = 4;
const MOST_TOGETHER = 9; // with more charts, those of one step are shown at a time
const MOST_SMALL = 24;
const MOST_INCIDENTS = 200;
const INCIDENTS = { alert: "", failing: "failing: ", pause: "paused: ", cordon: "cordoned: ", node_lost: "node lost: ", no_leader: "no leader" };

/** Whether recurring work is most of what the cluster does. */
export async function isMainWork() {
  try {
    const { steps, recurring_jobs, other_jobs } = (await get("/flows", { patience: 3_000 })).body;
    const isActive = ({ type, variants }) => type !== "schedule" && variants.some(({ state }) => state !== "off" && state !== "done");
    return other_jobs ? recurring_jobs > other_jobs : recurring_jobs > 0 || steps.some(isActive);
  } catch {
    return false; // the other pages report the problem
  }
}

export function mount(root, { query: first }) {
  const ending = new AbortController();
  const { signal } = ending;
  let [query, flows, history, past] = [first, null, null, null];
  let fitting = "3h"; // without a choice, the period grows with the records, up to a week

  const linkWith = (name, value) => `#/fleet?${new URLSearchParams([...[...query].filter(([key]) => key !== name), ...(value ? [[name, value]] : [])])}`;
  const period = () => (Object.hasOwn(PERIODS, query.get("since")) ? query.get("since") : fitting);
  const periods = choice("Period", PERIODS, period(), () => (location.hash = linkWith("since", periods.value)));
  const variants = h("select", { "aria-label": "Variant", hidden: true, onchange: () => (location.hash = linkWith("variant", variants.value)) });
  const showVariants = optionsOf(variants);
  const sums = h("p", { class: "dim" });
  const [problem, flowTrouble, pastTrouble] = [headline(), warningBanner(), warningBanner()];
  const graph = flowGraph(signal);
  const [models, incidents] = [modelsPart(linkWith), incidentsPart()];
  const omitted = h("p", { class: "dim", hidden: true });
  const empty = h("section", { class: "card empty", hidden: true }, h("h2", {}, "No recurring work"), h("p", {}, "Give a kind in jobs.yaml a populate: section, or add a loop or a schedule, and apply the file:"), h("pre", { class: "json" }, "p2pctl jobs apply jobs.yaml"));
  const flowCard = h("section", { class: "card", "aria-label": "Flow" }, h("div", { class: "row" }, h("h2", {}, "Flow"), graph.legend), graph.node, omitted);
  const body = h("div", { class: "fleet", hidden: true }, flowCard, h("div", { class: "stack" }, pastTrouble, models.node, incidents.node));
  place(root, [h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "Fleet"), sums, h("div", { class: "row choices push" }, variants, periods)), problem.node, flowTrouble, empty, body]);

  const askFlows = source({ name: "The flow", path: () => ["/flows"], draw: (found) => ((flows = found), draw()), trouble: flowTrouble, signal });
  const askHistory = source({ name: "The history", load: loadHistory, every: HISTORY_EVERY_MS, draw: (found) => ((history = found), draw()), trouble: pastTrouble, signal });

  async function loadHistory(stop) {
    const asked = period();
    const response = await get(`/history?since=${asked}`, { signal: stop });
    const { until, recorded_since } = response.body;
    const hours = (until - (recorded_since ?? until)) / 3_600;
    fitting = hours > 24 ? "7d" : hours > 3 ? "24h" : "3h";
    return period() === asked ? response : loadHistory(stop);
  }

  function draw() {
    periods.value = period();
    if (!flows) return;
    past = history && pastOf(history, flows);
    const known = new Map(flows.steps.flatMap((step) => step.variants.map(({ params }) => [inPairs(params), params])).filter(([text]) => text));
    const wanted = known.get(query.get("variant"));
    const steps = flows.steps.map((step) => ({ ...step, variants: step.variants.filter(({ params }) => agree(params, wanted ?? {})) })).filter((step) => step.variants.length);
    showVariants([["", `All ${plural(known.size, "variant")}`], ...[...known.keys()].map((text) => [text, middle(text, 60)])]);
    variants.value = wanted ? query.get("variant") : "";
    [variants.hidden, empty.hidden, body.hidden, omitted.hidden] = [known.size < 2, steps.length > 0, !steps.length, !flows.omitted_steps];
    say(omitted, `${plural(flows.omitted_steps, "more step is", "more steps are")} not shown.`);
    say(sums, history ? capacityOf(history.capacity.total) : "");
    graph.update(steps, flows.names, { past, linkTo: (params) => linkWith("variant", inPairs(params)) });
    models.update(steps, past, query.get("number"), wanted ?? {});
    incidents.update(history);
  }

  function update() {
    problem.update();
    askFlows.look();
    askHistory.look();
  }

  update();
  return {
    update,
    turn(next) {
      const before = period();
      query = next;
      if (period() !== before) {
        history = null;
        askHistory.reset();
      }
      draw();
    },
    stop: () => ending.abort(),
  };
}

function capacityOf({ gpu_seconds, busy_gpu_seconds, cpu_seconds, busy_cpu_seconds }) {
  const [what, all, busy] = busy_gpu_seconds ? ["GPUs", gpu_seconds, busy_gpu_seconds] : ["Cores", cpu_seconds, busy_cpu_seconds];
  return all ? `${what} were busy for ${count((100 * busy) / all)} % of this period` : "";
}

/** The charts. The steps at the end of the definition come first, because they judge the work of the others. Retired runs come last. */
function modelsPart(linkWith) {
  const [tabs, charts, note] = [h("p", { class: "links numbers" }), h("div", { class: "trends" }), h("p", { class: "dim" })];
  const showCharts = list(charts, ({ key }) => key, trend);
  const node = h("section", { class: "card", "aria-label": "Models", hidden: true }, h("div", { class: "row" }, h("h2", {}, "Models"), h("span", { class: "push" }), marksLegend()), tabs, charts, note);
  return {
    node,
    update(steps, past, wanted, params) {
      node.hidden = !past;
      if (!past) return;
      const measured = steps.toReversed().map((step) => ({ step, key: `${step.type} ${step.name}`, number: past.chosenOf(step) })).filter(({ number }) => number);
      const all = measured.flatMap((entry) => entry.step.variants.map((variant) => ({ ...entry, variant })));
      const current = all.length > MOST_TOGETHER && (measured.find(({ key }) => key === wanted) ?? measured[0]).key;
      const hasTabs = Boolean(current) && measured.some(({ step }) => step.variants.length > 1);
      const shown = all.filter(({ key }) => !hasTabs || key === current);
      const ofVariants = shown.flatMap(({ step, key, number, variant }) => past.curvesOf(step, variant, number).map((curve, at) => ({ title: titleOf(step, variant), ...curve, key: `${key} ${inPairs(variant.params)} ${at}` })));
      const curves = [...ofVariants, ...past.retiredCurves(params)];
      const isSmall = curves.length > MOST_LARGE;
      tabs.hidden = !hasTabs;
      if (changed(tabs, measured.map(({ key, number }) => [key, number]), current, linkWith("number"))) place(tabs, measured.map(({ step, key, number }) => h("a", { class: "button", href: linkWith("number", key), "aria-current": key === current && "true" }, `${step.name}: ${number}`)));
      attr(charts, "class", isSmall ? "trends small" : "trends");
      showCharts(curves.slice(0, MOST_SMALL).map((curve) => ({ ...curve, from: past.from, until: past.until, isSmall })));
      say(note, !curves.length ? "No job has reported a number in this period. Numbers come from a job's result.json or its metrics." : curves.length > MOST_SMALL ? `${count(curves.length - MOST_SMALL)} more are not shown. Choose a variant to see its charts.` : "");
      note.hidden = !note.textContent;
    },
  };
}

/** The name that a variant publishes, if that tells it from the others. */
function titleOf(step, { params, publishes }) {
  const name = publishes.at(-1);
  const isOwn = name && step.variants.filter((variant) => variant.publishes.includes(name)).length === 1;
  return isOwn ? name : `${step.name} ${inPairs(params)}`.trim();
}

function incidentsPart() {
  const [about, leftOut] = [h("span", { class: "dim" }), h("p", { class: "dim" })];
  const rows = table("Incidents, newest first", [["Started", null], ["Lasted", "n"], ["Incident", null]]);
  const node = h("section", { class: "card incidents", "aria-label": "Incidents", hidden: true }, h("div", { class: "row" }, h("h2", {}, "Incidents"), about), rows.node, leftOut);
  rows.node.classList.add("short");
  return {
    node,
    update(history) {
      node.hidden = !history;
      if (!history) return;
      const { incidents, left_out, recorded_since } = history;
      const shown = incidents.toSorted((a, b) => (b.ended_at === null) - (a.ended_at === null) || b.started_at - a.started_at).slice(0, MOST_INCIDENTS);
      say(about, recorded_since === null ? "Nothing has been recorded yet." : !shown.length ? "none in this period" : shown.length < incidents.length ? `the newest ${shown.length} of ${count(incidents.length)}` : count(shown.length));
      [rows.node.hidden, leftOut.hidden] = [!shown.length, !left_out.length];
      say(leftOut, `The history's limits: ${left_out.join("; ")}`);
      if (changed(rows.body, shown)) place(rows.body, shown.map(incidentRow));
    },
  };
}

function incidentRow({ type, subject, cause, started_at, ended_at, seconds, times }) {
  const lasted = ended_at === null ? pill("failed", `${duration(seconds)} so far`) : duration(seconds);
  const what = h("span", { class: "strong" }, `${INCIDENTS[type] ?? `${type}: `}${subject}${times > 1 ? ` (${count(times)} times)` : ""}`);
  return h("tr", {}, h("th", { scope: "row", title: exact(started_at) }, minute(started_at)), h("td", { class: "n" }, lasted), h("td", {}, what, " ", h("span", { class: "dim" }, middle(cause, 300))));
}
