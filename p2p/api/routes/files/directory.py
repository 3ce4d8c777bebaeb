"""``/directory`` finds out whether any node has a directory, so that a client can warn before a job fails to start."""

from __future__ import annotations

import asyncio
import stat
import threading
from pathlib import Path
from typing import Annotated
from urllib.parse import urlencode

from aiohttp import web
from typing_extensions import TypedDict

from coordination.responses import says
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, flag, operation, string
from p2p.api.server.other_nodes import ASK_SECONDS, gather
from p2p.api.server.policy import LOCAL, MEMBER, Policy, Routes

routes = Routes()

PATH = string("path", "absolute path of the directory", default="/")
THIS_NODE_ONLY = flag("here", "1: only look on this node")
_looking = threading.BoundedSemaphore(2)  # a hung network file system must not take all threads


class Directory(TypedDict):
    """Whether a directory exists on the nodes that run jobs."""

    exists: Annotated[bool | None, says("true if a live node has it, false if none has it, null if that is unknown")]


@routes.get("/directory", Policy(MEMBER, LOCAL))
@operation("findDirectory", query=(PATH, THIS_NODE_ONLY))
async def directory(request: web.Request) -> Json[Directory]:
    """Reports whether any node that runs jobs has this directory."""
    node_context, path = context(request), PATH.of(request)
    found = [await _look_here(node_context, path)] if node_context.settings.worker else []
    if True not in found and not THIS_NODE_ONLY.of(request):
        others = [
            node
            for node, member in node_context.nodes().items()
            if node != node_context.settings.node_id and member["state"] in ("alive", "suspect")
        ]
        query = f"/directory?{urlencode({'path': path, 'here': 1})}"
        answers, silent = await gather(node_context, others, query, lambda _, body: body["exists"])
        found += [*answers.values(), *(None for _ in silent)]
        if not any(member.get("resources") for member in node_context.nodes().values()):
            found.append(None)  # the nodes that will run jobs have not joined yet
    return answer(request, {"exists": True if True in found else None if None in found else False})


async def _look_here(node_context: Context, path: str) -> bool | None:
    public_only = node_context.settings.work.job_user is not None
    try:
        async with asyncio.timeout(ASK_SECONDS / 2):
            return await asyncio.to_thread(_exists, Path(path), public_only=public_only)
    except TimeoutError:
        return None


def _exists(path: Path, *, public_only: bool) -> bool | None:
    """A node whose jobs run as another user must not reveal what is in private directories."""
    if not path.is_absolute() or not _looking.acquire(blocking=False):
        return None
    try:
        if public_only and not all(above.stat().st_mode & stat.S_IXOTH for above in reversed(path.resolve().parents)):
            return None
        return stat.S_ISDIR(path.stat().st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return False
    except (OSError, ValueError, RuntimeError):
        return None
    finally:
        _looking.release()
