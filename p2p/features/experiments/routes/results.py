"""``/results``: the runs of an experiment as a table. `coordination.reads.experiments.runs` reads them, and
`coordination.reads.experiments.results` sorts them."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from typing import Annotated

from aiohttp import web

from coordination.errors import InvalidInput, Refused
from coordination.jobs.experiments.result_rows import MOST_IDS
from coordination.jobs.values.indexes import MAX_MEMBERS
from coordination.leader.files.reports import missing_of_job
from coordination.operations import check_text
from coordination.queue.tables.tree_refs import OUTPUTS
from coordination.reads.experiments.metric_order import DisplayOrder, for_display, objectives_of
from coordination.reads.experiments.results import ResultCollector, ResultPage
from coordination.reads.experiments.runs import JobNumberSpan, StoredSpan, runs_to_come
from coordination.reads.reader import QueueReader
from coordination.responses import AsOf, says
from coordination.wording import count
from p2p.api.server.bodies import ids_in
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import FRESHNESS, Json, flag, fresh, integer, operation, string
from p2p.api.server.policy import VIEWER, Policy, Routes
from p2p.api.server.turns import turn

routes = Routes()

MOST_RUNS = MAX_MEMBERS
JOBS = replace(
    string("jobs", "comma-separated job ids or numbers; an array selects its runs", more={"minLength": 1}),
    required=True,
)
SORT = string(
    "sort",
    "a parameter, a metric, `duration`, `gpu_hours`, `state` or `name`. A metric counts with its lowest value; "
    "`NAME:max` sorts by its highest, in descending order, and `NAME:last` or `NAME:last:max` by its last. "
    "If a name is ambiguous, write `params.NAME`, `NAME:min` or `run.NAME`",
)
DESC = flag("desc", "sort in descending order; a metric without a suffix then counts with its highest value")
METRICS = string("metrics", "comma-separated metrics to include, in addition to that of `sort`; by default all")
MOST_METRICS = integer("most_metrics", "maximum number of metrics to include", least=1, most=10_000)
LIMIT = integer("limit", "maximum number of runs; by default all", least=0, most=MOST_RUNS)
OFFSET = integer("offset", "number of runs to skip", least=0, most=MOST_RUNS, default=0)


class Results(ResultPage):
    """A table of runs. All fields except `runs` ignore `limit` and `offset`."""

    display_order: DisplayOrder
    deleted: Annotated[int, says("number of runs whose records were deleted, and that have no row")]
    as_of: AsOf


@routes.get("/results", Policy(VIEWER))
@operation(
    "getResults",
    fresh(),
    query=(JOBS, SORT, DESC, METRICS, MOST_METRICS, LIMIT, OFFSET, *FRESHNESS),
    problems=(404,),
    beyond={
        "jobs": f"there are at most {MOST_IDS} ids and {MOST_RUNS:,} runs, and all of them exist",
        "sort": "a run has this name",
        "desc": "it requires sort",
        "metrics": "a run has each of them",
    },
)
async def results(request: web.Request) -> Json[Results]:
    """Returns one row for each run, with its parameters, metrics, state, duration and GPU hours. Runs that their
    array has not created yet have rows too, and deleted runs are counted."""
    node_context, sort, desc = context(request), SORT.of(request), DESC.of(request)
    if desc and sort is None:
        raise InvalidInput("desc", "requires sort")
    table = ResultCollector(
        sort, desc=desc, metrics=ids_in(METRICS.of(request) or ""), most_metrics=MOST_METRICS.of(request)
    )
    as_of = await node_context.read_point(request)
    spans = await _spans(node_context, JOBS.of(request) or "")
    async with turn(request, _count_runs(spans)):
        return await _tabulate(request, table, spans, as_of)


async def _tabulate(
    request: web.Request, table: ResultCollector, spans: list[JobNumberSpan], as_of: AsOf
) -> Json[Results]:
    node_context = context(request)
    now_ms = node_context.dispatcher.now_ms()
    live, deleted, cut_short = node_context.dispatcher.reports.live_metrics(), 0, 0
    for span in spans:
        stored = await node_context.dispatcher.ask(partial(_read, span, now_ms, live))
        deleted, cut_short = deleted + stored.deleted, cut_short + stored.cut_short
        table.add(stored.runs)
        if span.array is not None and stored.to_come:
            await asyncio.to_thread(table.add, runs_to_come(span.array, stored.to_come, stored.to_come_as))
    body = await asyncio.to_thread(table.page, OFFSET.of(request), LIMIT.of(request))
    if best := body["best"]:
        missing = await missing_of_job(node_context.dispatcher, best["id"])
        body["warnings"] += [f"{best['id']}: {loss.warning()}" for loss in missing if loss.owner.kind == OUTPUTS][:1]
    if deleted:
        body["warnings"].append(
            f"the results omit {count(deleted, 'deleted run')}; to retain runs: p2pctl jobs keep ID"
        )
    if cut_short:
        body["warnings"].append(
            f"the duration and GPU hours of {count(cut_short, 'run')} are too low, because the history of a job "
            "does not keep all attempts"
        )
    display_order = await asyncio.to_thread(_display_order, body, spans, are_named=bool(METRICS.of(request)))
    return answer(request, {**body, "display_order": display_order, "deleted": deleted, "as_of": as_of}, as_of=as_of)


def _display_order(page: ResultPage, spans: list[JobNumberSpan], *, are_named: bool) -> list[str]:
    """Metrics that the request names keep its order."""
    names = [metric["name"] for metric in page["metrics"]]
    if are_named:
        return names
    objectives = objectives_of(span.array.get("stop_early") for span in spans if span.array)
    if page["sort"] and page["sort"]["kind"] == "metric":
        objectives.add(page["sort"]["name"])
    return for_display(names, objectives)


def _count_runs(spans: list[JobNumberSpan]) -> int:
    return sum(span.last - span.first + 1 for span in spans)


def _read(span: JobNumberSpan, now_ms: int, live: dict[int, bytes], reader: QueueReader) -> StoredSpan:
    return reader.runs.stored(span, now_ms, live)


async def _spans(node_context: Context, text: str) -> list[JobNumberSpan]:
    """Raises InvalidInput and Refused (404)."""
    ids = ids_in(text)
    if not 0 < len(ids) <= MOST_IDS:
        raise InvalidInput("jobs", f"must be 1 to {MOST_IDS} ids, separated by commas")
    for id in ids:
        check_text("jobs", id, most=200)
    try:
        spans = await node_context.dispatcher.ask(lambda reader: reader.runs.spans(ids))
    except KeyError as error:
        raise Refused(404, f"there is no job {error.args[0][:80]!r}", field="jobs") from None
    if (total := _count_runs(spans)) > MOST_RUNS:
        raise InvalidInput("jobs", f"have {total:,} runs, but the limit is {MOST_RUNS:,}")
    return spans
