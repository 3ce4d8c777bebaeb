// The overview page: the queue's summary, and a map of up to thousands of nodes with their roles, health, GPUs and jobs.

import { meter } from "./charts.js";
import { attr, changed, h, list, optionsOf, place, say } from "./dom.js";
import { eventLists } from "./events.js";
import { count, megabytes, percent, plural } from "./format.js";
import { journalFacts } from "./freshness.js";
import { summary } from "./glance.js";
import { icon, pill } from "./icons.js";
import { state } from "./store.js";

const COMPACT_OVER = 60;
const MOST_TILES = 2_000;
const NEWEST_EVENTS = 8;
const ROUTINE = new Set(["WORK_QUEUED", "WORK_CLAIMED", "WORK_STARTED", "WORK_COMPLETED"]);
const byName = new Intl.Collator("en", { numeric: true }).compare; // created once, because it is expensive
const ROLES = ["leader", "follower", "worker"];
const TROUBLE = { dead: 0, suspect: 1, cordoned: 2, draining: 3 };

/** A node's health as one word, for its most serious condition. */
export function healthOf(node) {
  if (isRemoved(node)) return "removed";
  if (node.state !== "alive") return node.state;
  if (node.draining) return node.drained ? "drained" : "draining";
  return node.cordoned ? "cordoned" : "alive";
}

/** The same rule as `coordination.removal.is_removed`. */
function isRemoved({ state: how, role, departure, mark_reason: reason }) {
  return ["dead", "left"].includes(how) && role === "worker" && departure && (departure.safe_to_stop || reason?.endsWith("; removed"));
}

function matches(name, node, words) {
  if (!words.length) return true;
  const models = (node.resources?.gpus ?? []).map((gpu) => gpu.model).join(" ");
  const labels = Object.entries(node.resources?.labels ?? {}).map(([key, value]) => `${key}=${value}`).join(" ");
  const all = `${name} ${node.address ?? ""} ${node.role} ${healthOf(node)} ${node.version ?? ""} ${models} ${labels}`.toLowerCase();
  return words.every((word) => all.includes(word));
}

/** Shortens names for small tiles into [hidden prefix, shown part, hidden suffix]. It hides the domain if the host part is unique, and a common
 * prefix up to a separator. The shown parts stay distinct. */
export function toldApart(names) {
  const hosts = names.map((name) => name.split(".")[0]);
  const shown = hosts.every(Boolean) && new Set(hosts).size === names.length ? hosts : names;
  let same = names.length < 2 ? "" : shown[0];
  for (const name of shown) while (!name.startsWith(same)) same = same.slice(0, -1);
  const from = same.search(/[^\p{L}\p{N}][\p{L}\p{N}]*$/u) + 1;
  return Object.fromEntries(names.map((name, i) => [name, [name.slice(0, from), shown[i].slice(from), name.slice(shown[i].length)]]));
}

let called = {};

function tile(compact) {
  const role = h("span", { class: "role" });
  const title = h("span", { class: "id" });
  const health = h("span", { class: "state" });
  const facts = h("span", { class: "facts-line" });
  const gpus = h("span", { class: "gpu-line" });
  const use = h("span", { class: "use-line" });
  const bar = meter("gpu");
  const link = h("a", { class: compact ? "tile compact" : "tile" }, h("span", { class: "head" }, role, title), health, facts, gpus, use, bar.node);
  const node = h("li", {}, link);
  return {
    node,
    update([name, member]) {
      const state_ = healthOf(member);
      const cards = member.resources?.gpus ?? [];
      const sick = cards.filter((gpu) => gpu.healthy === false).length;
      if (!changed(node, called[name], member.role, state_, member.running_jobs, member.gpu_use, member.gpu_free_gb, cards.length, sick, member.alerts, member.resources?.cpus)) return;
      link.setAttribute("href", `#/nodes/${encodeURIComponent(name)}`);
      link.className = `tile ${state_} ${compact ? "compact" : ""}`;
      attr(link, "title", compact ? `${name}: ${member.role}, ${state_}, ${plural(member.running_jobs, "job")}${cards.length ? `, ${gpuWords(cards)}` : ""}` : null);
      place(role, [icon(member.role), compact ? h("span", { class: "unseen" }, member.role) : null]);
      const [before, label, after] = called[name] ?? ["", name, ""];
      place(title, [before && h("span", { class: "unseen" }, before), h("span", {}, label), after && h("span", { class: "unseen" }, after)]); // screen readers get the whole name
      const plain = compact && state_ === "alive";
      place(health, [plain ? null : pill(state_, compact ? "" : state_), compact ? h("span", { class: "unseen" }, state_) : null, member.alerts ? h("span", { class: "pill warn" }, count(member.alerts), h("span", { class: compact ? "unseen" : null }, member.alerts === 1 ? " alert" : " alerts")) : null]);
      const jobs = compact ? count(member.running_jobs) : plural(member.running_jobs, "job");
      say(facts, compact ? jobs : `${member.role} · ${jobs} · ${member.resources ? `${member.resources.cpus} CPUs, ${megabytes(member.resources.memory_mb)}` : "resources unknown"}`);
      if (!compact) {
        const told = [Number.isFinite(member.gpu_use) ? `${percent(member.gpu_use)} busy` : null, Number.isFinite(member.gpu_free_gb) ? `${member.gpu_free_gb} GB free` : null, sick ? `${sick} unhealthy` : null];
        say(gpus, gpuWords(cards) || (member.resources ? "no GPU" : ""));
        say(use, cards.length ? told.filter(Boolean).join(" · ") : "");
      }
      bar.node.classList.toggle("gone", !cards.length);
      bar.update((member.gpu_use ?? 0) / 100);
    },
  };
}

export function gpuWords(cards) {
  const kinds = new Map();
  for (const card of cards) kinds.set(card.model || "GPU", (kinds.get(card.model || "GPU") ?? 0) + 1);
  return [...kinds].map(([model, n]) => `${n} × ${model.replace(/^NVIDIA /, "")}`).join(", ");
}

function groupOf(how, name, member) {
  if (how === "none") return "Nodes";
  if (how === "role") return `${member.role}s`;
  if (how === "health") return healthOf(member);
  return member.resources?.labels?.[how] ?? `no ${how}`;
}

export function mount(root) {
  const ending = new AbortController();
  const glance = summary({ signal: ending.signal, most: 3 });
  const filter = h("input", { type: "search", placeholder: "name, state, GPU, label…", "aria-label": "Filter the nodes", "data-search": true, autocomplete: "off", oninput: draw });
  const how = h("select", { "aria-label": "Group the nodes by", onchange: () => ((chosen = how.value), draw()) });
  const totals = h("p", { class: "dim totals", "aria-live": "off" });
  const journal = h("p", { class: "facts", id: "facts" });
  const groups = h("div", { class: "groups" });
  const cut = h("p", { class: "note", hidden: true });
  const recent = eventLists(NEWEST_EVENTS, true);
  const showGroups = list(groups, ([name, compact]) => `${name} ${compact}`, group);
  const showOptions = optionsOf(how);
  let chosen = null;
  let drawn = null;

  place(root, [
    h("h1", { class: "unseen", tabindex: "-1" }, "Cluster"),
    glance.node,
    h("section", { "aria-labelledby": "nodes-title", class: "card" }, h("div", { class: "row" }, h("h2", { id: "nodes-title" }, "Nodes"), totals, h("span", { class: "push" }), h("label", { class: "inline" }, "by ", how), filter), journal, cut, groups),
    recent.node,
  ]);

  groups.addEventListener("keydown", walk);

  function draw() {
    const members = Object.entries(state.nodes?.nodes ?? {});
    const labels = new Set(members.flatMap(([, member]) => Object.keys(member.resources?.labels ?? {})).filter((key) => /^[\w.-]+$/.test(key)));
    const keys = [...labels].sort().slice(0, 12);
    showOptions([["role", "role"], ["health", "health"], ...keys.map((key) => [key, `label ${key}`]), ["none", "nothing"]]);
    how.value = chosen ?? (labels.has("zone") ? "zone" : "role");
    const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
    const wanted = members.filter(([name, member]) => matches(name, member, words));
    tellTotals(members, wanted.length);
    const compact = members.length > COMPACT_OVER;
    called = compact ? toldApart(members.map(([name]) => name)) : {};
    groups.style.setProperty("--name", Math.min(Math.max(...Object.values(called).map(([, label]) => label.length)), 24));
    const sorted = wanted.sort((a, b) => worst(a[1]) - worst(b[1]) || ROLES.indexOf(a[1].role) - ROLES.indexOf(b[1].role) || byName(a[0], b[0]));
    const by = new Map();
    sorted.forEach(([name, member], i) => {
      const key = groupOf(how.value, name, member);
      if (!by.has(key)) by.set(key, { rows: [], n: 0 });
      by.get(key).n += 1;
      if (i < MOST_TILES) by.get(key).rows.push([name, member]);
    });
    const left = sorted.length - MOST_TILES;
    say(cut, left > 0 ? `Showing ${count(MOST_TILES)} of ${plural(sorted.length, "node")}, unhealthy ones first. Use the filter to find the other ${count(left)}.` : "");
    cut.hidden = left <= 0;
    const order = how.value === "role" ? (a, b) => ROLES.indexOf(a[0].slice(0, -1)) - ROLES.indexOf(b[0].slice(0, -1)) : (a, b) => byName(String(a[0]), String(b[0]));
    showGroups([...by].sort(order).map(([key, { rows, n }]) => [key, compact, rows, n]));
    reach();
  }

  /** Shows node counts by health. Clicking an unhealthy count filters the map. */
  function tellTotals(members, shown) {
    const by = Map.groupBy(members, ([, member]) => healthOf(member));
    const sums = [...by].map(([name, some]) => [name, some.length]);
    if (!changed(totals, sums, shown, state.problems.nodes?.sentence)) return;
    const parts = sums.map(([name, n], i) => [i ? ", " : "", name === "alive" ? `${count(n)} alive` : h("button", { type: "button", class: "link", onclick: () => ((filter.value = name), draw()) }, `${count(n)} ${name}`)]);
    totals.replaceChildren(...(members.length ? parts.flat() : [state.problems.nodes?.sentence ?? "Loading the nodes…"]), shown < members.length ? `; ${count(shown)} shown` : "");
  }

  /** The whole map is one tab stop, and the arrow keys move within it. */
  function reach() {
    const tiles = [...groups.querySelectorAll("a.tile")];
    const current = tiles.find((candidate) => candidate === document.activeElement) ?? tiles.find((candidate) => candidate.tabIndex === 0) ?? tiles[0];
    for (const candidate of tiles) if (candidate !== current) candidate.tabIndex = -1;
    if (current) current.tabIndex = 0;
  }

  function walk(event) {
    const tiles = [...groups.querySelectorAll("a.tile")];
    const at = tiles.indexOf(document.activeElement);
    if (at < 0) return;
    const box = (candidate) => candidate.getBoundingClientRect();
    const here = box(tiles[at]);
    const along = (from, step, fits) => {
      for (let i = from + step; i >= 0 && i < tiles.length; i += step) if (fits(box(tiles[i]))) return i;
      return at;
    };
    const same = (to) => Math.abs(to.left - here.left) < here.width / 2;
    const moves = {
      ArrowRight: () => Math.min(at + 1, tiles.length - 1),
      ArrowLeft: () => Math.max(at - 1, 0),
      ArrowDown: () => along(at, 1, (to) => to.top > here.top && same(to)),
      ArrowUp: () => along(at, -1, (to) => to.top < here.top && same(to)),
      Home: () => 0,
      End: () => tiles.length - 1,
    };
    const next = moves[event.key];
    if (!next) return;
    event.preventDefault();
    tiles[next()].focus();
    reach();
  }

  function update() {
    glance.update();
    say(journal, journalFacts());
    if (!state.nodes || state.nodes !== drawn) draw(); // most updates are not about nodes, and redrawing a thousand is slow
    drawn = state.nodes;
    recent.update(state.events.filter((event) => !ROUTINE.has(event.type)));
  }

  update();
  return { update, stop: () => ending.abort() };
}

function worst(member) {
  return TROUBLE[healthOf(member)] ?? (member.alerts ? 8 : 9);
}

function group([, compact]) {
  const title = h("h3");
  const tiles = h("ul", { class: compact ? "tiles compact" : "tiles" });
  const show = list(tiles, ([name]) => name, () => tile(compact));
  return {
    node: h("div", { class: "group" }, title, tiles),
    update([name, , rows, n]) {
      say(title, `${name} (${count(n)}${rows.length < n ? `, ${count(rows.length)} shown` : ""})`);
      show(rows);
    },
  };
}
