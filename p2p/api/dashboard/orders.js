// The buttons that cancel, release and retry a job.

import { needs } from "./account.js";
import { post } from "./api.js";
import { ask, attempt } from "./dialog.js";
import { changed, h, place } from "./dom.js";
import { plural } from "./format.js";
import { isOver } from "./records.js";
import { refresh } from "./store.js";

/** A finished job with components is retried as a whole. */
const retriesMembers = (job) => job.counts && !(job.components && isOver(job));

const ORDERS = {
  cancel: { name: "Cancel", text: "The job is cancelled. Its processes get SIGTERM, and are killed after the grace period.", danger: true, fits: (job) => !isOver(job) },
  release: { name: "Release", text: "The job's processes are stopped, and it returns to the queue. The attempt is not counted.", fits: (job) => !job.counts && !job.interactive && ["claimed", "running"].includes(job.state) },
  retry: { name: "Retry", text: "The job is restarted with a full set of attempts.", fits: (job) => (retriesMembers(job) ? job.counts.failed : !job.interactive && ["failed", "cancelled"].includes(job.state)) },
};

/** `ondone` is called after each action, with the job's new record if the response has one. */
export function orders(id, ondone) {
  const node = h("div", { class: "row actions push" });
  let known = null;

  async function order(verb, button) {
    const { name, text, danger } = ORDERS[verb];
    const told = await ask({ title: `${name} this job?`, text, danger, confirm: name, fields: [{ name: "reason", label: "Reason (optional)" }] });
    if (!told) return;
    ondone(await attempt(button, () => post(`/jobs/${encodeURIComponent(id)}/${verb}`, { reason: told.reason || undefined }, { keyed: true }), `${name}: done.`));
    refresh("queue");
  }

  async function retryMembers(button) {
    const told = await ask({ title: "Retry the failed runs?", text: `${plural(known.counts.failed ?? 0, "failed run")} of this array will be restarted with a full set of attempts.`, confirm: "Retry" });
    if (!told) return;
    await attempt(button, () => post("/work_queue/retry_failed", { array: id }), ({ retried }) => `${plural(retried, "job")} retried.`);
    ondone();
    refresh("queue");
  }

  return {
    node,
    update(job) {
      known = job;
      const fit = Object.keys(ORDERS).filter((verb) => ORDERS[verb].fits(job));
      const act = (verb, button) => (retriesMembers(known) && verb === "retry" ? retryMembers(button) : order(verb, button));
      if (changed(node, fit)) place(node, fit.map((verb) => needs(h("button", { type: "button", "data-verb": verb, class: ORDERS[verb].danger ? "danger" : null, onclick: (event) => act(verb, event.currentTarget) }, ORDERS[verb].name), "member", job.user ?? null)));
    },
  };
}
