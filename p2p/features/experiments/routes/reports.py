"""``/jobs/{id}/reports``: a job's raw metrics, for programs such as sweeps that stop unpromising trials early."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Annotated

from aiohttp import web
from typing_extensions import TypedDict

from config.units import LATEST
from coordination.jobs.states import JobState
from coordination.responses import At, says
from p2p.api.routes.jobs.logs import JOB, find_one, id_in_path
from p2p.api.routes.jobs.stored_logs import COPY_FROM
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, integer, number, operation
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.features.experiments.routes.curves import MissingAttempt, attempts_of, reported
from p2p.worker.reports.progress_log import Reported
from p2p.worker.reports.report_file import SampleWindow

routes = Routes()

AFTER = number("after", "only reports after this time, such as the `at` of the last one received", most=LATEST)
LIMIT = integer("limit", "maximum number of reports", least=1, most=10_000, default=1_000)


class Report(TypedDict):
    """The metrics that a job reported at one time."""

    at: At
    attempt: int
    numbers: Annotated[Mapping[str, float], says("values by their path in the JSON report, such as train.loss")]


class Reports(TypedDict):
    """A job's progress reports, oldest first."""

    job: str
    state: JobState
    reports: list[Report]
    more: Annotated[bool, says("whether more reports follow")]
    missing: Annotated[list[MissingAttempt], says("attempts whose reports are unavailable")]
    warnings: Annotated[list[str], says("attempts that are read from a stored copy which may lack their last reports")]


@routes.get("/jobs/{id}/reports", Policy(VIEWER, LOCAL))
@operation("getReports", query=(AFTER, LIMIT), path=JOB, problems=(404, 409))
async def reports(request: web.Request) -> Json[Reports]:
    """Lists the metrics that a job's attempts reported in `progress.json` or `reports.jsonl`, oldest first."""
    node_context, id = context(request), id_in_path(request)
    job = await find_one(node_context, id, "reports")
    attempts = attempts_of(job)
    limit = LIMIT.of(request)
    wanted = SampleWindow.of(AFTER.of(request), limit + 1)  # one more shows whether there are more
    found = await asyncio.gather(*(reported(request, id, attempt, node, wanted) for attempt, node in attempts))
    rows: list[Report] = []
    missing: list[MissingAttempt] = []
    warnings: list[str] = []
    for (attempt, node), result in zip(attempts, found, strict=True):
        if isinstance(result, Reported):
            new = (sample for sample in result.samples if sample.at > wanted.after)
            rows += (Report(at=sample.at, attempt=attempt, numbers=sample.numbers) for sample in new)
            warnings += [f"attempt {attempt}: {gap}" for gap in result.gaps if gap.startswith(COPY_FROM)]
        else:
            missing.append({"job": id, "attempt": attempt, "node": node, "why": result})
    page, more = rows[:limit], len(rows) > limit
    body = Reports(job=id, state=JobState(job["state"]), reports=page, more=more, missing=missing, warnings=warnings)
    return answer(request, body)
