"""``/jobs/{id}/reports``: a job's raw metrics, for programs such as sweeps that stop unpromising trials early."""

from __future__ import annotations

import asyncio
from typing import Any

from aiohttp import web

from config.units import LATEST
from p2p.api.routes.jobs.logs import JOB, find_one, id_in_path
from p2p.api.routes.jobs.stored_logs import COPY_FROM
from p2p.api.server.context import answer, context
from p2p.api.server.operation import integer, number, operation
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.features.experiments.curve_responses import Reports
from p2p.features.experiments.routes.curves import attempts_of, reported
from p2p.worker.reports.progress_log import Reported
from p2p.worker.reports.report_file import Window

routes = Routes()

AFTER = number("after", "only reports after this time, such as the `at` of the last one received", most=LATEST)
LIMIT = integer("limit", "maximum number of reports", least=1, most=10_000, default=1_000)


@routes.get("/jobs/{id}/reports", Policy(VIEWER, LOCAL))
@operation("getReports", Reports, query=(AFTER, LIMIT), path=JOB, problems=(404, 409))
async def reports(request: web.Request) -> web.Response:
    """Lists the metrics that a job's attempts reported in `progress.json` or `reports.jsonl`, oldest first."""
    node_context, id = context(request), id_in_path(request)
    job = await find_one(node_context, id, "reports")
    attempts = attempts_of(job)
    limit = LIMIT.of(request)
    wanted = Window.of(AFTER.of(request), limit + 1)  # one more shows whether there are more
    found = await asyncio.gather(*(reported(request, id, attempt, node, wanted) for attempt, node in attempts))
    rows: list[dict[str, Any]] = []
    missing: list[dict[str, Any]] = []
    warnings: list[str] = []
    for (attempt, node), one in zip(attempts, found, strict=True):
        if isinstance(one, Reported):
            new = (sample for sample in one.samples if sample.at > wanted.after)
            rows += ({"at": sample.at, "attempt": attempt, "numbers": sample.numbers} for sample in new)
            warnings += [f"attempt {attempt}: {gap}" for gap in one.gaps if gap.startswith(COPY_FROM)]
        else:
            missing.append({"job": id, "attempt": attempt, "node": node, "why": one})
    body = {"job": id, "state": job["state"], "reports": rows[:limit], "more": len(rows) > limit, "missing": missing}
    return answer(request, {**body, "warnings": warnings})
