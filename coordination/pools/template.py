"""The capacity that a new node of a pool is expected to have."""

from __future__ import annotations

from coordination.jobs.features import CLOSED_HOST, CONFINE, CURRENT, OF_MACHINE
from coordination.pools.facts import NodeCapacity
from coordination.pools.records import MachinePool
from coordination.scheduling.fit import POOL_LABEL, GpuOffer, Offer, PlannedNode
from coordination.scheduling.gangs import new_node_of
from coordination.scheduling.trust import NO_RULES, Trust
from coordination.scheduling.wall_time import longest_bound_ms

START_MARGIN = 1.2
UNKNOWN_MB = 1 << 40
PLACES = 256  # the default of `work.max_jobs`


def template(pool: MachinePool, trust: Trust = NO_RULES) -> NodeCapacity:
    """What is not known is assumed to suffice. `lifecycle` notices a node that offers less."""
    resources = pool.resources
    gpus = tuple(
        GpuOffer(
            uuid=str(number),
            model=resources.gpu_model,
            memory_mb=resources.gpu_memory_mb,
            memory_free_mb=resources.gpu_memory_mb,
            compute_capability=resources.compute_capability or "0.0",
        )
        for number in range(resources.gpus)
    )
    advertised = frozenset({*CURRENT, *OF_MACHINE, *([] if pool.cannot_confine else [CONFINE])})
    if not (pool.is_open or pool.cannot_confine):
        advertised |= {CLOSED_HOST}
    features = trust.of_node(new_node_of(pool.name), pool.name, advertised, is_trusted=pool.trusted)
    offer = Offer(
        node=new_node_of(pool.name),
        cpus=resources.cpus,
        memory_mb=resources.memory_mb or UNKNOWN_MB,
        disk_mb=resources.disk_mb or UNKNOWN_MB,
        gpus=gpus,
        labels={**resources.labels, POOL_LABEL: pool.name},
        features=features,
    )
    node = PlannedNode.of(offer)
    node.pool = pool.name
    return NodeCapacity(node, PLACES, _longest_ms(pool))


def _longest_ms(pool: MachinePool) -> int | None:
    """If machines start more slowly than is assumed, they would be rented for jobs that they then reject."""
    if pool.wall_seconds is None:
        return None
    usable_seconds = pool.wall_seconds - pool.notice_seconds - pool.start_seconds * START_MARGIN
    return min(longest_bound_ms(pool.wall_seconds, pool.notice_seconds), max(round(usable_seconds * 1000), 0))
