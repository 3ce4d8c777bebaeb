// The shared state and its poller. Pages read `state`, and are notified when it changes. Rounds of requests never overlap. Polling stops while the
// tab is hidden, slows down for large responses, and backs off while the node is unreachable. Old data is kept, with its age.

import { get } from "./api.js";
import { EventStream } from "./stream.js";

const BEAT_MS = 2_000;
const DRAW_MS = 200; // limits redraws: a busy queue has a thousand events a second
const LONGEST_MS = 15_000;
const PATIENCE_MS = 6_000;
const SOON_MS = 250;
const MAX_EVENTS = 500;

export const state = {
  peer: null, // /status?brief=1 of the node that serves this page
  me: null, // /whoami
  nodes: null,
  queue: null,
  alerts: null,
  history: null,
  at: {}, // arrival time of each topic, in milliseconds of performance.now()
  problems: {}, // the latest error of each topic
  change: null, // {from, to, at (performance.now())}: the latest leader change that this page saw
  lost: null, // {since (performance.now()), why}: set while the serving node is unreachable
  woke: 0, // when the tab last became visible, in milliseconds of performance.now()
  skew: 0, // seconds by which the node's clock is ahead of the browser's
  events: [], // newest last
  stream: "waiting",
};

const topics = [
  { name: "peer", path: "/status?brief=1", every: BEAT_MS },
  { name: "me", path: "/whoami", every: 30_000 },
  { name: "queue", path: "/work_queue_status", every: BEAT_MS },
  { name: "nodes", path: "/nodes", every: 3_000 },
  { name: "alerts", path: "/alerts", every: 5_000 },
  { name: "history", path: "/work_queue/history?minutes=60", every: 15_000 },
].map((topic) => ({ ...topic, due: 0, ordered: 0, wanted: 0, asked: -Infinity, took: 0 }));

const listeners = new Set();
let running = false;
let timer = null;
let failures = 0;

export function subscribe(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Unix seconds by the node's clock. */
export function now() {
  return Date.now() / 1000 + state.skew;
}

/** The age of a topic's data in seconds, including its age on arrival. Infinity if there is no data, or if the queue comes from a copy of unknown
 * age. */
export function age(topic) {
  const told = state[topic]?.as_of?.age_seconds;
  if (state.at[topic] === undefined || (topic === "queue" && told === null)) return Infinity;
  return (performance.now() - state.at[topic]) / 1000 + (told ?? 0);
}

/** Whether data requested at `asked` needs a refresh, because its interval has passed or the tab has become visible again. */
export function isDue(due, asked) {
  return performance.now() >= due || asked < state.woke;
}

/** Refreshes these topics (by default all) immediately, as after an action. */
export function refresh(...names) {
  for (const topic of topics) if (!names.length || names.includes(topic.name)) Object.assign(topic, { due: 0, ordered: performance.now() });
  plan(0);
}

/** Refreshes these topics soon, after an event. The delay protects the leader: when a thousand nodes fail, events arrive constantly and each response
 * is a megabyte. */
function hurry(...names) {
  for (const topic of topics) if (names.includes(topic.name)) Object.assign(topic, { due: Math.min(topic.due, soonest(topic)), wanted: performance.now() });
  plan(Math.max(next(), 0));
}

function soonest(topic) {
  const longest = state.peer?.leader_id ? 3_000 : 1_000; // as with `pace`
  return topic.asked + Math.min(Math.max(topic.took * 10, SOON_MS), longest);
}

/** Milliseconds until the next topic is due. */
function next() {
  return Math.min(...topics.map((topic) => topic.due)) - performance.now();
}

export function start() {
  document.addEventListener("visibilitychange", wake);
  window.addEventListener("online", () => refresh());
  wake();
}

function wake() {
  if (document.hidden) {
    clearTimeout(timer);
    stream.stop(); // a browser allows six connections per host, so a hidden tab holds none
  } else {
    failures = 0;
    state.woke = performance.now();
    stream.start();
    refresh();
  }
}

function plan(ms) {
  clearTimeout(timer);
  if (!running && !document.hidden) timer = setTimeout(round, ms);
}

async function round() {
  running = true;
  try {
    if (state.lost) await ask(topics[0]); // fetch the others only once the node responds again
    if (!state.lost) await Promise.all(topics.filter((topic) => topic.due <= performance.now()).map(ask));
    tell();
  } finally {
    running = false;
    planNext(); // polling continues after any error
  }
}

function planNext() {
  failures = state.lost ? failures + 1 : 0;
  plan(state.lost ? Math.min(500 * 2 ** failures, LONGEST_MS) : Math.max(next(), 50));
}

async function ask(topic) {
  const asked = (topic.asked = performance.now());
  try {
    const { body, seconds } = await get(topic.path, { patience: PATIENCE_MS });
    topic.took = seconds * 1000;
    state[topic.name] = arranged[topic.name]?.(body) ?? body;
    state.at[topic.name] = performance.now();
    delete state.problems[topic.name];
    if (topic.name === "peer") heard(body);
    if (Number.isFinite(body.time)) state.skew = body.time - Date.now() / 1000 + seconds / 2;
    topic.due = asked + pace(topic, body, seconds);
  } catch (problem) {
    state.problems[topic.name] = problem;
    topic.due = asked + topic.every;
    if (topic.name === "peer" && !problem.status) state.lost ??= { since: state.at.peer ?? asked, why: problem.message };
  }
  if (topic.wanted > asked) topic.due = Math.min(topic.due, soonest(topic)); // the response predates the latest event
  if (topic.ordered > asked) topic.due = 0;
}

let led = null;

function heard(peer) {
  state.lost = null;
  if (led && peer.leader_id && peer.leader_id !== led) state.change = { from: led, to: peer.leader_id, at: performance.now() };
  led = peer.leader_id ?? led;
}

/** The polling interval in milliseconds. It grows with the cost: a thousand nodes make a megabyte. */
function pace(topic, body, seconds) {
  const rows = topic.name === "nodes" ? Object.keys(body.nodes ?? {}).length : 0;
  const longest = state.peer?.leader_id ? 30_000 : 5_000; // without a leader, responses are slow but not expensive
  return Math.min(Math.max(topic.every, seconds * 20_000, rows * 10), longest);
}

const arranged = { history: known, nodes: remembered };
let had = {};

const MARKS = ["cordoned", "draining", "drained", "drain_deadline", "marked_at", "mark_reason", "jobs_left"];

/** Keeps the last known resources of dead nodes, and the last known marks while no copy of the queue is reachable. */
function remembered(told) {
  const nodes = Object.fromEntries(
    Object.entries(told.nodes ?? {}).map(([name, node]) => {
      const before = had[name] ?? {};
      const marks = "cordoned" in node ? {} : Object.fromEntries(MARKS.filter((key) => key in before).map((key) => [key, before[key]]));
      const jobs = node.state === "dead" ? null : (node.running_jobs ?? 0); // its last announcement is outdated
      return [name, { ...node, ...marks, running_jobs: jobs, resources: node.resources ?? before.resources ?? null }];
    }),
  );
  had = nodes;
  return { ...told, nodes };
}

/** Trims the history to start at the first minute with data, but keeps at least ten minutes. */
function known(history) {
  const rows = [history.pending, ...Object.values(history.total ?? {})];
  const first = (history.minutes ?? []).findIndex((_, i) => rows.some((row) => row?.[i]));
  const from = Math.min(first < 0 ? Infinity : first, history.minutes.length - 10);
  const cut = (value) => (Array.isArray(value) ? value.slice(from) : value && typeof value === "object" ? Object.fromEntries(Object.entries(value).map(([name, inner]) => [name, cut(inner)])) : value);
  return from > 0 ? { ...cut(history), as_of: history.as_of } : history;
}

export function tell() {
  for (const listener of [...listeners]) listener();
}

let soon = null;

function tellSoon() {
  soon ??= setTimeout(() => ((soon = null), tell()), DRAW_MS);
}

const seen = new Set();

/** Limits job events and other events separately, so that many job failures cannot evict a node failure. */
function keepNewest() {
  const room = { true: MAX_EVENTS, false: MAX_EVENTS };
  const keep = (event) => room[event.type.startsWith("WORK_")]-- > 0 || (seen.delete(event.name), false);
  state.events = state.events.toReversed().filter(keep).toReversed();
}

const HURRY = new Set(["LEADER_ELECTED", "LEADER_LOST", "NODE_JOINED", "NODE_DEAD", "NODE_LEFT", "NODE_SUSPECT"]);

const stream = new EventStream(
  (batch) => {
    for (const event of batch) {
      const name = `${event.id} ${event.data.at} ${event.type}`;
      if (event.id !== null && seen.has(name)) continue; // replayed after the node restarted
      seen.add(name);
      state.events.push({ ...event, name });
    }
    keepNewest();
    // An election is shorter than the polling interval, so detect it from the event.
    if (batch.length < 50 && batch.at(-1).type === "LEADER_LOST" && state.peer) state.peer = { ...state.peer, leader_id: null };
    if (batch.length < 50 && batch.some((event) => HURRY.has(event.type))) hurry("peer", "nodes", "queue");
    tellSoon();
  },
  (how) => {
    if (state.stream === how) return;
    state.stream = how;
    tell();
  },
);
