// The Files page: the newest version of each name with its size and nodes, or a page of the versions of one name.

import { h, list, place, say, table, warningBanner } from "./dom.js";
import { ago, bytes, count, exact, plural, shell } from "./format.js";
import { orStale, source } from "./source.js";
import { now } from "./store.js";

const MOST = 1_000;

/** Describes the nodes that store some files. */
export function where(nodes) {
  return nodes.length ? `${plural(nodes.length, "node")}: ${nodes.slice(0, 5).join(", ")}${nodes.length > 5 ? ", …" : ""}` : "no node";
}

export function mount(root, { id, query }) {
  const ending = new AbortController();
  const told = h("span", { class: "dim" });
  const trouble = warningBanner();
  const filter = h("input", { type: "search", placeholder: "name, kind, tag…", "aria-label": "Filter the files", "data-search": true, autocomplete: "off", hidden: true, oninput: () => draw() });
  const rows = table(id ? `Versions of ${id}` : "Files by name", [[id ? "Version" : "Name", null], ["Size", "n"], ["Files", "n extra"], ["Kind, tags", "extra"], ["On", null], ["When", "n extra"]]);
  const show = list(rows.body, (file) => `${file.name}@${file.version}`, () => row(id));
  const withdrawn = h("p", { hidden: true });
  const here = `#/files/${encodeURIComponent(id ?? "")}`;
  const first = h("a", { href: here, hidden: true }, "Newest");
  const older = h("a", { class: "push", hidden: true }, "Older versions");
  let cursor = query.get("cursor");
  let known = [];
  rows.node.hidden = true;
  place(root, [
    id ? h("p", { class: "crumbs" }, h("a", { href: "#/files" }, "Files"), " / ", id) : null,
    h("div", { class: "row" }, h("h1", { tabindex: "-1" }, id ?? "Files"), told, h("span", { class: "push" }), filter),
    trouble,
    h("section", { class: "card", "aria-label": "Files" }, withdrawn, rows.node, h("p", { class: "dim" }, id ? `p2pctl files get ${shell([id])} downloads it.` : "p2pctl files put FOLDER NAME uploads files under a name that jobs can use as an input.")),
    id ? h("nav", { class: "row", "aria-label": "Pages of versions" }, first, older) : null,
  ]);
  say(told, "Asking…");
  const path = id ? `/files/${id.split("/").map(encodeURIComponent).join("/")}` : `/files?limit=${MOST}`;
  const asked = source({ name: "The files", path: () => orStale(id && cursor ? `${path}?${new URLSearchParams({ cursor })}` : path), draw, trouble, signal: ending.signal });

  function draw(body) {
    known = body ? (body.versions ?? body.files) : known;
    const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
    const wanted = known.filter((file) => words.every((word) => `${file.name} ${file.kind} ${file.tags.join(" ")}`.toLowerCase().includes(word)));
    show(wanted);
    rows.node.hidden = !known.length;
    filter.hidden = Boolean(id) || !known.length;
    withdrawn.hidden = !body?.withdrawn;
    say(withdrawn, body?.withdrawn ? `A roll-back has withdrawn ${id}@${body.withdrawn}. For a day, p2pctl files rollback to one of these versions restores it.` : "");
    first.hidden = !cursor;
    older.hidden = !body?.cursor;
    older.setAttribute("href", `${here}?cursor=${body?.cursor}`);
    say(told, `${id ? plural(known.length, "version") : plural(known.length, "name")}${body?.cursor || (id && cursor) ? " on this page" : ""}${!id && known.length === MOST ? ", or more: p2pctl files list PREFIX" : ""}${wanted.length < known.length ? ` · ${count(wanted.length)} match` : ""}`);
  }

  function turn(next) {
    cursor = next.get("cursor");
    asked.reset();
  }

  return { update: asked.look, turn, stop: () => ending.abort() };
}

function row(id) {
  const name = id ? h("span") : h("a");
  const version = h("span", { class: "dim" });
  const pin = h("span", { class: "pill", title: "It is never deleted automatically." }, "pinned");
  const cells = ["n", "n extra", "extra", null, "n extra"].map((kind) => h("td", { class: kind }));
  return {
    node: h("tr", {}, h("th", { scope: "row" }, name, version, pin), cells),
    update(file) {
      say(name, id ? String(file.version) : file.name);
      if (!id) name.setAttribute("href", `#/files/${encodeURIComponent(file.name)}`);
      say(version, id ? " " : ` @${file.version} `);
      pin.hidden = !file.pinned;
      [bytes(file.size), count(file.files), [file.kind, ...file.tags].join(", "), where(file.nodes), ago(file.created_at, now())].forEach((text, i) => say(cells[i], text));
      cells[3].classList.toggle("trouble", !file.nodes.length);
      cells[4].title = exact(file.created_at);
    },
  };
}
