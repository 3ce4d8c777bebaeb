"""``/audit``: who made which write. `p2p.api.server.audit` creates the records."""

from __future__ import annotations

from typing import Any

from aiohttp import web
from pydantic import BaseModel, Field

from config.submitter import MAX_CHARS
from config.units import LATEST
from coordination.operations import check_text
from coordination.queue.commands import AuditRecord
from p2p.api.responses.audit import AuditPage
from p2p.api.server.bodies import check_query, read_model
from p2p.api.server.context import answer, context
from p2p.api.server.operation import FRESHNESS, fresh, integer, number, operation, string
from p2p.api.server.policy import ADMIN, LOCAL, NODE, Policy, Routes
from p2p.loops import audit_log

routes = Routes()

LAST = 1 << 60
USER = string("user", "only this user's writes")
TEXT = string("q", "only writes whose action or target contains this text, such as a job's id")
SINCE = number("since", "only writes from this time on, in unix seconds", most=LATEST)
LIMIT = integer("limit", "maximum number of records", least=1, most=1_000, default=100)
CURSOR = integer("cursor", "the `cursor` of the previous page", least=1, most=LAST, default=LAST)


class Delivery(BaseModel):
    records: list[AuditRecord] = Field(max_length=audit_log.MAX_BATCH)


@routes.get("/audit", Policy(ADMIN))
@operation(
    "listAudit",
    fresh(AuditPage),
    query=(USER, TEXT, SINCE, LIMIT, CURSOR, *FRESHNESS),
    beyond=dict.fromkeys(("user", "q"), f"it has 1 to {MAX_CHARS} printable characters"),
)
async def listing(request: web.Request) -> web.Response:
    """Lists the writes that users and their jobs have made, newest first."""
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
    page = {
        "records": [_entry(record) for _, record in rows],
        "cursor": rows[-1][0] if len(rows) == limit else None,
        "enabled": node_context.token.current is not None,
        "as_of": as_of,
    }
    return answer(request, page, as_of=as_of)


def _entry(record: AuditRecord) -> dict[str, Any]:
    fields = record._asdict()
    del fields["id"]
    return {"at": fields.pop("at_ms") / 1000, **fields}


@routes.post("/peer/audit", Policy(NODE, LOCAL))
async def deliver(request: web.Request) -> web.Response:
    """Stores the audit records of another node."""
    check_query(request)
    await audit_log.journal(context(request).dispatcher, (await read_model(request, Delivery)).records)
    return answer(request, {})
