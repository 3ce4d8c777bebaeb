// Dialogs for confirmations and keyboard shortcuts, and toasts for the results of actions.

import { Problem } from "./api.js";
import { h } from "./dom.js";
import { refresh } from "./store.js";

const TOAST_MS = 6_000;

/** Shows a dialog, and returns its field values by name, or null if it was dismissed. `fields` is [{name, label, type, value, hint, required, must}],
 * where `must` is a word that has to be typed. A `tied` dialog closes when the user leaves the page. */
export function ask({ title, text, fields = [], confirm = "OK", danger = false, note = null, back = true, tied = true }) {
  return new Promise((done) => {
    const inputs = fields.map(field);
    const go = h("button", { type: "submit", class: danger ? "danger" : "primary" }, confirm);
    const check = () => {
      go.disabled = !inputs.every((input) => input.right());
    };
    const form = h(
      "form",
      { oninput: check, onsubmit: (event) => (event.preventDefault(), go.disabled || close(values())) },
      h("h2", { id: "dialog-title" }, title),
      text ? h("p", {}, text) : null,
      note,
      inputs.map((input) => input.node),
      h("div", { class: "row end" }, back ? h("button", { type: "button", onclick: () => close(null) }, "Back") : null, go),
    );
    const dialog = h("dialog", { "aria-labelledby": "dialog-title", oncancel: (event) => (event.preventDefault(), close(null)) }, form);
    let answered = false;
    const values = () => Object.fromEntries(inputs.map((input) => [input.name, input.value()]));
    function close(answer) {
      if (answered) return;
      answered = true;
      window.removeEventListener("hashchange", gone);
      dialog.close();
      dialog.remove();
      done(answer);
    }
    const gone = () => tied && close(null); // "this job" would otherwise seem to mean the new page's job
    window.addEventListener("hashchange", gone);
    document.body.append(dialog);
    dialog.showModal();
    check();
    (inputs[0]?.input ?? go).focus();
  });
}

let made = 0;

function field({ name, label, type = "text", value = "", hint = null, required = false, must = null }) {
  const id = `field-${++made}`;
  const about = hint ? h("small", { id: `${id}-hint` }, hint) : null;
  const input = h("input", { id, name, type, value, "aria-describedby": about?.id, autocomplete: "off", spellcheck: "false", autocapitalize: "off" });
  const node =
    type === "checkbox"
      ? h("div", { class: "field check" }, input, h("label", { for: id }, label), about)
      : h("div", { class: "field" }, h("label", { for: id }, label), input, about);
  return {
    name,
    node,
    input,
    value: () => (type === "checkbox" ? input.checked : input.value.trim()),
    right: () => (must !== null ? input.value.trim() === must : !required || input.value.trim() !== ""),
  };
}

export function showKeys() {
  const keys = [
    ["/", "search"],
    ["g t", "the trainings"],
    ["g l", "the fleet"],
    ["g c", "the cluster"],
    ["g q", "the queue"],
    ["g j", "the jobs"],
    ...(document.body.matches(".team") ? [["g m", "my jobs"]] : []),
    ["g g", "the GPUs"],
    ["g p", "the pools"],
    ["g f", "the files"],
    ["g e", "the events"],
    ["g a", "automation"],
    ["arrow keys", "move between nodes on the map"],
    ["?", "this list"],
    ["Esc", "close, or leave the search"],
  ];
  const note = h("dl", { class: "keys" }, keys.map(([key, what]) => [h("dt", {}, h("kbd", {}, key)), h("dd", {}, what)]));
  return ask({ title: "Keys", note, confirm: "Close", back: false, tied: false }); // it applies to every page
}

/** Shows a toast. An error stays until it is closed. */
export function toast(text, { bad = false } = {}) {
  const root = document.getElementById("toasts");
  const close = h("button", { type: "button", class: "quiet", "aria-label": "Close", onclick: () => node.remove() }, "×");
  const node = h("div", { class: bad ? "toast bad" : "toast" }, h("span", {}, text), close);
  root.append(node);
  while (root.children.length > 4) root.firstChild.remove();
  if (!bad) setTimeout(() => node.remove(), TOAST_MS);
}

/** Runs a button's action and reports the outcome. Returns the result of `act`, or null. */
export async function attempt(button, act, done) {
  if (button) button.disabled = true;
  try {
    const told = await act();
    const text = typeof done === "function" ? done(told) : done;
    if (text) toast(text);
    return told ?? true;
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    if (problem.status === 403) refresh("me"); // the user's role may have changed
    toast(problem.unknown ? `It may have been done, so check before you retry: ${problem.sentence}` : `Not ${problem.status === 403 ? "allowed" : "done"}: ${problem.sentence}`, { bad: true });
    return null;
  } finally {
    if (button) button.disabled = false;
  }
}

