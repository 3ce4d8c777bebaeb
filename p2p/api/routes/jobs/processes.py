"""``/jobs/{id}/processes``: the current activity of a job's processes, for diagnosing a job that seems to hang."""

from __future__ import annotations

from typing import Annotated, Any, NamedTuple, cast
from urllib.parse import quote

from aiohttp import web
from typing_extensions import TypedDict

from coordination.errors import InvalidInput, Refused
from coordination.responses import says
from p2p.api.routes.jobs.logs import JOB, NODE, RANK, attempt_worker, find_job, find_one, id_in_path
from p2p.api.server import ownership
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.api.server.relay import ask
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.worker.inspection import summary
from p2p.worker.inspection.processes import Activity, InspectedProcess

routes = Routes()

ONE_OF_THEM = {"rank": "it is not given together with node"}

ASK_SECONDS = 6.0  # sampling takes one second, or more if another is in progress


class AttemptLocation(NamedTuple):
    """The newest attempt of a job, and the node that runs it; None if it does not run."""

    job: str
    attempt: int
    node: str | None


class JobProcess(TypedDict):
    """One process of a job, sampled over one second."""

    pid: int
    parent: int
    depth: Annotated[int, says("number of its ancestors within the job")]
    command: str
    state: Annotated[Activity, says("ended: a zombie, which its parent has not reaped")]
    says: Annotated[str, says("human-readable description of its activity")]
    idle_seconds: Annotated[float, says("how long the process is known to have been idle")]
    threads: int
    cpu_percent: Annotated[float, says("CPU use, in percent of one core")]
    memory_mb: float
    read_bytes_per_second: Annotated[int | None, says("disk reads; null if the node lacks permission to measure them")]
    written_bytes_per_second: int | None
    gpu_memory_mb: Annotated[int | None, says("null if it holds no GPU memory")]


class JobProcesses(TypedDict):
    """The processes of a job on one node."""

    job: str
    attempt: int
    node: Annotated[str | None, says("null if the job is not running")]
    says: Annotated[str, says("human-readable summary of their activity")]
    gpu_percent: Annotated[
        float | None, says("utilization of the job's busiest GPU; null without a GPU or a measurement")
    ]
    processes: Annotated[list[JobProcess], says("parents before their children")]
    left_out: Annotated[int, says("number of processes that are not listed")]


@routes.get("/jobs/{id}/processes", Policy(VIEWER, LOCAL))
@operation("getProcesses", query=(RANK, NODE), path=JOB, problems=(404, 409, 503), beyond=ONE_OF_THEM)
async def processes(request: web.Request) -> Json[JobProcesses]:
    """Describes what a running job's processes are doing or waiting for. The response has a summary, and each process's
    CPU, memory and disk use over one second."""
    node_context, running = context(request), await running_attempt(request, "processes")
    if running.node is None:
        return answer(request, _nothing(running))
    if running.node == node_context.settings.node_id:
        return answer(request, await look(node_context, running.job, running.attempt))
    return answer(request, cast(JobProcesses, await ask_its_node(node_context, running, "processes")))


async def running_attempt(request: web.Request, what: str) -> AttemptLocation:
    """Returns the requested attempt. Raises Refused (404, or 409 for an array)."""
    job_id, rank, node = id_in_path(request), RANK.of(request), NODE.of(request)
    if rank is not None and node is not None:
        raise InvalidInput("rank", "cannot be combined with node")
    job = await find_one(context(request), job_id, what)
    if job["state"] != "running":
        return AttemptLocation(job["id"], job["attempt"], None)
    if node is not None and node not in {job["worker"], *(member["worker"] for member in job.get("members") or ())}:
        raise Refused(404, f"job {job_id} does not run on {node[:80]!r}", field="node")
    return AttemptLocation(job["id"], job["attempt"], node or str(attempt_worker(job, job["attempt"], rank)))


async def check_job_owner(request: web.Request, job_id: str) -> None:
    """On any node: raises Refused (403, 404, 503) unless the caller may interact with this job's processes."""
    if ownership.is_restricted():
        job = await find_job(context(request), job_id)
        ownership.check_owner(f"job {job['id']}", job.get("user"), field="id")


async def ask_its_node(
    node_context: Context, running: AttemptLocation, what: str, query: str = "", shape: Any = dict
) -> Any:
    """Queries the attempt's node. Raises Problem (404, 503)."""
    assert running.node is not None
    path = f"/peer/{what}/{quote(running.job, safe='')}/{running.attempt}{query}"
    try:
        found = await ask(node_context, running.node, path, seconds=ASK_SECONDS, shape=shape)
        # A client connects to the attempt that the response names, which the node must not choose.
        return found | {key: value for key, value in running._asdict().items() if key in found}
    except PeerRefused as error:
        raise ProblemError(error.status, error.detail, field="id") from None
    except PeerUnreachable as error:
        raise ProblemError(503, f"the job's node {running.node} is unreachable: {error}", field="id") from None


async def look(node_context: Context, job: str, attempt: int) -> JobProcesses:
    """Returns the processes of a local attempt. Raises Refused (503)."""
    view = await node_context.attempt_processes(job, attempt)
    if view is None:
        return _nothing(AttemptLocation(job, attempt, node_context.settings.node_id))
    story = summary.story(
        view.processes, gpus=view.gpus, gpu_percent=view.gpu_percent, silent_seconds=view.silent_seconds
    )
    return {
        "job": job,
        "attempt": attempt,
        "node": node_context.settings.node_id,
        "says": view.hang or story,
        "gpu_percent": view.gpu_percent,
        "processes": [_shown(process) for process in view.processes],
        "left_out": view.left_out,
    }


def _nothing(running: AttemptLocation) -> JobProcesses:
    """The response for a job without processes, which may just have finished."""
    (job, attempt, node), text = running, "it has no process now"
    return JobProcesses(job=job, attempt=attempt, node=node, says=text, gpu_percent=None, processes=[], left_out=0)


def _shown(process: InspectedProcess) -> JobProcess:
    return {
        "pid": process.pid,
        "parent": process.parent,
        "depth": process.depth,
        "command": process.command,
        "state": process.state,
        "threads": process.threads,
        "cpu_percent": process.cpu_percent,
        "memory_mb": process.memory_mb,
        "read_bytes_per_second": process.read_bytes_per_second,
        "written_bytes_per_second": process.written_bytes_per_second,
        "gpu_memory_mb": process.gpu_memory_mb,
        "says": summary.says(process),
        "idle_seconds": process.idle.seconds,
    }
