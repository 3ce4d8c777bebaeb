// How a job's warnings are shown: in the pill of its state, and in full. The codes are those of docs/reference/warnings.md.

import { h } from "./dom.js";
import { pill } from "./icons.js";
import { activityOf } from "./progress.js";

// Each kind is [codes, label, advice], the most serious first. The advice is for messages that have none.
const KINDS = [
  [/^(not_resumed(_with)?|checkpoint_lost)$/, "did not resume"],
  [/^may_hang$/, "may be hung", "Look at its log and processes, and release it if it is stuck."],
  [/^(files_missing|output_absent|(result|outputs|some_outputs)_dropped)$/, "files missing"],
  [/^(work_at_risk|not_deposited|writes_outside|(link|disks)_behind|notice_too_short)$/, "work at risk"],
  [/^best_replaced$/, "best model replaced"],
  [/^(metrics|not_finite)$/, "check metrics", "Look at its curves and its log before you use the result."],
  [/^/, "warning"],
];

const kindOf = ({ code }) => KINDS.findIndex(([codes]) => codes.test(code));

/** A job's warnings as [{code, message}], the most serious first. The row of an array has none. */
export function warningsOf({ warning_details: details = [] }) {
  return details.toSorted((a, b) => kindOf(a) - kindOf(b));
}

/** Like `warningsOf`, and with those of the job's other components. */
export function allWarningsOf(job) {
  const parts = (job.components ?? []).flatMap(({ name, warnings }) => warnings.map((text) => ({ code: "other", message: `${name}: ${text}` })));
  return [...warningsOf(job), ...parts];
}

/** A job's state as the arguments of `pill`. With a warning it is amber and names the most serious one, unless the job has failed or was cancelled. */
export function lookOf(job, warnings = allWarningsOf(job)) {
  if (!warnings.length || ["failed", "cancelled"].includes(job.state)) return [job.state, activityOf(job)];
  return ["warn", `${activityOf(job)} · ${KINDS[Math.min(...warnings.map(kindOf))][1]}`];
}

export function statePill(job, warnings) {
  return pill(...lookOf(job, warnings));
}

export function warningLine(warning) {
  const advice = KINDS[kindOf(warning)][2];
  return h("p", {}, h("strong", {}, "Warning: "), warning.message, advice && `${warning.message.endsWith(".") ? "" : "."} ${advice}`);
}
