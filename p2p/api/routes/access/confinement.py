"""``/confinement``: whether members' jobs are confined, and where they may run unconfined."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from coordination.errors import InvalidInput, Refused
from coordination.jobs import features
from coordination.jobs.field_types import ShortWord, StrictModel
from coordination.leader.dispatcher import Dispatcher
from coordination.migrations.confinement import upgraded
from coordination.reads.reader import QueueReader
from coordination.responses import says
from coordination.wording import plain
from p2p.access import confinement, users
from p2p.access.records import RecordChange
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import Json, fresh, operation
from p2p.api.server.policy import ADMIN, VIEWER, Policy, Routes

routes = Routes()

MOST_ALLOWED, MOST_JOBS = 1_000, 1_000
_AS_ENABLED = "equals `enabled`; clients of 0.6.0 read it"


class ConfinementChange(StrictModel):
    """What to change. Anything that is absent or null stays as it is."""

    enabled: bool | None = Field(None, description="whether members' jobs and untrusted code are confined")
    allow: ShortWord | None = Field(None, description="a node or pool that may run them even if it cannot hold them")
    disallow: ShortWord | None = Field(None, description="a node or pool for which `allow` is undone")


class ConfiningNode(TypedDict):
    """A node that has requested work from the leader."""

    node: str
    cannot_confine: Annotated[str | None, says("why it cannot confine a job; null if it can")]
    gaps: Annotated[list[str], says("what a confined job can do there, and cannot on every host")]
    open: Annotated[bool, says("whether it reports that a confined job can reach all Unix sockets of its Unix user")]
    ways_out: Annotated[list[str], says("programs through whose sockets a confined job could leave its confinement")]
    avoided: Annotated[bool, says("whether it gets no member's job, because it cannot hold one")]
    allowed: Annotated[bool, says("whether it or its pool is in `allowed`")]
    untrusted: Annotated[bool, says("whether it has a worker's credential in place of the cluster token")]


class UnconfinedJob(TypedDict):
    id: str
    user: str


class Confinement(TypedDict):
    """The state of confinement."""

    enabled: bool
    untrusted_code: Annotated[bool, says(_AS_ENABLED)]
    avoid_open_hosts: Annotated[bool, says(_AS_ENABLED)]
    has_token: Annotated[bool, says("false if the cluster has no token, and therefore neither users nor credentials")]
    members: Annotated[int, says("number of users who are not admins")]
    allowed: Annotated[list[str], says("nodes and pools that run members' jobs even if they cannot hold them")]
    nodes: list[ConfiningNode]
    trusted_pools: Annotated[list[str], says("pools whose machines get the cluster token")]
    unconfined_jobs: Annotated[
        list[UnconfinedJob], says(f"up to {MOST_JOBS} jobs in progress that started before they had to be confined")
    ]
    older_voters: Annotated[list[str], says("always empty; clients of 0.6.0 read it")]


@routes.get("/confinement", Policy(VIEWER))
@operation("getConfinement", fresh())
async def show(request: web.Request) -> Json[Confinement]:
    """Returns whether members' jobs are confined, and which nodes can confine them."""
    as_of = await context(request).read_point(request)
    return answer(request, await _report(context(request)), as_of=as_of)


@routes.post("/confinement", Policy(ADMIN))
@operation(
    "setConfinement",
    body=ConfinementChange,
    example={"enabled": True},
    problems=(409,),
    beyond={"(body)": "it has at least one change"},
)
async def change(request: web.Request, body: ConfinementChange) -> Json[Confinement]:
    """Turns confinement on or off, or changes where members' jobs may run unconfined. Running attempts continue as
    they are."""
    node = context(request)
    if not body.model_dump(exclude_none=True):
        raise InvalidInput("(body)", "must have at least one of enabled, allow and disallow")
    before = (await node.access.stored(confinement.KIND)).get(confinement.NAME)
    record = {"allowed": [], **upgraded(before)}
    if body.disallow is not None and body.disallow not in record["allowed"]:
        raise Refused(409, f"{body.disallow} is not among the allowed nodes and pools", field="disallow")
    record["allowed"] = sorted({*record["allowed"], *filter(None, [body.allow])} - {body.disallow})
    if len(record["allowed"]) > MOST_ALLOWED:
        raise Refused(409, f"{MOST_ALLOWED} nodes and pools are allowed already", field="allow")
    record |= body.model_dump(include={"enabled"}, exclude_none=True)
    await node.access.change(RecordChange(confinement.KIND, confinement.NAME, record, expected=before))
    return answer(request, await _report(node))


async def _report(node: Context) -> Confinement:
    stored = await node.access.stored_kinds((confinement.KIND, users.USER, "pool"))
    record, dispatcher = stored[confinement.KIND].get(confinement.NAME, {}), node.dispatcher
    has_token = node.token.current is not None
    return {
        "enabled": bool(record.get("enabled")),
        "untrusted_code": bool(record.get("enabled")),
        "avoid_open_hosts": bool(record.get("enabled")),
        "has_token": has_token,
        "members": sum(user["role"] != "admin" for user in stored[users.USER].values()),
        "allowed": record.get("allowed", []),
        "nodes": _nodes(node),
        "trusted_pools": [name for name, pool in stored["pool"].items() if has_token and pool.get("trusted", True)],
        "unconfined_jobs": await _unconfined_jobs(dispatcher),
        "older_voters": [],
    }


def _nodes(node: Context) -> list[ConfiningNode]:
    rounds = node.dispatcher.rounds
    return [
        {
            "node": name,
            "cannot_confine": _obstacle(capacity.free.features, node.cluster.capabilities_of(name)),
            "gaps": confinement.reported(node.cluster.capabilities_of(name), "gaps"),
            "open": features.OPEN_HOST in capacity.free.features,
            "ways_out": confinement.reported(node.cluster.capabilities_of(name), "ways_out"),
            "avoided": features.TAKES_MEMBERS not in rounds.features_of(name),
            "allowed": rounds.trust.allows(name, capacity.pool),
            "untrusted": name in rounds.trust.untrusted,
        }
        for name, capacity in sorted(rounds.capacities.items())
        if not capacity.pool or node.dispatcher.is_present(name)
    ]


def _obstacle(advertised: frozenset[str], capabilities: Mapping[str, Any] | None) -> str | None:
    if features.CONFINE in advertised:
        return None
    if features.EXTERNAL in advertised:
        return "it is an external worker"
    match capabilities:
        case {"confinement": {"obstacle": str(reported)}} if reported:
            return plain(reported[:500])
    return "its system does not allow it"


async def _unconfined_jobs(dispatcher: Dispatcher) -> list[UnconfinedJob]:
    rounds = dispatcher.rounds
    running = {
        (attempt.job, attempt.seq, attempt.attempt): attempt.user
        for attempt in rounds.planner.usage
        if attempt.attempt
        and attempt.user in rounds.trust.confined_users
        and (attempt.job, attempt.attempt) not in rounds.being_noted
    }

    def read(reader: QueueReader) -> list[UnconfinedJob]:
        return [
            {"id": job, "user": user}
            for (job, seq, attempt), user in sorted(running.items())
            if "unconfined_on" not in reader.confinement(seq, attempt)
        ]

    return (await dispatcher.ask(read))[:MOST_JOBS]
