"""What interactive work adds to a node: the routes, and the watch for idle jobs."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from p2p.api.server.context import Context
from p2p.features.interactive import routes
from p2p.features.interactive.entrance import Entries
from p2p.features.interactive.idle import IdleWatch
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    app[routes.ENTRIES] = Entries(node.settings.node_id, node.info.worker)
    node.cluster.tunnel.on_connect["/enter/"] = partial(routes.serve_tunnel, app)


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    worker.hooks.attempts.append(IdleWatch(worker.allocations, worker.runner.sample, worker.stop_attempts))


FEATURE = NodeFeature(routes=[routes.routes], serve=_serve, register_worker=_register_worker)
