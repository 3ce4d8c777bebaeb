// The live event feed. Job events are listed separately from those of nodes, leaders, daemons and alerts.

import { h, list, oncePerFrame, optionsOf, place, say } from "./dom.js";
import { clock, count, duration, exact, inBrief, inWords, plural, sentences } from "./format.js";
import { state } from "./store.js";

const BAD = new Set(["WORK_FAILED", "WORK_TIMEOUT", "NODE_DEAD", "LEADER_LOST", "DAEMON_FAILED"]);
const WARN = new Set(["WORK_RETRIED", "WORK_STALLED", "NODE_SUSPECT", "DAEMON_RESTARTED", "ALERT_RAISED"]);
const GOOD = new Set(["WORK_COMPLETED", "LEADER_ELECTED", "ALERT_CLEARED", "NODE_JOINED"]);
const SHOWN = { cluster: /^(?!WORK_)/, work: /^WORK_/, alerts: /^ALERT_/ };
const SORTS = [["cluster", "Nodes, leaders, alerts"], ["work", "Jobs"]];
const MOST_OF_EACH = 100;

const spaced = (name) => name.toLowerCase().replaceAll("_", " ");

// What follows the job or node of each event, and optionally a second sentence.
const SENTENCES = {
  WORK_QUEUED: ["was queued"],
  WORK_CLAIMED: ["was placed"],
  WORK_STARTED: ["started"],
  WORK_COMPLETED: ["completed"],
  WORK_FAILED: ["failed"],
  WORK_RETRIED: ["had a failed attempt", ({ backoff_seconds: wait }) => ` Another attempt follows${wait >= 1 ? ` in ${duration(wait)}` : ""}.`],
  WORK_TIMEOUT: ["ran out of time"],
  WORK_RELEASED: ["was stopped", () => " Another attempt follows."],
  WORK_CANCELLED: ["was cancelled"],
  WORK_STALLED: ["became inactive"],
  NODE_JOINED: ["joined the cluster"],
  NODE_SUSPECT: ["stopped responding"],
  NODE_DEAD: ["was declared dead"],
  NODE_LEFT: ["left the cluster"],
  LEADER_ELECTED: ["became the leader"],
  LEADER_LOST: ["This node lost its leader"],
  VOTER_ADDED: ["became a voter"],
  VOTER_REMOVED: ["is no longer a voter"],
  DAEMON_RESTARTED: [({ daemon }) => `The background task ${daemon} was restarted`],
  DAEMON_FAILED: [({ daemon }) => `The background task ${daemon} keeps crashing, and was stopped`],
  ALERT_RAISED: [({ message, alert }) => `Alert: ${sentences(message || alert)[0]}`],
  // Its message describes the problem, which is over.
  ALERT_CLEARED: [({ alert, at, since }) => `Resolved: the alert ${alert} has ended` + (since ? `, after ${duration(at - since)}` : "")],
  LOST: [({ events }) => `${events} events were dropped because this connection was too slow`],
};

/** Sorts newest first, and merges the events of an array into one with a count. `alike` also merges jobs whose messages differ only in numbers.
 * Different exit codes are never merged. */
export function once(events, alike = false) {
  const found = new Map();
  for (const event of events.toReversed()) {
    const { job = "", error, reason, cause } = event.data;
    const array = /^(.+)\.\d+$/.exec(job)?.[1];
    const says = (error ?? reason ?? cause ?? "").replaceAll(/(?<!exit code \d*)\d+/g, "#");
    const same = !event.type.startsWith("WORK_") ? event.name : array ? `${event.type} ${array}.` : alike ? `${event.type} ${says}` : event.name;
    if (!found.has(same)) found.set(same, { ...event, array, times: 0, jobs: new Set() });
    found.get(same).times += 1;
    found.get(same).jobs.add(job);
  }
  return [...found.values()];
}

/** Both feeds, side by side. */
export function eventLists(most, alike) {
  const parts = SORTS.map(([sort, title]) => {
    const rows = h("ol", { class: "event-list", "aria-label": title });
    const none = h("p", { class: "dim" });
    const node = h("section", { class: "card", "aria-label": title }, h("div", { class: "row" }, h("h2", {}, title), h("a", { class: "push", href: `#/events?type=${sort}` }, "All")), none, rows);
    return { sort, node, none, show: list(rows, (event) => event.name, eventRow) };
  });
  return {
    node: h("div", { class: "columns" }, parts.map((part) => part.node)),
    update(events) {
      for (const { sort, none, show } of parts) {
        const some = once(events.filter((event) => SHOWN[sort].test(event.type)), alike).slice(0, most);
        show(some);
        say(none, some.length ? "" : state.stream === "live" ? "No recent events." : "Not connected to the events yet.");
        none.hidden = some.length > 0;
      }
    },
  };
}

/** An event's row, for `list`. */
export function eventRow({ type, data, times, array, jobs }) {
  const kind = BAD.has(type) ? "bad" : WARN.has(type) ? "warn" : GOOD.has(type) ? "good" : "calm";
  const link = (page, id, text = id) => h("a", { href: `#/${page}/${encodeURIComponent(id)}` }, text);
  const isMany = jobs.size > 1 && array; // omit the details that differ between members
  const subject = isMany ? [`${count(jobs.size)} runs of array `, link("jobs", array)] : data.job ? ["Job ", link("jobs", data.job)] : data.node && !type.startsWith("ALERT_") ? link("nodes", data.node) : null;
  const [does, more] = SENTENCES[type] ?? [spaced(type)];
  const why = data.error ? inBrief(String(data.error), data.cause) : inWords(data.reason?.replace(/^released: /, ""))?.replace(/^[a-z_]+$/, spaced);
  const text = typeof does === "function" ? does(data) : does.replace(/^was/, isMany ? "were" : "was");
  const rest = why ? `${why.startsWith("by ") ? "" : ":"} ${why}` : "";
  const alike = times > 1 && !isMany && h("span", { class: "dim" }, ` The same happened ${plural(times - 1, "more time")}.`);
  const sentence = [subject, subject && " ", text, data.worker && !isMany && [" on ", link("nodes", data.worker)], rest, /[.!?]$/.test(text + rest) ? "" : ".", more?.(data), alike];
  return { node: h("li", { class: kind, "data-type": type }, h("time", { title: exact(data.at) }, clock(data.at)), h("p", { title: type }, sentence)) };
}

export function mount(root, { query }) {
  const types = h("select", { "aria-label": "Types of events", onchange: choose });
  const box = h("input", { type: "search", placeholder: "job, node, word…", "aria-label": "Filter the events", "data-search": true, autocomplete: "off", oninput: () => draw() });
  const hold = h("button", { type: "button", "aria-pressed": "false", onclick: toggle }, "Pause");
  const told = h("p", { class: "dim" });
  const rows = h("ol", { class: "event-list", "aria-label": "Events, newest first" });
  const show = list(rows, (event) => event.name, eventRow);
  const both = eventLists(MOST_OF_EACH, false);
  const single = h("section", { class: "card", "aria-label": "Events" }, rows);
  const options = optionsOf(types);
  let held = null;
  let type = query.get("type") ?? "";

  place(root, [
    h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "Events"), told, h("span", { class: "push" }), types, box, hold),
    both.node,
    single,
  ]);

  function choose() {
    location.hash = types.value ? `#/events?${new URLSearchParams({ type: types.value })}` : "#/events";
  }

  function toggle() {
    held = held ? null : state.events.slice();
    hold.setAttribute("aria-pressed", String(Boolean(held)));
    say(hold, held ? "Resume" : "Pause");
    draw();
  }

  function draw() {
    const all = held ?? state.events;
    const names = [...new Set([...all.map((event) => event.type), ...(type && !SHOWN[type] ? [type] : [])])].sort();
    options([["", "all types"], ...SORTS.map(([sort, title]) => [sort, title.toLowerCase()]), ["alerts", "alerts"], ...names.map((name) => [name, spaced(name).replace("work", "job")])]);
    types.value = type;
    const words = box.value.toLowerCase().split(/\s+/).filter(Boolean);
    const wanted = all.filter((event) => (!type || (SHOWN[type]?.test(event.type) ?? event.type === type)) && (!words.length || matches(event, words)));
    both.node.hidden = Boolean(type);
    single.hidden = !type;
    if (type) show(once(wanted));
    else both.update(wanted);
    const how = held ? "paused" : state.stream === "live" ? "live" : "reconnecting";
    say(told, `${count(wanted.length)} of the newest ${count(all.length)} · ${how}`);
  }

  function matches(event, words) {
    const text = `${event.type} ${JSON.stringify(event.data)}`.toLowerCase();
    return words.every((word) => text.includes(word));
  }

  draw();
  return {
    update: oncePerFrame(draw),
    turn(next) {
      type = next.get("type") ?? "";
      draw();
    },
  };
}
