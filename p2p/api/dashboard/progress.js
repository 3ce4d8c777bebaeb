// How a job is described in lists and on its page: its name, what it is doing, and how far it is.

import { changed, place, svg } from "./dom.js";
import { NONE, causeOf, count, duration, inPairs, inWords } from "./format.js";
import { state } from "./store.js";

// The steps of a job's preparation, by the words that its worker reports.
const STEPS = [
  [/^waiting (for \S+ to (listen|start)|until |for port )/, "waiting to start"],
  [/^pulling /, "pulling image"],
  [/^downloading | its input /, "preparing inputs"],
  [/its setup|\(setup\)$/, "running setup"],
  [/environment/, "installing packages"],
];

/** A job's state, or for a claimed job the step of its preparation. */
export function activityOf(job) {
  return job.state === "claimed" ? (STEPS.find(([words]) => words.test(waitsFor(job)))?.[1] ?? "starting") : job.state;
}

/** What a worker reports in place of a job's progress, such as "building its environment uv.lock". Empty if there is nothing. */
export function waitsFor({ state, progress }) {
  const words = state === "claimed" && progress?.preparing;
  return typeof words === "string" ? words : "";
}

/** Empty unless a node of the current attempt is down. The job's state does not change until its lease expires. */
export function outageOf(job) {
  if (!["claimed", "running"].includes(job.state)) return "";
  const lost = [job, ...(job.members ?? [])].find(({ worker }) => state.nodes?.nodes[worker]?.state === "dead");
  return lost ? `${lost.worker} does not respond, so this attempt may be lost` : "";
}

/** The progress of a job or array as {parts: [[kind, share]], words}, or null if unknown. The parts of an array are its finished runs. */
export function farOf(job) {
  const left = (far) => (far.seconds_left && !outageOf(job) ? `${duration(far.seconds_left < 60 ? far.seconds_left : 60 * Math.round(far.seconds_left / 60))} left` : null);
  if (!job.counts) return job.how_far ? { parts: [["running", job.how_far.share]], words: [job.how_far.says, left(job.how_far)].filter(Boolean).join(", ") } : null;
  const { completed, failed, running, claimed, cancelled } = job.counts;
  const all = Object.entries({ completed, running: running + claimed, cancelled, failed }).filter(([, n]) => n);
  const words = all.filter(([name]) => name !== "completed").map(([name, n]) => `${count(n)} ${name}`);
  const early = job.stopped_early_count ? ` (${count(job.stopped_early_count)} stopped early)` : "";
  const parts = all.filter(([name]) => name !== "running").map(([name, n]) => [name, n / job.count]);
  return { parts, words: [`${count(completed)} of ${count(job.count)} done${early}`, ...words.reverse(), left(job)].filter(Boolean).join(", ") };
}

/** A component's copies as [[state, words]]. They are cancelled whenever their job ends, so that is called stopped. */
export function copiesOf({ counts }) {
  return Object.entries(counts).map(([state, n]) => [state, `${count(n)} ${state === "cancelled" ? "stopped" : activityOf({ state })}`]);
}

/** One line on what a job is doing, or why it waits or has ended. Empty if there is nothing to say. */
export function newsOf(job) {
  const failure = job.state === "failed" || job.why_pending ? causeOf(job) : "";
  const reason = (job.state === "cancelled" || job.stopped_early || (job.state === "failed" && !failure)) && inWords(job.reason)?.replace(/^by /, `${job.state} by `);
  const others = (job.components ?? []).slice(1).map((component) => `${component.name}: ${copiesOf(component).map(([, words]) => words).join(", ")}`);
  return [outageOf(job), waitsFor(job), job.state === "running" && readiness(job), farOf(job)?.words, job.why_pending, job.why_pending && failure ? `before: ${failure}` : failure, reason, ...others].filter(Boolean).join("; ");
}

/** A job's progress bar, which is hidden while its progress is unknown. The text beside it has the numbers. */
export function farBar() {
  const node = svg("svg", { class: "far gone", viewBox: "0 0 100 10", preserveAspectRatio: "none", "aria-hidden": "true" });
  return {
    node,
    update(job) {
      const parts = farOf(job)?.parts;
      node.classList.toggle("gone", !parts);
      if (!parts || !changed(node, parts)) return;
      let x = 0;
      place(node, parts.map(([kind, part]) => {
        const width = part && Math.max(part * 100, 2); // keep a tiny share visible
        x = Math.min(x + width, 100);
        const y = kind === "cancelled" ? 7 : 0;
        return svg("rect", { class: kind, x: x - width, y, width, height: 10 - y });
      }));
    },
  };
}

/** A job's display name. An array's name shows its index range, and a member's has its index or its parameters. */
export function nameOf(job) {
  const [{ counts, array }, name] = [job, job.name || byKind(job)];
  if (counts) return name?.replaceAll("{array_index}", array);
  return name && array && !name.includes(array.index) && !name.includes("=") ? `${name} · ${array.index}` : name;
}

/** A job's kind and params. A user's job without params is better known by its command, which may be its own. */
function byKind({ kind = "command", params, recurring, user }) {
  const pairs = inPairs(params ?? {});
  return kind !== "command" && (pairs || recurring || user === "populator") ? `${kind} ${pairs}`.trim() : null;
}

export function attemptOf(job) {
  return job.service || job.attempt > job.max_attempts ? String(job.attempt) : `${job.attempt ?? 0} of ${job.max_attempts ?? NONE}`;
}

/** Empty unless the job is a service and the record came from the leader. */
export function readiness({ ready, ready_port: port, why_not_ready: why }) {
  return ready === undefined ? "" : ready ? `ready${port ? ` on port ${port}` : ""}` : `not ready: ${why}`;
}
