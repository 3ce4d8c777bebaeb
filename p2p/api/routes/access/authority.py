"""``/ca.pem``: the certificate of the cluster's CA, for clients that know only its fingerprint."""

from __future__ import annotations

import asyncio

from aiohttp import web

from coordination.http import authority
from p2p.access.cluster_ca import cluster_ca
from p2p.api.server.context import context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import TEXT, DeclaredAnswer, flag, operation
from p2p.api.server.policy import OPEN, Policy, Routes

routes = Routes()

FORMER = flag("former", "1 adds the CAs of rotated cluster tokens, for a fingerprint from before the rotation")


@routes.get(authority.PATH, Policy(OPEN))
@operation(
    "getCa",
    DeclaredAnswer(media=TEXT, about="one or more certificates in PEM format"),
    query=(FORMER,),
    problems=(404,),
)
async def ca(request: web.Request) -> web.Response:
    """Returns the certificates of the CAs that this node trusts. Needs no token. Compare a certificate's SHA-256
    fingerprint with one from a trusted source before you use it."""
    node_context = context(request)
    try:
        pems = list((await asyncio.to_thread(cluster_ca, node_context.settings, node_context.token)).values())
    except OSError as error:
        raise ProblemError(503, f"the node cannot read its tls_ca file: {error.strerror}") from None
    if not pems:
        raise ProblemError(404, "this cluster has no token, so it has no CA")
    if FORMER.of(request) and node_context.settings.tls_ca is None:
        pems += [former for former, _ in node_context.token.former_authorities]
    return web.Response(text="".join(pems), content_type="text/plain")
