"""What services add to a node: their routes, and the leader's loop that has them probed."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from coordination.daemon_types import DaemonType
from p2p.api.server.context import Context
from p2p.features.services import routes
from p2p.features.services.loop import ServiceProbesLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    node.add_daemon(DaemonType.SERVICE_PROBES, ServiceProbesLoop(node.dispatcher, partial(routes.probe, context)))


FEATURE = NodeFeature(routes=[routes.routes], serve=_serve)
