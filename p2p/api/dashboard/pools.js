// The Pools page: each pool with its machines and budget, and what the machines have cost.

import { meter } from "./charts.js";
import { changed, choice, h, list, place, say, table, warningBanner } from "./dom.js";
import { NONE, ago, count, plural } from "./format.js";
import { pill } from "./icons.js";
import { source } from "./source.js";
import { now } from "./store.js";

const MOST_MACHINES = 100;
const FIGURES = ["cost", "node_hours", "gpu_hours"];
const LOOKS = { active: "alive", ready: "alive", requested: "claimed", starting: "claimed" };
const figure = (n) => n.toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: 2 });
const badge = (state) => pill(LOOKS[state] ?? "draining", state);

export function mount(root) {
  const ending = new AbortController();
  const part = (name, path, every, draw) => {
    const trouble = warningBanner();
    return { trouble, ...source({ name, path: () => [path()], every, draw, trouble, signal: ending.signal }) };
  };
  const totals = h("p", { class: "dim" }, "Loading…");
  const cards = h("div", { class: "pools" });
  const showPools = list(cards, (pool) => pool.name, poolCard);
  const owner = h("span", {}, "User");
  const spent = table("Costs", [[owner, null], ["Cost", "n"], ["Node hours", "n extra"], ["GPU hours", "n"]]);
  const showCosts = list(spent.body, (row) => JSON.stringify([row.of, row.label]), costRow);
  const warning = h("p", { class: "note warn", hidden: true });
  const by = choice("Sum by", { user: "user", job: "job", pool: "pool", group: "group", kind: "kind" }, "user", () => costs.reset());
  const days = choice("In the last", { 1: "day", 7: "7 days", 30: "30 days" }, "7", () => costs.reset());
  const pools = part("The list", () => "/pools", 3_000, drawPools);
  const costs = part("The costs", () => `/costs?by=${by.value}&days=${days.value}`, 30_000, drawCosts);

  place(root, [
    h("div", { class: "row" }, h("h1", { tabindex: "-1" }, "Pools"), totals),
    pools.trouble,
    cards,
    h("section", { class: "card" }, h("div", { class: "row" }, h("h2", {}, "Costs"), h("span", { class: "push" }), by, days), costs.trouble, warning, spent.node),
  ]);

  function drawPools(body) {
    const machines = body.pools.flatMap((pool) => pool.machines);
    say(totals, body.pools.length ? `${plural(body.pools.length, "pool")}, ${plural(machines.length, "machine")}` : "There is no pool. An admin can add one with p2pctl nodes pools add.");
    showPools(body.pools);
  }

  function drawCosts(body) {
    const sum = (rows) => Object.fromEntries(FIGURES.map((name) => [name, rows.reduce((all, row) => all + row[name], 0)]));
    const idle = body.by === "pool" ? body.idle.map((row) => ({ ...row, label: `(idle in ${row.pool})` })) : [{ ...sum(body.idle), label: "(idle)" }];
    const others = body.omitted ? [{ ...body.others, label: `(${count(body.omitted)} more)` }] : [];
    say(owner, body.by[0].toUpperCase() + body.by.slice(1));
    note(warning, body.warnings.join(". "));
    showCosts([...body.rows.map((row) => ({ ...row, isJob: body.by === "job" })), ...others, ...idle, { ...body.total, label: "Total" }]);
  }

  const update = () => [pools, costs].forEach((section) => section.look());
  update();
  return { update, stop: () => ending.abort() };
}

function note(node, text) {
  say(node, text).hidden = !text;
}

function poolCard({ name }) {
  const status = h("span");
  const [about, limit, error, cut] = ["dim", "note", "note warn", "dim"].map((kind) => h("p", { class: kind }));
  const spent = h("span");
  const bar = meter("memory");
  const machines = table(`Machines of ${name}`, [["Machine", null], ["State", null], ["Requested", "n extra"], ["Cost", "n"]]);
  const show = list(machines.body, (machine) => machine.name, machineRow);
  return {
    node: h("section", { class: "card", "aria-label": `Pool ${name}` }, h("div", { class: "row" }, h("h2", {}, name), status, h("span", { class: "push" }), spent), bar.node, about, limit, error, machines.node, cut),
    update(pool) {
      const { cpus, gpus, gpu_model } = pool.resources;
      const perMachine = [`${cpus} CPU${cpus === 1 ? "" : "s"}`, gpus && (gpu_model ? `${gpus} × ${gpu_model}` : plural(gpus, "GPU")), pool.price_per_hour && `${figure(pool.price_per_hour)} per hour`];
      if (changed(status, pool.status)) place(status, [badge(pool.status)]);
      say(spent, `${figure(pool.spent)}${pool.budget === null ? "" : ` of ${figure(pool.budget)}`} spent`);
      bar.node.classList.toggle("gone", !pool.budget);
      bar.update(pool.spent / pool.budget);
      say(about, `${count(pool.machines.length)} of ${plural(pool.max_nodes, "machine")} (${pool.provider}). Each: ${perMachine.filter(Boolean).join(", ")}.`);
      note(limit, pool.limit && `This pool ${pool.limit}`);
      const isLimitTheError = Boolean(pool.error && pool.limit?.includes(pool.error));
      limit.classList.toggle("warn", isLimitTheError);
      note(error, pool.error && !isLimitTheError ? `Last error: ${pool.error}` : "");
      machines.node.hidden = !pool.machines.length;
      show(pool.machines.toSorted((a, b) => (a.state === "ready") - (b.state === "ready")).slice(0, MOST_MACHINES));
      note(cut, pool.machines.length > MOST_MACHINES ? `Showing ${MOST_MACHINES} machines. p2pctl nodes pools list shows all of them.` : "");
    },
  };
}

function machineRow() {
  const name = h("th", { scope: "row" });
  const cells = [null, "n extra", "n"].map((kind) => h("td", { class: kind }));
  return {
    node: h("tr", {}, name, cells),
    update(machine) {
      const hasNode = ["ready", "leaving"].includes(machine.state);
      if (changed(name, hasNode)) place(name, [h(hasNode ? "a" : "span", { href: hasNode && `#/nodes/${encodeURIComponent(machine.name)}` }, machine.name)]);
      if (changed(cells[0], machine.state, machine.message)) place(cells[0], [badge(machine.state), h("span", { class: "dim" }, ` ${machine.message ?? ""}`)]);
      say(cells[1], ago(machine.requested_at, now()));
      say(cells[2], figure(machine.cost));
    },
  };
}

function costRow() {
  const name = h("th", { scope: "row" });
  const cells = ["n", "n extra", "n"].map((kind) => h("td", { class: kind }));
  return {
    node: h("tr", {}, name, cells),
    update(row) {
      const job = () => [h("a", { href: `#/jobs/${encodeURIComponent(row.of)}` }, row.name ?? row.of), h("span", { class: "dim" }, ` ${row.user ?? NONE}`)];
      if (changed(name, row.isJob, row.name)) place(name, row.isJob ? job() : [h("span", {}, row.label ?? row.of ?? "unknown")]);
      FIGURES.forEach((field, at) => say(cells[at], figure(row[field])));
    },
  };
}
