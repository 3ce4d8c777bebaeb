// The latest metric of each job in a list. One request to /results covers the list, and a finished job is requested only once.

import { inOrder } from "./curves.js";
import { warningBanner } from "./dom.js";
import { figure } from "./plot.js";
import { orStale, source } from "./source.js";

const MOST_RUNS = 300; // per request; a larger array shows no metric
export const COUNTER = /^(step|global_step|iteration|epoch|turn|done|of|steps|total|total_steps|max_steps|iterations|epochs|fraction|percent|progress)$/;

/** `look(jobs)` requests what may have changed, and `onchange` is called with the response. `of(job)` returns {name, text} if it has a metric. */
export function latestMetrics(onchange, signal) {
  const trouble = warningBanner();
  let known = new Map(); // {stamp, at, metric} by id
  let wanted = [];
  let asked = [];
  const asks = source({ name: "The latest metrics", path, every: 0, draw, trouble, signal });

  function path() {
    asked = wanted;
    return orStale(`/results?${new URLSearchParams({ jobs: asked.map((job) => job.id).join() })}`);
  }

  function draw({ runs, metrics, display_order, as_of }) {
    const ranked = inOrder(metrics, display_order);
    for (const job of asked) {
      const own = runs.filter(({ id }) => id === job.id || id.startsWith(`${job.id}.`));
      known.set(job.id, { stamp: as_of.consistency === "stale" ? null : stampOf(job), at: performance.now(), metric: latestOf(own, ranked) });
    }
    onchange();
  }

  return {
    trouble,
    of: (job) => known.get(job.id)?.metric,
    look(jobs) {
      known = new Map(jobs.filter(({ id }) => known.has(id)).map(({ id }) => [id, known.get(id)]));
      const due = jobs.filter((job) => (job.attempt || job.made) && (stampOf(job) === null || stampOf(job) !== known.get(job.id)?.stamp));
      due.sort((a, b) => (known.get(a.id)?.at ?? 0) - (known.get(b.id)?.at ?? 0)); // those that did not fit last time come first
      let room = MOST_RUNS;
      wanted = [];
      for (const job of due) {
        if ((job.count ?? 1) > room) continue;
        room -= job.count ?? 1;
        wanted.push(job);
      }
      if (wanted.length) asks.look();
      else trouble.hidden = true;
    },
  };
}

/** Null while a job runs. Otherwise its metrics change only when this value does. */
function stampOf({ state, attempt, counts }) {
  return (counts ? counts.running + counts.claimed : ["running", "claimed"].includes(state)) ? null : JSON.stringify([state, attempt, counts]);
}

/** The last value of the most informative metric of these runs, or the range of their last values. The node has ranked `metrics`. */
export function latestOf(runs, metrics) {
  const name = metrics.find((metric) => !COUNTER.test(metric.name) && runs.some((run) => Object.hasOwn(run.metrics, metric.name)))?.name;
  if (name === undefined) return null;
  const all = runs.filter((run) => Object.hasOwn(run.metrics, name)).map((run) => run.metrics[name]);
  const values = all.map(({ last }) => last).filter(Number.isFinite);
  const ends = values.length ? [...new Set([Math.min(...values), Math.max(...values)].map(figure))] : [];
  const text = [ends.join(" to "), values.length < all.length && "NaN"].filter(Boolean).join(", ");
  return { name, text: all.some((summary) => summary.incomplete) ? `${text} (incomplete)` : text };
}
