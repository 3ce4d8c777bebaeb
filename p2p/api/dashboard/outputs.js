// A job's files by attempt, published or in its latest snapshot, each as a download: the first few that it wrote, or all of them. The node may
// require the token even for their names. The page prompts for it only when the user clicks a button.

import { needs } from "./account.js";
import { Problem, get, open } from "./api.js";
import { attempt } from "./dialog.js";
import { changed, h, optionsOf, place, say, table } from "./dom.js";
import { bytes, clock, count, percent, plural } from "./format.js";
import { where } from "./files.js";

const MOST = 200; // on a page of all files
const FIRST = 5; // of the files that the job wrote

const keyOf = (output) => `${output.attempt}.${output.rank}.${output.isSnapshot ? 1 : 0}`;

const partsOf = ({ members, attempt: number, at }) => members.filter((member) => member.outputs).map(({ rank, outputs: tree }) => ({ ...tree, attempt: number, rank, at, isSnapshot: true }));

/** The trees of a job's latest snapshot that no published outputs supersede (as in `p2p.api.routes.files.outputs`), its published outputs, and the last snapshots of earlier attempts that have none. */
function treesOf({ outputs: left = [], snapshot, earlier_snapshots: earlier = [], state }) {
  const supersedes = (output) => output.attempt > snapshot.attempt || (output.attempt === snapshot.attempt && (output.ok || snapshot.final));
  const latest = snapshot && state !== "completed" ? partsOf(snapshot).filter(({ rank }) => !left.some((output) => output.rank === rank && supersedes(output))) : [];
  const trees = [...latest, ...left];
  return [...trees, ...earlier.flatMap(partsOf).filter((part) => !trees.some((output) => output.attempt === part.attempt && output.rank === part.rank))];
}

export function outputs(job, signal) {
  const told = h("span", { class: "dim" });
  const whose = h("select", { "aria-label": "Source of the files", onchange: () => turn(0) });
  const options = optionsOf(whose);
  const rows = table("Output files", [["File", null], ["Size", "n"], ["Permissions", "n extra mode"], ["Download", "acts"]]);
  const more = h("p", { class: "dim" });
  const [back, on] = [["Previous", -MOST], ["Next", MOST]].map(([text, step]) => h("button", { type: "button", hidden: true, onclick: () => turn(after + step) }, text));
  const give = needs(h("button", { type: "button", onclick: () => look(true) }, "Show files"), "member");
  const node = h("section", { class: "card files-card", "aria-labelledby": "left-title", hidden: true }, h("div", { class: "row" }, h("h2", { id: "left-title" }, "Files"), told, h("span", { class: "push" }), whose, give), rows.node, h("div", { class: "row" }, more, back, on));

  let earlier = new Set(); // the choices that are snapshots of earlier attempts

  let called = job; // in commands
  let [isAll, after, asked] = [false, 0, 0];

  function turn(to) {
    after = to;
    if (whose.value) look();
  }

  async function look(asks = false) {
    const mine = ++asked;
    const [number, rank, isSnapshot] = whose.value.split(".");
    const which = { attempt: number, rank, ...(isSnapshot === "1" ? { snapshot: 1 } : {}) };
    try {
      const { body } = await get(`/jobs/${encodeURIComponent(job)}/files?${new URLSearchParams({ ...which, ...(isAll ? { limit: MOST, after } : { limit: FIRST, written: 1 }) })}`, { signal, asks });
      if (mine === asked) draw(body);
    } catch (problem) {
      if (signal.aborted) return;
      rows.node.hidden = true;
      give.hidden = false;
      say(more, problem.status === 401 ? "Listing the files requires a token." : `The files cannot be shown${problem.status === 403 ? "" : " now"}: ${problem.sentence ?? problem.message}`);
    }
  }

  function draw({ left, attempt: number, rank, snapshot, files, more: others, total }) {
    const output = snapshot ?? left.find((candidate) => candidate.attempt === number && candidate.rank === rank);
    const which = isAll ? `${plural(output.files, "file")}, ${bytes(output.size)}, on ${where(output.nodes)}` : `${count(total)} written`;
    say(told, `${snapshot ? `snapshot of ${clock(snapshot.at)}: ` : ""}${which}`);
    if (changed(rows.body, files)) place(rows.body, files.map(row));
    [back.hidden, on.hidden] = [!after, !isAll || !others];
    rows.node.hidden = !files.length;
    give.hidden = true;
    const option = earlier.has(whose.value) ? `--attempt ${number} ` : "";
    const part = others || after ? `${isAll ? `${count(after + 1)} to ` : "The first "}${count(after + files.length)} of ${count(total)} are shown. ` : "";
    say(more, total ? `${part}p2pctl fetch ${option}${called} FOLDER downloads all of them.` : "It has written no files.");
  }

  function row(file) {
    const button = file.href ? h("button", { type: "button", "aria-label": `Download ${file.path}`, onclick: () => attempt(button, () => save(file, button), null) }, "Download") : null;
    return h("tr", {}, h("th", { scope: "row" }, file.path, file.target === null ? null : h("span", { class: "dim" }, ` → ${file.target}`)), h("td", { class: "n" }, file.kind === "file" ? bytes(file.size) : file.kind), h("td", { class: "n extra mode" }, file.permissions), h("td", { class: "acts" }, button));
  }

  /** Fetches the file and then saves it, because a plain link cannot send the Authorization header. */
  async function save(file, button) {
    const response = await open(file.href, { signal, asks: true });
    let come = 0;
    const counted = new TransformStream({
      transform(piece, on) {
        come += piece.length;
        say(button, percent((100 * come) / file.size));
        on.enqueue(piece);
      },
    });
    try {
      const url = URL.createObjectURL(await new Response(response.body.pipeThrough(counted)).blob());
      h("a", { href: url, download: file.path.split("/").at(-1) }).click();
      setTimeout(() => URL.revokeObjectURL(url), 60_000);
    } catch (error) {
      if (!signal.aborted) throw new Problem(0, `the download was interrupted: ${error.message}`);
    } finally {
      say(button, "Download");
    }
  }

  return {
    node,
    /** Chooses between all files, which include the uploaded ones, and those that the job wrote. */
    showAll(wanted) {
      if (wanted === isAll) return;
      isAll = wanted;
      turn(0);
    },
    update(record) {
      called = record.number;
      const left = treesOf(record);
      node.hidden = !left.length;
      if (!left.length || !changed(node, left)) return;
      earlier = new Set((record.earlier_snapshots ?? []).flatMap(partsOf).map(keyOf));
      const gang = left.some((output) => output.rank);
      const newestFirst = [...left].sort((a, b) => b.attempt - a.attempt);
      // A new snapshot of the same attempt leaves the selection as it is.
      const hasOtherChoices = changed(whose, newestFirst.map(keyOf));
      options(newestFirst.map((output) => [keyOf(output), `attempt ${output.attempt}${gang ? `, rank ${output.rank}` : ""}${output.isSnapshot ? ", snapshot" : output.ok ? "" : ", failed"}`]));
      const [newest] = newestFirst;
      if (hasOtherChoices) after = 0;
      if (hasOtherChoices) whose.value = keyOf(newest.isSnapshot ? newest : (left.find((output) => output.ok) ?? newest));
      whose.hidden = left.length < 2;
      look();
    },
  };
}
