// The Automation page: the populator, schedules and a node's daemons, with their actions. The first two come from the leader. Daemons are per node,
// and this node relays the requests.

import { needs } from "./account.js";
import { post, remove } from "./api.js";
import { meter } from "./charts.js";
import { ask, attempt } from "./dialog.js";
import { changed, h, list, place, say, table, warningBanner } from "./dom.js";
import { NONE, ago, clock, count, duration, exact, plural, shell } from "./format.js";
import { icon, pill } from "./icons.js";
import { POPULATE, order } from "./queue.js";
import { withWarnings } from "./records.js";
import { orStale, source } from "./source.js";
import { now, refresh, state } from "./store.js";
import { statePill } from "./warnings.js";

const MOST_ROWS = 200;
const MOST_NODES = 200;

// Each daemon's description, and whether it is active only on the leader.
const DAEMONS = {
  worker_pull: ["claims jobs for this node, runs them and reports their results", false],
  queue_populator: ["submits jobs automatically", true],
  scheduler: ["submits recurring jobs", true],
  job_reaper: ["terminates lost, overdue and stuck attempts", true],
  queue_maintenance: ["makes due jobs pending and deletes old ones", true],
  health_monitor: ["checks the queue and the disk, and raises alerts", false],
  alert_watch: ["detects a missing leader, and keeps alerts across restarts", false],
  gpu_watch: ["monitors the GPUs, and kills processes left by finished jobs", false],
  gpu_recorder: ["records GPU allocations", false],
  process_watch: ["tracks how long job processes have been idle", false],
  hang_watch: ["detects jobs that hang", false],
  file_report: ["reports this node's files to the leader", false],
  file_copies: ["maintains the replicas of files", true],
  file_keeper: ["deletes unused files and detects corrupt ones", false],
  archive: ["writes the continuous backup", true],
  departure: ["hands over the vote, jobs and files of a leaving node", false],
  file_alerts: ["raises alerts for too few replicas and a full file store", false],
  node_history: ["records this node's resource usage for an hour", false],
  fleet_history: ["records incidents and the use of GPUs for a year", true],
  access_sync: ["copies users, tokens and quotas from the leader", false],
  lock_out: ["locks out nodes that have stopped after a drain for removal", true],
  service_probes: ["probes whether services are ready", true],
  job_notifications: ["sends the notifications of jobs", true],
  token_watch: ["fetches a cluster token that was rotated while this node was down", false],
  audit_log: ["sends audit records to the leader", false],
  tls_watch: ["loads renewed certificates", false],
  spot_notices: ["polls the cloud for a spot notice", false],
};
const VERBS = {
  restart: ["Restart", "The daemon is stopped and started again. Jobs keep running."],
  start: ["Start", "The daemon is started, and its failure count is reset."],
  stop: ["Stop", "The daemon stays stopped until you start it or the node restarts."],
};

export function mount(root, { query }) {
  const ending = new AbortController();
  const { signal } = ending;
  const populator = populatorPart(signal);
  const schedules = schedulesPart(signal);
  const daemons = daemonsPart(signal, query.get("node"), schedules.onScheduler);
  const parts = [populator, schedules, daemons];
  place(root, [h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "Automation"), h("p", { class: "dim" }, "the populator, schedules and daemons")), ...parts.map((part) => part.node)]);
  const update = () => parts.forEach((part) => part.update());
  update();
  return { update, turn: (next) => daemons.turn(next.get("node")), stop: () => ending.abort() };
}

function card(id, title, ...beside) {
  const trouble = warningBanner();
  const node = h("section", { class: "card", "aria-labelledby": id }, h("div", { class: "row" }, h("h2", { id }, title), ...beside), trouble);
  return { node, trouble, add: (...nodes) => node.append(...nodes) };
}

function pressed(text, label, act, kind = null, [role, owner] = ["admin"]) {
  return needs(h("button", { type: "button", class: kind, "aria-label": label, onclick: (event) => act(event.currentTarget) }, text), role, owner);
}

// -- the populator ----------------------------------------------------------------------------------------------------

function populatorPart(signal) {
  const facts = h("span", { class: "dim" });
  const made = card("populator-title", "Populator", facts, h("span", { class: "push" }), pressed("Populate", null, (button) => order(POPULATE, button).then(() => asked.again())));
  const health = h("p", { class: "health" });
  const rows = table("Populator targets by kind", [["Kind", null], ["In the queue", "n"], ["Total", "n"], ["Last run", "extra what"]]);
  const show = list(rows.body, ([kind]) => kind, targetRow);
  const none = h("p", { class: "dim" }, "No kind is populated. Add populate: to a kind in config/jobs.yaml.");
  made.add(health, none, rows.node);
  none.hidden = rows.node.hidden = true;
  say(health, "Asking…");
  const asked = source({ name: "The populator", path: () => ["/populator"], draw, trouble: made.trouble, signal });

  function draw({ is_healthy, message, details }) {
    const well = is_healthy || !details.enabled; // being disabled is not a fault
    health.className = `health ${well ? (details.enabled ? "good" : "") : "bad"}`;
    const text = well ? `It is ${message}.` : `It needs attention: ${message}.`;
    if (changed(health, text, well, details.enabled)) place(health, [icon(well ? (details.enabled ? "alive" : "cordoned") : "suspect"), h("span", {}, text)]);
    say(facts, `${details.last_populate_time ? `last filled ${ago(details.last_populate_time, now())}` : "never filled"} · ${plural(details.items_added_hour, "job")} added within the hour`);
    const kinds = Object.entries(details.targets ?? {});
    show(kinds.slice(0, MOST_ROWS).map(([kind, target]) => [kind, target, details.kinds?.[kind]]));
    rows.node.hidden = !kinds.length;
    none.hidden = kinds.length > 0;
  }

  return { node: made.node, update: asked.look };
}

function targetRow([kind]) {
  const there = h("span");
  const ever = h("td", { class: "n" });
  const why = h("td", { class: "extra what" });
  const bar = meter("calm");
  const node = h("tr", {}, h("th", { scope: "row" }, h("a", { href: `#/jobs?${new URLSearchParams({ kind })}` }, kind)), h("td", { class: "n" }, there, bar.node), ever, why);
  return {
    node,
    update([, target, told]) {
      say(there, target.pending ? `${count(target.unfinished)} of ${count(target.pending)}` : count(target.unfinished));
      bar.update(target.pending ? target.unfinished / target.pending : 1);
      say(ever, target.total === null ? count(target.submitted) : `${count(target.submitted)} of ${count(target.total)}`);
      say(why, told ?? "not checked by this leader yet");
    },
  };
}

// -- schedules --------------------------------------------------------------------------------------------------------

function schedulesPart(signal) {
  const told = h("span", { class: "dim" });
  const filter = h("input", { type: "search", placeholder: "name, command, note…", "aria-label": "Filter the schedules", "data-search": true, autocomplete: "off", oninput: () => draw() });
  const made = card("schedules-title", "Schedules", told, h("span", { class: "push" }), filter);
  const rows = table("Schedules by name", [["Schedule", null], ["Next run", "n"], ["Last run", null], ["Runs", "n extra"], ["Job", "extra what"], ["Actions", "acts"]], { tall: true });
  const show = list(rows.body, (scheduled) => scheduled.name, scheduleRow);
  const idle = h("p", { class: "banner warn", hidden: true });
  made.add(idle, rows.node);
  say(told, "Asking…");
  rows.node.hidden = filter.hidden = true;
  let known = null;
  const asked = source({ name: "The schedules", path: () => orStale("/schedules"), draw, trouble: made.trouble, signal });
  const again = () => asked.again();
  const warned = withWarnings(() => draw(), signal);

  function draw(body) {
    known = body?.schedules.map((scheduled) => ({ ...scheduled, again })) ?? known;
    const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
    const wanted = known.filter((scheduled) => words.every((word) => `${scheduled.name} ${jobOf(scheduled)} ${scheduled.note ?? ""} ${scheduled.last_state ?? ""}`.toLowerCase().includes(word)));
    const listed = wanted.slice(0, MOST_ROWS).map((scheduled) => ({ ...scheduled, run: warned.whole({ id: scheduled.last_job, state: scheduled.last_state }) }));
    show(listed);
    warned.look(listed.map(({ run }) => ({ id: run.id, state: run.state })));
    const paused = known.filter((scheduled) => scheduled.schedule.enabled === false).length;
    const parts = [count(known.length), paused ? `${count(paused)} paused` : null, wanted.length < known.length ? `${count(wanted.length)} match` : null, wanted.length > MOST_ROWS ? `the first ${MOST_ROWS} are shown; use the filter to find the others` : null];
    say(told, known.length ? parts.filter(Boolean).join(" · ") : "None. Create one with p2pctl jobs schedules put, POST /schedules, or schedules: in config/jobs.yaml.");
    rows.node.hidden = filter.hidden = !known.length;
  }

  /** Shows a warning if the leader's scheduler is not running. */
  function onScheduler(how, leader) {
    say(idle, how === "running" ? "" : `No schedule is submitting jobs: the scheduler on the leader ${leader} is in state ${how}. See Daemons.`);
    idle.hidden = how === "running";
  }

  return { node: made.node, update: asked.look, onScheduler };
}

function jobOf({ schedule }) {
  const { command, kind } = schedule.job;
  return [kind, command ? shell(command) : ""].filter(Boolean).join(": ");
}

function scheduleRow(first) {
  const times = h("span", { class: "dim times" });
  const note = h("span", { class: "trouble" });
  const next = h("td", { class: "n when" });
  const last = h("td");
  const runs = h("td", { class: "n extra" });
  const job = h("td", { class: "extra what" });
  const acts = h("td", { class: "acts" });
  const node = h("tr", {}, h("th", { scope: "row" }, h("span", { class: "strong" }, first.name), times, note), next, last, runs, job, acts);
  return {
    node,
    update(scheduled) {
      const { schedule } = scheduled;
      const paused = schedule.enabled === false;
      say(times, `${schedule.cron} ${schedule.timezone ?? "UTC"}`);
      say(note, scheduled.note ?? "");
      const late = scheduled.next_due_at !== null && scheduled.next_due_at < now() - 5;
      say(next, paused ? "paused" : scheduled.next_due_at === null ? "never" : late ? `${duration(now() - scheduled.next_due_at)} late` : `in ${duration(scheduled.next_due_at - now())}`);
      next.classList.toggle("trouble", late && !paused);
      next.title = paused || scheduled.next_due_at === null ? "" : exact(scheduled.next_due_at);
      if (changed(last, scheduled.run, scheduled.last_due_at)) {
        const ended = scheduled.last_job ? h("a", { href: `#/jobs/${encodeURIComponent(scheduled.last_job)}` }, scheduled.last_state ? statePill(scheduled.run) : pill("left", "forgotten")) : null;
        place(last, scheduled.last_due_at ? [ended, h("time", { class: "dim at", title: exact(scheduled.last_due_at) }, ` ${clock(scheduled.last_due_at)}`)] : [document.createTextNode(NONE)]);
      }
      say(runs, `${count(scheduled.runs)}${scheduled.skipped ? `, ${count(scheduled.skipped)} skipped` : ""}`);
      const words = jobOf(scheduled);
      say(job, words.length > 160 ? `${words.slice(0, 160)}…` : words);
      if (changed(acts, scheduled.origin, paused, schedule.job.user)) place(acts, scheduled.origin === "file" ? [h("span", { class: "dim" }, "from jobs.yaml")] : orders(scheduled, paused));
    },
  };
}

function orders({ name, schedule, again }, paused) {
  const path = `/schedules/${encodeURIComponent(name)}`;
  const verb = paused ? "resume" : "pause";
  const [word, text, done] = paused ? ["Resume", "The schedule runs again from its next due time.", "is resumed"] : ["Pause", "The schedule submits no jobs until it is resumed. Its existing jobs continue.", "is paused"];
  const turn = async (button) => {
    if (!(await ask({ title: `${word} ${name}?`, text, confirm: word }))) return;
    await attempt(button, () => post(`${path}/${verb}`), `${name} ${done}.`);
    again();
  };
  const drop = async (button) => {
    const told = await ask({ title: `Drop ${name}?`, text: "The schedule is deleted permanently, but its jobs stay. To stop it temporarily, pause it.", danger: true, confirm: "Drop", fields: [{ name: "sure", label: `Type ${name} to confirm`, must: name }] });
    if (!told) return;
    await attempt(button, () => remove(path), `${name} is dropped.`);
    again();
  };
  const rule = ["member", schedule.job.user ?? null];
  return [pressed(word, `${word} ${name}`, turn, null, rule), pressed("Drop…", `Drop ${name}`, drop, "danger", rule)];
}

// -- daemons ----------------------------------------------------------------------------------------------------------

function daemonsPart(signal, asked, onScheduler) {
  const whose = h("select", { "aria-label": "Node whose daemons are shown", onchange: () => (location.hash = `#/automation?${new URLSearchParams({ node: whose.value })}`) });
  const options = list(whose, ([name]) => name, ([name]) => {
    const node = h("option", { value: name });
    return { node, update: ([, text]) => say(node, text) };
  });
  const made = card("daemons-title", "Daemons", h("span", { class: "push" }), h("label", { class: "inline" }, "of ", whose));
  const rows = table("Daemons", [["Daemon", null], ["State", null], ["Since", "n extra"], ["Restarts", "n extra"], ["Actions", "acts"]], { tall: true });
  const show = list(rows.body, ([type]) => type, daemonRow);
  made.add(rows.node);
  rows.node.hidden = true;
  let wanted = asked;
  let shown = null;
  const source_ = source({ name: "The daemons", path, draw, trouble: made.trouble, signal });

  /** The selected node, by default the leader, where most daemons are active. */
  function node() {
    return wanted ?? state.peer?.leader_id ?? state.peer?.node_id ?? null;
  }

  function path() {
    return [place_of("/daemons")];
  }

  function place_of(where) {
    return shown === state.peer?.node_id ? where : `${where}?${new URLSearchParams({ node: shown })}`; // this node needs no relay
  }

  function draw(body) {
    const leads = shown === state.peer?.leader_id;
    const rank = { failed: 0, backoff: 1, stopped: 2 };
    const all = Object.entries(body).filter(([, daemon]) => daemon?.state);
    all.sort((a, b) => (rank[a[1].state] ?? 3) - (rank[b[1].state] ?? 3) || (DAEMONS[b[0]]?.[1] ?? false) - (DAEMONS[a[0]]?.[1] ?? false));
    show(all.map(([type, daemon]) => [type, { ...daemon, leads, act }]));
    if (leads) onScheduler(body.scheduler?.state ?? "running", shown);
    rows.node.hidden = false;
  }

  async function act(type, verb, button) {
    const [name, text] = VERBS[verb];
    const there = `${type} on ${shown}`;
    const path_ = place_of(`/daemons/${encodeURIComponent(type)}/${verb}`);
    if (!(await ask({ title: `${name} ${there}?`, text, confirm: name, danger: verb === "stop" }))) return;
    await attempt(button, () => post(path_), (told) => `${there}: ${told.state}.`);
    source_.again();
    refresh("alerts");
  }

  function update() {
    const { peer } = state;
    const members = Object.entries(state.nodes?.nodes ?? {}).filter(([, member]) => member.state !== "left");
    const rank = ([name, member]) => (name === peer?.leader_id ? 0 : name === peer?.node_id ? 1 : member.alerts ? 2 : 3);
    const names = members.sort((a, b) => rank(a) - rank(b) || a[0].localeCompare(b[0], "en", { numeric: true })).slice(0, MOST_NODES).map(([name]) => name);
    const current = node();
    if (current && !names.includes(current)) names.unshift(current);
    options(names.map((name) => [name, `${name}${name === peer?.leader_id ? " (leader)" : ""}${name === peer?.node_id ? " (this page)" : ""}`]));
    if (current !== null) whose.value = current;
    if (current !== shown) {
      shown = current;
      show([]);
      rows.node.hidden = true;
      source_.reset();
    } else if (shown !== null) source_.look();
  }

  return {
    node: made.node,
    update,
    turn(next) {
      wanted = next;
      update();
    },
  };
}

function daemonRow([type]) {
  const about = h("span", { class: "dim about" });
  const error = h("span", { class: "trouble" });
  const at = h("td");
  const since = h("td", { class: "n extra" });
  const restarts = h("td", { class: "n extra" });
  const acts = h("td", { class: "acts" });
  const node = h("tr", {}, h("th", { scope: "row" }, h("span", { class: "strong" }, type), about, error), at, since, restarts, acts);
  let newest = null;
  return {
    node,
    update([, daemon]) {
      newest = daemon;
      const [words, ofLeader] = DAEMONS[type] ?? ["", false];
      say(about, ofLeader && !daemon.leads ? `${words}; idle here: runs only on the leader` : words);
      say(error, daemon.last_error && daemon.state !== "running" ? daemon.last_error : daemon.last_error ? `before: ${daemon.last_error}` : "");
      error.classList.toggle("trouble", daemon.state !== "running");
      error.classList.toggle("dim", daemon.state === "running");
      if (changed(at, daemon.state)) place(at, [pill(daemon.state)]);
      say(since, clock(daemon.since));
      since.title = exact(daemon.since);
      say(restarts, count(daemon.restarts));
      const fit = ["running", "backoff"].includes(daemon.state) ? ["restart", "stop"] : ["start"];
      if (changed(acts, fit)) place(acts, fit.map((verb) => pressed(VERBS[verb][0], `${VERBS[verb][0]} ${type}`, (button) => newest.act(type, verb, button), verb === "stop" ? "danger" : null)));
    },
  };
}
