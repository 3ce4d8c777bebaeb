// The page of one job. Its state and warnings are above the tabs, and the first tab has its curves, its log and the files that it wrote.

import { connect } from "./connect.js";
import { curvesOf } from "./curves.js";
import { doing } from "./doing.js";
import { changed, h, place, say } from "./dom.js";
import { facts } from "./facts.js";
import { copyOf, failureOf, inBrief, inWords, isSetup } from "./format.js";
import { logCard } from "./logs.js";
import { arrayOf, componentsOf, gangOf } from "./members.js";
import { orders } from "./orders.js";
import { outputs } from "./outputs.js";
import { pipelineOf } from "./pipeline.js";
import { farBar, farOf, nameOf, outageOf, readiness, waitsFor } from "./progress.js";
import { isOver, recordOf } from "./records.js";
import { state } from "./store.js";
import { tabs } from "./tabs.js";
import { historyOf, timelineOf } from "./timeline.js";
import { whereAndWhen } from "./training.js";
import { lookOf, statePill, warningLine, warningsOf } from "./warnings.js";

const EVERY_MS = 2_000;
// Reasons that add nothing to the error.
const TOLD_BY_ERROR = /^(exit|lease_lapsed)\b/;
const TABS = { overview: "Overview", log: "Log", files: "All files", attempts: "Attempts", processes: "Processes", details: "Details" };

export function mount(root, { id }) {
  const going = new AbortController();
  const { signal } = going;
  const head = heading(id, orders(id, (job) => (job && draw({ history: [], ...job }), lookAgain())));
  const [curves, left, doings, connecting, pipeline, array] = [curvesOf, outputs, doing, connect, pipelineOf, arrayOf].map((part) => part(id, signal));
  const log = logCard(id, (rank) => (doings.ofMember(rank), connecting.ofMember(rank)));
  const gang = gangOf((rank) => (log.showMember(rank), bar.open("log")));
  const [components, timeline, story, details] = [componentsOf(), timelineOf(signal), historyOf(), facts()];
  // The log and the files are in two tabs each. They stay in one place, because moving an element resets its scroll position.
  const lead = h("div", { class: "lead" }, curves.node, log.node, left.node);
  const later = h("p", { class: "dim" }, "Its curves, log and files appear here when it starts.");
  const groups = [
    [["overview"], components.node, array.node, later],
    [["overview", "log", "files"], lead],
    [["overview"], pipeline.node],
    [["attempts"], timeline.node, gang.node, story.node],
    [["processes"], doings.node, connecting.node],
    [["details"], details.node],
  ].map(([names, ...cards]) => ({ names, node: h("div", { class: "cards" }, cards) }));
  const panel = h("div", { class: "stack", id: "panel", role: "tabpanel" }, groups.map(({ node }) => node));
  const bar = tabs("Parts of the job", TABS, panel, (tab) => {
    for (const { names, node } of groups) node.hidden = !names.includes(tab);
    left.showAll(tab === "files");
  });
  const body = h("div", { class: "stack job", hidden: true }, h("div", { class: "row tabs" }, bar.node, log.ranks), panel);
  place(root, [head.node, body]);

  let due = 0;
  let asking = null;

  async function look() {
    if (asking || performance.now() < due || state.lost || document.hidden) return;
    const mine = (asking = {});
    try {
      const job = await recordOf(id, signal);
      if (signal.aborted || asking !== mine) return; // the response predates the latest action
      due = performance.now() + (isOver(job) ? 4 * EVERY_MS : EVERY_MS);
      draw(job);
    } catch (problem) {
      if (signal.aborted || asking !== mine) return;
      due = performance.now() + EVERY_MS;
      head.note(problem.status === 404 ? `There is no job ${id}, or it has been deleted.` : `The job is not available now: ${problem.sentence ?? problem.message}`);
    } finally {
      if (asking === mine) asking = null;
    }
  }

  function lookAgain() {
    asking = null;
    due = 0;
    look();
  }

  function draw(job) {
    document.title = `${nameOf(job) || job.id} · P2P orchestrator`;
    body.hidden = false;
    later.hidden = Boolean(job.counts || job.attempt) || isOver(job);
    const parts = job.counts ? [array] : [curves, log, left, story, timeline, gang, doings, connecting];
    for (const part of [head, components, pipeline, details, ...parts]) part.update(job);
    const has = { overview: true, log: !log.node.hidden, files: !left.node.hidden, attempts: !job.counts, processes: !doings.node.hidden, details: true };
    bar.update(Object.keys(TABS).filter((name) => has[name]));
  }

  look();
  return {
    update: look,
    turn: () => bar.update(),
    stop() {
      going.abort();
      log.stop();
    },
  };
}

/** The job's name, state and progress, why it waits or has failed, and its warnings. */
function heading(id, actions) {
  const title = h("h1", { tabindex: "-1" }, id);
  const badge = h("span", { class: "badges" });
  const [about, far, risk] = [h("span", { class: "dim" }), h("span"), h("span", { title: "What losing its machine would cost now" })];
  const bar = farBar();
  const why = h("p", { class: "note" }, "Loading the job…");
  const cause = h("strong");
  const words = h("pre", { tabindex: "0", role: "region", "aria-label": "Output" });
  const whole = h("details", { class: "past" }, h("summary", {}, "Full error"), words);
  const next = h("p");
  const error = h("div", { role: "region", hidden: true }, cause, next);
  const warnings = h("div", { class: "note warn", role: "region", "aria-label": "Warnings", tabindex: "0", hidden: true });
  const note = (text) => (say(why, text).hidden = !text);

  /** Shows why the job failed, and offers the rest of its error. In any other state, the error is that of an earlier attempt. */
  function drawError(job) {
    const failure = failureOf(job);
    const hasFailed = job.state === "failed";
    error.hidden = !failure;
    say(next, job.next_step).hidden = !job.next_step;
    if (error.hidden || !changed(words, failure, job.reason, hasFailed)) return;
    error.className = hasFailed ? "failure note bad" : "failure dim";
    error.setAttribute("aria-label", hasFailed ? "Error" : "Earlier attempt");
    const brief = inBrief(failure, job.reason);
    const of = job.reason && !isSetup(job.reason) && !TOLD_BY_ERROR.test(job.reason) && !failure.includes(job.reason) ? job.reason : "";
    say(cause, hasFailed ? [brief, inWords(of)].filter(Boolean).join(" · ") : `An earlier attempt ended: ${brief}`);
    say(words, failure);
    if (brief === failure) whole.remove();
    else error.append(whole);
  }

  return {
    node: h("div", { class: "job-head" }, h("div", { class: "row" }, title, badge, actions.node), h("p", { class: "row standing" }, about, bar.node, far, risk), why, error, warnings),
    note,
    update(job) {
      say(title, nameOf(job) || job.id);
      if (changed(badge, lookOf(job))) place(badge, [statePill(job)]);
      actions.update(job);
      say(about, [`Job ${job.number}`, job.user, ...whereAndWhen(job)].filter(Boolean).join(" · "));
      bar.update(job);
      say(far, farOf(job)?.words ?? (job.state === "running" ? readiness(job) : ""));
      say(risk, job.at_risk && `At risk: ${job.at_risk.says}`);
      const stale = job.as_of?.consistency === "stale" ? `This is ${copyOf(job.as_of)}. ` : "";
      note(stale + explanation(job));
      drawError(job);
      const found = warningsOf(job);
      warnings.hidden = !found.length;
      if (changed(warnings, found)) place(warnings, found.map(warningLine));
    },
  };
}

/** Why a job waits or has finished, unless its error says that. */
function explanation(job) {
  if (job.why_pending) return `Why it has not started: ${job.why_pending}`;
  if (!isOver(job)) return outageOf(job) || (waitsFor(job) && `Now: ${waitsFor(job)}`);
  if (!job.reason || (job.state === "failed" && failureOf(job))) return "";
  const reason = inWords(job.reason);
  return job.state === "cancelled" && reason.startsWith("by ") ? `Cancelled ${reason}.` : `Reason: ${reason}`;
}
