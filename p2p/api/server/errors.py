"""Builds error responses as ``application/problem+json`` (RFC 9457).

No request gets a 500 or a traceback. An unexpected exception is logged with its traceback and becomes a 503.
"""

from __future__ import annotations

import http
import json
import logging
from typing import Any

from aiohttp import web

from coordination.errors import CoordinationError, InvalidInput, OutcomeUnknown, Refused
from p2p.cluster.transport.gossip import GossipStopped
from p2p.raft.driver import Overloaded, Stopped

log = logging.getLogger(__name__)

CONTENT_TYPE = "application/problem+json"
MAX_DETAIL = 2_000


class ProblemError(Exception):
    """An error response as an exception. `field` names the invalid part of the request."""

    def __init__(
        self, status: int, detail: str, *, field: str | None = None, headers: dict[str, str] | None = None, **extra: Any
    ) -> None:
        super().__init__(detail)
        self.status, self.detail, self.field = status, detail, field
        self.headers, self.extra = headers or {}, extra

    def response(self) -> web.Response:
        title = http.HTTPStatus(self.status).phrase
        body = {
            "type": f"urn:p2p:problem:{title.lower().replace(' ', '-')}",
            "title": title,
            "status": self.status,
            "detail": self.detail[:MAX_DETAIL],
            "field": self.field[:200] if self.field else self.field,
            **self.extra,
        }
        headers = dict(self.headers)
        if self.status in (429, 503):
            headers.setdefault("Retry-After", "1")
        return web.Response(
            body=json.dumps(body).encode("ascii"), status=self.status, content_type=CONTENT_TYPE, headers=headers
        )


class Defect(ProblemError):
    """An error caused by a bug in the node, which a retry would only hit again."""


def problem_of(error: Exception, key: str | None = None) -> ProblemError:
    """Translates an exception of a lower layer into an error response."""
    extra: dict[str, Any] = {"idempotency_key": key} if key else {}
    match error:
        case ProblemError():
            return error
        case InvalidInput(field=field, detail=detail):
            return ProblemError(422, detail, field=field or "(body)", **extra)
        case Refused(status=status, detail=detail, field=field):
            return ProblemError(status, detail, field=field or None, **extra)
        case OutcomeUnknown():
            return ProblemError(504, str(error), **extra)
        case Overloaded():
            return ProblemError(429, str(error), **extra)
        case Stopped() | GossipStopped():
            return ProblemError(503, str(error), **extra)
        case CoordinationError():
            return ProblemError(422, str(error), **extra)
        case web.HTTPException():
            return _of_http(error)
    log.exception("unexpected error while handling a request")
    return Defect(503, "internal error; see the node's log for the cause", **extra)


def _of_http(error: web.HTTPException) -> ProblemError:
    headers = {"Allow": error.headers["Allow"]} if "Allow" in error.headers else {}
    sentences = {
        404: "there is no such endpoint; GET / lists them",
        405: f"this method is not allowed here; allowed: {headers.get('Allow', '')}",
        413: "the request is larger than 16 MiB",
    }
    return ProblemError(error.status, sentences.get(error.status, error.reason), headers=headers)
