// Tabs whose choice is the URL's `tab` parameter. The arrow keys move between them.

import { hashQuery } from "./curves.js";
import { attr, h } from "./dom.js";

/** `titles` has the text of each tab by name. `onchange(name)` fills `panel`. The first tab stands in for one that is not offered. */
export function tabs(label, titles, panel, onchange) {
  const buttons = new Map(Object.entries(titles).map(([name, title]) => [name, h("button", { type: "button", role: "tab", id: `tab-${name}`, "aria-controls": panel.id, onclick: () => open(name) }, title)]));
  const node = h("div", { role: "tablist", "aria-label": label, onkeydown: walk }, [...buttons.values()]);
  let offered = [];
  let current = null;

  function open(name, { replace = false } = {}) {
    const query = hashQuery();
    if (name === offered[0]) query.delete("tab");
    else query.set("tab", name);
    if (name !== current) history[replace ? "replaceState" : "pushState"](null, "", `${location.hash.split("?")[0]}${query.size ? `?${query}` : ""}`);
    update();
  }

  function walk(event) {
    const at = offered.indexOf(current);
    const to = { ArrowRight: at + 1, ArrowLeft: at - 1, Home: 0, End: -1 }[event.key];
    if (to === undefined || event.altKey) return;
    event.preventDefault();
    open(offered.at(to % offered.length), { replace: true });
    buttons.get(current).focus();
  }

  /** Follows the URL. `names` are the tabs that have content. */
  function update(names = offered) {
    offered = names;
    const [before, wanted] = [current, hashQuery().get("tab")];
    current = names.includes(wanted) ? wanted : names[0];
    for (const [name, button] of buttons) {
      button.hidden = !names.includes(name);
      attr(attr(button, "aria-selected", String(name === current)), "tabindex", name === current ? null : "-1");
    }
    if (!current || current === before) return;
    attr(panel, "aria-labelledby", `tab-${current}`).dataset.tab = current;
    onchange(current);
  }

  return { node, open, update };
}
