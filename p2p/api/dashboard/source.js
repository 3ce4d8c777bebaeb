// Polls one endpoint for a section of a page. Requests never overlap, and slow ones are repeated less often. If they fail, the section shows the
// error and the age of its data.

import { get } from "./api.js";
import { say } from "./dom.js";
import { duration } from "./format.js";
import { isDue, state } from "./store.js";

const EVERY_MS = 3_000;
const LONGEST_MS = 30_000;
const STALE_MS = 10_000; // younger data needs no remark

/** Polls while the page is shown. `path()` returns [path, optional path of a stale read], or else `load(signal)` makes the requests. `draw(body)`
 * renders the response, and `trouble` is the element for errors. */
export function source({ name, path, load = (stop) => answered(path(), stop), every = EVERY_MS, draw, trouble, signal }) {
  let due = 0;
  let asked = 0;
  let busy = null;
  let came = null;
  async function look() {
    if (busy || !isDue(due, asked) || state.lost || document.hidden || signal.aborted) return tell(null);
    const mine = (busy = new AbortController());
    asked = performance.now();
    const stop = () => mine.abort();
    signal.addEventListener("abort", stop);
    try {
      const { body } = await load(mine.signal);
      came = body.as_of?.age_seconds === null ? -Infinity : performance.now() - (body.as_of?.age_seconds ?? 0) * 1000;
      due = performance.now() + Math.min(Math.max(every, (performance.now() - asked) * 10), LONGEST_MS);
      draw(body);
      tell(body.as_of?.consistency === "stale" && state.peer?.leader_id ? "no leader has confirmed it" : ""); // without a leader, a banner reports it
    } catch (problem) {
      if (mine.signal.aborted) return undefined;
      due = performance.now() + every;
      tell(problem.sentence ?? problem.message);
    } finally {
      signal.removeEventListener("abort", stop);
      if (busy === mine) busy = null;
    }
    return undefined;
  }

  let why = "";

  /** Updates the error. `told` is the cause of a failure, "" after a success, or null to keep the last one. */
  function tell(told) {
    why = told ?? why;
    const cause = state.lost ? "this page's node is not responding" : why;
    const age = performance.now() - (came ?? -Infinity);
    const old = came === -Infinity ? "may be out of date" : `could not be updated for ${duration(Math.floor(age / 1000))}`;
    say(trouble, !cause || age < STALE_MS ? "" : `${name} ${came === null ? "cannot be shown now" : old}: ${cause}.`);
    trouble.hidden = !trouble.textContent;
  }

  return {
    look,
    /** Polls again immediately, because a request in flight may predate the latest action. */
    again() {
      busy?.abort();
      busy = null;
      due = 0;
      look();
    },
    /** Discards the old data and polls again, after the path has changed. */
    reset() {
      came = null;
      tell("");
      this.again();
    },
  };
}

/** The paths for `source` and `answered` of a read that a node may also serve from its own copy. */
export function orStale(path) {
  return [path, `${path}${path.includes("?") ? "&" : "?"}consistency=stale`];
}

/** Reads from the leader, or else from a copy if there is a path for one. */
export async function answered([path, copy], signal) {
  try {
    return await get(path, { signal });
  } catch (problem) {
    if (problem.status !== 503 || !copy) throw problem;
    return get(copy, { signal });
  }
}
