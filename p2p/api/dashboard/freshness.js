// The status in the header, the Cluster page's line about the journal, and the banners
// that warn about stale data, a missing leader or an unreachable node.

import { h, list, say } from "./dom.js";
import { clock, count, duration, plural } from "./format.js";
import { age, now, state } from "./store.js";

const OLD_SECONDS = 15;
const CHANGE_MS = 20_000; // how long a leader change is announced

/** The header's status: "live", or else what is wrong with the data. */
export function status() {
  const { peer, queue, lost } = state;
  if (!peer) {
    const refused = state.problems.peer?.status === 401;
    return lost ? "This node is not responding." : refused ? "You are not signed in." : "Loading…";
  }
  const isStale = lost || (queue?.as_of ?? peer.as_of)?.consistency === "stale" || Math.max(age("peer"), queue ? age("queue") : 0) > OLD_SECONDS;
  return [!peer.leader_id && "no leader", isStale && "stale", state.stream !== "live" && "events not connected"].filter(Boolean).join(" · ") || "live";
}

/** Which node serves the page, and how current its view of the journal is. */
export function journalFacts() {
  const { peer, queue } = state;
  if (!peer) return "";
  const asOf = queue?.as_of ?? peer.as_of;
  const old = Math.max(age("peer"), age(queue ? "queue" : "peer"));
  return [
    `through ${peer.node_id} (${peer.role})`,
    peer.leader_id ? `leader ${peer.leader_id}` : "no leader",
    `term ${count(peer.term)}`,
    `entry ${count(asOf?.index)}`,
    `${asOf?.consistency ?? ""}, ${old < 3 ? "now" : old === Infinity ? "of unknown age" : `${duration(Math.floor(old))} old`}`,
  ].join(" · ");
}

/** The current banners as [{id, kind, text, age, way, links}]. `text` is constant while its condition lasts. */
export function due() {
  const { peer, queue, lost } = state;
  const found = [];
  const old = Math.max(age("peer"), queue ? age("queue") : 0);
  const refused = Object.values(state.problems).find((problem) => problem.status === 401);
  if (refused) {
    found.push({ id: "token", kind: "warn", text: "This node requires a token. Click Sign in at the top to enter yours." });
  }
  if (lost) {
    found.push({
      id: "lost",
      kind: "bad",
      text: peer
        ? `${peer.node_id}, which serves this page, is not responding. The data shown is from ${clock(now() - age("peer"))}.`
        : "The node that serves this page is not responding.",
      age: peer ? old : null,
      way: "Continue at",
      links: others(),
    });
  } else if (peer && !peer.leader_id) {
    found.push({ id: "leaderless", kind: "bad", age: old, ...leaderless(peer) });
  } else if (queue?.as_of?.consistency === "stale") {
    found.push({ id: "stale", kind: "warn", text: `Stale copy: the leader ${peer?.leader_id ?? ""} did not confirm this in time.`, age: old });
  } else if (peer && old > OLD_SECONDS) {
    const why = Object.values(state.problems)[0]?.message;
    found.push({ id: "old", kind: "warn", text: why ? `This data is out of date: ${why}.` : "This data is out of date.", age: old });
  }
  if (!lost && peer?.leader_id && state.change && performance.now() - state.change.at < CHANGE_MS) {
    const { from, to } = state.change;
    found.push({ id: "changed", kind: "info", text: `${to} is now the leader, in term ${count(peer.term)}, replacing ${from}. All acknowledged writes are kept.` });
  }
  if (!lost && peer && found.length === 0) found.push(...oldParts());
  if (!lost && peer?.not_ready && peer.leader_id && peer.not_ready_code !== "no_leader") {
    found.push({ id: "unready", kind: "warn", text: `${peer.node_id} is not ready: ${peer.not_ready}.` });
  }
  return found;
}

const PARTS = { nodes: "the nodes", alerts: "alerts", history: "the past hour" };

/** Banners for topics that fail to refresh while the others succeed, which would otherwise look current. */
function oldParts() {
  return Object.keys(PARTS)
    .filter((name) => state.problems[name] && Number.isFinite(age(name)) && age(name) > OLD_SECONDS)
    .map((name) => ({ id: `old-${name}`, kind: "warn", text: `The data for ${PARTS[name]} is out of date: ${state.problems[name].message}.`, age: age(name) }));
}

/** Returns {text, way, links}. It links only to nodes that this node cannot reach. Those that it reaches would have reported a leader by gossip, but
 * the others may have one. */
function leaderless(peer) {
  const members = Object.entries(state.nodes?.nodes ?? {});
  const voters = peer.voters?.length ? peer.voters : members.filter(([, node]) => node.role !== "worker").map(([name]) => name);
  const there = (name) => name === peer.node_id || (state.nodes?.nodes?.[name]?.state === "alive" && !peer.unreached_voters?.includes(name));
  const missing = voters.filter((name) => !there(name));
  const majority = Math.floor(voters.length / 2) + 1;
  if (!voters.length) return { text: "No leader is known. Nothing can be changed until there is one." };
  if (voters.length - missing.length >= majority) return { text: "No leader: one is being elected. Nothing can be changed until then. Running jobs continue." };
  const some = missing.length === 1 ? missing[0] : `${missing.slice(0, 5).join(", ")}${missing.length > 5 ? ", …" : ""}`;
  return {
    text:
      `No leader: ${peer.node_id} is cut off. It reaches ${voters.length - missing.length} of ${plural(voters.length, "voter")} and a majority is ` +
      `${majority}; no node that it reaches has a leader. Nothing can be changed, but running jobs continue. This page shows the node's own copy.`,
    way: `Start ${missing.length === 1 ? "" : "one of "}${some} again. If they are running and only the network is broken, continue at`,
    links: others((_, name) => missing.includes(name)),
  };
}

/** The dashboards of the other nodes that have an address, as [name, URL], with those last seen alive first. */
function others(fits = () => true) {
  const rank = { alive: 0, suspect: 1 };
  return Object.entries(state.nodes?.nodes ?? {})
    .filter(([name, node]) => name !== state.peer?.node_id && /^[\w.:[\]-]+:\d+$/.test(node.address ?? "") && node.state !== "left" && fits(node, name))
    .sort((a, b) => (rank[a[1].state] ?? 2) - (rank[b[1].state] ?? 2))
    .slice(0, 6)
    .map(([name, node]) => [name, `${protocolOf(node.address)}//${node.address}/dashboard${location.hash}`]);
}

/** A node accepts plain HTTP from its own machine, which says nothing about the nodes on other machines. */
function protocolOf(address) {
  const isLocal = (host) => /^(localhost|127\.|\[::1\])/.test(host);
  return isLocal(location.host) && !isLocal(address) ? "https:" : location.protocol;
}

function banner(notice) {
  const text = h("span");
  const old = h("span", { class: "age", "aria-hidden": "true" }); // otherwise a screen reader would announce every second
  const links = h("span", { class: "links" });
  const ways = list(
    links,
    ([name]) => name,
    () => {
      const link = h("a", { rel: "noreferrer" });
      return { node: link, update: ([name, url]) => (say(link, name), link.setAttribute("href", url)) };
    },
  );
  const way = h("span");
  const node = h("p", { class: `banner ${notice.kind}`, "data-banner": notice.id }, h("span", { class: "mark", "aria-hidden": "true" }, "!"), h("span", {}, text, old, h("span", { class: "ways" }, way, links)));
  return {
    node,
    update(next) {
      node.className = `banner ${next.kind}`;
      say(text, next.text);
      say(old, next.age === Infinity ? " The data's age is unknown." : next.age >= 5 ? ` The data is ${duration(Math.floor(next.age))} old.` : "");
      links.parentNode.hidden = !next.links?.length;
      say(way, next.way);
      ways(next.links ?? []);
    },
  };
}

/** Updates the banners in `root`, and greys out the page when its data is stale. */
export function keepBanners(root) {
  const show = list(root, (notice) => notice.id, banner);
  return () => {
    const found = due();
    show(found);
    document.body.classList.toggle("old", found.some((notice) => notice.kind === "bad"));
  };
}

