// Converts a log to the text that a terminal would show: without colours, and with only the latest state of each progress bar.

const OPEN_LINES = 20; // that the cursor can return to
const LONGEST_LINE = 4_096;
const TOKEN = /\u001b(?:\[[0-9;?]*[ -/]*[@-~]|\][^\u0007\u001b]*(?:\u0007|\u001b\\)|[@-_])|[\r\n\b]|[^\u001b\r\n\b]+/g;
const CURSOR_UP = /^\u001b\[(\d*)A/;
const UNFINISHED_SEQUENCE = /\u001b(\[[0-9;?]{0,40}|\][^\u0007\u001b\n]{0,200})?$/;

/** Returns a function that takes the next part of a log, and returns [the text that has become final, the last lines, which may still change]. */
export function terminal() {
  const lines = [""];
  let row = 0;
  let overwrites = false;
  let unfinished = "";

  function apply(token) {
    const up = CURSOR_UP.exec(token);
    if (up) row = Math.max(row - (Number(up[1]) || 1), 0);
    else if (token === "\b") lines[row] = lines[row].slice(0, -1);
    else if (token === "\r") overwrites = true;
    else if (token === "\n") {
      row += 1;
      lines[row] ??= "";
      overwrites = true;
    } else if (!token.startsWith("\u001b")) {
      lines[row] = overwrites ? token : lines[row] + token;
      overwrites = false;
    }
  }

  return (part) => {
    const text = unfinished + part;
    unfinished = UNFINISHED_SEQUENCE.exec(text)?.[0] ?? "";
    for (const [token] of text.slice(0, text.length - unfinished.length).matchAll(TOKEN)) apply(token);
    const lastLong = lines.findLastIndex((line) => line.length > LONGEST_LINE);
    const closed = Math.max(lines.length - OPEN_LINES, lastLong + 1);
    const final = lines.splice(0, closed).join("\n") + (closed && lines.length ? "\n" : "");
    lines[0] ??= "";
    row = Math.max(row - closed, 0);
    return [final, lines.join("\n")];
  };
}
