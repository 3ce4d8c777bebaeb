"""``/package-settings`` lets a client find out whether the nodes install packages as its own machine does."""

from __future__ import annotations

import asyncio
import os
import threading
from typing import Annotated

from aiohttp import web
from typing_extensions import TypedDict

from coordination.access.callers import CALLER
from coordination.responses import says
from p2p.access import confinement
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, flag, operation
from p2p.api.server.other_nodes import ASK_SECONDS, gather
from p2p.api.server.policy import LOCAL, MEMBER, Policy, Routes
from p2p.system.job_user import JobUser, UnusableJobUser, acting
from p2p.system.packages import fingerprints
from p2p.worker.confinement import variables
from p2p.worker.launch import user_processes
from p2p.worker.machine import default_python, job_environment

routes = Routes()

THIS_NODE_ONLY = flag("here", "1: only those of this node")
CONFINED = flag("confined", "1: those of a confined job, even if the caller's jobs are not confined")
OWN_SECONDS = 4.0  # for the node that the client asks; the others have less time
_reading = threading.BoundedSemaphore(4)  # a hung network file system must not take all threads


class PackageSettings(TypedDict):
    """The package indexes, options of pip and default Python that the caller's jobs get on every node."""

    shared: Annotated[list[str], says("a digest of each, without any login; empty if a node has not responded")]


@routes.get("/package-settings", Policy(MEMBER, LOCAL))
@operation("getPackageSettings", query=(THIS_NODE_ONLY, CONFINED))
async def package_settings(request: web.Request) -> Json[PackageSettings]:
    """Lists digests of the package settings that all nodes which run jobs have in common."""
    node_context = context(request)
    is_confined = CONFINED.of(request) or confinement.applies_to(node_context.access, CALLER.get().name)
    seconds = ASK_SECONDS if THIS_NODE_ONLY.of(request) else OWN_SECONDS
    found = [await _read_here(node_context, seconds, is_confined=is_confined)] if node_context.settings.worker else []
    if not THIS_NODE_ONLY.of(request):
        others = [
            node
            for node, member in node_context.nodes().items()
            if node != node_context.settings.node_id and member["state"] == "alive" and member.get("resources")
        ]
        query = f"/package-settings?here=1&confined={int(is_confined)}"
        answers, silent = await gather(node_context, others, query, lambda _, body: set(body["shared"]))
        found += [*answers.values(), *(set() for _ in silent)]
    return answer(request, {"shared": sorted(set.intersection(*found)) if found else []})


async def _read_here(node_context: Context, seconds: float, *, is_confined: bool) -> set[str]:
    user = node_context.settings.work.job_user
    try:
        async with asyncio.timeout(seconds):
            return await asyncio.to_thread(_of_jobs, user, seconds * 0.75, is_confined=is_confined)
    except (TimeoutError, UnusableJobUser, OSError):
        return set()


def _of_jobs(user_name: str | None, python_seconds: float, *, is_confined: bool) -> set[str]:
    if not _reading.acquire(blocking=False):
        return set()
    try:
        env, user = job_environment.environment(os.environ), JobUser.named(user_name) if user_name else None
        if user is not None:
            env = user_processes.environment(user, None, env)
        if is_confined:  # its home is not that of the node's user
            env = variables.inherited(env) | {"HOME": os.devnull}
        with acting(user):
            found = fingerprints.of_machine(env)
        version = default_python.version(env, user, python_seconds)
        return found | {fingerprints.of_python(version)} if version else found
    finally:
        _reading.release()
