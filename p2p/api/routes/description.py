"""``/openapi.json``: the OpenAPI description, which is built on the first request."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Sequence
from importlib import import_module
from typing import Any, NamedTuple

from aiohttp import web

from coordination.queue.tables import definition
from p2p.api.server.context import Context, context
from p2p.api.server.operation import ETAG, IF_NONE_MATCH, JSON, UNCHANGED, DeclaredAnswer, Json, operation
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes

routes = Routes()

OPENAPI_ANSWER = DeclaredAnswer(about="OpenAPI 3.1", headers=(ETAG,))


class Description(NamedTuple):
    body: bytes
    etag: str


class Describer:
    """Builds the description once for each list of kinds, off the event loop."""

    def __init__(self, routes: Sequence[web.RouteDef]) -> None:
        self._routes = routes
        self._made: asyncio.Future[Description] | None = None
        self._kinds: list[str] = []

    async def description(self, node_context: Context) -> Description:
        applied = node_context.access.get(definition.KIND_NAMES, definition.NAME)
        kinds = applied["names"] if applied else node_context.dispatcher.definitions.from_file.names
        if self._made is None or kinds != self._kinds:
            self._kinds = kinds
            version = node_context.node_status()["version"]
            self._made = asyncio.ensure_future(asyncio.to_thread(self._make, node_context, version, kinds))
        return await asyncio.shield(self._made)  # a disconnect must not cancel it for other clients

    def _make(self, node_context: Context, version: str, kinds: list[str]) -> Description:
        openapi = import_module("p2p.api.server.openapi")  # lazy, because the import is slow
        described = openapi.describe(
            self._routes,
            version=version,
            secured=node_context.settings.auth_token is not None,
            kinds=kinds,
        )
        body = json.dumps(described, separators=(",", ":")).encode("ascii")
        return Description(body, f'"{hashlib.sha256(body).hexdigest()[:32]}"')


DESCRIBER: web.AppKey[Describer] = web.AppKey("describer", Describer)


def prepare(app: web.Application, routes: Sequence[web.RouteDef]) -> None:
    app[DESCRIBER] = Describer(routes)


@routes.get("/openapi.json", Policy(VIEWER, LOCAL, tokenless=True))
@operation("openapi", {200: OPENAPI_ANSWER, 304: UNCHANGED}, headers=(IF_NONE_MATCH,))
async def openapi(request: web.Request) -> Json[dict[str, Any]]:
    """Returns the OpenAPI description. It changes only with the node's version and the kinds, so clients can use
    If-None-Match."""
    described = await request.app[DESCRIBER].description(context(request))
    known = request.headers.get("If-None-Match", "")
    if described.etag in known or known.strip() == "*":
        return Json(status=304, headers={"ETag": described.etag})
    return Json(body=described.body, content_type=JSON, headers={"ETag": described.etag})
