// The Details tab of a job: its specification, and what it has reported.

import { changed, h, list, place, say } from "./dom.js";
import { NONE, ago, bytes, clock, duration, megabytes, plural, ranFor, shell } from "./format.js";
import { attemptOf, readiness, waitsFor } from "./progress.js";
import { isOver } from "./records.js";
import { choiceOf } from "./results.js";
import { now } from "./store.js";

export function facts() {
  const rows = h("dl", { class: "facts-list" });
  const show = list(rows, ([name]) => name, fact);
  const outcome = h("section", { class: "card", "aria-label": "Progress and result", hidden: true });
  return {
    node: h("div", { class: "two" }, h("section", { class: "card", "aria-label": "Details" }, rows), outcome),
    update(job) {
      show(factsOf(job));
      const parts = [["Progress", waitsFor(job) ? null : job.progress], ["Result", job.result], ["Checkpoint", job.checkpoint]].filter(([, value]) => value !== null && value !== undefined);
      outcome.hidden = !parts.length;
      if (changed(outcome, parts)) place(outcome, parts.flatMap(([name, value]) => [h("h2", {}, name), h("pre", { class: "json", tabindex: "0", role: "region", "aria-label": name }, JSON.stringify(value, null, 2))]));
    },
  };
}

function version(input) {
  if (!input.choice) return `${input.name}@${input.version || "next"}`;
  return `${input.name}@${input.choice}${input.versions === undefined ? "" : ` (${input.versions || "none"})`}`;
}

function factsOf(job) {
  const required = Object.entries(job.requires ?? {}).map(([key, value]) => `${key} ${typeof value === "object" ? JSON.stringify(value) : value}`);
  const hints = Object.entries(job.placement_hints ?? {}).filter(([, value]) => value && (!Array.isArray(value) || value.length)).map(([key, value]) => `${key} ${JSON.stringify(value)}`);
  const link = (kind, name, words = name) => (name ? h("a", { href: `#/${kind}/${encodeURIComponent(name)}` }, words) : NONE);
  const gpus = (job.gpus ?? []).map((gpu) => (typeof gpu === "string" ? gpu : `${gpu.uuid ?? ""}${gpu.memory_mb ? ` (${megabytes(gpu.memory_mb)})` : ""}`));
  const rows = [
    ["Command", h("code", { class: "command", tabindex: "0", role: "region", "aria-label": "Command" }, shell(job.command))],
    ["Id", job.id],
    ["Kind, group", `${job.kind}, ${job.group}`],
    ["Priority", String(job.priority ?? NONE)],
    ...(job.counts
      ? [["Attempts per run", `at most ${job.max_attempts ?? NONE}`]]
      : [["Worker", link("nodes", job.worker)], ["Attempt", `${attemptOf(job)}${job.failed_attempts ? `, ${job.failed_attempts} failed` : ""}`]]),
    ["Part of", job.component && job.component.job !== job.id ? link("jobs", job.component.job) : ""],
    ["Service", readiness(job)],
    ["Shared with", job.share?.join(", ") ?? ""],
    ["Interactive", job.interactive ? (job.idle_seconds ? `stops after ${duration(job.idle_seconds)} idle` : "no idle limit") : ""],
    ["Requires", required.join(", ") || "defaults"],
    ["GPUs", gpus.join(", ")],
    ["Placement", hints.join(", ")],
    ["Submitted", `${clock(job.created_at)} (${ago(job.created_at, now())})${job.user ? ` by ${job.user}` : ""}`],
    ["Started", job.started_at ? clock(job.started_at) : ""],
    ["Finished", job.finished_at ? clock(job.finished_at) : ""],
    ["Ran for", ranFor(job, now()) === null ? "" : duration(ranFor(job, now()))],
    ["Storing", job.storing?.length ? `its process has exited on ${job.storing.map((member) => member.worker).join(", ")}, and its files are being copied` : ""],
    ["Last activity", Number.isFinite(job.last_sign_of_life_seconds) ? `${duration(job.last_sign_of_life_seconds)} ago` : ""],
    ["Exit code", job.exit_code ?? ""],
    ["Timeout", job.timeout_seconds ? duration(job.timeout_seconds) : ""],
    ["Not before", job.not_before ? clock(job.not_before) : ""],
    ["Notify", (job.notify ?? []).join(", ")],
    ["Notifications", (job.notifications ?? []).map(deliveryOf).reverse().join(" · ")],
    ["Unique key", job.service ? "" : (job.unique_key ?? "")],
    ["Array", job.array?.id ? h("span", {}, link("jobs", job.array.id), `, index ${job.array.index}`) : ""],
    ["Resume with", job.resume_with?.join(" ") ?? ""],
    ["Resumed", job.resumed_with?.length ? `attempt ${job.attempt} got ${job.resumed_with.join(" ")}` : ""],
    ["Stop early", job.stop_early ?? ""],
    ["Depends on", job.depends_on?.length ? h("span", {}, job.depends_on.slice(0, 50).map((dependency) => [link("jobs", dependency.split(":")[0], dependency), " "])) : ""],
    ["Working folder", [job.working_dir ? `a copy of ${job.working_dir.slice(0, 12)}` : "", job.cwd ?? ""].filter(Boolean).join(", subfolder ")],
    ["Git", job.git ? gitState(job.git) : ""],
    ["Rerun of", job.rerun_of ? link("jobs", job.rerun_of) : ""],
    ["Links", Object.entries(job.links ?? {}).map(([path, target]) => `${path} → ${target}`).join(", ")],
    ["Image", [job.image, job.image_digest].filter(Boolean).join(" ")],
    ["Packages", job.environment ?? ""],
    ["Setup", job.setup ?? ""],
    ["Inputs", Object.entries(job.inputs ?? {}).map(([path, input]) => `${path}: ${input.url ?? version(input)}`).join(", ")],
    ["From", Object.entries(job.from ?? {}).map(([path, source]) => `${path}: ${source.member ?? source.job}${choiceOf(source)}`).join(", ")],
    ["Publishes", job.published ? `${job.publish}@${job.published}` : (job.publish ?? "")],
    ["Verdict", job.not_published ?? ""],
    ["Outputs", (job.output_paths ?? []).join(", ")],
    ["Last snapshot", lastSnapshot(job)],
    ["Parameters", Object.keys(job.params ?? {}).length ? JSON.stringify(job.params) : ""],
    ["Environment", Object.entries(job.env ?? {}).map(([key, value]) => `${key}=${value}`).join(" ")],
  ];
  return rows.filter(([, value]) => value !== "");
}

function gitState({ commit, branch, dirty }) {
  const changes = dirty === undefined ? ", not checked for changes" : dirty ? ", with uncommitted changes" : "";
  return `${commit?.slice(0, 12) ?? "no commit"} ${branch ? `on ${branch}` : "(detached HEAD)"}${changes}`;
}

function deliveryOf({ event, state: overall, deliveries }) {
  const words = { sent: "sent", pending: "not delivered yet", failed: "not delivered" };
  const outcomes = deliveries.map((delivery) => `${words[delivery.state]}${delivery.to === "-" ? "" : ` (${delivery.to})`}${delivery.error ? `: ${delivery.error}` : ""}`);
  return `${event}: ${outcomes.join("; ") || words[overall]}`;
}

/** The age and size of the latest snapshot. A completed job has its result instead. Arrays have no such field. */
function lastSnapshot({ snapshot, state: jobState, attempt: current, output_paths: declared }) {
  if (snapshot === undefined || jobState === "completed") return "";
  if (snapshot === null) return declared?.length && current ? (isOver({ state: jobState }) ? "none" : "none yet") : "";
  const during = snapshot.attempt === current ? "" : `, during attempt ${snapshot.attempt}`;
  const when = snapshot.final ? `, at the end of attempt ${snapshot.attempt}` : during;
  return `${ago(snapshot.at, now())}, ${plural(snapshot.files, "file")}, ${bytes(snapshot.size)}${when}`;
}

function fact() {
  const name = h("dt");
  const value = h("dd");
  let shown = null;
  return {
    node: h("div", {}, name, value),
    update([key, told]) {
      say(name, key);
      if (!(told instanceof Node)) return say(value, told);
      if (shown !== told.textContent) place(value, [told]);
      shown = told.textContent;
      return undefined;
    },
  };
}
