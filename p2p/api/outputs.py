"""``/jobs/{id}/files``: what a job has left in its output folder, attempt by attempt, from whichever node has it.

Decides which attempt is meant if none is named: the newest that completed, or else the newest. Who may ask is decided
by `security`: unlike logs, files are not for everybody on the node's machine.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any
from urllib.parse import quote, urlencode

from aiohttp import web

from coordination.errors import OutcomeUnknown, Refused
from p2p.api.context import Context, answer, context
from p2p.api.downloads import download, path_in
from p2p.api.logs import JOB, find_job, id_in_path
from p2p.api.operation import DeclaredAnswer, Header, integer, operation
from p2p.api.responses.files import JobFiles
from p2p.files.download import Unavailable
from p2p.files.link import BYTES
from p2p.files.tree import Entry, Tree

routes = web.RouteTableDef()

ATTEMPT = integer(
    "attempt", "which attempt; by default the newest that completed, or else the newest", least=1, most=1 << 31
)
RANK = integer("rank", "of a gang: the member of this rank", least=0, most=1 << 20)
AFTER = integer("after", "only what comes behind so many: those of the pages before", least=0, most=1 << 30, default=0)
LIMIT = integer("limit", "at most so many files", least=0, most=10_000, default=1_000)
PATH = {"path": ("the path of a file in the output folder", {"type": "string", "minLength": 1})}


def _text(name: str, about: str) -> Header:
    return Header(name=name, about=about, schema={"type": "string"})


RANGE = _text("Range", "only these bytes (RFC 9110 §14)")
IF_RANGE = _text("If-Range", "the ETag of what the client has begun with; if it is another file now, all of it comes")
_FILE_HEADERS = (
    _text("Content-Disposition", "its name"),
    _text("ETag", "changes when the content changes"),
)


@routes.get("/jobs/{id}/files")
@operation("listJobFiles", JobFiles, query=(ATTEMPT, RANK, AFTER, LIMIT), path=JOB, problems=(404, 409))
async def listing(request: web.Request) -> web.Response:
    """What a job has left: which attempts left something, and the files of one of them."""
    node_context = context(request)
    job = await _job(request)
    left: list[dict[str, Any]] = job["outputs"]
    nodes = await holders(node_context, [one["root"] for one in left])
    chosen = _chosen(request, job)
    entries: tuple[Entry, ...] = ()
    if chosen is not None:
        entries = (await _tree(node_context, chosen["root"])).entries
    after, limit = AFTER.of(request), LIMIT.of(request)
    body = {
        "job": job["id"],
        "left": [{**one, "nodes": nodes.get(one["root"], [])} for one in left],
        "attempt": chosen and chosen["attempt"],
        "rank": chosen and chosen["rank"],
        "files": [_shown(job["id"], chosen, entry) for entry in entries[after : after + limit]] if chosen else [],
        "more": after + limit < len(entries),
    }
    return answer(request, body)


@routes.get(r"/jobs/{id}/files/{path:[\s\S]+}")  # a name may have line ends
@operation(
    "getJobFile",
    {
        200: DeclaredAnswer(media=BYTES, about="the file", headers=_FILE_HEADERS),
        206: DeclaredAnswer(
            media=BYTES,
            about="the part that Range asked for",
            headers=(*_FILE_HEADERS, _text("Content-Range", "which bytes these are")),
        ),
    },
    query=(ATTEMPT, RANK),
    headers=(RANGE, IF_RANGE),
    path=JOB | PATH,
    problems=(404, 409, 416),
)
async def one_file(request: web.Request) -> web.StreamResponse:
    """One file that a job has left."""
    job, path = await _job(request), path_in(request)
    chosen = _chosen(request, job)
    if chosen is None:
        raise Refused(404, f"job {job['id']} has left no files", field="id")
    return await download(request, chosen["root"], path)


async def _job(request: web.Request) -> dict[str, Any]:
    """The record of the job in the path. Raises Refused (404, 409 for an array)."""
    id = id_in_path(request)
    job = await find_job(context(request), id)
    if "counts" in job:
        raise Refused(409, f"{id} is an array; ask for a member's files: /jobs/{id}.INDEX/files", field="id")
    return job


def _chosen(request: web.Request, job: dict[str, Any]) -> dict[str, Any] | None:
    """What the wanted attempt has left; None if none is named, and none has left anything. Raises Refused (404)."""
    attempt, rank = ATTEMPT.of(request), RANK.of(request)
    left = [one for one in job["outputs"] if attempt in (None, one["attempt"]) and rank in (None, one["rank"])]
    if not left and (attempt, rank) != (None, None):
        field, what = ("attempt", f"attempt {attempt}") if attempt is not None else ("rank", f"rank {rank}")
        raise Refused(404, f"{what} of job {job['id']} has left no files", field=field)
    return next((one for one in left if one["ok"]), left[0] if left else None)


async def holders(node_context: Context, roots: Iterable[str]) -> dict[str, list[str]]:
    """The nodes that have each of these trees now; empty if nobody leads, for only the leader knows."""
    wanted = list(dict.fromkeys(roots))
    try:
        return await node_context.files.leader.holders(wanted) if wanted else {}
    except (Refused, OutcomeUnknown):
        return {}


async def _tree(node_context: Context, root: str) -> Tree:
    """The list of a tree, from this node or another. Raises Refused (404)."""
    try:
        return await node_context.files.listed_anywhere(root)
    except Unavailable as error:
        raise Refused(404, f"no node that can be reached has these files: {error}", field="id") from None


def _shown(job: str, chosen: dict[str, Any], entry: Entry) -> dict[str, Any]:
    """An entry for people. `href` is for programs: a name that is no text cannot be put together again from `path`."""
    whose = urlencode({"attempt": chosen["attempt"], "rank": chosen["rank"]})
    return {
        "path": os.fsdecode(entry.path),
        "kind": "file" if entry.is_file else "link" if entry.is_link else "folder",
        "size": entry.size,
        "permissions": f"{entry.mode & 0o777:03o}",
        "target": os.fsdecode(entry.content) if entry.is_link else None,
        "href": f"/jobs/{quote(job, safe='')}/files/{quote(entry.path)}?{whose}" if entry.is_file else None,
    }
