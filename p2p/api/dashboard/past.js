// What a response of /history says about the steps of /flows: their rates, their curves and the events that are marked on them.

import { count } from "./format.js";

const BY = { kind: "populator", loop: "loop", schedule: "schedule" };

/** Whether the params agree wherever both have a value. */
export function agree(params, other) {
  return Object.entries(params).every(([name, value]) => !Object.hasOwn(other, name) || other[name] === value);
}

/** `steps` are all steps of /flows. The functions of the result also accept steps with only some of their variants. */
export function pastOf(history, steps) {
  const from = Math.max(history.since, history.recorded_since ?? history.until);
  const middleOf = (at) => (Math.max(at, from) + Math.min(at + history.step_seconds, history.until)) / 2;
  const names = new Map(history.names.map((name) => [name.name, name]));
  const publications = Map.groupBy(history.publications, ({ name }) => name);
  const work = Map.groupBy(history.work, ({ by, name, kind }) => `${by} ${name ?? kind}`);
  // Players may also have `has_outputs`, but their games are no promotions.
  const judges = steps.filter(({ publish_if, type, variants }) => publish_if && (publish_if !== "has_outputs" || type !== "kind" || variants[0].triggers.length));
  const promoted = new Set(judges.flatMap(({ variants }) => variants.flatMap(({ publishes }) => publishes)));

  function rowsOf({ type, name, variants }) {
    return (work.get(`${BY[type]} ${name}`) ?? []).filter(({ variant }) => variants.some(({ params }) => agree(params, variant ?? {})));
  }

  /** The history has the most telling number first. Of a loop's kinds, the last makes its model. */
  function numbersOf(step) {
    const rows = rowsOf(step).sort((a, b) => step.kinds.indexOf(b.kind) - step.kinds.indexOf(a.kind));
    return [...new Set(rows.flatMap(({ total }) => Object.keys(total.numbers)))];
  }

  /** The number that counts what a step publishes, such as `games` for the name `games-9`. */
  function unitOf(step) {
    const words = step.type === "kind" ? step.variants[0].publishes.flatMap((name) => name.split(/[-_./]/)) : [];
    return numbersOf(step).find((number) => number.endsWith("s") && words.includes(number));
  }

  function pointsOf(step, number) {
    const values = rowsOf(step).flatMap((row) => (row.variant ? row.steps : [])).filter(({ numbers }) => Object.hasOwn(numbers, number));
    const points = [...Map.groupBy(values, ({ at }) => at)].map(([at, group]) => {
      const all = (field) => group.map(({ numbers }) => numbers[number][field]);
      return { at: middleOf(at), mean: sum(all("sum")) / sum(all("count")), min: Math.min(...all("min")), max: Math.max(...all("max")), last: all("last").at(-1) };
    });
    return points.sort((a, b) => a.at - b.at);
  }

  /** One mark for each step of time, because the history lists only some publications but counts all. */
  function promotionsOf(name) {
    return (names.get(name)?.steps ?? []).map(({ at, published }) => {
      const only = published === 1 && publications.get(name)?.find((version) => version.at >= at && version.at < at + history.step_seconds);
      return { type: "promotion", at: only ? only.at : middleOf(at), text: only ? `${name}@${only.version}` : `${count(published)} × ${name}` };
    });
  }

  function marksOf({ reads, publishes }) {
    const near = new Set([...reads, ...publishes]);
    const by = (user) => (user ? ` by ${user}` : "");
    const marks = [
      ...[...near].filter((name) => promoted.has(name)).flatMap(promotionsOf),
      ...history.drops.filter((drop) => namesOf(drop).some((name) => near.has(name))).map((drop) => ({ type: "roll-back", at: drop.at, text: `${aboutDrop(drop)}${by(drop.user)}` })),
      ...history.definitions.map(({ at, version, reverted_to, user }) => ({ type: reverted_to ? "roll-back" : "deploy", at, text: `${version ? `definition ${reverted_to ?? version}` : "the nodes' files"}${reverted_to ? " restored" : ""}${by(user)}` })),
    ];
    return marks.sort((a, b) => a.at - b.at);
  }

  return {
    from,
    until: history.until,
    seconds: Math.max(history.until - from, 60),
    versionsOf: (some) => sum(some.map((name) => names.get(name)?.published ?? 0)),
    workOf(step) {
      const [totals, unit] = [rowsOf(step).map(({ total }) => total), unitOf(step)];
      const made = unit && { unit, total: sum(totals.map(({ numbers }) => numbers[unit]?.sum ?? 0)) };
      return { completed: sum(totals.map(({ completed }) => completed)), failed: sum(totals.map(({ failed }) => failed)), made };
    },
    /** The number that tells how good a step's model is, or undefined. */
    chosenOf(step) {
      const numbers = numbersOf(step);
      const declared = typeof step.publish_if === "object" && Object.keys(step.publish_if ?? {}).find((number) => numbers.includes(number));
      return declared || (unitOf(step) ? undefined : numbers[0]);
    },
    curveOf(step, variant, number) {
      const bounds = step.publish_if?.[number];
      const condition = bounds ? ` of candidates, which need ${Object.entries(bounds).map(([side, limit]) => `at ${side === "min" ? "least" : "most"} ${limit}`).join(" and ")}` : "";
      return { number, condition, points: pointsOf({ ...step, variants: [variant] }, number), marks: marksOf(variant), threshold: bounds?.min ?? bounds?.max };
    },
  };
}

/** An entry with `withdrawn` is a roll-back. It also changes the names whose versions descend from those of its own. */
function namesOf({ name, withdrawn = [] }) {
  return [name, ...withdrawn.map((versions) => versions.split("@")[0])];
}

function aboutDrop({ name, version, withdrawn }) {
  return withdrawn ? `${name} returned to version ${version}` : `${name}${version ? `@${version}` : ""} dropped`;
}

function sum(numbers) {
  return numbers.reduce((a, b) => a + b, 0);
}
