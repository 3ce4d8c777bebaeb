"""Endpoints that rotate the cluster token (`p2p.access.rotation`), and those that carry it between nodes."""

from __future__ import annotations

from typing import Annotated

from aiohttp import web
from pydantic import Field

from config.access import JOB_TOKEN_PREFIX, USER_PREFIX, WORKER_PREFIX, is_cluster_token
from coordination.errors import InvalidInput
from coordination.jobs.field_types import Number, StrictModel
from p2p.access import token_delivery
from p2p.access.rotation import ActivatedToken, PreparedToken, Rotation
from p2p.api.server.bodies import check_query, read_model
from p2p.api.server.context import answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json, operation
from p2p.api.server.policy import ADMIN, LOCAL, NODE, Policy, Routes
from p2p.api.server.security import certificate_of
from p2p.cluster import lock_out
from p2p.cluster.refused_nodes import ASKER, NEEDS_NEW

routes = Routes()

LONGEST_GRACE_SECONDS = 30 * 86_400
EXAMPLE = {"token": "replace-this-with-64-random-hex-digits"}
OTHER_PREFIXES = f"{USER_PREFIX}, {JOB_TOKEN_PREFIX} or {WORKER_PREFIX}"
PREFIX = {"token": f"it does not start with {OTHER_PREFIXES}"}


class NewClusterToken(StrictModel):
    """A new cluster token."""

    token: Annotated[str, Field(pattern="^[A-Za-z0-9_-]{32,200}$")] = Field(
        description="32 to 200 random letters, digits, _ and -", repr=False
    )


class Activation(NewClusterToken):
    """A prepared cluster token, and the grace time of the old one."""

    grace_seconds: Number = Field(3600, ge=0, le=LONGEST_GRACE_SECONDS, description="how long the old token is valid")


class TokenDelivery(NewClusterToken):
    node: str
    serial: int


@routes.post("/admin/token/prepare", Policy(ADMIN, awaits_deposed=True))
@operation("prepareClusterToken", body=NewClusterToken, example=EXAMPLE, problems=(409,), beyond=PREFIX)
async def prepare(request: web.Request, body: NewClusterToken) -> Json[PreparedToken]:
    """Makes every running node accept a new cluster token in addition to the current one. Idempotent."""
    if not is_cluster_token(body.token):
        raise InvalidInput("token", f"must not start with {OTHER_PREFIXES}, which mark other credentials")
    return answer(request, await _rotation(request).prepare(body.token))


@routes.post("/admin/token/activate", Policy(ADMIN, awaits_deposed=True))
@operation("activateClusterToken", body=Activation, example=EXAMPLE, problems=(409,))
async def activate(request: web.Request, body: Activation) -> Json[ActivatedToken]:
    """Makes a prepared token the cluster token. All earlier ones expire after the grace time. Idempotent."""
    return answer(request, await _rotation(request).activate(body.token, body.grace_seconds))


@routes.post(token_delivery.SEND_PATH, Policy(NODE, LOCAL))
async def receive(request: web.Request) -> web.Response:
    """Stores a new cluster token, or passes it on to the outbound-only node that it is for."""
    check_query(request)
    node_context, body = context(request), await read_model(request, TokenDelivery)
    cluster = node_context.cluster
    if body.node == node_context.settings.node_id:
        await token_delivery.receive(node_context.token, node_context.access, cluster, body.token, body.serial)
    else:
        await token_delivery.pass_on(cluster, body.model_dump(), through_anchors=False)
    return answer(request, {})


@routes.post(token_delivery.FETCH_PATH, Policy(NODE, LOCAL))
async def fetch(request: web.Request) -> web.Response:
    """Returns the cluster token to a node that missed its rotation. It needs a certificate and an earlier token."""
    check_query(request)
    node_context, certificate, node = context(request), certificate_of(request), request.headers.get(ASKER, "")
    token, access = node_context.token, node_context.access
    is_proof = node_context.settings.tls_cert is not None  # an old token can issue a certificate of its own CA
    if not is_proof or not certificate or not token_delivery.may_fetch(node, certificate, access.all(lock_out.KIND)):
        node_context.cluster.refused.note(node, NEEDS_NEW)
        raise ProblemError(
            403, "this needs a certificate of the cluster's own CA that no removed node has", field="(connection)"
        )
    if token.digests is None or token.is_outdated:
        raise ProblemError(503, "this node has no newer token")
    return answer(request, {"token": token.current, "access": access.copy._asdict()})


def _rotation(request: web.Request) -> Rotation:
    node_context = context(request)
    return Rotation(node_context.token, node_context.access, node_context.cluster, node_context.secrets)
