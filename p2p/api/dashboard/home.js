// The first page: the user's running, waiting and recently finished jobs, and a line about any problem of the cluster.

import { headline } from "./alerts.js";
import { changed, h, list, place, say, warningBanner } from "./dom.js";
import { ago, count } from "./format.js";
import { details, isOver } from "./records.js";
import { answered, orStale, source } from "./source.js";
import { now, state } from "./store.js";
import { loadTraining, trainingRow } from "./training.js";
import { allWarningsOf } from "./warnings.js";

const PAGE = 50;
const EVERY_MS = 5_000;
const RECENT_SECONDS = 86_400; // for which a failure is named at the top
const LAST = "9".repeat(16);
// /job_list has these parts in this order. A cursor of `key`.LAST.LAST skips to the start of one.
const PARTS = [
  { key: 2, title: "Running", most: 12, state: "running", has: (job) => ["running", "claimed"].includes(job.state) },
  { key: 1, title: "Waiting", most: 5, has: (job) => ["pending", "waiting"].includes(job.state) },
  { key: 0, title: "Recently finished", most: 6, has: isOver },
];

export function mount(root, { query }) {
  const ending = new AbortController();
  const { signal } = ending;
  const title = h("h1", { tabindex: "-1" }, "Trainings");
  const sums = h("p", { class: "dim" });
  const failure = h("a", { class: "trouble", hidden: true });
  const other = h("a", { class: "push", hidden: true });
  const trouble = warningBanner();
  const problem = headline();
  const nothing = h("h2");
  const empty = h("section", { class: "card empty", hidden: true }, nothing, h("p", {}, "Start a training from your project's folder, with your usual command:"), h("pre", { class: "json" }, "p2pctl run -- python train.py"), h("p", { class: "dim" }, "It appears here with its progress and its curve."));
  const more = details({ load: loadTraining, every: EVERY_MS, onchange: () => found && draw(found), signal });
  const sections = PARTS.map((part) => section(part, more));
  const asks = source({ name: "The jobs", load, draw, trouble, signal });
  let isEveryone = query.has("all");
  let owner; // null for all users, and undefined until the caller is known
  let found = null;
  place(root, [h("div", { class: "row" }, title, sums, failure, other), problem.node, trouble, empty, ...sections.map(({ node }) => node)]);

  /** Returns up to a page of each part. One request is enough unless a part fills it. */
  async function load(stop) {
    const parts = [];
    let page = null;
    for (const { key, has, most } of PARTS) {
      const isCut = () => Boolean(page.cursor) && page.cursor.startsWith(`${key}.`);
      if (!page || page.cursor?.startsWith(`${key + 1}.`) || (isCut() && page.jobs.filter(has).length < most)) {
        const path = `/job_list?${new URLSearchParams({ limit: page ? most + 1 : PAGE, ...(owner && { user: owner }), ...(page && { cursor: `${key}.${LAST}.${LAST}` }) })}`;
        page = (await answered(orStale(path), stop)).body;
      }
      parts.push({ jobs: page.jobs.filter(has), isCut: isCut() });
    }
    return { body: { parts, as_of: page.as_of } };
  }

  function draw(body) {
    found = body;
    const [running, waiting, ended] = body.parts;
    const warned = running.jobs.filter((job) => allWarningsOf(job).length);
    // Many short jobs must not hide a training.
    const reporting = running.jobs.filter((job) => job.how_far || job.counts);
    const shown = [[...new Set([...warned, ...reporting, ...running.jobs])], waiting.jobs, ended.jobs].map((jobs, i) => jobs.slice(0, PARTS[i].most));
    sections.forEach((part, i) => part.update(shown[i], body.parts[i], owner));
    const many = ({ jobs, isCut }, words) => jobs.length && `${count(jobs.length)}${isCut ? " or more" : ""} ${words}`;
    const failed = shown[2].filter((job) => job.state === "failed" && now() - job.finished_at < RECENT_SECONDS);
    say(sums, [many(running, "running"), many(waiting, "waiting")].filter(Boolean).join(" · "));
    // The finished jobs may be far down the page.
    failure.hidden = !failed.length;
    if (failed.length) say(failure, `Job ${failed[0].number} failed ${ago(failed[0].finished_at, now())}${failed.length > 1 ? `, and ${failed.length - 1} before it` : ""}`).href = `#/jobs/${encodeURIComponent(failed[0].id)}`;
    say(nothing, ended.jobs.length ? "Nothing is running" : owner ? "You have no jobs yet" : "No jobs yet");
    empty.hidden = running.jobs.length + waiting.jobs.length > 0;
    more.look(shown.flat());
  }

  function update() {
    problem.update();
    if (!state.me) return;
    // Only a token tells who this is, and a viewer submits nothing.
    const user = state.me.via === "token" && state.me.role !== "viewer" ? state.me.user : null;
    const wanted = isEveryone ? null : user;
    say(title, wanted ? "My trainings" : "Trainings");
    other.hidden = !user;
    say(other, isEveryone ? "Only mine" : "Everyone's").href = isEveryone ? "#/" : "#/?all";
    if (wanted === owner) asks.look();
    else {
      [owner, found] = [wanted, null];
      for (const { node } of sections) node.hidden = true;
      asks.reset();
    }
  }

  update();
  return {
    update,
    turn(next) {
      isEveryone = next.has("all");
      update();
    },
    stop: () => ending.abort(),
  };
}

function section({ title, state: only }, more) {
  const rows = h("ul", { class: "card flush trainings" });
  const all = h("a", { class: "push" });
  const limit = h("span", { class: "dim" });
  const node = h("section", { class: "part-of-home", "aria-label": title, hidden: true }, h("div", { class: "row" }, h("h2", {}, title), limit, all), rows);
  const show = list(rows, ([job]) => job.id, trainingRow);
  return {
    node,
    update(shown, { jobs, isCut }, owner) {
      node.hidden = !shown.length;
      const hasUsers = new Set(shown.map((job) => job.user)).size > 1;
      show(shown.map((job) => [job, more.of(job), hasUsers]));
      say(limit, isCut && only === "running" ? `Only the newest ${jobs.length} are checked for warnings.` : "");
      all.hidden = !isCut && shown.length === jobs.length;
      if (changed(all, shown.length, owner)) say(all, `${shown.length} are shown. See all`).href = `#/${owner ? "mine" : "jobs"}${only ? `?state=${only}` : ""}`;
    },
  };
}
