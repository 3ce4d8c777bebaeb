"""Samples how many of the workers' GPUs and cores jobs hold, and why the others are idle."""

from __future__ import annotations

from collections import Counter

from coordination.leader.core import LeaderCore
from coordination.queue.history.totals import BUSY, CPU, GPU
from coordination.reads.history.response import IdleCause
from coordination.scheduling.fit import WHOLE


def sample(leader: LeaderCore, *, gpu_jobs_wait: bool, is_paused: bool) -> Counter[str]:
    """Thousandths of a GPU or a core, by the history's counter. `is_paused`: whether any recurring work is."""
    without_jobs: IdleCause = "paused" if is_paused else "no_jobs"
    gpu_cause: IdleCause = "jobs_do_not_fit" if gpu_jobs_wait else without_jobs
    cpu_cause: IdleCause = "jobs_do_not_fit" if leader.state.pending_total else without_jobs
    amounts = Counter[str]()
    for node, capacity in leader.rounds.capacities.items():
        offer, cause = capacity.total or capacity.free, _cause_of_node(leader, node)
        attempts = () if cause == "node_away" else leader.rounds.planner.running.get(node, {}).values()
        shares = Counter[str]()
        for attempt in attempts:
            shares.update(dict.fromkeys(attempt.gpus, attempt.need.share))
        unavailable = {gpu.uuid for gpu in capacity.free.gpus if not gpu.healthy or gpu.occupied}
        for gpu in offer.gpus:
            busy = min(shares[gpu.uuid], WHOLE)
            amounts[f"{GPU} {BUSY}"] += busy
            amounts[f"{GPU} {cause or ('gpu_unavailable' if gpu.uuid in unavailable else gpu_cause)}"] += WHOLE - busy
        busy = sum(attempt.need.cpu_milli for attempt in attempts)
        cores = round(offer.cpus * WHOLE) + (0 if capacity.total else busy)
        amounts[f"{CPU} {BUSY}"] += min(busy, cores)
        amounts[f"{CPU} {cause or cpu_cause}"] += max(cores - busy, 0)
    return +amounts


def _cause_of_node(leader: LeaderCore, node: str) -> IdleCause | None:
    if not leader.is_present(node):
        return "node_away"
    return "node_cordoned" if node in leader.rounds.unschedulable else None
