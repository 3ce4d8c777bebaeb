"""``/jobs/{id}/files``: the outputs of a job's attempts, from any node that stores them.

By default it serves the latest snapshot unless published outputs supersede it, or else the newest completed attempt, or
else the newest attempt. Unlike logs, files need the token even on the node's own machine (`security`).
"""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Annotated, Any, Literal
from urllib.parse import quote, urlencode

from aiohttp import web
from typing_extensions import TypedDict

from coordination.errors import OutcomeUnknown, Refused
from coordination.http.link import BYTES
from coordination.jobs.received import AnyRecord
from coordination.jobs.records import FileTree, LeftFiles
from coordination.queue.tables import deleted_files
from coordination.responses import At, says
from p2p.api.routes.files.downloads import download, path_in
from p2p.api.routes.jobs.logs import JOB, find_job, id_in_path
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import DeclaredAnswer, Header, Json, flag, integer, operation
from p2p.api.server.policy import LOCAL, MEMBER, Policy, Routes
from p2p.api.server.turns import turn
from p2p.transfer.download import Unavailable
from p2p.transfer.fetching.results import snapshot_of
from p2p.transfer.tree import Entry, Tree

routes = Routes()

NEW_SECONDS = 2.0  # a busy node may not have reported a tree of this age yet (`p2p.loops.file_report`)
LOOK_SECONDS = 0.1
MOST_LOOKS = 8

ATTEMPT = integer(
    "attempt",
    "attempt number; by default that of the latest snapshot, the newest completed, or the newest",
    least=1,
    most=1 << 31,
)
SNAPSHOT = flag(
    "snapshot", "1: the latest snapshot, or the last of `attempt`, even if its attempt has published outputs"
)
RANK = integer("rank", "rank in a gang", least=0, most=1 << 20)
WRITTEN = flag("written", "1: omit empty folders and unchanged uploads, and list likely models first")
AFTER = integer("after", "number of entries to skip", least=0, most=1 << 30, default=0)
LIMIT = integer("limit", "maximum number of entries", least=0, most=10_000, default=1_000)
PATH = {"path": ("the path of a file in the output folder", {"type": "string", "minLength": 1})}
_MODEL = re.compile(rb"\.(pt|pth|ckpt|safetensors|onnx|keras|h5|gguf|npz|pkl|joblib|msgpack|tar)$|model[^/]*\.bin$")
_TRAINING_STATE = re.compile(rb"(optim|sched|rng|random|scaler)[^/]*$")

RANGE = Header("Range", "byte range to return (RFC 9110 §14)")
IF_RANGE = Header("If-Range", "ETag of the partial download; if the file has changed, all of it is returned")
SNAPSHOT_AT = "X-P2P-Snapshot-At"
_FILE_HEADERS = (
    Header("Content-Disposition", "the file name"),
    Header("ETag", "changes when the content changes"),
    Header(
        SNAPSHOT_AT,
        "only for a file from a snapshot: when the snapshot was taken, in unix seconds",
        {"type": "number"},
        always=False,
    ),
)


class LeftFilesThere(LeftFiles):
    """An attempt's outputs, and the nodes that store them."""

    nodes: Annotated[list[str], says("nodes that store the outputs; empty if there is no leader")]


class ListedSnapshot(FileTree):
    """The snapshot whose files are listed. Its `root` changes when a newer snapshot replaces it."""

    at: At
    final: Annotated[bool, says("whether it was taken after the process had exited")]
    nodes: Annotated[list[str], says("the nodes that have it; empty if there is no leader")]


class FileOfJob(TypedDict):
    """A file, a link or an empty folder."""

    path: Annotated[str, says("path relative to the output folder")]
    kind: Literal["file", "link", "folder"]
    size: Annotated[int, says("bytes")]
    permissions: Annotated[str, says("octal mode, such as 644")]
    target: Annotated[str | None, says("target of a link")]
    href: Annotated[str | None, says("URL path from which a file can be downloaded")]


class JobFiles(TypedDict):
    """A job's outputs, with the file listing of one attempt."""

    job: str
    left: Annotated[list[LeftFilesThere], says("outputs of each attempt, newest first")]
    attempt: Annotated[int | None, says("the attempt whose files are listed; null if there are no outputs")]
    rank: int | None
    snapshot: Annotated[ListedSnapshot | None, says("null unless the listed files come from a snapshot")]
    files: Annotated[list[FileOfJob], says("sorted by path, except with `written`")]
    total: Annotated[int, says("number of entries on all pages")]
    more: Annotated[bool, says("whether more files follow; see the parameter `after`")]


@routes.get("/jobs/{id}/files", Policy(MEMBER, LOCAL))
@operation("listJobFiles", query=(ATTEMPT, RANK, SNAPSHOT, WRITTEN, AFTER, LIMIT), path=JOB, problems=(404, 409))
async def listing(request: web.Request) -> Json[JobFiles]:
    """Lists the attempts that have outputs, and the files of one of them.

    If the newest attempt has published no outputs, because it is running or its node was lost, the files are those of
    the latest snapshot, and `snapshot` gives its time. The same applies if the attempt failed without a final snapshot,
    because it may have died during a save. `attempt` then selects the files as they were when it exited. Of an
    earlier attempt without outputs it selects the last snapshot.
    """
    node_context = context(request)
    job = await _job(request)
    left = job["outputs"]
    chosen = _chosen(request, job)
    snapshot: ListedSnapshot | None = chosen.get("snapshot") if chosen else None
    finished_at = job.get("finished_at") or 0.0
    stored_at = {outputs["root"]: finished_at for outputs in left}
    if snapshot:
        stored_at.setdefault(snapshot["root"], snapshot["at"])
    nodes = await holders(node_context, stored_at)
    entries: Sequence[Entry] = ()
    if chosen is not None:
        entries = (await _tree(node_context, chosen["root"])).entries
    if entries and WRITTEN.of(request):
        entries = await _written(request, job, entries)
    after, limit = AFTER.of(request), LIMIT.of(request)
    async with turn(request, min(limit, len(entries))):
        body: JobFiles = {
            "job": job["id"],
            "left": [{**output, "nodes": nodes.get(output["root"], [])} for output in left],
            "attempt": chosen["attempt"] if chosen else None,
            "rank": chosen["rank"] if chosen else None,
            "snapshot": {**snapshot, "nodes": nodes.get(snapshot["root"], [])} if snapshot else None,
            "files": [_shown(job["id"], chosen, entry) for entry in entries[after : after + limit]] if chosen else [],
            "total": len(entries),
            "more": after + limit < len(entries),
        }
        return answer(request, body)


@routes.get(r"/jobs/{id}/files/{path:[\s\S]+}", Policy(MEMBER, LOCAL, held=True))  # a name may contain newlines
@operation(
    "getJobFile",
    {
        200: DeclaredAnswer(media=BYTES, about="the file", headers=_FILE_HEADERS),
        206: DeclaredAnswer(
            media=BYTES,
            about="the requested range",
            headers=(*_FILE_HEADERS, Header("Content-Range", "the byte range of this response")),
        ),
    },
    query=(ATTEMPT, RANK, SNAPSHOT),
    headers=(RANGE, IF_RANGE),
    path=JOB | PATH,
    problems=(404, 409, 416),
)
async def one_file(request: web.Request) -> web.StreamResponse:
    """Downloads one output file. The attempt or snapshot is chosen as for the file list."""
    job, path = await _job(request), path_in(request)
    chosen = _chosen(request, job)
    if chosen is None:
        raise Refused(404, f"job {job['id']} has left no files", field="id")
    headers = {SNAPSHOT_AT: str(chosen["snapshot"]["at"])} if "snapshot" in chosen else {}
    return await download(request, chosen["root"], path, added=headers)


async def _job(request: web.Request) -> AnyRecord:
    """The record of the job in the path. Raises Refused: 404, also if its files were deleted, and 409 for an array."""
    id = id_in_path(request)
    job = await find_job(context(request), id)
    if "counts" in job:
        raise Refused(409, f"{id} is an array; request a run's files: /jobs/{id}.INDEX/files", field="id")
    if "files_deleted" in job and not job["outputs"] and not job["snapshot"]:
        raise Refused(404, f"the files of job {id} were {deleted_files.describe(job['files_deleted'])}", field="id")
    return job


def _chosen(request: web.Request, job: AnyRecord) -> dict[str, Any] | None:
    """The requested tree, as a row of `outputs`; None if the request names none and the job has none. Raises Refused
    (404)."""
    attempt, rank, only_snapshot = ATTEMPT.of(request), RANK.of(request), SNAPSHOT.of(request)
    published, snapshots = (
        [output for output in trees if attempt in (None, output["attempt"]) and rank in (None, output["rank"])]
        for trees in ([dict(output) for output in job["outputs"]], _snapshot_trees(job, attempt))
    )
    if snapshots and (only_snapshot or not published):
        return snapshots[0]
    for dropped in job.get("dropped_snapshots", ()) if only_snapshot or not published else ():
        if dropped["attempt"] == attempt:
            what = f"the last snapshot of attempt {attempt} of job {job['id']}"
            raise Refused(404, f"{what} was dropped, because {dropped['reason']}", field="attempt")
    if only_snapshot:
        raise Refused(404, f"job {job['id']} has no such snapshot", field="snapshot")
    if not published and (attempt, rank) != (None, None):
        field, what = ("attempt", f"attempt {attempt}") if attempt is not None else ("rank", f"rank {rank}")
        raise Refused(404, f"{what} of job {job['id']} has left no files", field=field)
    if (
        snapshots
        and attempt is None
        and not job.get("interactive")
        and not any(_supersedes(output, snapshots[0]) for output in published)
    ):
        return snapshots[0]
    return next((output for output in published if output["ok"]), published[0] if published else None)


def _snapshot_trees(job: AnyRecord, attempt: int | None) -> list[dict[str, Any]]:
    """The outputs in the latest snapshot, or in the last of an earlier `attempt`, shaped like the rows of `outputs`."""
    snapshot = snapshot_of(job, attempt)
    if not snapshot or (job["state"] == "completed" and attempt in (None, job["attempt"])):
        return []
    taken = {"at": snapshot["at"], "final": snapshot["final"]}
    return [
        {**tree, "attempt": snapshot["attempt"], "rank": member["rank"], "snapshot": tree | taken}
        for member in snapshot["members"]
        if (tree := member["outputs"]) is not None
    ]


def _supersedes(published: dict[str, Any], snapshot: dict[str, Any]) -> bool:
    """An attempt that failed without a final snapshot may have died in the middle of a save, so its published files do
    not supersede its snapshot."""
    if published["attempt"] != snapshot["attempt"]:
        return bool(published["attempt"] > snapshot["attempt"])
    return bool(published["ok"] or snapshot["snapshot"]["final"])


async def holders(node_context: Context, stored_at: Mapping[str, float]) -> dict[str, list[str]]:
    """Returns the nodes that store each tree. Only the leader knows them, so the result is empty without one.
    `stored_at` has a time for each root. Waits briefly if a new tree lacks copies, whose reports may be late."""
    files = node_context.files
    nodes: dict[str, list[str]] = {}
    if not stored_at:
        return nodes
    copies = min(files.settings.copies, len(files.others()) + 1)
    awaited = [root for root, at in stored_at.items() if abs(time.time() - at) < NEW_SECONDS]
    with suppress(Refused, OutcomeUnknown):
        nodes |= await files.leader.holders(list(stored_at))
        for _ in range(MOST_LOOKS):
            awaited = [root for root in awaited if len(nodes.get(root, ())) < copies]
            if not awaited:
                break
            await asyncio.sleep(LOOK_SECONDS)
            nodes |= await files.leader.holders(awaited)
    return nodes


async def _tree(node_context: Context, root: str) -> Tree:
    """Returns the listing of a tree, from any node. Raises Refused (404)."""
    try:
        return await node_context.files.listed_anywhere(root)
    except Unavailable as error:
        raise Refused(404, f"no node that can be reached has these files: {error}", field="id") from None


async def _written(request: web.Request, job: AnyRecord, entries: Sequence[Entry]) -> list[Entry]:
    """The entries that differ from the job's working directory, or all of them if no node has that any more."""
    uploaded: Sequence[Entry] = ()
    if root := job.get("working_dir"):
        with suppress(Unavailable):
            uploaded = (await context(request).files.listed_anywhere(root)).entries
    async with turn(request, len(entries) + len(uploaded), line="written"):
        return await asyncio.to_thread(changed_entries, entries, uploaded, job.get("cwd") or ".")


def changed_entries(entries: Sequence[Entry], uploaded: Sequence[Entry], cwd: str) -> list[Entry]:
    """The paths of `entries` are relative to `cwd`, which is a folder of `uploaded`."""
    before, start = {entry.path: entry.content for entry in uploaded}, os.fsencode(cwd)
    files = (entry for entry in entries if entry.is_file or entry.is_link)
    changed = (
        entry for entry in files if before.get(posixpath.normpath(posixpath.join(start, entry.path))) != entry.content
    )
    return sorted(changed, key=_importance, reverse=True)


def _importance(entry: Entry) -> tuple[bool, bool, list[int], int]:
    """Models by their names, with the best and the latest first, and then other files by size."""
    if not _MODEL.search(entry.path) or _TRAINING_STATE.search(entry.path):
        return False, False, [], entry.size
    numbers = [int(digits) for digits in re.findall(rb"\d{1,18}", entry.path)]
    return True, bool(re.search(rb"best|final", entry.path)), numbers or [1 << 63], entry.size


def _shown(job: str, chosen: dict[str, Any], entry: Entry) -> FileOfJob:
    """Formats an entry. Programs should use `href`, because `path` cannot represent names that are not UTF-8."""
    whose = urlencode(
        {"attempt": chosen["attempt"], "rank": chosen["rank"]} | ({"snapshot": 1} if "snapshot" in chosen else {})
    )
    return {
        "path": os.fsdecode(entry.path),
        "kind": "file" if entry.is_file else "link" if entry.is_link else "folder",
        "size": entry.size,
        "permissions": f"{entry.mode & 0o777:03o}",
        "target": os.fsdecode(entry.content) if entry.is_link else None,
        "href": f"/jobs/{quote(job, safe='')}/files/{quote(entry.path)}?{whose}" if entry.is_file else None,
    }
