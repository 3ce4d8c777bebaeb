"""``/costs``: the money and GPU hours of pools. `coordination.pools.costs` divides them among jobs."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Collection, Container, Mapping
from functools import partial
from typing import Annotated, Literal, get_args

from aiohttp import web
from typing_extensions import TypedDict

from coordination.leader.dispatcher import Dispatcher
from coordination.pools.costs import Amount, BilledAttempt, Costs, divide, paid_period, total
from coordination.pools.records import HOUR_MS, RentedMachine
from coordination.reads.owners import USER
from coordination.reads.reader import QueueReader
from coordination.responses import AsOf, At, says
from coordination.wording import count, span
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, Query, fresh, integer, operation, string
from p2p.api.server.policy import VIEWER, Policy, Routes
from p2p.api.server.turns import turn
from p2p.features.pools.store import MACHINE, MOST_PAST, PAST_MACHINE, machine_from

routes = Routes(tag="costs")

By = Literal["pool", "user", "job", "group", "kind"]
BY: Query[By] = string(
    "by", "field to sum the costs by; the runs of an array count as one job", get_args(By), default="pool"
)
DAYS = integer("days", "length of the period, in days before now", least=1, most=30, default=7)
LIMIT = integer("limit", "maximum number of rows", least=0, most=10_000, default=100)
Held = Mapping[str, list[BilledAttempt]]
SLICE = 2_000  # jobs per query
_LAST = (1 << 63) - 1
_POOL_NODE = "GLOB '*-????????-[1-9]*'"  # a prefilter for `coordination.pools.names`
_END_OF_SLICE = "SELECT seq FROM jobs WHERE seq > ? ORDER BY seq LIMIT 1 OFFSET ?"
# The history names only the first node of a gang. The others are on record for the newest attempt, and for an earlier
# attempt if their logs were stored. An attempt without an end is still in progress, or its history was trimmed.
_ALLOCATIONS = f"""
WITH attempts AS MATERIALIZED (
    SELECT j.seq, h.attempt, h.worker, min(h.at_ms) AS from_ms, max(h.n) AS n
    FROM jobs j CROSS JOIN history h ON h.seq = j.seq
    WHERE j.seq > :after AND j.seq <= :last AND j.attempt > 0 AND coalesce(j.finished_ms, :now) >= :since
        AND h.state IN ('claimed', 'running')
        AND (h.worker {_POOL_NODE} OR EXISTS (SELECT 1 FROM members m WHERE m.seq = j.seq))
    GROUP BY j.seq, h.attempt
), others AS (
    SELECT seq, attempt, worker FROM members WHERE seq > :after AND seq <= :last AND rank > 0
    UNION SELECT seq, attempt, worker FROM stored_logs WHERE seq > :after AND seq <= :last AND rank > 0
), placed AS (
    SELECT seq, worker, from_ms, n FROM attempts
    UNION ALL SELECT seq, o.worker, from_ms, n FROM others o JOIN attempts USING (seq, attempt)
)
SELECT p.worker, p.from_ms, coalesce(e.at_ms, :now), j.id, {USER}, j.grp, j.kind, s.requires
FROM placed p CROSS JOIN jobs j ON j.seq = p.seq CROSS JOIN shapes s ON s.shape = j.shape
LEFT JOIN history e ON e.seq = p.seq AND e.n = p.n + 1
WHERE e.at_ms IS NOT NULL OR p.n = j.moves"""  # noqa: S608 - constants
_CLAIMS = "SELECT worker, claimed FROM json_each(?) CROSS JOIN workers ON worker = value"
_DESCRIBED = "SELECT json_extract(CAST(spec AS TEXT), '$.name') FROM jobs WHERE id = ?"


class Cost(TypedDict):
    """An amount of money, and the time that it paid for."""

    cost: Annotated[float, says("in the currency of the pools' prices")]
    node_hours: Annotated[float, says("hours of machines; jobs that share a machine divide its hours")]
    gpu_hours: float


class CostOf(Cost):
    """What the jobs of one pool, user, group or kind have cost, or one job or array."""

    of: Annotated[str | None, says("the pool, user, job, group or kind; null for jobs without a user")]
    name: Annotated[str | None, says("the job's name; null unless `by` is `job`")]
    user: Annotated[str | None, says("the job's submitter; null unless `by` is `job`")]


class IdleCost(Cost):
    """The time in which a pool's machines had no job, and the GPU hours that were allocated to none."""

    pool: str


class _Page(TypedDict):
    rows: Annotated[list[CostOf], says("highest cost first, then most GPU hours and node hours")]
    omitted: Annotated[int, says("number of rows beyond `limit`")]
    others: Annotated[Cost, says("the sum of the omitted rows")]
    idle: Annotated[list[IdleCost], says("one for each pool that had a machine in the period")]
    total: Annotated[Cost, says("the sum of `rows`, `others` and `idle`")]


class CostReport(_Page):
    since: At
    until: At
    by: By
    warnings: list[str]
    as_of: AsOf


@routes.get("/costs", Policy(VIEWER, extra_seconds=30.0))  # it reads the history of every job
@operation("getCosts", fresh(), query=(BY, DAYS, LIMIT))
async def costs(request: web.Request) -> Json[CostReport]:
    """Returns the money and GPU hours that the machines of pools have cost, by pool, user, job, group or kind.

    An attempt counts from its claim to its end. Jobs on one machine share its price by their GPUs, or else by their
    CPUs. Time without a job is idle. Costs come from job records, so a deleted job's time counts as idle or for the
    jobs beside it. So does that of the middle attempts of a job with more than about 30.
    """
    node_context, by, days, limit = context(request), BY.of(request), DAYS.of(request), LIMIT.of(request)
    as_of, dispatcher = await node_context.read_point(request), node_context.dispatcher
    async with turn(request):
        until_ms = dispatcher.now_ms()
        since_ms = until_ms - days * 24 * HOUR_MS
        machines, warnings = await _machines(dispatcher, since_ms, until_ms)
        new = [name for name, machine in machines.items() if machine.requested_ms >= since_ms]
        claims = await dispatcher.ask(lambda reader: count_claims(reader, new))
        held = await _allocations(dispatcher, machines, since_ms, until_ms)
        body = await asyncio.to_thread(
            lambda: _page(divide(machines.values(), held, by=by, since_ms=since_ms, until_ms=until_ms), by, limit)
        )
        if by == "job":
            await dispatcher.ask(partial(_add_names, body["rows"]))
        warnings += _missing_attempts(claims, held)
        since, until = since_ms / 1000, until_ms / 1000
        report: CostReport = {"since": since, "until": until, "by": by, **body, "warnings": warnings, "as_of": as_of}
        return answer(request, report, as_of=as_of)


async def _machines(dispatcher: Dispatcher, since_ms: int, until_ms: int) -> tuple[dict[str, RentedMachine], list[str]]:
    """The machines that cost money in the period, and a warning if some may be missing. Thousands of records are too
    many to parse on the event loop."""
    dispatcher.check_leads()
    bodies = await dispatcher.ask(lambda reader: reader.access.of_kind(MACHINE) | reader.access.of_kind(PAST_MACHINE))
    machines = await asyncio.to_thread(lambda: [machine_from(json.loads(body)) for body in bodies.values()])
    released = [machine.released_ms for machine in machines if machine.released_ms is not None]
    warnings = []
    if len(released) >= MOST_PAST and min(released) > since_ms:
        age = span((until_ms - min(released)) / 1000)
        warnings.append(f"machines that were released more than {age} ago are missing; only {MOST_PAST:,} are kept")
    return {machine.name: machine for machine in machines if paid_period(machine, since_ms, until_ms)}, warnings


async def _allocations(
    dispatcher: Dispatcher, machines: Mapping[str, RentedMachine], since_ms: int, now_ms: int
) -> Held:
    def read(after: int, reader: QueueReader) -> tuple[list[BilledAttempt], int | None]:
        return read_slice(reader, machines, after=after, since_ms=since_ms, now_ms=now_ms)

    held, after = defaultdict(list), 0 if machines else None
    while after is not None:
        found, after = await dispatcher.ask(partial(read, after))
        for allocation in found:
            held[allocation.node].append(allocation)
    return held


def _page(costs: Costs, by: str, limit: int) -> _Page:
    ranked = sorted(costs.used.items(), key=lambda row: (-row[1].cost, -row[1].gpu_hours, -row[1].node_hours))
    return {
        "rows": [
            {"of": key, "name": None, "user": costs.users[key] if by == "job" else None, **_rounded(amount)}
            for key, amount in ranked[:limit]
        ],
        "omitted": len(ranked[limit:]),
        "others": _rounded(total(amount for _, amount in ranked[limit:])),
        "idle": [{"pool": pool, **_rounded(costs.idle[pool])} for pool in sorted(costs.idle)],
        "total": _rounded(total([*costs.used.values(), *costs.idle.values()])),
    }


def _rounded(amount: Amount) -> Cost:
    cost, node_hours, gpu_hours = (round(value, 6) for value in (amount.cost, amount.node_hours, amount.gpu_hours))
    return {"cost": cost, "node_hours": node_hours, "gpu_hours": gpu_hours}


def _add_names(rows: list[CostOf], reader: QueueReader) -> None:
    for row in rows:
        row["name"] = name_of(reader, row["of"] or "")


def _missing_attempts(claims: Mapping[str, int], held: Held) -> list[str]:
    missing = sum(max(claimed - len(held.get(node, ())), 0) for node, claimed in claims.items())
    if not missing:
        return []
    return [
        f"the records lack {count(missing, 'attempt')} on these machines, usually because finished jobs were deleted; "
        "that time counts as idle, or for other jobs on the same machine"
    ]


def read_slice(
    reader: QueueReader, nodes: Container[str], *, after: int, since_ms: int, now_ms: int
) -> tuple[list[BilledAttempt], int | None]:
    """Reads when attempts held the resources of pool nodes, for `coordination.pools.costs`.

    There is no index by node, because it would slow down every claim. The jobs are read in slices instead, so that
    other reads can run in between.

    The allocations on these pool nodes of the jobs that follow number `after` and had not finished before `since_ms`.
    Also returns the `after` of the next slice, if there may be one.
    """
    end = reader.query(_END_OF_SLICE, (after, SLICE - 1))
    last = end[0][0] if end else None
    rows = reader.query(_ALLOCATIONS, {"after": after, "last": last or _LAST, "since": since_ms, "now": now_ms})
    return [BilledAttempt._make(row) for row in rows if row[0] in nodes], last


def count_claims(reader: QueueReader, nodes: Collection[str]) -> dict[str, int]:
    """How many attempts each node has had, including those of deleted jobs."""
    return dict(reader.query(_CLAIMS, (json.dumps(list(nodes)),)))


def name_of(reader: QueueReader, id: str) -> str | None:
    """The name of a job or an array, if it has one."""
    rows = reader.query(_DESCRIBED, (id,))
    array = None if rows else reader.array_row(id)
    name: str | None = rows[0][0] if rows else array["name"] if array else None
    return name
