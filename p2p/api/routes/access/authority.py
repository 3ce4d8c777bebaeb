"""``/ca.pem``: the certificate of the cluster's CA, for clients that know only its fingerprint."""

from __future__ import annotations

import asyncio

from aiohttp import web

from coordination.http import authority
from p2p.api.server.context import context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import TEXT, DeclaredAnswer, operation
from p2p.api.server.policy import OPEN, Policy, Routes

routes = Routes()


@routes.get(authority.PATH, Policy(OPEN))
@operation("getCa", DeclaredAnswer(media=TEXT, about="one or more certificates in PEM format"), problems=(404,))
async def ca(request: web.Request) -> web.Response:
    """Returns the certificates of the CAs that this node trusts. Needs no token. Compare a certificate's SHA-256
    fingerprint with one from a trusted source before you use it."""
    path = context(request).settings.tls_ca
    if path is None:
        raise ProblemError(404, "this cluster does not use TLS, so it has no CA")
    try:
        pem = await asyncio.to_thread(path.read_bytes)
    except OSError as error:
        raise ProblemError(503, f"the node cannot read its tls_ca file: {error.strerror}") from None
    return web.Response(text="".join(authority.certificates(pem).values()), content_type="text/plain")
