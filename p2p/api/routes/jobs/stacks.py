"""``/jobs/{id}/stack``: stack traces of a job's Python processes, current or saved before it was terminated.

This module chooses the attempt and node. `p2p.worker.inspection.python_stack` reads the stacks.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Annotated, cast
from urllib.parse import urlencode

from aiohttp import web
from typing_extensions import TypedDict

from coordination.errors import Refused
from coordination.responses import says
from p2p.api.routes.jobs import stored_logs
from p2p.api.routes.jobs.logs import ATTEMPT, JOB, JOB_ID, NODE, RANK, attempt_worker, find_one, id_in_path
from p2p.api.routes.jobs.processes import ONE_OF_THEM, AttemptLocation, ask_its_node, check_job_owner, running_attempt
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import LOCAL, MEMBER, VIEWER, Policy, Routes
from p2p.worker.inspection import python_stack

routes = Routes()

MOST_ATTEMPTS = 5  # number of recent attempts to search for a saved stack


class Stack(TypedDict):
    """The stack traces of an attempt's Python processes."""

    job: str
    attempt: int
    node: str
    text: Annotated[str, says("time of and reason for the dump, then each process and thread, innermost call first")]


@routes.post("/jobs/{id}/stack", Policy(MEMBER, LOCAL))
@operation("takeStack", body=Nothing, query=(RANK, NODE), path=JOB, problems=(404, 409, 503), beyond=ONE_OF_THEM)
async def take(request: web.Request, body: Nothing) -> Json[Stack]:
    """Takes stack traces of a running job's Python processes, and saves them with the attempt. The processes keep
    running."""
    await check_job_owner(request, id_in_path(request))
    running = await running_attempt(request, "stack")
    if running.node is None:
        raise Refused(409, f"job {running.job} does not run now; use GET for its saved stacks", field="id")
    return answer(request, await _ask(context(request), running, "on request"))


@routes.get("/jobs/{id}/stack", Policy(VIEWER, LOCAL))
@operation("getStack", query=(ATTEMPT, RANK), path=JOB, problems=(404, 409, 503))
async def kept(request: web.Request) -> Json[Stack]:
    """Returns a job's saved stack traces. They are also taken before a job is terminated for its time limit or for
    inactivity. The default is the newest attempt that has any."""
    node_context, job_id = context(request), id_in_path(request)
    job = await find_one(node_context, job_id, "stack")
    newest, named = job["attempt"], ATTEMPT.of(request)
    numbers = [named] if named is not None else range(newest, max(newest - MOST_ATTEMPTS, 0), -1)
    failure: Refused | ProblemError = Refused(404, f"no stack of job {job_id} is kept", field="attempt")
    for number in numbers:
        node = attempt_worker(job, number, RANK.of(request))
        if node is not None:
            try:
                return answer(request, await _ask(node_context, AttemptLocation(job["id"], number, node)))
            except (Refused, ProblemError) as error:
                failure = error if error.status != 404 else failure
            with suppress(Refused, ProblemError):
                if text := await _stored_stack(node_context, job["id"], number, node):
                    return answer(request, {"job": job["id"], "attempt": number, "node": node, "text": text})
    raise failure


async def _stored_stack(node_context: Context, job: str, attempt: int, node: str) -> str:
    """The stacks in the stored copy of an attempt's logs; empty if there are none. Raises Refused and Problem (503)."""
    copy = await stored_logs.find(node_context, job, attempt, node)
    if copy is None:
        return ""
    return await stored_logs.read_restored(node_context, job, copy, (python_stack.FILE,), python_stack.kept)


async def _ask(node_context: Context, running: AttemptLocation, why: str = "") -> Stack:
    if running.node == node_context.settings.node_id:
        return await stack_here(node_context, running.job, running.attempt, why)
    return cast(
        Stack, await ask_its_node(node_context, running, "stack", f"?{urlencode({'take': why})}" if why else "")
    )


async def stack_here(node_context: Context, job: str, attempt: int, why: str = "") -> Stack:
    """Returns the stacks of a local attempt: new ones if a reason `why` is given, or else the saved ones. Raises
    Refused (404, 409, 503)."""
    if not JOB_ID.fullmatch(job):
        raise Refused(404, f"there is no job {job[:80]!r}", field="job")  # the id is used as a folder name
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
    """Saves an attempt's stacks on its node before it is reaped. Failures are ignored."""
    with suppress(Refused, ProblemError):
        await _ask(node_context, AttemptLocation(job, attempt, node), "before it was terminated for inactivity")
