"""What this feature adds to a node."""

from __future__ import annotations

from p2p.features.pools import cost_routes, join_routes, routes
from p2p.node.feature import NodeFeature

FEATURE = NodeFeature(
    routes=[routes.routes, join_routes.routes, cost_routes.routes],
    serve=lambda node, context, app: join_routes.prepare(app),
)
