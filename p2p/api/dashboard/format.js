// Formatting of numbers and times.

const COUNT = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
// "operator" is the reason of an action for which its user gave none.
const REASONS = new Map([["cuda_oom", "out of GPU memory"], ["operator", "by a user"]]);

export const NONE = "–";

export function count(n) {
  return Number.isFinite(n) ? COUNT.format(n) : NONE;
}

/** The short form of a number: 1234567 as 1.2 M. */
export function short(n) {
  if (!Number.isFinite(n)) return NONE;
  if (Math.abs(n) < 10_000) return COUNT.format(n);
  const [unit, of] = Math.abs(n) < 1e6 ? ["k", 1e3] : ["M", 1e6];
  return `${(n / of).toFixed(Math.abs(n / of) < 100 ? 1 : 0)} ${unit}`;
}

/** 0.4 s, 12 s, 3 min 20 s, 2 h 5 min, 3 d 4 h. */
export function duration(seconds) {
  if (!Number.isFinite(seconds)) return NONE;
  const s = Math.max(seconds, 0);
  if (s < 1) return `${s.toFixed(s < 0.1 && s > 0 ? 2 : 1)} s`;
  if (s < 10) return `${s.toFixed(1).replace(".0", "")} s`;
  if (s < 60) return `${Math.floor(s)} s`;
  if (s < 3600) return pair(s, 60, "min", 1, "s");
  if (s < 86_400) return pair(s, 3600, "h", 60, "min");
  return pair(s, 86_400, "d", 3600, "h");
}

function pair(seconds, big, bigName, small, smallName) {
  const rest = Math.floor((seconds % big) / small);
  return `${Math.floor(seconds / big)} ${bigName}${rest ? ` ${rest} ${smallName}` : ""}`;
}

export function megabytes(mb) {
  if (!Number.isFinite(mb)) return NONE;
  if (mb < 1000) return `${Math.round(mb)} MB`;
  if (mb < 1_000_000) return `${(mb / 1024).toFixed(mb < 10_240 ? 1 : 0)} GB`;
  return `${(mb / 1_048_576).toFixed(1)} TB`;
}

/** A file size in decimal units: 1234567 as 1.2 MB. */
export function bytes(n) {
  if (!Number.isFinite(n)) return NONE;
  const at = Math.min(Math.floor(Math.log10(Math.max(n, 1)) / 3), 4);
  const figure = n / 1000 ** at;
  return `${figure.toFixed(at && figure < 99.5 ? 1 : 0)} ${["B", "kB", "MB", "GB", "TB"][at]}`;
}

export function percent(x) {
  return Number.isFinite(x) ? `${Math.round(x)} %` : NONE;
}

/** Formats unix seconds as a time, with the date unless it is today. */
export function clock(at) {
  if (!Number.isFinite(at)) return NONE;
  const date = new Date(at * 1000);
  const time = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
  return date.toDateString() === new Date().toDateString() ? time : `${day(date)} ${time}`;
}

/** The exact time for tooltips, such as 2026-03-01 12:00:03.250, with the viewer's UTC offset. */
export function exact(at) {
  if (!Number.isFinite(at)) return NONE;
  const date = new Date(at * 1000);
  const ms = String(date.getMilliseconds()).padStart(3, "0");
  const off = -date.getTimezoneOffset();
  const zone = `${off < 0 ? "−" : "+"}${two(Math.floor(Math.abs(off) / 60))}:${two(Math.abs(off) % 60)}`;
  return `${day(date)} ${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}.${ms} ${zone}`;
}

export function ago(at, now) {
  return Number.isFinite(at) ? `${duration(now - at)} ago` : NONE;
}

/** Describes the age of a stale copy. A node that restarted without a leader does not know it. */
export function copyOf({ age_seconds }) {
  return Number.isFinite(age_seconds) ? `a copy from ${duration(age_seconds)} ago` : "a copy of unknown age";
}

/** A job's run time in seconds, as in `p2pctl jobs`. It is null between attempts, or after a cancellation between them, because the record has the
 * last attempt's start but not its end. */
export function ranFor(job, now) {
  const has = job.state === "cancelled" ? job.worker || job.nodes > 1 : !["waiting", "pending", "claimed"].includes(job.state);
  return has && job.started_at ? (job.finished_at ?? now) - job.started_at : null;
}

/** Quotes a command for a shell. */
export function shell(words) {
  if (!Array.isArray(words)) return String(words ?? "");
  return words.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${String(word).replaceAll("'", "'\\''")}'`)).join(" ");
}

/** Splits a text into [first sentence, rest]. */
export function sentences(text) {
  const end = text.search(/[.!?] (?=[A-Z])/);
  return end < 0 ? [text, ""] : [text.slice(0, end + 1), text.slice(end + 2)];
}

/** Splits an error into {how, rest}: how the process exited, and its last output if that has several lines. */
export function ending(error) {
  const [, how, rest] = /^([^\n]{1,80}?): *\n?([^]*\n[^]*)$/.exec(error) ?? [];
  if (rest !== undefined) return { how, rest };
  return error.includes("\n") ? { how: "", rest: error } : { how: error, rest: "" };
}

/** An error as one line. Its cause is the last line, or the first sentence after a failed setup, which `reason` tells. */
export function inBrief(error, reason) {
  if (isSetup(reason)) return error.split(/\n|\. /)[0];
  const { how, rest } = ending(reworded(error));
  const line = rest.trimEnd().split("\n").at(-1).trim();
  return line.startsWith(how) ? line : [how, line].filter(Boolean).join(": ");
}

/** An error without two phrases that the queue stores. Events have them. */
function reworded(error) {
  return error.replace(/ \(exit code -?\d+ is one of no_retry_exit_codes\)$/, "").replace(/^worker (\S+) stopped renewing its lease/, "its node $1 stopped responding");
}

export function isSetup(reason) {
  return /^(retry: )?setup_failed/.test(reason);
}

/** A job's error without its warnings. Empty for an array. */
export function failureOf({ failure, not_retried = [] }) {
  return [failure ?? "", ...not_retried.slice(-1).map(({ message }) => ` (${message})`)].join("");
}

/** A job's error on one line, without the reason for not retrying. */
export function causeOf(job) {
  return inBrief(job.failure ?? failureOf(job), job.reason);
}

/** The readable form of a machine-readable reason. */
export function inWords(reason) {
  return REASONS.get(reason) ?? reason;
}

/** Params as in "size=9 seed=4". */
export function inPairs(params) {
  return Object.entries(params).map(([name, value]) => `${name}=${typeof value === "string" ? value : JSON.stringify(value)}`).join(" ");
}

export function plural(n, singular, many = `${singular}s`) {
  return `${count(n)} ${n === 1 ? singular : many}`;
}

/** Shortens a long name in the middle, because names tend to differ at their ends. */
export function middle(name, most) {
  return name.length > most ? `${name.slice(0, most / 2)}…${name.slice(1 - most / 2)}` : name;
}

function day(date) {
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}`;
}

function two(n) {
  return String(n).padStart(2, "0");
}
