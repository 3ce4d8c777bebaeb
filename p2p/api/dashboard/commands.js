// Renders messages that state a problem and then a command (docs/operating/alerts.md). Clicking a command copies it.

import { h } from "./dom.js";
import { toast } from "./dialog.js";

const COMMAND = /(?<=: |\bwith )(?:p2pctl|sudo|pkill|kill|ssh|cd|git|scripts\/\w+) [^;]*?(?=;|\.?$|\. [A-Z])/g;

/** Splits a text into [first sentence, rest]. */
export function parts(text) {
  const end = text.search(/[.!?] (?=[A-Z])/);
  return end < 0 ? [text, ""] : [text.slice(0, end + 1), text.slice(end + 2)];
}

/** Converts a text to DOM nodes, with its commands as buttons. */
export function withCommands(text, commands = COMMAND) {
  const nodes = [];
  let from = 0;
  for (const { 0: command, index } of text.matchAll(commands)) {
    nodes.push(text.slice(from, index), h("button", { type: "button", class: "command", title: "Copy", onclick: () => copy(command) }, command));
    from = index + command.length;
  }
  return [...nodes, text.slice(from)].filter(Boolean);
}

async function copy(command) {
  try {
    await navigator.clipboard.writeText(command); // browsers allow this only on https and localhost
    toast("Copied.");
  } catch {
    toast(`This browser does not allow copying here: ${command}`);
  }
}
