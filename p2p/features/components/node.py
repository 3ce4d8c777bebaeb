"""What components add to a node."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from p2p.api.server.context import Context
from p2p.features.components import routes
from p2p.features.components.delivery.followers import Followers
from p2p.features.components.delivery.publishers import Publishers
from p2p.features.components.gate import StartGate
from p2p.loops.process_watch import ProcessWatchLoop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    app[routes.LEADER] = node.leader_client()
    node.cluster.tunnel.on_connect[routes.PREFIX] = partial(routes.serve_tunnel, context)


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    watch = node.loops[ProcessWatchLoop.name]
    assert isinstance(watch, ProcessWatchLoop)
    worker.hooks.attempts.append(gate := StartGate(worker, watch.pids, partial(routes.open_stream, node)))
    followers = Followers(node.files, worker.dispatcher, worker.files.snapshots, worker.kill_attempt)
    publishers = Publishers(node.files, worker.dispatcher, worker.files.snapshots)
    worker.hooks.attempts += [followers, publishers]  # after the wait
    worker.hooks.received = followers.received
    node.on_stop.append(gate.stop)


FEATURE = NodeFeature(routes=[routes.routes], serve=_serve, register_worker=_register_worker)
