// The live event feed. Job events are listed separately from those of nodes, leaders, daemons and alerts.

import { h, list, oncePerFrame, place, say } from "./dom.js";
import { clock, count, duration, exact, inBrief } from "./format.js";
import { state } from "./store.js";

const BAD = new Set(["WORK_FAILED", "WORK_TIMEOUT", "NODE_DEAD", "LEADER_LOST", "DAEMON_FAILED"]);
const WARN = new Set(["WORK_RETRIED", "WORK_STALLED", "NODE_SUSPECT", "DAEMON_RESTARTED", "ALERT_RAISED"]);
const GOOD = new Set(["WORK_COMPLETED", "LEADER_ELECTED", "ALERT_CLEARED", "NODE_JOINED"]);
const SHOWN = { cluster: /^(?!WORK_)/, work: /^WORK_/, alerts: /^ALERT_/ };
const SORTS = [["cluster", "Nodes, leaders, alerts"], ["work", "Jobs"]];
const MOST_OF_EACH = 100;

/** Sorts newest first, and merges the events of an array into one with a count. `alike` also merges jobs whose messages differ only in numbers.
 * Different exit codes are never merged. */
export function once(events, alike = false) {
  const found = new Map();
  for (const event of events.toReversed()) {
    const { job = "", error, reason, cause } = event.data;
    const array = /^(.+)\.\d+$/.exec(job)?.[1];
    const says = (error ?? reason ?? cause ?? "").replaceAll(/(?<!exit code \d*)\d+/g, "#");
    const same = !event.type.startsWith("WORK_") ? event.name : array ? `${event.type} ${array}.` : alike ? `${event.type} ${says}` : event.name;
    if (found.has(same)) found.get(same).times += 1;
    else found.set(same, { ...event, array, times: 1 });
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
export function eventRow(event) {
  const kind = BAD.has(event.type) ? "bad" : WARN.has(event.type) ? "warn" : GOOD.has(event.type) ? "good" : "calm";
  const { event: _name, at, job, node, worker, error, reason, ...rest } = event.data;
  if (error) delete rest.exit_code; // the error starts with it
  if (error && rest.cause === "exit") delete rest.cause;
  const all = event.times > 1 && event.array; // omit the details that differ between members
  const of = all || job;
  const alert = event.type.startsWith("ALERT_") && rest.message;
  const said = error ? inBrief(String(error)) : alert || reason;
  const text = event.type === "LOST" ? `${event.data.events} events were dropped because this connection was too slow` : Object.entries(alert ? { severity: rest.severity, alert: rest.alert } : all ? { kind: rest.kind } : rest).map(([key, value]) => told(key, value)).join(" · ");
  return {
    node: h(
      "li",
      { class: kind },
      h("time", { title: exact(at) }, clock(at)),
      h("span", { class: "type" }, event.type, event.times > 1 ? h("span", { class: "times-told", title: "number of recent occurrences" }, ` × ${count(event.times)}`) : null),
      h(
        "span",
        { class: "what" },
        of ? h("a", { href: `#/jobs/${encodeURIComponent(of)}` }, all ? `array ${of}` : of) : null,
        node ? h("a", { href: `#/nodes/${encodeURIComponent(node)}` }, node) : null,
        worker && !all ? h("a", { href: `#/nodes/${encodeURIComponent(worker)}` }, worker) : null,
        said ? h("span", { class: "said" }, said) : null,
        h("span", { class: "dim" }, text),
      ),
    ),
  };
}

/** Formats a field, with readable times and durations. */
function told(key, value) {
  if (Number.isFinite(value) && /^since$|_at$/.test(key)) return `${key} ${clock(value)}`;
  if (Number.isFinite(value) && key.endsWith("_ms")) return `${key.slice(0, -3)} ${value > 1e11 ? clock(value / 1000) : duration(value / 1000)}`;
  return `${key} ${typeof value === "string" ? value : JSON.stringify(value)}`;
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
  const options = list(types, ([value]) => value, ([value, text]) => ({ node: h("option", { value }, text) }));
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
    options([["", "all types"], ...SORTS.map(([sort, title]) => [sort, title.toLowerCase()]), ["alerts", "alerts"], ...names.map((name) => [name, name])]);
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
