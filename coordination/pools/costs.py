"""Divides the money and the GPU hours of pools' machines among the jobs that ran on them. Pure.

At any moment, the jobs on a machine share its whole price in proportion to their GPUs, or to their CPUs if none of them
has a GPU. Time without a job is idle. A job's GPU hours are those that were allocated to it, and the machine's other
GPU hours are idle. The parts therefore add up to the total.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from config import json_text
from coordination.pools.records import HOUR_MS, RentedMachine
from coordination.scheduling.fit import WHOLE


class BilledAttempt(NamedTuple):
    """An attempt on one node, from its claim to its end, in unix milliseconds. `requires` is the JSON of its lane."""

    node: str
    from_ms: int
    to_ms: int
    job: str
    user: str | None
    group: str
    kind: str
    requires: str


# What costs can be summed by. The members of an array count as one job.
KEYS: dict[str, Callable[[RentedMachine, BilledAttempt], str | None]] = {
    "pool": lambda machine, _: machine.pool,
    "user": lambda _, held: held.user,
    "job": lambda _, held: held.job.partition(".")[0],
    "group": lambda _, held: held.group,
    "kind": lambda _, held: held.kind,
}


@dataclass(slots=True)
class Amount:
    cost: float = 0.0
    node_hours: float = 0.0
    gpu_hours: float = 0.0

    def add(self, other: Amount) -> None:
        self.cost += other.cost
        self.node_hours += other.node_hours
        self.gpu_hours += other.gpu_hours


class Costs(NamedTuple):
    """`used` is by key, and `idle` by pool. `users` has the user of each key's last allocation."""

    used: dict[str | None, Amount]
    idle: dict[str, Amount]
    users: dict[str | None, str | None]


class _Use(NamedTuple):
    """An allocation, cut to the time in which its machine is paid for. GPUs and CPUs are in thousandths."""

    from_ms: int
    to_ms: int
    gpus: int
    cpus: int
    held: BilledAttempt


def paid_period(machine: RentedMachine, since_ms: int, until_ms: int) -> tuple[int, int] | None:
    """The part of a period in which the machine cost money, if there is any."""
    if machine.started_ms is None:
        return None
    start = max(machine.started_ms, since_ms)
    end = until_ms if machine.released_ms is None else min(machine.released_ms, until_ms)
    return (start, end) if start < end else None


def divide(
    machines: Iterable[RentedMachine],
    held: Mapping[str, Sequence[BilledAttempt]],
    *,
    by: str,
    since_ms: int,
    until_ms: int,
) -> Costs:
    """`held` has the allocations of each machine, by its name. `by` is one of `KEYS`."""
    costs, key_of = Costs(defaultdict(Amount), defaultdict(Amount), {}), KEYS[by]
    for machine in machines:
        if (period := paid_period(machine, since_ms, until_ms)) is None:
            continue
        uses = list(_uses(held.get(machine.name, ()), *period))
        hours = (period[1] - period[0]) / HOUR_MS
        idle_hours, idle_gpu_hours = hours, hours * machine.gpus
        for use, share_ms in zip(uses, _shares_ms(uses), strict=True):
            node_hours, gpu_hours = share_ms / HOUR_MS, (use.to_ms - use.from_ms) * use.gpus / WHOLE / HOUR_MS
            key = key_of(machine, use.held)
            costs.used[key].add(Amount(node_hours * machine.price_per_hour, node_hours, gpu_hours))
            costs.users[key] = use.held.user
            idle_hours, idle_gpu_hours = idle_hours - node_hours, idle_gpu_hours - gpu_hours
        # A machine may have more GPUs than its pool declares.
        idle_hours, idle_gpu_hours = max(idle_hours, 0.0), max(idle_gpu_hours, 0.0)
        costs.idle[machine.pool].add(Amount(idle_hours * machine.price_per_hour, idle_hours, idle_gpu_hours))
    return costs


def total(amounts: Iterable[Amount]) -> Amount:
    result = Amount()
    for amount in amounts:
        result.add(amount)
    return result


def _uses(allocations: Iterable[BilledAttempt], start_ms: int, end_ms: int) -> Iterator[_Use]:
    for held in allocations:
        from_ms, to_ms = max(held.from_ms, start_ms), min(held.to_ms, end_ms)
        if from_ms < to_ms:
            yield _Use(from_ms, to_ms, *_size(held.requires), held)


def _shares_ms(uses: Sequence[_Use]) -> list[float]:
    """The part of the machine's time that each use pays for.

    `per_gpu` and `per_cpu` are what one unit would have paid so far, so a use pays their increase while it lasts.
    """
    changes = [(use.from_ms, 1, n) for n, use in enumerate(uses)] + [(use.to_ms, -1, n) for n, use in enumerate(uses)]
    shares, per_gpu, per_cpu = [0.0] * len(uses), 0.0, 0.0
    gpus = cpus = last_ms = 0
    for at_ms, sign, n in sorted(changes):
        if gpus:
            per_gpu += (at_ms - last_ms) / gpus
        elif cpus:
            per_cpu += (at_ms - last_ms) / cpus
        use = uses[n]
        shares[n] -= sign * (use.gpus * per_gpu if use.gpus else use.cpus * per_cpu)
        gpus, cpus, last_ms = gpus + sign * use.gpus, cpus + sign * use.cpus, at_ms
    return shares


@lru_cache(maxsize=4_096)
def _size(requires: str) -> tuple[int, int]:
    """The GPUs and CPUs of a job on one node. A job that requests no CPU still pays for a machine that it has alone."""
    lane = json_text.read(requires)
    return round(lane.get("gpus", 0) * lane.get("gpu_share", 1) * WHOLE), max(round(lane.get("cpus", 1) * WHOLE), 1)
