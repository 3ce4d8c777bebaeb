// The boxes of the fleet's graph. Their `context` is {linkTo(params), past}, and `past` is null until the history has arrived.

import { meter } from "./charts.js";
import { attr, changed, h, place, say } from "./dom.js";
import { ago, count, duration, inPairs, middle, plural, short } from "./format.js";
import { pill } from "./icons.js";
import { now } from "./store.js";

const MOST_ROWS = 3; // more variants are drawn as a strip of cells
const MOST_CAUSES = 2;
const USUAL_WAIT_SECONDS = 60; // for a node; a shorter wait needs no explanation
// The look of each state of /flows. A step shows the first that any of its variants has.
const LOOKS = { stopped: "failed", running: "running", queued: "pending", waiting: "waiting", off: "cordoned", done: "completed" };

/** Such as "412 jobs/h", or "3 jobs/day" for less than one per hour. */
function rate(total, unit, { seconds }) {
  const hourly = (total / seconds) * 3_600;
  const [n, per] = hourly >= 1 ? [hourly, "h"] : [hourly * 24, "day"];
  return total ? `${n >= 10 ? short(n) : Number(n.toPrecision(2))} ${unit}/${per}` : `no ${unit} completed`;
}

export function stepBox() {
  const [link, badge, about, details, spoken] = [h("a"), h("span", { class: "push" }), h("p", { class: "dim" }), h("div", { class: "variants" }), h("p", { class: "unseen" })];
  const node = h("li", {}, h("div", {}, h("div", { class: "head" }, link, badge), about, details, spoken));
  return {
    node,
    update({ step, context: { past, linkTo } }) {
      const { type, name, variants } = step;
      const state = Object.keys(LOOKS).find((wanted) => variants.some((variant) => variant.state === wanted));
      const sum = (field) => variants.reduce((total, variant) => total + variant[field], 0);
      const stopped = variants.filter((variant) => variant.state === "stopped").length;
      const words = stopped && variants.length > 1 ? `${stopped} of ${variants.length} stopped` : state === "running" ? `${count(sum("running"))} running` : state;
      const work = past?.workOf(step);
      node.className = `step ${state}`;
      attr(say(link, type === "kind" ? name : `${type} ${name}`), "href", type === "schedule" ? "#/automation" : `#/jobs?${new URLSearchParams(type === "kind" ? { kind: name } : { group: `loops/${name}` })}`);
      if (changed(badge, state, words)) place(badge, [pill(LOOKS[state], words)]);
      const facts = [
        type !== "kind" && step.kinds.filter((kind) => kind !== "command").join(", "),
        work && rate(work.completed, "jobs", past),
        work?.made?.total && rate(work.made.total, work.made.unit, past),
        work?.failed && `${count(work.failed)} failed`,
        sum("queued") && `${count(sum("queued"))} queued`,
        step.next_due_at && `next in ${duration(Math.ceil(step.next_due_at - now()))}`,
        step.omitted_variants && `${plural(step.omitted_variants, "more variant")} not shown`,
      ];
      say(about, facts.filter(Boolean).join(" · "));
      if (changed(details, variants, variants.map(needsWords), linkTo({}))) place(details, detailsOf(variants, linkTo));
      const names = (field, verb) => variants[0][field].length && `${verb} ${variants[0][field].join(", ")}`;
      say(spoken, [names("reads", "reads"), names("publishes", "publishes")].filter(Boolean).join("; "));
    },
  };
}

/** The progress of each variant, and the causes of those that do not work. */
function detailsOf(variants, linkTo) {
  const isFew = variants.length <= MOST_ROWS;
  const label = (variant) => variants.length > 1 && h("a", { href: linkTo(variant.params) }, inPairs(variant.params));
  const progress = isFew ? variants.flatMap((variant) => variant.triggers.map((trigger) => triggerRow(trigger, label(variant), variant.triggers.length))) : [h("div", { class: "cells" }, variants.map((variant) => cell(variant, linkTo)))];
  const explained = variants.filter((variant) => needsWords(variant) && (isFew || variant.state !== "waiting"));
  const causes = [...Map.groupBy(explained, ({ why }) => why).values()].sort((a, b) => (b[0].state === "stopped") - (a[0].state === "stopped"));
  const rows = causes.slice(0, MOST_CAUSES).map(([first, ...same]) => {
    const whose = same.length + 1 < variants.length && [label(first), same.length ? ` and ${plural(same.length, "other")}: ` : ": "];
    const job = first.job && [" ", h("a", { href: `#/jobs/${encodeURIComponent(first.job)}` }, "See the job")];
    return h("p", { class: first.state === "stopped" ? "cause" : "dim" }, whose, middle(first.why, 300), job);
  });
  const others = causes.slice(MOST_CAUSES).flat().length;
  return [...progress, ...lagRows(variants, label), ...rows, others && h("p", { class: "dim" }, `Choose a variant to see the causes of ${plural(others, "other")}.`)];
}

/** How far the players are behind their models. Of many variants, those that lag most. */
function lagRows(variants, label) {
  const lags = variants.flatMap((variant) => variant.lags.map((lag) => ({ ...lag, variant })));
  const shown = lags.length > MOST_ROWS ? lags.toSorted((a, b) => b.most - a.most).slice(0, MOST_ROWS) : lags;
  return shown.map(({ variant, name, version, least, most }) => {
    const behind = least < most ? `${count(least)} to ${count(most)} versions` : plural(most, "version");
    return h("p", { class: "dim lag" }, label(variant) && [label(variant), ": "], `${behind} behind ${name}@${version}`);
  });
}

/** A trigger's row already says what its variant waits for. */
function needsWords({ state, why, why_code, triggers, queued_at }) {
  if (state === "queued" && now() - queued_at < USUAL_WAIT_SECONDS) return why_code === "fits_nowhere";
  return Boolean(why) && (state !== "waiting" || triggers.every(({ unused, needed }) => unused >= needed));
}

function triggerRow({ name, unused, needed }, label, triggers) {
  const bar = meter();
  bar.update(unused / needed);
  return h("p", { class: "trigger" }, label, bar.node, h("span", {}, `${count(unused)} of ${count(needed)} new${label && triggers === 1 ? "" : ` ${name}`}`));
}

/** A variant as a cell that fills up towards its trigger. */
function cell({ params, state, why, triggers }, linkTo) {
  const words = `${inPairs(params)}: ${why || state}`;
  const values = Object.values(params).join();
  const node = h("a", { class: state, href: linkTo(params), title: words, "aria-label": words }, { stopped: "×", running: "▸", done: "✓" }[state], values.length <= 3 && values);
  node.style.setProperty("--share", `${triggers.length ? 100 * Math.min(...triggers.map(({ unused, needed }) => unused / needed)) : 0}%`);
  return node;
}

export function nameBox() {
  const [link, about] = [h("a"), h("span", { class: "dim push" })];
  return {
    node: h("li", { class: "name" }, h("div", { class: "head" }, link, about)),
    update({ template, members, context: { past } }) {
      const names = [...members];
      const newest = names.reduce((a, b) => (b.created_at > a.created_at ? b : a));
      const [isSingle, published] = [names.length === 1, past?.versionsOf(names.map(({ name }) => name))];
      attr(say(link, isSingle ? `${newest.name}${newest.version ? `@${newest.version}` : ""}` : template), "href", isSingle && newest.version ? `#/files/${encodeURIComponent(newest.name)}` : "#/files");
      say(about, [newest.version ? ago(newest.created_at, now()) : !newest.name.includes("{") && "no version yet", published && rate(published, "versions", past)].filter(Boolean).join(" · "));
    },
  };
}
