// What a response of /history says about the steps of /flows: their rates, their curves and the events that are marked on them.

import { count, inPairs } from "./format.js";

const BY = { kind: "populator", loop: "loop", schedule: "schedule" };

/** Whether the params agree wherever both have a value. */
export function agree(params, other) {
  return Object.entries(params).every(([name, value]) => !Object.hasOwn(other, name) || other[name] === value);
}

/** The functions of the result also accept steps of /flows with only some of their variants. */
export function pastOf(history, { steps, omitted_steps, names: current }) {
  const from = Math.max(history.since, history.recorded_since ?? history.until);
  const middleOf = (at) => (Math.max(at, from) + Math.min(at + history.step_seconds, history.until)) / 2;
  const names = new Map(history.names.map((name) => [name.name, name]));
  const publications = Map.groupBy(history.publications, ({ name }) => name);
  const work = Map.groupBy(history.work, ({ by, name, kind }) => `${by} ${name ?? kind}`);
  // Players may also have `has_outputs`, but their games are no promotions.
  const judges = steps.filter(({ publish_if, type, variants }) => publish_if && (publish_if !== "has_outputs" || type !== "kind" || variants[0].triggers.length));
  const promoted = new Set(judges.flatMap(({ variants }) => variants.flatMap(({ publishes }) => publishes)));

  function rowsOf({ type, name, variants }) {
    const rows = work.get(`${BY[type]} ${name}`) ?? [];
    return rows.filter((row) => !row.variant || variants.some((variant) => belongsTo(row, type, variant, rows)));
  }

  /** The history has the most telling number first. Of a loop's kinds, the last makes its model. */
  function numbersOf(step) {
    const rows = rowsOf(step).sort((a, b) => step.kinds.indexOf(b.kind) - step.kinds.indexOf(a.kind));
    return [...new Set(rows.flatMap(({ total }) => Object.keys(total.numbers)))];
  }

  function unitOf(step) {
    return step.type === "kind" ? countOf(numbersOf(step), step.variants[0].publishes) : undefined;
  }

  function pointsOf(rows, number) {
    const values = rows.flatMap((row) => row.steps).filter(({ numbers }) => Object.hasOwn(numbers, number));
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

  /** If the last version that a name got was withdrawn or dropped: its current version, and that one's value of the number. */
  function revertedOf(name, number) {
    const [listed, now] = [publications.get(name) ?? [], current.find((known) => known.name === name)];
    const last = listed.at(-1);
    if (!last) return undefined;
    const isGone = now ? now.version < last.version : history.drops.some((drop) => drop.at >= last.at && namesOf(drop).includes(name));
    return isGone ? { version: now?.version, value: listed.find(({ version }) => version === now?.version)?.numbers[number] } : undefined;
  }

  /** `rows` are those of one run. */
  function curveOf(rows, number, variant, bounds) {
    const condition = bounds ? ` of candidates, which need ${Object.entries(bounds).map(([side, limit]) => `at ${side === "min" ? "least" : "most"} ${limit}`).join(" and ")}` : "";
    const reverted = revertedOf(rows[0]?.publishes ?? variant.publishes.at(-1), number);
    return { number, condition, points: pointsOf(rows, number), marks: marksOf(variant), threshold: bounds?.min ?? bounds?.max, reverted };
  }

  /** The runs of a variant. Only a loop or a schedule can have several, if its jobs differ in their params or names. */
  function runsOf(step, variant, number) {
    const rows = rowsOf({ ...step, variants: [variant] }).filter((row) => row.variant && Object.hasOwn(row.total.numbers, number));
    if (step.type === "kind" || !rows.length) return [rows];
    const kind = step.kinds.findLast((name) => rows.some((row) => row.kind === name)) ?? rows[0].kind;
    return rows.filter((row) => row.kind === kind).map((row) => [row]);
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
    /** A curve for each run of a variant. It has a `title` if the variant has several. */
    curvesOf(step, variant, number) {
      const runs = runsOf(step, variant, number);
      return runs.map((rows) => ({ ...curveOf(rows, number, variant, step.publish_if?.[number]), ...(runs.length > 1 && { title: titleOf(rows[0]) }) }));
    },
    /** A curve for each run that the definition no longer has and whose params agree with `params`, the newest first. */
    retiredCurves(params) {
      if (omitted_steps) return []; // any run may belong to those
      const declared = new Set(steps.flatMap(rowsOf));
      const cut = new Set(steps.filter((step) => step.omitted_variants).map(({ name }) => name));
      const rows = history.work.filter((row) => row.by !== "user" && row.variant && !declared.has(row) && !cut.has(row.kind) && agree(row.variant, params));
      return rows.toSorted((a, b) => b.steps.at(-1).at - a.steps.at(-1).at).flatMap((row) => {
        const [numbers, publishes] = [Object.keys(row.total.numbers), row.publishes ? [row.publishes] : []];
        const key = JSON.stringify([row.by, row.name, row.kind, row.variant, row.publishes]);
        return numbers.length && !countOf(numbers, publishes) ? [{ ...curveOf([row], numbers[0], { reads: [], publishes }), key, title: `${titleOf(row)} (retired)` }] : [];
      });
    },
  };
}

/** Whether one of a step's `rows` in the history is work of this variant. */
function belongsTo(row, type, { params, publishes }, rows) {
  const hasParams = ({ variant }) => variant && Object.keys(variant).length === Object.keys(params).length && Object.entries(params).every(([name, value]) => variant[name] === value);
  if (type === "kind" && !hasParams(row)) return false;
  if (publishes.some((name) => name.includes("{"))) return true; // the name changes with each job, as with a seed
  if (row.publishes) return publishes.includes(row.publishes);
  // The history lacks the names of some work, such as that of 0.6.0. It is current until a name is recorded.
  return type !== "kind" || !publishes.length || !rows.some((other) => other.publishes && hasParams(other));
}

function titleOf({ kind, name, variant, publishes }) {
  return `${publishes ?? name ?? kind} ${inPairs(variant)}`.trim();
}

/** The number that counts what these names hold, such as `games` for the name `games-9`. */
function countOf(numbers, names) {
  const words = names.flatMap((name) => name.split(/[-_./]/));
  return numbers.find((number) => number.endsWith("s") && words.includes(number));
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
