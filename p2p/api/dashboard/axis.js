// The arithmetic of a curve: axes with their ticks, and smoothing.

const TIME_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400];

/** An axis that covers `values`, as {at, ticks}. `at(value)` is from 0 to 1, and the ticks divide the axis into about `parts` parts at most. `kind`
 * is "log", which needs positive values, "time" or "linear". */
export function axis(values, kind, parts) {
  const scaled = kind === "log" ? Math.log10 : (value) => value;
  let low = values.reduce((a, b) => Math.min(a, b), Infinity);
  let high = values.reduce((a, b) => Math.max(a, b), -Infinity);
  if (!values.length) return { at: () => 0, ticks: [] };
  if (high - low <= Math.abs(high) * 1e-12) {
    const room = Math.abs(low) * 0.1 || 1;
    [low, high] = [low - room, high + room];
  }
  const [from, to] = [scaled(low), scaled(high)];
  const least = values.every(Number.isInteger) ? 1 : 0; // there is no epoch 1.5
  const ticks = kind === "log" && to - from >= 1 ? powers(from, to, parts).filter((tick) => tick >= low && tick <= high) : multiples(low, high, Math.max(stepOf((high - low) / parts, kind), least));
  return { at: (value) => (scaled(value) - from) / (to - from), ticks };
}

/** The smallest round step that is at least `rough`. */
function stepOf(rough, kind) {
  if (kind === "time" && rough > 1) return TIME_STEPS.find((step) => step >= rough) ?? 86_400 * stepOf(rough / 86_400);
  const unit = 10 ** Math.floor(Math.log10(rough));
  return unit * [1, 2, 5, 10].find((n) => n * unit >= rough * 0.999);
}

function multiples(low, high, step) {
  const first = Math.ceil(low / step - 1e-9);
  return Array.from({ length: Math.floor(high / step + 1e-9) - first + 1 || 0 }, (_, i) => Number(((first + i) * step).toPrecision(15)));
}

/** Powers of ten between two exponents, with their doubles and fivefolds if there are few. */
function powers(from, to, parts) {
  const exponents = multiples(Math.floor(from), to, Math.ceil((to - from) / parts));
  return exponents.flatMap((exponent) => (to - from < 2.5 ? [1, 2, 5] : [1]).map((n) => Number(`${n}e${exponent}`)));
}

/** A tick with all its digits, so that neighbours never look equal: 0.25, 1e-5, 1500, 20k. */
export function tickText(n) {
  const size = Math.abs(n);
  if (n && (size < 1e-3 || size >= 1e15)) return n.toExponential();
  return n.toLocaleString("en", { maximumSignificantDigits: 15, useGrouping: false, notation: size >= 1e4 ? "compact" : "standard" }).replace("K", "k");
}

/** The exponential moving average with this weight (0 to below 1) for the past. It is not biased towards zero or the first value, and a constant
 * stays exactly constant. */
export function smoothed(values, weight) {
  let [mean, total] = [0, 0];
  return values.map((value) => {
    total = total * weight + 1;
    mean += (value - mean) / total;
    return mean;
  });
}

/** Round times of the viewer's calendar between two unix times, as [[time, text]]. They divide the period into about `parts` parts at most. */
export function dates(from, until, parts) {
  const rough = Math.max((until - from) / parts, 60);
  const days = rough / 86_400;
  const date = new Date(from * 1000);
  date.setHours(0, 0, 0, 0);
  let [advance, form] = [() => date.setMinutes(date.getMinutes() + stepOf(rough, "time") / 60), { hour: "2-digit", minute: "2-digit", hourCycle: "h23" }];
  if (days > 14) [advance, form] = [() => date.setMonth(date.getMonth() + Math.ceil(days / 31), 1), { month: "short" }];
  else if (days > 0.5) [advance, form] = [() => date.setDate(date.getDate() + Math.ceil(days - 0.05)), { month: "short", day: "numeric" }];
  const ticks = [];
  for (advance(); date <= until * 1000; advance()) if (date >= from * 1000) ticks.push([date / 1000, date.toLocaleString("en", form)]);
  return ticks;
}
