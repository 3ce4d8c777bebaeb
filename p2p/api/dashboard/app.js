// The entry point: routing, the header and keyboard shortcuts. Every page exports `mount(root, {page, id, query})`, which returns {update, turn, stop}.
// `update` is called on new data, `turn` when the query changes, and `stop` when the user leaves the page.

import { keepAccount } from "./account.js";
import * as automation from "./automation.js";
import * as cluster from "./cluster.js";
import * as compare from "./compare.js";
import { showKeys } from "./dialog.js";
import { attr, h, place, say } from "./dom.js";
import * as events from "./events.js";
import { keepBanners, status } from "./freshness.js";
import * as files from "./files.js";
import * as fleet from "./fleet.js";
import * as gpus from "./gpus.js";
import * as home from "./home.js";
import * as job from "./job.js";
import * as jobs from "./jobs.js";
import * as node from "./node.js";
import * as pools from "./pools.js";
import * as queue from "./queue.js";
import { start, state, subscribe } from "./store.js";

const main = document.getElementById("main");
const PAGES = { "": home, fleet, cluster, mine: jobs, queue, jobs, gpus, pools, compare, files, events, automation };
const TITLES = { "": "Trainings", fleet: "Fleet", cluster: "Cluster", mine: "My jobs", queue: "Queue", jobs: "Jobs", gpus: "GPUs", pools: "Pools", compare: "Compare", files: "Files", events: "Events", automation: "Automation" };
const GO = { t: "#/", l: "#/fleet", c: "#/cluster", m: "#/mine", q: "#/queue", j: "#/jobs", g: "#/gpus", p: "#/pools", f: "#/files", e: "#/events", a: "#/automation" };

let shown = { name: null, view: null };

/** Parses #/jobs/ID?… into {page, id, query}. */
function route() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const [page = "", id = null] = path.split("/");
  return { page, id: id ? safely(id) : null, query: new URLSearchParams(query) };
}

function safely(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function turn() {
  const { page, id, query } = route();
  const name = `${page}/${id ?? ""}`;
  if (shown.name === name && shown.view.turn) {
    shown.view.turn(query);
    return;
  }
  const first = shown.name === null;
  shown.view?.stop?.();
  const part = id ? { jobs: job, nodes: node, files }[page] : PAGES[page];
  const view = part ? part.mount(main, { page, id, query }) : lost();
  shown = { name, view };
  document.title = `${id ?? TITLES[page] ?? "Page not found"} · P2P orchestrator`;
  for (const link of document.querySelectorAll("nav [data-page]")) {
    const current = link.dataset.page === ({ "": "home", mine: "jobs", nodes: "cluster", compare: "jobs" }[page] ?? page);
    attr(link, "aria-current", current ? "page" : null);
  }
  if (first) return;
  window.scrollTo(0, 0);
  main.querySelector("h1")?.focus({ preventScroll: true }); // so that a screen reader announces the new page
}

/** An address without a page opens the fleet if that is what runs. */
async function openFirstPage() {
  if (!location.hash && (await fleet.isMainWork()) && !location.hash) history.replaceState(null, "", "#/fleet");
  if (shown.name === null) turn();
}

function lost() {
  place(main, [h("h1", { tabindex: "-1" }, "Page not found"), h("p", {}, "There is no such page. ", h("a", { href: "#/" }, "Go to the trainings"))]);
  return {};
}

function keepHeader() {
  const line = document.getElementById("status");
  const banners = keepBanners(document.getElementById("banners"));
  const account = keepAccount(document.getElementById("token"));
  return () => {
    say(line, status()).classList.toggle("live", line.textContent === "live");
    banners();
    account();
    main.hidden = state.problems.peer?.status === 401; // a user who is signed out does not see old data
  };
}

function keepTheme() {
  const button = document.getElementById("theme");
  const dark = () => document.documentElement.dataset.theme === "dark" || (!document.documentElement.dataset.theme && matchMedia("(prefers-color-scheme: dark)").matches);
  const draw = () => {
    say(button, dark() ? "Light" : "Dark");
    attr(button, "aria-label", dark() ? "Use light colours" : "Use dark colours");
  };
  button.addEventListener("click", () => {
    const next = dark() ? "light" : "dark";
    document.documentElement.dataset.theme = next;
    try {
      localStorage.setItem("p2p-theme", next);
    } catch {
      // Storage is unavailable, so the choice is not saved.
    }
    draw();
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
  draw();
}

function keepKeys() {
  let before = null;
  document.getElementById("keys").addEventListener("click", showKeys);
  document.getElementById("skip").addEventListener("click", (event) => (event.preventDefault(), main.focus()));
  document.addEventListener("keydown", (event) => {
    const writing = event.target.closest?.("input:not([type=checkbox], [type=range]), select, textarea, dialog");
    if (event.key === "Escape" && writing && !event.target.closest("dialog")) event.target.blur();
    if (writing || event.ctrlKey || event.metaKey || event.altKey) return;
    const after = before;
    before = event.key === "g" ? "g" : null;
    if (after === "g" && GO[event.key]) location.hash = GO[event.key];
    else if (event.key === "?") showKeys();
    else if (event.key === "/") {
      const search = main.querySelector("[data-search]:not([hidden])");
      if (!search) {
        location.hash = GO.j;
        return;
      }
      event.preventDefault();
      search.focus();
      search.select();
    }
  });
}

const header = keepHeader();
keepTheme();
keepKeys();
subscribe(() => {
  header();
  shown.view?.update?.();
});
window.addEventListener("hashchange", turn);
setInterval(() => document.hidden || header(), 1_000); // ages keep advancing without new data
openFirstPage();
start();
