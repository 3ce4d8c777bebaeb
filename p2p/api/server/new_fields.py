"""Rejects a job with a new field on behalf of a leader of the previous release, which would call the field unknown."""

from __future__ import annotations

from contextlib import suppress

from aiohttp import web

from coordination.jobs import fields
from coordination.leader.voters import Voters
from coordination.releases import LEVEL
from p2p.api.server.bodies import by_size, decode, is_msgpack, read_raw
from p2p.api.server.context import context
from p2p.cluster.releases import is_below, voters_below


async def check_jobs(request: web.Request) -> None:
    """Raises Refused (409). The body is a job, a batch or a schedule."""
    cluster, leader = context(request).cluster, context(request).leadership.leader.node
    if not (fields.NEW and leader and is_below(cluster, leader, LEVEL)):
        return
    voters = Voters(are_upgraded=False, outdated=tuple(sorted({leader, *voters_below(cluster, LEVEL)})))
    raw = await read_raw(request)
    body = await by_size(raw, lambda: decode(raw, packed=is_msgpack(request)))
    with suppress(AttributeError, TypeError):  # the leader rejects a malformed body, and names the field
        for job in body.get("jobs", [body.get("job", body)]):
            voters.check_fields(job, job.get("requires") or ())
