"""``/jobs/{id}/stack``: where in their code the Python processes of a job are, or were before it was ended.

Decides which attempt and node is meant. What is read, and how much, is decided by `p2p.worker.inspection.python_stack`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any
from urllib.parse import urlencode

from aiohttp import web

from coordination.errors import Refused
from p2p.api.responses.processes import Stack
from p2p.api.routes import stored_logs
from p2p.api.routes.logs import ATTEMPT, JOB, JOB_ID, NODE, RANK, attempt_worker, find_one, id_in_path
from p2p.api.routes.processes import ONE_OF_THEM, Running, running_attempt, told_by
from p2p.api.routes.queue import Nothing
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import Problem
from p2p.api.server.operation import operation
from p2p.worker.inspection import python_stack

routes = web.RouteTableDef()

MOST_ATTEMPTS = 5  # the newest, of which the newest with a stack is meant


@routes.post("/jobs/{id}/stack")
@operation("takeStack", Stack, body=Nothing, query=(RANK, NODE), path=JOB, problems=(404, 409, 503), beyond=ONE_OF_THEM)
async def take(request: web.Request, body: Nothing) -> web.Response:
    """Reads where in their code the Python processes of a running job are, and keeps it with the attempt. They run on
    meanwhile."""
    running = await running_attempt(request, "stack")
    if running.node is None:
        raise Refused(409, f"job {running.job} does not run now; what was kept is told by GET", field="id")
    return answer(request, await _ask(context(request), running, "asked for by hand"))


@routes.get("/jobs/{id}/stack")
@operation("getStack", Stack, query=(ATTEMPT, RANK), path=JOB, problems=(404, 409, 503))
async def kept(request: web.Request) -> web.Response:
    """Where in their code the processes of a job were when that was last read. That is done before a job is ended for
    its time limit, or for showing no sign of life. By default it is the newest attempt of which it is known."""
    node_context, job_id = context(request), id_in_path(request)
    job = await find_one(node_context, job_id, "stack")
    newest, named = job["attempt"], ATTEMPT.of(request)
    numbers = [named] if named is not None else range(newest, max(newest - MOST_ATTEMPTS, 0), -1)
    failure: Refused | Problem = Refused(404, f"no stack of job {job_id} is kept", field="attempt")
    for number in numbers:
        node = attempt_worker(job, number, RANK.of(request))
        if node is not None:
            try:
                return answer(request, await _ask(node_context, Running(job["id"], number, node)))
            except (Refused, Problem) as error:
                failure = error if error.status != 404 else failure
            with suppress(Refused, Problem):
                if text := await _stored_stack(node_context, job["id"], number, node):
                    return answer(request, {"job": job["id"], "attempt": number, "node": node, "text": text})
    raise failure


async def _stored_stack(node_context: Context, job: str, attempt: int, node: str) -> str:
    """The stacks in the stored copy of an attempt's logs; empty if there are none. Raises Refused and Problem (503)."""
    copy = await stored_logs.find(node_context, job, attempt, node)
    if copy is None:
        return ""
    return await stored_logs.read_restored(node_context, job, copy, (python_stack.FILE,), python_stack.kept)


async def _ask(node_context: Context, running: Running, why: str = "") -> Any:
    if running.node == node_context.settings.node_id:
        return await stack_here(node_context, running.job, running.attempt, why)
    return await told_by(node_context, running, "stack", f"?{urlencode({'take': why})}" if why else "")


async def stack_here(node_context: Context, job: str, attempt: int, why: str = "") -> dict[str, Any]:
    """The stacks of an attempt on this node: as they are now if there is a reason `why`, else those that were kept.
    Raises Refused (404, 409, 503)."""
    if not JOB_ID.fullmatch(job):
        raise Refused(404, f"there is no job {job[:80]!r}", field="job")  # it must not become the name of a folder
    if why:
        text = await node_context.take_stack(job, attempt, why)
        if text is None:
            raise Refused(409, f"job {job} does not run on {node_context.settings.node_id} now", field="id")
    else:
        text = await asyncio.to_thread(python_stack.kept, node_context.attempt_folder(job, attempt))
        if not text:
            raise Refused(404, f"no stack of attempt {attempt} of job {job} is kept", field="attempt")
    return {"job": job, "attempt": attempt, "node": node_context.settings.node_id, "text": text}


async def take_last(node_context: Context, job: str, attempt: int, node: str) -> None:
    """Has the node of an attempt keep its stacks, before it is given up. Where that fails the attempt ends without."""
    with suppress(Refused, Problem):
        await _ask(node_context, Running(job, attempt, node), "before it was given up: it showed no sign of life")
