"""``/file-usage`` reports file storage usage, and ``/delete-job-files`` frees space.

The leader serves both, and calls ``/peer/usage`` and ``/trees/free`` on each node.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from heapq import nlargest
from operator import attrgetter
from typing import Annotated, Any, NotRequired, cast

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from config import submitter
from coordination.access.callers import CALLER
from coordination.errors import Refused
from coordination.http.link import Address, Link, LinkBroken, LinkRefused
from coordination.jobs.field_types import Root, StrictModel, Text
from coordination.queue import commands as c
from coordination.reads.files.usage import DeletionTarget, StoredUsage
from coordination.responses import AsOf, says
from p2p.access.untrusted import is_untrusted
from p2p.api.server import ownership
from p2p.api.server.bodies import check_query, read_model
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import FRESHNESS, Header, Json, fresh, integer, operation
from p2p.api.server.other_nodes import AT_ONCE, gather
from p2p.api.server.policy import LOCAL, MEMBER, NODE, VIEWER, Policy, Routes
from p2p.api.server.relay import ask
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.system import disk_space
from p2p.system.tasks import spawn
from p2p.worker.folders.job_folders import delete_attempts

routes = Routes()

LIMIT = integer("limit", "maximum number of rows in each list", least=1, most=1_000, default=20)
USER = Header(submitter.HEADER, "the name for the jobs' records, unless a user's token gives it")
LARGE_TREES = 200  # each node reports the sizes of this many trees
JOBS_PER_ENTRY = 500
IN_USE_SECONDS = 4.0
FREE_SECONDS = 7.0  # a node that takes longer continues in the background
_JobId = Annotated[Text, Field(min_length=1, max_length=64)]


class JobsToClear(StrictModel):
    """Finished jobs whose files are to be deleted."""

    ids: Annotated[list[_JobId], Field(min_length=1, max_length=1_000)] = Field(
        description="ids of jobs, arrays or their runs"
    )
    force: bool = Field(False, description="include pinned jobs")
    inputs: bool = Field(False, description="also delete working directories and inputs, which prevents a retry")


class _ToFree(StrictModel):
    attempts: dict[str, int]  # job -> its newest attempt
    roots: list[Root]


class NodeSpace(TypedDict):
    used_bytes: Annotated[int, says("shared content is counted once")]
    limit_bytes: Annotated[int, says("limit from the setting files.disk_share")]
    cache_bytes: NotRequired[Annotated[int, says("environments, URL inputs and packages; partly in `used_bytes`")]]
    cache_limit_bytes: NotRequired[Annotated[int, says("limit from the setting files.cache_disk_share")]]
    disk_free_bytes: Annotated[int, says("free space on the node's disk")]


class NodeUsage(NodeSpace):
    """The space for files on one node."""

    node: str


class FileUsage(StoredUsage):
    """File storage usage, largest first in each list. Shared content is counted for each owner."""

    nodes: list[NodeUsage]
    silent: Annotated[list[str], says("nodes that did not respond")]
    in_one_place: NotRequired[
        Annotated[int | None, says("folders and snapshots that wait for a copy at another site or machine, if known")]
    ]
    as_of: AsOf


class Freed(TypedDict):
    freed_bytes: Annotated[int, says("total over all nodes")]
    nodes: Annotated[dict[str, int], says("bytes freed, by node")]
    later: Annotated[list[str], says("nodes that are down or busy, and delete their copies later")]


class DeletedJobFiles(Freed):
    """The result of deleting the files of jobs."""

    jobs: Annotated[int, says("number of jobs, counting each run of an array")]
    skipped: Annotated[list[str], says("jobs that were retried, pinned or pruned during the request")]


class _OwnUsage(NodeSpace):
    large_trees: NotRequired[dict[str, int]]  # bytes by root


@routes.get("/file-usage", Policy(VIEWER, extra_seconds=10.0))  # it queries every node
@operation("fileUsage", fresh(), query=(LIMIT, *FRESHNESS))
async def usage(request: web.Request) -> Json[FileUsage]:
    """Returns file storage usage by job, user, name and node."""
    node_context, limit = context(request), LIMIT.of(request)
    as_of = await node_context.read_point(request)
    found, silent = await gather(
        node_context, _others(node_context), "/peer/usage", lambda _, body: cast(_OwnUsage, dict(body)), shape=_OwnUsage
    )
    found[node_context.settings.node_id] = await _usage_here(node_context)
    sizes = {root: size for node_usage in found.values() for root, size in node_usage.pop("large_trees").items()}
    body = await node_context.dispatcher.ask(lambda reader: reader.files.usage(sizes, limit))
    spaces: Mapping[str, NodeSpace] = found
    nodes: list[NodeUsage] = [{"node": node, **spaces[node]} for node in sorted(found)]
    holders = node_context.dispatcher.files
    waiting = len(holders.in_one_place) + len(holders.jobs_in_one_place) if node_context.dispatcher.leads else None
    response: FileUsage = {**body, "nodes": nodes, "silent": silent, "in_one_place": waiting, "as_of": as_of}
    return answer(request, response, as_of=as_of)


@routes.get("/peer/usage", Policy(NODE, LOCAL))
async def usage_of_node(request: web.Request) -> Json[_OwnUsage]:
    """Returns this node's file storage usage, and the sizes of its largest trees."""
    check_query(request)
    return answer(request, await _usage_here(context(request)))


async def _usage_here(node_context: Context) -> _OwnUsage:
    files = node_context.files
    disk = await asyncio.to_thread(disk_space.usage, files.store.folder)
    largest = nlargest(LARGE_TREES, files.store.held(), key=attrgetter("size"))
    return {
        "used_bytes": files.store.used_bytes,
        "limit_bytes": int(disk.total * files.settings.disk_share),
        "cache_bytes": files.caches.used_bytes,
        "cache_limit_bytes": int(disk.total * files.settings.cache_disk_share),
        "disk_free_bytes": disk.free,
        "large_trees": {held.root: held.size for held in largest},
    }


def _others(node_context: Context) -> list[str]:
    """The other members, including those that are down."""
    return sorted({str(node) for node in node_context.cluster.names()} - {node_context.settings.node_id})


@routes.post("/delete-job-files", Policy(MEMBER, extra_seconds=30.0))  # it queries every node
@operation(
    "deleteJobFiles",
    fresh(),
    body=JobsToClear,
    example={"ids": ["01jb2x7k3m9qv4c8d5e6f"]},
    headers=(USER,),
    problems=(404, 409),
)
async def delete(request: web.Request, body: JobsToClear) -> Json[DeletedJobFiles]:
    """Deletes the outputs, snapshots, checkpoints and logs of finished jobs on all nodes. The records stay, and get the
    field `files_deleted`. Content that another job or a name needs stays too.

    Nothing is deleted if one of the jobs is unknown or unfinished. Without `force`, that also holds if one is pinned,
    or if another job waits for its outputs. Safe to repeat."""
    node_context = context(request)
    dispatcher = node_context.dispatcher
    dispatcher.check_leads()
    await ownership.check_jobs(node_context, body.ids, field="ids")
    reason = f"requested by {CALLER.get().name or 'a user'}"
    found = await dispatcher.ask(lambda reader: {id: reader.files.targets(id) for id in body.ids})
    targets = _checked(found, body)
    if not body.force and (awaited := await dispatcher.ask(lambda reader: reader.sources.first_awaited(body.ids))):
        raise Refused(409, "{1} waits for the outputs of {0}; nothing was deleted".format(*awaited), field="force")
    ids, roots, skipped = list(targets), set[str](), dict[str, str]()
    for at in range(0, len(ids), JOBS_PER_ENTRY):
        some = tuple(ids[at : at + JOBS_PER_ENTRY])
        command = c.DeleteFiles(dispatcher.now_ms(), some, reason, logs=True, inputs=body.inputs, force=body.force)
        deleted = await dispatcher.propose(command)
        roots.update(deleted.roots)
        skipped |= deleted.skipped
    arrays = {id for id, some in found.items() if len(some) > 1}
    attempts = {id: target.attempt for id, target in targets.items() if id not in skipped and id not in arrays}
    freed = await _free_everywhere(node_context, _ToFree(attempts=attempts, roots=sorted(roots)))
    result: DeletedJobFiles = {"jobs": len(attempts), "skipped": list(skipped), **_summary(freed)}
    return answer(request, result, as_of=node_context.as_of())


async def free_trees(node_context: Context, roots: Collection[str]) -> Freed:
    """Deletes the unneeded trees among `roots` on all nodes."""
    return _summary(await _free_everywhere(node_context, _ToFree(attempts={}, roots=sorted(roots))) if roots else {})


async def free_deleted(node_context: Context, attempts: Mapping[str, int], roots: Collection[str]) -> bool:
    """As `free_trees`, and also deletes the folders of jobs up to these attempts. Returns whether the nodes that are
    alive have finished."""
    freed = await _free_everywhere(node_context, _ToFree(attempts=dict(attempts), roots=sorted(roots)))
    return {node_context.settings.node_id, *node_context.files.others()}.isdisjoint(_summary(freed)["later"])


def _summary(freed: dict[str, dict[str, Any]]) -> Freed:
    return {
        "freed_bytes": sum(result["bytes"] for result in freed.values()),
        "nodes": {node: result["bytes"] for node, result in freed.items() if result["bytes"]},
        "later": [node for node, result in freed.items() if not result["complete"]],
    }


def _checked(found: dict[str, list[DeletionTarget]], body: JobsToClear) -> dict[str, DeletionTarget]:
    """All targets by id. Raises Refused (404, 409)."""
    for id, some in found.items():
        if not some:
            raise Refused(404, f"there is no job {id!r}; nothing was deleted", field="ids")
        if body.inputs and "." in id:
            raise Refused(409, f"{id} shares its inputs with its array; name the array instead", field="inputs")
        for target in some:
            if not target.is_finished:
                raise Refused(409, f"{target.id} has not finished; cancel it first. Nothing was deleted", field="ids")
            if target.is_pinned and not body.force:
                raise Refused(409, f"{target.id} is pinned; nothing was deleted", field="force")
    return {target.id: target for some in found.values() for target in some}


class _Freed(TypedDict):
    bytes: int
    complete: bool


async def _free_everywhere(node_context: Context, wanted: _ToFree) -> dict[str, dict[str, Any]]:
    """The result of ``/trees/free`` on each node. Any node may have the folder of an attempt."""
    files, raw, room = node_context.files, wanted.model_dump_json().encode(), asyncio.Semaphore(AT_ONCE)
    own, alive = node_context.settings.node_id, set(files.others())

    async def free_on(node: str) -> dict[str, Any]:
        if node == own:
            return await _free_here(node_context, wanted)
        async with room:
            if is_untrusted(node_context.access, node):  # it is no partner for files, but has its attempts' folders
                with suppress(PeerUnreachable, PeerRefused, Refused):
                    body = wanted.model_dump(mode="json")
                    return dict(
                        await ask(node_context, node, "/trees/free", seconds=FREE_SECONDS, body=body, shape=_Freed)
                    )
            for address in files.addresses([node] if node in alive else []):
                try:
                    return await asyncio.to_thread(_ask_to_free, address, raw)
                except (LinkBroken, LinkRefused):
                    continue
        return {"bytes": 0, "complete": False}

    tasks = {node: spawn(_FREEING, free_on(node)) for node in (own, *_others(node_context))}
    await asyncio.wait(tasks.values(), timeout=FREE_SECONDS)
    return {node: task.result() if task.done() else {"bytes": 0, "complete": False} for node, task in tasks.items()}


_FREEING: set[asyncio.Task[dict[str, Any]]] = set()


def _ask_to_free(address: Address, raw: bytes) -> dict[str, Any]:
    with closing(Link(address)) as link:
        return link.post("/trees/free", raw)


@routes.post("/trees/free", Policy(NODE, LOCAL))
async def free(request: web.Request) -> web.Response:
    """Deletes the given attempts' folders and unneeded trees. Responds with ``{"bytes", "complete"}``."""
    check_query(request)
    wanted = await read_model(request, _ToFree)
    return answer(request, await _free_here(context(request), wanted))


async def _free_here(node_context: Context, wanted: _ToFree) -> dict[str, Any]:
    """Waits briefly for files that are still in use, such as those of a job that has just finished."""
    freed, until = 0, time.monotonic() + IN_USE_SECONDS
    while True:
        size, complete = await _free_unused(node_context, wanted)
        freed += size
        if complete or time.monotonic() >= until:
            return {"bytes": freed, "complete": complete}
        await asyncio.sleep(IN_USE_SECONDS / 10)


async def _free_unused(node_context: Context, wanted: _ToFree) -> tuple[int, bool]:
    """The folders go first: their files may be hard links to the content of the trees."""
    busy = []

    def may_go(job: str, attempt: int) -> bool:
        if attempt > wanted.attempts.get(job, 0):
            return False
        if node_context.attempt_runs(job, attempt) is not False:  # a cancelled job may still be stopping
            busy.append(job)
            return False
        return True

    folders = node_context.settings.data_dir / "jobs"
    in_folders = await asyncio.to_thread(delete_attempts, folders, may_go) if wanted.attempts else 0
    in_trees, complete = await node_context.files.old.free(wanted.roots)
    return in_folders + in_trees, complete and not busy
