// DOM helpers. Strings only ever become text nodes, so markup cannot be injected. Messages quote names, paths and errors that users have
// chosen, so no script may search a message for commands or links either.

const SVG = "http://www.w3.org/2000/svg";

/** Creates an element. In `props`, `on…` are listeners, true is an empty attribute, and null, undefined and false are omitted. */
export function h(name, props = {}, ...children) {
  return fill(document.createElement(name), props, children);
}

/** Like `h`, for SVG. */
export function svg(name, props = {}, ...children) {
  return fill(document.createElementNS(SVG, name), props, children);
}

function fill(node, props, children) {
  for (const [name, value] of Object.entries(props)) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) node.addEventListener(name.slice(2), value);
    else node.setAttribute(name, value === true ? "" : String(value));
  }
  node.append(...children.flat(3).filter((child) => child !== null && child !== undefined && child !== false));
  return node;
}

/** Sets the text only if it differs, which keeps the selection and avoids repeated announcements. */
export function say(node, text) {
  const now = text === null || text === undefined ? "" : String(text);
  if (node.textContent !== now) node.textContent = now;
  return node;
}

const drawn = new WeakMap();

/** Whether these values differ from those last drawn into the node. */
export function changed(node, ...what) {
  const now = JSON.stringify(what);
  if (drawn.get(node) === now) return false;
  drawn.set(node, now);
  return true;
}

export function attr(node, name, value) {
  if (value === null || value === undefined || value === false) node.removeAttribute(name);
  else if (node.getAttribute(name) !== String(value)) node.setAttribute(name, value === true ? "" : String(value));
  return node;
}

/** Sets the children with as few moves as possible, so that the focus is kept. */
export function place(parent, nodes) {
  const wanted = nodes.filter(Boolean);
  const keep = new Set(wanted);
  for (const child of [...parent.childNodes]) if (!keep.has(child)) child.remove();
  let at = parent.firstChild;
  for (const node of wanted) {
    if (node === at) at = at.nextSibling;
    else parent.insertBefore(node, at);
  }
}

/** A keyed list. `make(item)` returns {node, update(item)}, and an item keeps its node while it is listed. */
export function list(parent, key, make) {
  let rows = new Map();
  return (items) => {
    const next = new Map();
    for (const item of items) {
      const name = key(item);
      const row = rows.get(name) ?? make(item);
      next.set(name, row);
      row.update?.(item);
    }
    rows = next;
    place(parent, [...next.values()].map((row) => row.node));
  };
}

/** Runs `act` at most once per frame. */
export function oncePerFrame(act) {
  let asked = false;
  return () => {
    if (asked) return;
    asked = true;
    requestAnimationFrame(() => {
      asked = false;
      act();
    });
  };
}

/** Creates a table with a caption, and returns {node, body}. `columns` are [text, class]. A `tall` table stacks each row's cells on narrow
 * screens. */
export function table(caption, columns, { hidden = true, wide = false, tall = false } = {}) {
  const body = h("tbody");
  const head = h("thead", {}, h("tr", {}, columns.map(([text, kind]) => h("th", { scope: "col", class: kind }, text))));
  const node = h("table", { class: wide ? "wide" : tall ? "tall" : null }, h("caption", { class: hidden ? "unseen" : null }, caption), head, body);
  return { node: h("div", { class: "scroll", tabindex: "0", role: "region", "aria-label": caption }, node), body };
}

/** Creates a select. `options` has the text for each value. */
export function choice(label, options, value, onchange) {
  const node = h("select", { "aria-label": label, onchange }, Object.entries(options).map(([key, text]) => h("option", { value: key }, text)));
  node.value = value;
  return node;
}

/** Returns a function that sets a select's options from [[value, text]], and keeps the user's choice. */
export function optionsOf(select) {
  return list(select, ([value]) => value, ([value]) => {
    const node = h("option", { value });
    return { node, update: ([, text]) => say(node, text) };
  });
}

/** Creates a hidden banner for a problem of one section. */
export function warningBanner() {
  return h("p", { class: "banner warn", role: "status", hidden: true });
}
