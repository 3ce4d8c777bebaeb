"""``/audit``: who made which write. `p2p.api.server.audit` creates the records."""

from __future__ import annotations

from typing import Annotated

from aiohttp import web
from pydantic import BaseModel, Field
from typing_extensions import TypedDict

from config.submitter import MAX_CHARS
from config.units import LATEST
from coordination.operations import check_text
from coordination.queue.commands import AuditRecord
from coordination.responses import AsOf, says
from p2p.api.server.bodies import check_query, read_model
from p2p.api.server.context import answer, context
from p2p.api.server.operation import FRESHNESS, Json, fresh, integer, number, operation, string
from p2p.api.server.policy import ADMIN, LOCAL, NODE, Policy, Routes
from p2p.loops import audit_log

routes = Routes()

LAST = 1 << 60
USER = string("user", "only this user's writes")
TEXT = string("q", "only writes whose action or target contains this text, such as a job's id")
SINCE = number("since", "only writes from this time on, in unix seconds", most=LATEST)
LIMIT = integer("limit", "maximum number of records", least=1, most=1_000, default=100)
CURSOR = integer("cursor", "the `cursor` of the previous page", least=1, most=LAST, default=LAST)


class AuditDelivery(BaseModel):
    records: list[AuditRecord] = Field(max_length=audit_log.MAX_BATCH)


class AuditEntry(TypedDict):
    """One write."""

    at: Annotated[float, says("unix seconds, by the clock of `node`")]
    user: Annotated[str | None, says("with the cluster token, the name that the client reported")]
    via: Annotated[str, says("the credential: `token`, `job` or `cluster`")]
    address: Annotated[str, says("the client's IP address")]
    node: Annotated[str, says("the node that received the request")]
    action: Annotated[str, says("the request's method and path")]
    target: Annotated[str, says("the ids of new jobs, or the objects that the request named")]
    status: Annotated[int, says("the response's status; 504 means that the write may have been done")]


class AuditPage(TypedDict):
    """Audit records, newest first."""

    records: list[AuditEntry]
    cursor: Annotated[int | None, says("pass it as `cursor` for older records; null on the last page")]
    enabled: Annotated[bool, says("false on a cluster without a token, which records nothing")]
    as_of: AsOf


@routes.get("/audit", Policy(ADMIN))
@operation(
    "listAudit",
    fresh(),
    query=(USER, TEXT, SINCE, LIMIT, CURSOR, *FRESHNESS),
    beyond=dict.fromkeys(("user", "q"), f"it has 1 to {MAX_CHARS} printable characters"),
)
async def listing(request: web.Request) -> Json[AuditPage]:
    """Lists the writes that users and their jobs have made, newest first.

    The log also has writes whose outcome is unknown, and a user's first connection in an hour to a shared service.
    While there is no leader, records wait in the memory of the node that received the write. They go to its
    `p2p.log` if it stops or has 10,000 of them, and are lost if it is killed.
    """
    node_context, limit, before = context(request), LIMIT.of(request), CURSOR.of(request)
    user, text = (
        None if (given := query.of(request)) is None else check_text(query.name, given, most=MAX_CHARS)
        for query in (USER, TEXT)
    )
    since_ms = int((SINCE.of(request) or 0) * 1000)
    await node_context.audit.flush()
    as_of = await node_context.read_point(request)
    rows = await node_context.dispatcher.ask(
        lambda reader: reader.audit(user=user, text=text or "", since_ms=since_ms, before=before, limit=limit)
    )
    page: AuditPage = {
        "records": [_entry(record) for _, record in rows],
        "cursor": rows[-1][0] if len(rows) == limit else None,
        "enabled": node_context.token.current is not None,
        "as_of": as_of,
    }
    return answer(request, page, as_of=as_of)


def _entry(record: AuditRecord) -> AuditEntry:
    return {
        "at": record.at_ms / 1000,
        "user": record.user,
        "via": record.via,
        "address": record.address,
        "node": record.node,
        "action": record.action,
        "target": record.target,
        "status": record.status,
    }


@routes.post("/peer/audit", Policy(NODE, LOCAL))
async def deliver(request: web.Request) -> web.Response:
    """Stores the audit records of another node."""
    check_query(request)
    await audit_log.journal(context(request).dispatcher, (await read_model(request, AuditDelivery)).records)
    return answer(request, {})
