"""What pools add to a node: the leader's loop, the routes and the metrics."""

from __future__ import annotations

from collections import Counter
from functools import partial

from aiohttp import web

from coordination.daemon_types import DaemonType
from coordination.pools.records import MachineState
from p2p.api.server.context import Context
from p2p.features.pools import cost_routes, join_routes, joining, report_routes, routes
from p2p.features.pools.loop import PoolsLoop
from p2p.features.pools.provider_calls import ProviderCalls
from p2p.features.pools.store import PoolStore
from p2p.monitoring.prometheus.parts import MeasuredParts
from p2p.monitoring.prometheus.renderer import Renderer
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts

STATES = tuple(state.value for state in MachineState if state is not MachineState.RELEASED)


def _register(node: NodeParts) -> None:
    calls = ProviderCalls(node.secrets, partial(joining.join_command, cluster=node), node.clock.now_ms)
    loop = PoolsLoop(PoolStore(node.access), calls, node.dispatcher, node.cluster, node.alerts)
    node.add_daemon(DaemonType.POOLS, loop)


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    loop = node.loops[PoolsLoop.name]
    assert isinstance(loop, PoolsLoop)
    app[routes.LOOP] = loop
    app[join_routes.WHEEL] = join_routes.ServedWheel()


def _add_metrics(parts: MeasuredParts, page: Renderer) -> None:
    """From the leader's last report."""
    loop = parts.node.loops.get(PoolsLoop.name)
    if not isinstance(loop, PoolsLoop) or loop.report is None or not parts.node.dispatcher.leads:
        return
    for pool in loop.report["pools"]:
        name, machines = pool["name"], Counter[str](machine["state"] for machine in pool["machines"])
        for state in STATES:
            page.add("p2p_pool_machines", machines[state], name, state)
        page.add("p2p_pool_max_machines", pool["max_nodes"], name)
        page.add("p2p_pool_failing", bool(pool["error"]), name)
        page.add("p2p_pool_spent", pool["spent"], name)
        if pool["budget"] is not None:
            page.add("p2p_pool_budget", pool["budget"], name)


FEATURE = NodeFeature(
    routes=[routes.routes, join_routes.routes, report_routes.routes, cost_routes.routes],
    metrics={"pools": _add_metrics},
    register=_register,
    serve=_serve,
)
