// What a list of jobs omits, such as an array's warnings or a job's work at risk. It is fetched for one job at a time, so that a long list never
// floods the node.

import { answered, orStale } from "./source.js";
import { isDue, state } from "./store.js";

const ENDED = ["completed", "failed", "cancelled"];

export function isOver(job) {
  return ENDED.includes(job.state);
}

/** The whole record of a job or an array. */
export async function recordOf(id, signal) {
  const path = `/jobs/${encodeURIComponent(id)}`;
  return (await answered(orStale(path), signal)).body;
}

/** `look(jobs)` calls `load(job)` for new jobs and changed states, and `every` so many milliseconds for unfinished ones. `of(job)` has the result. */
export function details({ load, every, onchange, signal }) {
  const known = new Map(); // {stamp, due, asked, value} by id
  // An array has no attempt, but may be retried.
  const stampOf = (job) => `${job.state} ${job.attempt} ${job.finished_at}`;
  let wanted = [];
  let busy = false;

  function needs(job) {
    const old = known.get(job.id);
    return old?.stamp !== stampOf(job) || (old.due !== null && isDue(old.due, old.asked));
  }

  async function fetchOne(job) {
    const asked = performance.now();
    // The list reports an unreachable node.
    const value = await load(job, signal).catch(() => null);
    const due = value && isOver(job) ? null : performance.now() + Math.max(every, (performance.now() - asked) * 20);
    known.set(job.id, { stamp: stampOf(job), due, asked, value: value ?? known.get(job.id)?.value });
  }

  return {
    of: (job) => known.get(job.id)?.value,
    async look(jobs) {
      wanted = jobs.map((job) => job.id);
      if (busy) return;
      for (const id of known.keys()) if (!wanted.includes(id)) known.delete(id);
      busy = true;
      try {
        for (const job of jobs.filter(needs)) {
          if (signal.aborted || document.hidden || state.lost) break;
          if (!wanted.includes(job.id)) continue;
          await fetchOne(job);
          onchange();
        }
      } finally {
        busy = false;
      }
    },
  };
}

/** `details` with whole records, for rows that lack their warnings. `whole(job)` returns a row with them. */
export function withWarnings(onchange, signal) {
  const { of, look } = details({ load: ({ id }) => recordOf(id, signal), every: 30_000, onchange, signal });
  const lacks = (job) => (!job.warnings || job.components) && ["running", "completed"].includes(job.state);
  return {
    look: (jobs) => look(jobs.filter(lacks)),
    whole(job) {
      const record = lacks(job) && of(job);
      return record ? { ...job, warnings: record.warnings, warning_details: record.warning_details, components: record.components } : job;
    },
  };
}
