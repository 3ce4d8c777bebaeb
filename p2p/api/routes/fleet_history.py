"""``/history``: what the work did and what went wrong, for up to a year (`coordination.queue.history`)."""

from __future__ import annotations

import re
import time

from aiohttp import web

from config import units
from coordination.access.callers import CALLER, Role
from coordination.errors import InvalidInput
from coordination.reads.history import report
from coordination.reads.history.response import History
from coordination.responses import AsOf
from p2p.api.server.bodies import query_text
from p2p.api.server.context import answer, context
from p2p.api.server.operation import FRESHNESS, Json, Query, fresh, operation
from p2p.api.server.policy import PAGE, VIEWER, Policy, Routes

routes = Routes()

DEFAULT_SINCE = "24h"
LEAST_UNIX_SECONDS = 1e9  # a smaller number is a duration, unless it is 0
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-")
CHECKED = {"since": "it is a duration, or a time with a UTC offset that is not in the future"}


def parse_since(text: str, now: float) -> float:
    """``7d``, unix seconds, an ISO 8601 time or a date in UTC -> unix seconds. Raises InvalidInput."""
    try:
        if _DATE.match(text):  # an unescaped + arrives as a space
            since = units.moment(text.replace(" ", "+") if "T" in text else f"{text}T00:00Z", None, local=False)
        else:
            seconds = units.seconds(text)
            is_unix = text.replace(".", "").isdigit() and not 0 < seconds < LEAST_UNIX_SECONDS
            since = seconds if is_unix else max(now - seconds, 0)
    except units.InvalidValue:
        forms = "a duration such as 12h or 365d, unix seconds, or a time such as 2026-01-31T08:00Z"
        raise InvalidInput("since", f"must be {forms}, not {text[:40]!r}") from None
    if since > now:
        raise InvalidInput("since", f"{text[:40]!r} is in the future")
    return since


SINCE: Query[float] = Query(
    "since",
    "start of the period, up to a year ago: a duration such as `7d`, unix seconds, or an ISO 8601 time",
    {"type": "string", "default": DEFAULT_SINCE},
    lambda request: parse_since(query_text(request, "since", None) or DEFAULT_SINCE, time.time()),
)


class HistoryResponse(History):
    """What happened in a period. All lists of events are oldest first."""

    as_of: AsOf


@routes.get("/history", Policy(VIEWER, PAGE))
@operation("fleetHistory", fresh(), query=(SINCE, *FRESHNESS), beyond=CHECKED)
async def fleet_history(request: web.Request) -> Json[HistoryResponse]:
    """Returns the work of each kind, the use of GPUs, the publications, the deploys and the incidents of a period. They
    are kept for a year, even if the jobs are deleted."""
    as_of = await context(request).read_point(request, page=True)
    return answer(request, {**await history_of(request), "as_of": as_of}, as_of=as_of)


async def history_of(request: web.Request, since: float | None = None) -> History:
    """By default for the request's `SINCE`. Only admins see who changed something, as in the audit log."""
    since = SINCE.of(request) if since is None else since
    history = await report.read(context(request).dispatcher.ask, since, time.time())
    if CALLER.get().role is not Role.ADMIN:
        for drop in history["drops"]:
            drop["user"] = None
        for change in history["definitions"]:
            change["user"] = None
    return history
