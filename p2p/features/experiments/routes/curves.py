"""``/curves``: charts of the metrics that jobs reported, with one line per job.

Collects the input of `coordination.reads.experiments.curves`: each job's result from the journal, and each attempt's
reports from its node or from the stored copy. Attempts with neither are listed as missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, Any
from urllib.parse import quote, urlencode

from aiohttp import web
from typing_extensions import TypedDict

from config.units import LATEST
from coordination.errors import InvalidInput, Refused
from coordination.jobs.received import AnyRecord, as_record
from coordination.jobs.states import JobState
from coordination.reads.experiments.curves import (
    Chart,
    Curve,
    ReportedSample,
    continues,
    has_too_many,
    laid_over,
    of_job,
    thinned,
)
from coordination.reads.experiments.metric_order import DisplayOrder, for_display, objectives_of
from coordination.responses import AsOf, says
from p2p.api.routes.jobs import stored_logs
from p2p.api.routes.jobs.logs import JOB_ID, attempt_worker
from p2p.api.server.bodies import check_query, ids_in, query_int, query_number
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import FRESHNESS, Json, fresh, operation, string
from p2p.api.server.policy import LOCAL, NODE, VIEWER, Policy, Routes
from p2p.api.server.relay import ask
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.worker.logs.log_trees import CURVES
from p2p.worker.reports import progress_log
from p2p.worker.reports.progress_log import Reported
from p2p.worker.reports.report_file import TOO_MANY, ReportFiles, SampleWindow

routes = Routes()

MOST_JOBS = 100
MOST_ATTEMPTS = 10  # per job; the newest are used
MOST_POINTS, LEAST_POINTS, ALL_POINTS = 500, 20, 100_000  # per line, and per response
ASK_SECONDS = 1.0
JOBS = replace(
    string("jobs", "comma-separated job ids; an array's id selects its runs", more={"minLength": 1}),
    required=True,
)
NAME = string("name", "only this metric, such as train.loss")
OVER = string("over", "the x axis: `time` or another metric; by default the reported step")
REPORT_FILES = web.AppKey("report_files", ReportFiles)


class DrawnJob(TypedDict):
    id: str
    name: str | None
    state: JobState


class DrawnLine(TypedDict):
    jobs: Annotated[list[str], says("the job that the line belongs to, or several jobs with one point each")]
    points: Annotated[Sequence[Sequence[float]], says("[x, y] pairs, sorted by x")]


class DrawnNumber(TypedDict):
    """The chart of one metric, across all jobs that reported it."""

    name: Annotated[str, says("path of the metric in the JSON report, such as train.loss")]
    over: Annotated[
        str, says("the x axis: another metric, `time` (seconds since the job started), `index` or `job` (in order)")
    ]
    lines: list[DrawnLine]


class MissingAttempt(TypedDict):
    job: str
    attempt: int
    node: str
    why: str


class Curves(TypedDict):
    """One chart for each metric that the jobs reported."""

    jobs: list[DrawnJob]
    charts: Annotated[list[DrawnNumber], says("most informative first")]
    display_order: DisplayOrder
    missing: Annotated[list[MissingAttempt], says("attempts whose reports are unavailable")]
    warnings: Annotated[list[str], says("reported data that is not drawn, such as metrics beyond the first 100")]
    as_of: AsOf


@routes.get("/curves", Policy(VIEWER))
@operation(
    "getCurves",
    fresh(),
    query=(JOBS, NAME, OVER, *FRESHNESS),
    problems=(404,),
    beyond={"jobs": f"there are at most {MOST_JOBS} jobs, and all of them exist"},
)
async def curves(request: web.Request) -> Json[Curves]:
    """Returns charts of the metrics that jobs wrote or printed. There is one chart per metric and one line per
    job. If every job has a single value, one line joins them."""
    node_context = context(request)
    name, over = NAME.of(request), OVER.of(request)
    as_of = await node_context.read_point(request)
    jobs = await _jobs(node_context, JOBS.of(request) or "")
    wanted = [(job, attempt, node) for job in jobs for attempt, node in attempts_of(job)]
    found = await asyncio.gather(*(reported(request, job["id"], attempt, node) for job, attempt, node in wanted))
    missing: list[MissingAttempt] = []
    warnings = [f"{job['id']}, result.json: {TOO_MANY}" for job in jobs if has_too_many(job.get("result"))]
    by_job: dict[str, dict[int, Reported]] = {job["id"]: {} for job in jobs}
    for (job, attempt, node), result in zip(wanted, found, strict=True):
        if isinstance(result, Reported):
            by_job[job["id"]][attempt] = result
        else:
            missing.append({"job": job["id"], "attempt": attempt, "node": node, "why": result})
    warnings += await asyncio.to_thread(_gaps, by_job)
    charts = await asyncio.to_thread(_charts, jobs, by_job, name, over)
    objectives = objectives_of(job.get("stop_early") for job in jobs)
    display_order = await asyncio.to_thread(for_display, [chart["name"] for chart in charts], objectives)
    body: Curves = {
        "jobs": [{"id": job["id"], "name": job["name"], "state": JobState(job["state"])} for job in jobs],
        "charts": charts,
        "display_order": display_order,
        "missing": missing,
        "warnings": warnings,
        "as_of": as_of,
    }
    return answer(request, body, as_of=as_of)


@routes.get("/peer/progress/{job}/{attempt:[0-9]{1,9}}", Policy(NODE, LOCAL))
async def progress(request: web.Request) -> web.Response:
    """Returns the progress samples of a local attempt (`p2p.worker.reports.progress_log`). These are the first
    ?limit= samples ?after= a time, or with ?thinned=1 enough for a chart."""
    check_query(request, "after", "limit", "thinned")
    after, limit = query_number(request, "after", most=LATEST), query_int(request, "limit", least=1, most=1 << 30)
    wanted = None if "thinned" in request.query else SampleWindow.of(after, limit)
    job, attempt = request.match_info["job"], int(request.match_info["attempt"])
    if not JOB_ID.fullmatch(job):
        raise ProblemError(404, f"there is no job {job[:80]!r}", field="job")  # the id is used as a folder name
    found = await _reported_here(request, job, attempt, wanted)
    if found is None:
        raise ProblemError(404, f"attempt {attempt} of job {job} is not kept any more", field="attempt")
    return answer(request, found._asdict())


async def _jobs(node_context: Context, text: str) -> list[AnyRecord]:
    """The records of the jobs, and of the members of the arrays. Raises InvalidInput and Refused (404)."""
    ids = ids_in(text)
    if not ids:
        raise InvalidInput("jobs", "is needed: job ids, separated by commas")
    found: list[AnyRecord] = []
    for id in ids:
        if len(found) >= MOST_JOBS:
            break
        try:
            record = await node_context.operations.job(id)
        except Refused as error:
            error.field = "jobs"
            raise
        if "counts" in record:
            page = await node_context.operations.jobs(filters={}, limit=MOST_JOBS + 1, before=None, array=id)
            members = sorted(page["jobs"], key=lambda job: job["number"])
            # Lists omit the history, which names the nodes of earlier attempts.
            whole = [job if job["attempt"] < 2 else await node_context.operations.job(job["id"]) for job in members]
            found += map(as_record, whole)
        else:
            found.append(as_record(record))
    if len(found) > MOST_JOBS or len(ids) > MOST_JOBS:
        raise InvalidInput("jobs", f"are more than {MOST_JOBS}: name some of them")
    return found


def attempts_of(job: AnyRecord) -> list[tuple[int, str]]:
    """Returns (attempt, node) for the newest attempts, oldest first."""
    newest: int = job["attempt"]
    numbers = range(max(newest - MOST_ATTEMPTS, 0) + 1, newest + 1)
    return [(number, node) for number in numbers if (node := attempt_worker(job, number, None)) is not None]


async def reported(
    request: web.Request, job: str, attempt: int, node: str, wanted: SampleWindow | None = None
) -> Reported | str:
    """Returns an attempt's reports, or why they are unavailable. Without a window, the samples may be thinned for a
    chart."""
    node_context = context(request)
    is_away = node != node_context.settings.node_id and stored_logs.is_away(node_context, node)
    problems = {}
    for source in (_from_copy, _from_node) if is_away else (_from_node, _from_copy):
        found = await source(request, job, attempt, node, wanted)
        if isinstance(found, Reported):
            return found
        problems[source] = found
    return f"{problems[_from_node]}, and {problems[_from_copy]}"


async def _from_copy(
    request: web.Request, job: str, attempt: int, node: str, wanted: SampleWindow | None
) -> Reported | str:
    node_context = context(request)
    try:
        copy = await stored_logs.find(node_context, job, attempt, node)
        if copy is None:
            return stored_logs.why_none()
        found = await stored_logs.read_restored(
            node_context, job, copy, CURVES, lambda folder: progress_log.read(folder, None, wanted)
        )
    except (Refused, ProblemError) as error:
        return error.detail
    assert found is not None, "the folder exists"
    return found if copy.final else found._replace(gaps=(*found.gaps, stored_logs.reach(copy)))


class _Sent(TypedDict):
    samples: list[tuple[float, dict[str, int | float | None]]]
    last: Any
    gaps: list[str]


async def _from_node(
    request: web.Request, job: str, attempt: int, node: str, wanted: SampleWindow | None
) -> Reported | str:
    node_context = context(request)
    if node == node_context.settings.node_id:
        return await _reported_here(request, job, attempt, wanted) or "it is not kept any more"
    if not node_context.cluster.knows(node):
        return "the node has gone"
    try:
        path = f"/peer/progress/{quote(job, safe='')}/{attempt}?{_query(wanted)}"
        response = await ask(node_context, node, path, seconds=ASK_SECONDS, shape=_Sent)
        samples = [ReportedSample(at, numbers) for at, numbers in response["samples"]]
        return Reported(samples, response["last"], tuple(response["gaps"]))
    except PeerRefused:
        return "it is not kept any more"
    except (PeerUnreachable, Refused):
        return "the node is unreachable"


async def _reported_here(request: web.Request, job: str, attempt: int, wanted: SampleWindow | None) -> Reported | None:
    """Returns the reports of a local attempt, or None if its folder is gone or has less than the stored copy."""
    node_context = context(request)
    is_over = node_context.attempt_runs(job, attempt) is False
    if is_over and await stored_logs.longer_copy(node_context, job, attempt, CURVES):
        return None
    folder = node_context.attempt_folder(job, attempt)
    return await asyncio.to_thread(progress_log.read, folder, request.app[REPORT_FILES], wanted)


def _query(wanted: SampleWindow | None) -> str:
    if wanted is None:
        return "thinned=1"
    return urlencode({"limit": wanted.limit} | ({"after": repr(wanted.after)} if wanted.after >= 0 else {}))


def _began_at(job: AnyRecord) -> float:
    """Returns the start time of the job's first attempt, or 0."""
    starts = [row["at"] for row in job.get("history", ()) if row["state"] in ("claimed", "running")]
    return float(min(starts, default=job["started_at"] or 0.0))


def _gaps(reported: dict[str, dict[int, Reported]]) -> list[str]:
    """The attempts' warnings. The missing end of a stored copy does not matter if later attempts replace it."""
    warnings = []
    for job, attempts in reported.items():
        samples = [attempt.samples for attempt in attempts.values()]
        for count, (number, attempt) in enumerate(attempts.items(), 1):
            for gap in attempt.gaps:
                is_replaced = gap.startswith(stored_logs.COPY_FROM) and continues(samples[:count], samples[count:])
                if not is_replaced:
                    warnings.append(f"{job}, attempt {number}: {gap}")
    return warnings


def _charts(
    jobs: Sequence[AnyRecord], reported: dict[str, dict[int, Reported]], name: str | None, over: str | None
) -> list[DrawnNumber]:
    """Builds the charts. Slow for many jobs."""
    drawn: dict[str, list[Curve]] = {}
    for job in jobs:
        attempts = list(reported[job["id"]].values())
        found = of_job(
            [attempt.samples for attempt in attempts],
            attempts[-1].last if attempts else None,
            job.get("result"),
            job["finished_at"] or 0.0,
            began_at=_began_at(job),
            over=over,
        )
        drawn[job["id"]] = [curve for curve in found if name in (None, curve.name)]
    charts = laid_over(drawn)
    lines = sum(len(chart.lines) for chart in charts)
    most = max(LEAST_POINTS, min(MOST_POINTS, ALL_POINTS // max(lines, 1)))
    return [_shown(chart, most) for chart in charts]


def _shown(chart: Chart, most: int) -> DrawnNumber:
    lines: list[DrawnLine] = [
        {"jobs": line.jobs, "points": line.points if len(line.jobs) > 1 else thinned(line.points, most)}
        for line in chart.lines
    ]
    return {"name": chart.name, "over": chart.x, "lines": lines}
