"""What a feature adds to a node. `p2p.features.on_node` lists the features, and `Node.start` calls them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from aiohttp import web

from p2p.api.server.context import Context
from p2p.api.server.policy import Routes
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.monitoring.prometheus.exposition import Part
from p2p.node.parts import NodeParts


@dataclass(frozen=True, kw_only=True)
class NodeFeature:
    """The steps run in the order of these fields."""

    routes: Sequence[Routes] = ()
    # Its parts of ``/metrics``, by the name under which their failures are counted. They run on the event loop.
    metrics: Mapping[str, Part] = field(default_factory=dict)
    # Adds its loops. The queue and the file store are open, and the node has not joined its cluster yet.
    register: Callable[[NodeParts], None] = lambda node: None
    # Stores its handlers' state on the app before the first request, and adds loops that need the API's `Context`.
    serve: Callable[[NodeParts, Context, web.Application], None] = lambda node, context, app: None
    # Adds its hooks around an attempt, on a node that runs jobs.
    register_worker: Callable[[NodeParts, WorkerPullLoop], None] = lambda node, worker: None
