// The page of one job: its details, state, history, outputs, log and actions.

import { needs } from "./account.js";
import { post } from "./api.js";
import { connect } from "./connect.js";
import { curvesOf } from "./curves.js";
import { ask, attempt } from "./dialog.js";
import { doing } from "./doing.js";
import { changed, h, list, place, say, table } from "./dom.js";
import { NONE, ago, bytes, clock, copyOf, duration, ending, exact, failureOf, inWords, megabytes, plural, ranFor, shell } from "./format.js";
import { icon, pill } from "./icons.js";
import { jobsPart } from "./jobs.js";
import { logView } from "./logs.js";
import { outputs } from "./outputs.js";
import { pipelineOf } from "./pipeline.js";
import { activityOf, attemptOf, copiesOf, farBar, farOf, nameOf, readiness, waitsFor } from "./progress.js";
import { choiceOf } from "./results.js";
import { answered } from "./source.js";
import { now, refresh, state } from "./store.js";
import { timelineOf } from "./timeline.js";

const EVERY_MS = 2_000;
const OVER = new Set(["completed", "failed", "cancelled"]);

const ORDERS = {
  cancel: { name: "Cancel", text: "The job is cancelled. Its processes get SIGTERM, and are killed after the grace period.", danger: true, fits: (job) => !OVER.has(job.state) },
  release: { name: "Release", text: "The job's processes are terminated, and it returns to the queue. The attempt is not counted.", fits: (job) => !job.interactive && ["claimed", "running"].includes(job.state) },
  retry: { name: "Retry", text: "The job is restarted with a full set of attempts.", fits: (job) => (job.counts ? job.counts.failed > 0 : !job.interactive && ["failed", "cancelled"].includes(job.state)) },
};

export function mount(root, { id }) {
  const going = new AbortController();
  const title = h("h1", { tabindex: "-1" });
  const badge = h("span", { class: "badges" });
  const actions = h("div", { class: "row actions" });
  const why = h("p", { class: "note" });
  const cause = h("strong");
  const words = h("pre", { tabindex: "0", role: "region", "aria-label": "Last output" });
  const error = h("div", { class: "note bad", role: "region", "aria-label": "Error" }, cause, words);
  const warnings = h("div", { class: "note warn", role: "region", "aria-label": "Warnings", hidden: true });
  const facts = h("dl", { class: "facts-list" });
  const showFacts = list(facts, ([name]) => name, fact);
  const story = h("ol", { class: "story" });
  const members = table("Members of the gang", [["Rank", "n"], ["Worker", null], ["State", null], ["GPUs", "extra"], ["Started", "n extra"], ["Log", "acts"]]);
  const gang = h("section", { class: "card", "aria-label": "Gang", hidden: true }, h("h2", {}, "Gang"), members.node);
  const componentRows = table("Components of the job", [["Component", null], ["Copies", null], ["Nodes", "extra"], ["Details", "what"]], { wide: true });
  const components = h("section", { class: "card", "aria-label": "Components", hidden: true }, h("h2", {}, "Components"), componentRows.node);
  const outcome = h("section", { class: "card", "aria-label": "Progress and result", hidden: true });
  const array = h("section", { class: "card", "aria-label": "Array", hidden: true });
  let which = "";
  const some = jobsPart("Members", () => `/jobs?${new URLSearchParams({ array: id, state: which, limit: 50 })}`, going.signal, { runs: true });
  const logs = logView(id);
  const attempts = h("select", { "aria-label": "Attempt", onchange: chooseAttempt });
  const showAttempts = list(attempts, ([value]) => value, ([value, text]) => ({ node: h("option", { value }, text) }));
  const ranks = h("select", { "aria-label": "Member", hidden: true, onchange: () => ofMember(Number(ranks.value)) });
  const showRanks = list(ranks, ([rank]) => rank, ([value]) => {
    const node = h("option", { value });
    return { node, update: ([, text]) => say(node, text) };
  });
  const logCard = h("section", { class: "card", "aria-labelledby": "log-title", hidden: true }, h("div", { class: "row" }, h("h2", { id: "log-title" }, "Log"), h("span", { class: "push" }), ranks, attempts), logs.node);
  const facing = h("section", { class: "card", "aria-label": "Details" }, facts);
  const telling = h("section", { class: "card", "aria-labelledby": "story-title" }, h("h2", { id: "story-title" }, "History"), story);

  const left = outputs(id, going.signal);
  const curves = curvesOf(id, going.signal);
  const pipeline = pipelineOf(id, going.signal);
  const timeline = timelineOf(going.signal);
  const doings = doing(id, going.signal);
  const connecting = connect(id, going.signal);
  const head = [h("p", { class: "crumbs" }, h("a", { href: "#/jobs" }, "Jobs"), " / ", id), h("div", { class: "row" }, title, badge, h("span", { class: "push" }), actions), why, error, warnings, components, pipeline.node, array];
  const both = h("div", { class: "two" }, facing, h("div", { class: "stack" }, telling, outcome));
  const body = [curves.node, connecting.node, doings.node, timeline.node, both, gang, left.node];
  /** Arranges the cards. For a failed job the log comes first. */
  const arrange = (failed) => place(root, failed ? [...head, logCard, ...body] : [...head, ...body, logCard]);
  arrange(false);
  say(title, id);
  say(why, "Loading the job…");
  error.hidden = true;

  let due = 0;
  let asking = null;
  let following = false;
  let known = null;

  async function look() {
    if (asking || performance.now() < due || state.lost || document.hidden) return;
    const mine = (asking = {});
    try {
      const job = await fetchJob();
      if (going.signal.aborted || asking !== mine) return; // the response predates the latest action
      due = performance.now() + (OVER.has(job.state) ? 4 * EVERY_MS : EVERY_MS);
      draw(job);
    } catch (problem) {
      if (going.signal.aborted || asking !== mine) return;
      due = performance.now() + EVERY_MS;
      say(why, problem.status === 404 ? `There is no job ${id}, or it has been deleted.` : `The job is not available now: ${problem.sentence ?? problem.message}`);
      why.hidden = false;
    } finally {
      if (asking === mine) asking = null;
    }
  }

  function lookAgain() {
    asking = null;
    due = 0;
    look();
  }

  async function fetchJob() {
    const path = `/jobs/${encodeURIComponent(id)}`;
    return (await answered([path, `${path}?consistency=stale`], going.signal)).body;
  }

  function draw(job) {
    known = job;
    say(title, nameOf(job) || job.id);
    document.title = `${nameOf(job) || job.id} · P2P orchestrator`;
    if (changed(badge, activityOf(job))) place(badge, [pill(job.state, activityOf(job))]);
    buttons(job);
    const stale = job.as_of?.consistency === "stale" ? `This is ${copyOf(job.as_of)}. ` : "";
    const words = job.why_pending ? `Why it has not started: ${job.why_pending}` : OVER.has(job.state) && job.reason && (!job.error || job.stopped_early) ? `Reason: ${job.reason}` : waitsFor(job) && `Now: ${waitsFor(job)}`;
    say(why, stale + words);
    why.hidden = !(stale + words);
    drawError(job);
    drawWarnings(job.warnings ?? []);
    components.hidden = !job.components;
    if (changed(components, job.components)) place(componentRows.body, (job.components ?? []).map(componentRow));
    pipeline.update();
    if (changed(logCard, job.state === "failed")) {
      arrange(job.state === "failed");
      logCard.classList.toggle("brief", job.state === "failed");
    }
    if (job.counts) return drawArray(job);
    showFacts(factsOf(job));
    drawStory(job);
    timeline.update(job);
    drawOutcome(job);
    curves.update(job);
    doings.update(job);
    connecting.update(job);
    drawGang(job);
    left.update(job);
    drawLog(job);
    return undefined;
  }

  /** Shows how the job failed, and the last lines of its error. */
  function drawError(job) {
    const failure = failureOf(job);
    error.hidden = !failure;
    if (error.hidden || !changed(words, job.error, job.reason)) return;
    const { how, rest } = ending(failure);
    const of = job.reason && !job.error.includes(job.reason) ? job.reason : "";
    say(cause, [how, inWords(of)].filter(Boolean).join(" · "));
    cause.hidden = !cause.textContent;
    say(words, rest);
    words.hidden = !rest;
    words.scrollTop = words.scrollHeight;
  }

  function drawWarnings(texts) {
    warnings.hidden = !texts.length;
    if (changed(warnings, texts)) place(warnings, texts.map((text) => h("p", {}, h("strong", {}, "Warning: "), text)));
  }

  function buttons(job) {
    const fit = Object.keys(ORDERS).filter((verb) => ORDERS[verb].fits(job));
    if (!changed(actions, fit)) return;
    place(actions, fit.map((verb) => needs(h("button", { type: "button", "data-verb": verb, class: ORDERS[verb].danger ? "danger" : null, onclick: (event) => order(verb, event.currentTarget) }, ORDERS[verb].name), "member", job.user ?? null)));
  }

  async function order(verb, button) {
    const many = Boolean(known?.counts) && verb === "retry";
    if (many) return retryMembers(button);
    const { name, text, danger } = ORDERS[verb];
    const told = await ask({ title: `${name} this job?`, text, danger, confirm: name, fields: [{ name: "reason", label: "Reason", value: "operator", required: true }] });
    if (!told) return;
    const job = await attempt(button, () => post(`/jobs/${encodeURIComponent(id)}/${verb}`, { reason: told.reason }, { keyed: true }), `${name}: done.`);
    if (job) draw({ history: [], ...job });
    lookAgain();
    refresh("queue");
    return undefined;
  }

  async function retryMembers(button) {
    const told = await ask({ title: "Retry the failed members?", text: `${plural(known.counts.failed ?? 0, "failed member")} of this array will be restarted with a full set of attempts.`, confirm: "Retry" });
    if (!told) return;
    await attempt(button, () => post("/work_queue/retry_failed", { array: id }), ({ retried }) => `${plural(retried, "job")} retried.`);
    lookAgain();
    refresh("queue");
  }

  function drawStory(job) {
    const rows = job.history ?? [];
    if (!rows.length || !changed(story, rows)) return;
    place(
      story,
      rows.map((row, i) =>
        h(
          "li",
          { class: row.state },
          h("span", { class: "dot" }, icon(row.state)),
          h("span", { class: "step" }, h("strong", {}, row.state), row.attempt ? ` attempt ${row.attempt}` : "", row.worker ? [" on ", h("a", { href: `#/nodes/${encodeURIComponent(row.worker)}` }, row.worker)] : null, row.reason ? h("span", { class: "reason" }, row.says ?? row.reason) : null),
          h("span", { class: "at" }, h("time", { title: exact(row.at) }, clock(row.at)), i ? h("span", { class: "dim" }, ` +${duration(row.at - rows[i - 1].at)}`) : null),
        ),
      ),
    );
  }

  function drawOutcome(job) {
    const parts = [["Progress", waitsFor(job) ? null : job.progress], ["Result", job.result], ["Checkpoint", job.checkpoint]].filter(([, value]) => value !== null && value !== undefined);
    outcome.hidden = !parts.length;
    const far = farOf(job);
    if (!changed(outcome, parts, far)) return;
    place(outcome, parts.flatMap(([name, value]) => [h("h2", {}, name), name === "Progress" && far ? howFar(far) : null, h("pre", { class: "json", tabindex: "0", role: "region", "aria-label": name }, JSON.stringify(value, null, 2))]));
  }

  function drawGang(job) {
    gang.hidden = !job.members?.length;
    const over = OVER.has(job.state);
    if (!changed(gang, job.members, over)) return;
    showRanks((job.members ?? []).map((one) => [String(one.rank), `rank ${one.rank}, ${one.worker ?? "nowhere"}`]));
    place(members.body, (job.members ?? []).map((one) => h("tr", {}, h("th", { scope: "row", class: "n" }, String(one.rank)), h("td", {}, one.worker ? h("a", { href: `#/nodes/${encodeURIComponent(one.worker)}` }, one.worker) : NONE), h("td", {}, standing(one, over)), h("td", { class: "extra" }, (one.gpus ?? []).map((gpu) => (typeof gpu === "string" ? gpu : (gpu.uuid ?? JSON.stringify(gpu)))).join(", ") || NONE), h("td", { class: "n extra" }, clock(one.started_at)), h("td", { class: "acts" }, h("button", { type: "button", "aria-label": `Show the log of rank ${one.rank}`, onclick: () => showMember(one.rank) }, "Show")))));
  }

  function ofMember(rank) {
    logs.ofMember(rank);
    doings.ofMember(rank);
    connecting.ofMember(rank);
  }

  function showMember(rank) {
    attempts.value = ""; // the members of older attempts are not recorded
    chooseAttempt();
    ranks.value = String(rank);
    ofMember(rank);
    logCard.scrollIntoView({ block: "nearest" });
  }

  function chooseAttempt() {
    ranks.hidden = attempts.value !== "" || ranks.options.length < 2;
    logs.ofAttempt(attempts.value ? Number(attempts.value) : null, ranks.hidden ? 0 : Number(ranks.value));
  }

  function drawLog(job) {
    const n = job.attempt ?? 0;
    logCard.hidden = n === 0;
    ranks.hidden = attempts.value !== "" || ranks.options.length < 2;
    if (n === 0) return;
    showAttempts([["", "newest attempt"], ...Array.from({ length: Math.min(n, 50) }, (_, i) => [String(n - i), `attempt ${n - i}`])]);
    attempts.hidden = n < 2;
    if (!following || following < n) {
      following = n;
      if (!attempts.value) logs.start(); // a new attempt has started, so show its log from the start
    }
  }

  function drawArray(job) {
    facing.hidden = false;
    telling.hidden = true;
    showFacts(factsOf(job));
    array.hidden = false;
    which = ["failed", "running", "pending"].find((name) => job.counts[name]) ?? "completed";
    some.look();
    if (!changed(array, job.counts, job.to_come, job.count, job.seconds_left)) return;
    place(array, [
      h("h2", {}, `Array of ${plural(job.count ?? 0, "job")}`),
      howFar(farOf(job)),
      h("p", { class: "badges" }, Object.entries(job.counts).filter(([, n]) => n).map(([name, n]) => h("a", { href: `#/jobs?${new URLSearchParams({ array: id, state: name })}` }, pill(name, `${n} ${activityOf({ state: name })}`)))),
      h("p", {}, h("a", { href: `#/jobs?${new URLSearchParams({ array: id })}` }, "All members"), job.to_come ? ` (${plural(job.to_come, "member")} not created yet)` : "", " · ", h("a", { href: `#/compare?jobs=${encodeURIComponent(id)}` }, "Compare results and curves")),
      some.node,
    ]);
  }

  look();
  return {
    update: look,
    stop() {
      going.abort();
      logs.stop();
    },
  };
}

/** A gang member's state. In a finished gang no member is running, whatever it last reported. */
function standing({ state: how }, over) {
  if (how === "ended") return "completed";
  return over ? "failed, or was stopped with the others" : (how ?? NONE);
}

function componentRow(one) {
  const link = (id, words) => h("a", { href: `#/jobs/${encodeURIComponent(id)}` }, words);
  const why = one.copy ? h("p", {}, link(one.copy, one.name + one.copy.slice(one.id.length)), `: ${one.why}`) : null;
  const warnings = one.warnings.map((text) => h("p", {}, h("strong", {}, "Warning: "), text));
  const copies = h("span", { class: "badges" }, copiesOf(one).map(([name, words]) => pill(name, words)));
  return h("tr", {}, h("th", { scope: "row" }, link(one.id, one.name)), h("td", {}, copies), h("td", { class: "extra" }, one.nodes.length > 5 ? plural(one.nodes.length, "node") : one.nodes.join(", ") || NONE), h("td", { class: "what" }, why, warnings));
}

function howFar({ parts, words }) {
  const bar = farBar();
  bar.update(parts);
  return h("div", { class: "progress" }, h("span", {}, words), bar.node);
}

function factsOf(job) {
  const required = Object.entries(job.requires ?? {}).map(([key, value]) => `${key} ${typeof value === "object" ? JSON.stringify(value) : value}`);
  const hints = Object.entries(job.placement_hints ?? {}).filter(([, value]) => value && (!Array.isArray(value) || value.length)).map(([key, value]) => `${key} ${JSON.stringify(value)}`);
  const link = (kind, name, words = name) => (name ? h("a", { href: `#/${kind}/${encodeURIComponent(name)}` }, words) : NONE);
  const gpus = (job.gpus ?? []).map((gpu) => (typeof gpu === "string" ? gpu : `${gpu.uuid ?? ""}${gpu.memory_mb ? ` (${megabytes(gpu.memory_mb)})` : ""}`));
  const rows = [
    ["Command", h("code", { class: "command", tabindex: "0", role: "region", "aria-label": "Command" }, shell(job.command))],
    ["Number", String(job.number ?? "")],
    ["Kind, group", `${job.kind}, ${job.group}`],
    ["Priority", String(job.priority ?? NONE)],
    ...(job.counts
      ? [["Attempts per member", `at most ${job.max_attempts ?? NONE}`]]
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
    ["Storing", job.storing?.length ? `its process has exited on ${job.storing.map((one) => one.worker).join(", ")}, and its files are being copied` : ""],
    ["At risk", job.at_risk?.says ?? ""],
    ["Last activity", Number.isFinite(job.last_sign_of_life_seconds) ? `${duration(job.last_sign_of_life_seconds)} ago` : ""],
    ["Exit code", job.exit_code ?? ""],
    ["Timeout", job.timeout_seconds ? duration(job.timeout_seconds) : ""],
    ["Not before", job.not_before ? clock(job.not_before) : ""],
    ["Notify", (job.notify ?? []).join(", ")],
    ["Notifications", (job.notifications ?? []).map(deliveryOf).reverse().join(" · ")],
    ["Unique key", job.service ? "" : (job.unique_key ?? "")],
    ["Array", job.array?.id ? h("span", {}, link("jobs", job.array.id), ` member ${job.array.index}`) : ""],
    ["Resume with", job.resume_with?.join(" ") ?? ""],
    ["Resumed", job.resumed_with?.length ? `attempt ${job.attempt} got ${job.resumed_with.join(" ")}` : ""],
    ["Stop early", job.stop_early ?? ""],
    ["Depends on", job.depends_on?.length ? h("span", {}, job.depends_on.slice(0, 50).map((one) => [link("jobs", one.split(":")[0], one), " "])) : ""],
    ["Working folder", [job.working_dir ? `a copy of ${job.working_dir.slice(0, 12)}` : "", job.cwd ?? ""].filter(Boolean).join(", subfolder ")],
    ["Git", job.git ? gitState(job.git) : ""],
    ["Rerun of", job.rerun_of ? link("jobs", job.rerun_of) : ""],
    ["Links", Object.entries(job.links ?? {}).map(([path, target]) => `${path} → ${target}`).join(", ")],
    ["Image", [job.image, job.image_digest].filter(Boolean).join(" ")],
    ["Packages", job.environment ?? ""],
    ["Setup", job.setup ?? ""],
    ["Inputs", Object.entries(job.inputs ?? {}).map(([path, one]) => `${path}: ${one.url ?? `${one.name}@${one.version || "next"}`}`).join(", ")],
    ["From", Object.entries(job.from ?? {}).map(([path, one]) => `${path}: ${one.member ?? one.job}${choiceOf(one)}`).join(", ")],
    ["Publishes", job.published ? `${job.publish}@${job.published}` : (job.publish ?? "")],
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
  const each = deliveries.map((one) => `${words[one.state]}${one.to === "-" ? "" : ` (${one.to})`}${one.error ? `: ${one.error}` : ""}`);
  return `${event}: ${each.join("; ") || words[overall]}`;
}

/** The age and size of the latest snapshot. A completed job has its result instead. Arrays and older nodes have no such field. */
function lastSnapshot({ snapshot, state: jobState, attempt: current, output_paths: declared }) {
  if (snapshot === undefined || jobState === "completed") return "";
  if (snapshot === null) return declared?.length && current ? (OVER.has(jobState) ? "none" : "none yet") : "";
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
