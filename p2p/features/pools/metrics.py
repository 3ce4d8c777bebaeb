"""Metrics about pools, from the leader's last report."""

from __future__ import annotations

from collections import Counter

from coordination.pools.records import State
from p2p.features.pools.loop import PoolsLoop
from p2p.monitoring.prometheus.parts import Parts
from p2p.monitoring.prometheus.renderer import Renderer

STATES = tuple(state.value for state in State if state is not State.RELEASED)


def add_pools(parts: Parts, page: Renderer) -> None:
    loop = parts.node.loops.get(PoolsLoop.name)
    if not isinstance(loop, PoolsLoop) or loop.report is None or not parts.node.dispatcher.leads:
        return
    for pool in loop.report["pools"]:
        name, machines = pool["name"], Counter(machine["state"] for machine in pool["machines"])
        for state in STATES:
            page.add("p2p_pool_machines", machines[state], name, state)
        page.add("p2p_pool_max_machines", pool["max_nodes"], name)
        page.add("p2p_pool_failing", bool(pool["error"]), name)
        page.add("p2p_pool_spent", pool["spent"], name)
        if pool["budget"] is not None:
            page.add("p2p_pool_budget", pool["budget"], name)
