"""The cost of a placement to the cluster. Pure: (need, node, tables) -> (cost, GPUs). The caller picks the lowest.

The lowest cost is not the tightest fit. A placement is expensive if it leaves capacity that no job can use, as in
Fragmentation Gradient Descent (Weng et al., "Beware of Fragmentation", USENIX ATC 2023). FGD only checks which typical
jobs could start on the remainder, which misses three kinds of loss. Each has a term here, measured in GPUs:

- **Waste** is the unusable remainder of a shared GPU. After a share of 0.81, the other 0.19 may never be requested.
  `_waste` uses dynamic programming to compute the expected remainder after filling the GPU with random sizes from the
  demand.
- **Stranding** counts GPUs whose node has too little CPU or memory left to use them. The demand is split into eight
  profiles of equal GPU weight, by CPU per GPU, and each profile gives the number of free GPUs that the node's free CPU
  and memory can support. CPU-only and CPU-heavy jobs therefore go where CPU is in surplus.
- **Scarcity** prices capacity that some jobs depend on, such as a GPU model or several whole GPUs in one node. Jobs are
  classed by (suitable GPUs, GPU count). The *room* of a class is the number of GPUs that it could still get, and each
  costs demand / room^2. Like a barrier function in interior-point methods, this is negligible while there is plenty of
  room, and keeps other jobs away as the room runs out.

    cost = waste(after) - waste(before)  +  stranded(after) - stranded(before)  +  SCARCITY * price of the room lost

`RecentDemand` is learned from arrivals, and `survey` turns it and the nodes into `Tables`. The tables change slowly, so
a caller may cache costs and recompute only those of changed nodes and of the best candidate.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

from coordination.scheduling.fit import MAX_KNOWN_NEEDS, WHOLE, Need, PlannedNode, closest

PROFILES = 8
# How many arrivals may fill the remainder of a GPU. From 20 to 100, the results differ by less than 0.1 %.
CHANCES = 50
# The weight of scarcity relative to waste. It is small, because another class uses most of the room that one loses.
# Values from 0.1 to 0.5 perform alike, but 0 gives away the models that some jobs require.
SCARCITY = 0.15
# The number of arrivals at which all counts are halved, so that the demand follows the workload.
MEMORY = 20_000
MEMO = 50_000
SURVEY_EVERY = 100
MOST_WAITING = 1_000  # per need, so that one large backlog does not hide the other demand
TIGHT = 1e-12  # cost per free thousandth of a core; only breaks ties


class GpuKind(NamedTuple):
    """The properties that distinguish GPUs."""

    model: str
    capability: tuple[int, ...]
    total_mb: int


class RecentDemand:
    """The number of arrivals of each need, reduced to what `survey` reads. Old arrivals decay by halving."""

    def __init__(self) -> None:
        self.counts: dict[Need, int] = {}
        self.total = 0

    def record(self, need: Need, times: int = 1) -> None:
        need = demand_of(need)
        self.counts[need] = self.counts.get(need, 0) + times
        self.total += times
        while self.total >= MEMORY:
            self.counts = {need: count // 2 for need, count in self.counts.items() if count > 1}
            self.total = sum(self.counts.values())


_DEMANDED = ("cpu_milli", "memory_mb", "gpus", "share", "gpu_memory_mb", "model", "capability")
_demanded_values = attrgetter(*_DEMANDED)


def demand_of(need: Need) -> Need:
    """The need without its inputs and nodes, which would make each new model a new demand. Interned."""
    return _demand(_demanded_values(need))


@lru_cache(maxsize=MAX_KNOWN_NEEDS)
def _demand(values: tuple[Any, ...]) -> Need:
    return Need(**dict(zip(_DEMANDED, values, strict=True)))


class Profile(NamedTuple):
    """An eighth of the demand: its weight, and the CPU and memory that it takes beside one whole GPU."""

    weight: float
    cpu_milli: float
    memory_mb: float


class DemandClass(NamedTuple):
    """A class of demand: the mean needs of its jobs, and the price per GPU of its room."""

    kinds: frozenset[GpuKind]  # the suitable GPUs
    gpus: int
    cpu_milli: float
    memory_mb: float
    share: float
    arrivals: int
    price: float = 0.0


# Per kind of GPU in a node: free thousandths over its GPUs, and how many of them are wholly free.
Inventory = tuple[tuple[GpuKind, int, int], ...]


@dataclass(slots=True)
class Tables:
    """Cost tables derived from the demand and the nodes. With empty tables, all placements cost the same."""

    waste: list[float] = field(default_factory=lambda: [0.0] * (WHOLE + 1))
    profiles: tuple[Profile, ...] = ()
    classes: tuple[DemandClass, ...] = ()
    _burdens: dict[tuple[int, int, Inventory], float] = field(default_factory=dict)
    _classes_of: dict[tuple[GpuKind, ...], tuple[DemandClass, ...]] = field(default_factory=dict)

    def burden(self, cpu_milli: int, memory_mb: int, inventory: Inventory) -> float:
        """The stranded GPUs of a node in this state, minus the value of its room. Cached."""
        key = (cpu_milli, memory_mb, inventory)
        known = self._burdens.get(key)
        if known is None:
            if len(self._burdens) >= MEMO:
                self._burdens.clear()
            known = self._burdens[key] = self._burden(cpu_milli, memory_mb, inventory)
        return known

    def _burden(self, cpu_milli: int, memory_mb: int, inventory: Inventory) -> float:
        free = sum(entry[1] for entry in inventory) / WHOLE
        burden = 0.0
        for weight, cpu, memory in self.profiles:
            served = cpu_milli / cpu
            if memory * served > memory_mb:
                served = memory_mb / memory
            if served < free:
                burden += weight * (free - served)
        kinds = tuple(entry[0] for entry in inventory)
        classes = self._classes_of.get(kinds)
        if classes is None:
            classes = self._classes_of[kinds] = tuple(
                demand_class for demand_class in self.classes if not demand_class.kinds.isdisjoint(kinds)
            )
        for demand_class in classes:
            burden -= demand_class.price * room_for(demand_class, cpu_milli, memory_mb, inventory)
        return burden


@lru_cache(maxsize=4096)
def kind_of(model: str, capability: tuple[int, ...], total_mb: int) -> GpuKind:
    return GpuKind(model, capability, total_mb)


def serves(kind: GpuKind, need: Need) -> bool:
    """Whether a free GPU of this kind is suitable for this need."""
    return (
        kind.total_mb >= need.gpu_memory_mb
        and kind.capability >= need.capability
        and (need.model is None or need.model.search(kind.model) is not None)
    )


def inventory_of(node: PlannedNode) -> Inventory:
    """The node's free GPUs by kind, in the order of their first appearance."""
    free: dict[GpuKind, tuple[int, int]] = {}
    for gpu in node.gpus:
        share = gpu.share
        kind = kind_of(gpu.model, gpu.capability, gpu.total_mb)
        milli, wholes = free.get(kind, (0, 0))
        free[kind] = (milli + share, wholes + (share == WHOLE))
    return tuple((kind, milli, wholes) for kind, (milli, wholes) in free.items())


def room_for(demand_class: DemandClass, cpu_milli: int, memory_mb: int, inventory: Inventory) -> float:
    """The GPUs that this class could get from a node in this state, limited by the node's CPU and memory. A multi-GPU
    class counts only whole GPUs."""
    kinds, gpus, cpu, memory, share, _, _ = demand_class
    if cpu_milli < cpu or memory_mb < memory:
        return 0.0
    milli = wholes = 0
    for kind, kind_milli, kind_wholes in inventory:
        if kind in kinds:
            milli += kind_milli
            wholes += kind_wholes
    jobs: float = wholes // gpus if gpus > 1 else milli / share
    if cpu * jobs > cpu_milli:
        jobs = cpu_milli / cpu
    if memory * jobs > memory_mb:
        jobs = memory_mb / memory
    return jobs * gpus * share / WHOLE


def least_cost(need: Need, node: PlannedNode, free: Sequence[int], tables: Tables) -> tuple[float, tuple[int, ...]]:
    """The lowest cost of this need on a node that it fits, and the GPUs chosen from the indexes in `free`.

    Among GPUs of one kind only the waste differs, so only the best whole and the best partial GPU of each kind are
    tried. Ties go to the fuller GPU, then to the lower index.
    """
    cpu_left, memory_left = node.cpu_milli - need.cpu_milli, node.memory_mb - need.memory_mb
    inventory = inventory_of(node)
    before = tables.burden(node.cpu_milli, node.memory_mb, inventory)
    if not need.gpus:
        return tables.burden(cpu_left, memory_left, inventory) - before, ()
    best: tuple[float, tuple[int, ...]] | None = None
    for wasted, taken in _choices(need, node, free, tables.waste):
        left = _without(inventory, node, taken, need.share)
        cost = wasted + tables.burden(cpu_left, memory_left, left) - before
        if best is None or cost < best[0]:
            best = cost, taken
    assert best is not None, "there are as many free GPUs as it needs"
    return best


def _choices(
    need: Need, node: PlannedNode, free: Sequence[int], waste: Sequence[float]
) -> list[tuple[float, tuple[int, ...]]]:
    """The GPU choices worth evaluating, as (added waste, indexes)."""
    gpus, wanted = node.gpus, need.share
    if need.gpus > 1:
        taken = closest(node, free, need.gpus)
        return [(sum(waste[gpus[n].share - wanted] - waste[gpus[n].share] for n in taken), taken)]
    kinds: dict[tuple[GpuKind, bool], tuple[float, int, int]] = {}
    for n in free:
        gpu = gpus[n]
        kind = (kind_of(gpu.model, gpu.capability, gpu.total_mb), gpu.share == WHOLE)
        choice = (waste[gpu.share - wanted] - waste[gpu.share], gpu.share, n)
        if kind not in kinds or choice < kinds[kind]:
            kinds[kind] = choice
    return [(wasted, (n,)) for wasted, _, n in sorted(kinds.values())]


def _without(inventory: Inventory, node: PlannedNode, taken: Sequence[int], share: int) -> Inventory:
    """The inventory once `share` of each taken GPU is gone."""
    left = []
    for kind, milli, wholes in inventory:
        gone = [
            gpu.share for gpu in map(node.gpus.__getitem__, taken) if (gpu.model, gpu.capability, gpu.total_mb) == kind
        ]
        left.append((kind, milli - share * len(gone), wholes - gone.count(WHOLE)))
    return tuple(left)


def survey(demand: RecentDemand, nodes: Iterable[PlannedNode]) -> Tables:
    """Computes the tables. This takes about 10 ms for a thousand nodes, so it is done every hundred arrivals."""
    wants = [(need, count) for need, count in demand.counts.items() if need.gpus]
    if not wants:
        return Tables()
    states = [(node.cpu_milli, node.memory_mb, inventory_of(node)) for node in nodes]
    return Tables(waste=_waste(wants), profiles=_profiles(wants), classes=_classes(wants, states))


def _waste(wants: Sequence[tuple[Need, int]]) -> list[float]:
    """The expected unused part of a GPU for each free share, in GPUs.

    waste(g) = q g + (1 - q) E[waste(g - s)] over the sizes s <= g of the demand, where q = (1 - P[s <= g]) ^ CHANCES is
    the probability that none of the next CHANCES arrivals fits.
    """
    sizes: dict[int, int] = {}
    for need, count in wants:
        sizes[need.share] = sizes.get(need.share, 0) + count
    total = sum(sizes.values())
    ranked = sorted(sizes.items())
    waste = [0.0] * (WHOLE + 1)
    fitting, weight, upto = 0, 0, ranked[:0]
    for free in range(WHOLE + 1):
        while fitting < len(ranked) and ranked[fitting][0] <= free:
            weight += ranked[fitting][1]
            fitting += 1
            upto = ranked[:fitting]
        unmet = (1 - weight / total) ** CHANCES
        filled = sum(count * waste[free - size] for size, count in upto) / weight if weight else 0.0
        waste[free] = unmet * free / WHOLE + (1 - unmet) * filled
    return waste


def _profiles(wants: Sequence[tuple[Need, int]]) -> tuple[Profile, ...]:
    """The demand in parts of about equal GPU weight, ordered by CPU per GPU; each part is described by its means."""
    ranked = sorted(
        (WHOLE * need.cpu_milli / asked, asked * count, WHOLE * need.memory_mb / asked)
        for need, count in wants
        for asked in (need.gpus * need.share,)
    )
    total = sum(weight for _, weight, _ in ranked)
    profiles: list[Profile] = []
    part = cpus = memories = 0.0
    passed = 0
    for cpu, weight, memory in ranked:
        passed += weight
        part += weight
        cpus += cpu * weight
        memories += memory * weight
        if passed * PROFILES >= total * (int((passed - part) * PROFILES / total) + 1):
            profiles.append(Profile(part / total, max(1.0, cpus / part), memories / part))
            part = cpus = memories = 0.0
    return tuple(profiles)


def _classes(
    wants: Sequence[tuple[Need, int]], states: Sequence[tuple[int, int, Inventory]]
) -> tuple[DemandClass, ...]:
    """The classes and their prices (arrivals / room^2), scaled so that all room is worth SCARCITY per free GPU."""
    kinds = {entry[0] for _, _, inventory in states for entry in inventory}
    groups: dict[tuple[frozenset[GpuKind], int], list[tuple[Need, int]]] = {}
    for need, count in wants:
        able = frozenset(kind for kind in kinds if serves(kind, need))
        groups.setdefault((able, need.gpus), []).append((need, count))
    priced: list[DemandClass] = []
    worth = 0.0
    for (able, gpus), members in groups.items():
        arrivals = sum(count for _, count in members)
        demand_class = DemandClass(
            able,
            gpus,
            sum(need.cpu_milli * count for need, count in members) / arrivals,
            sum(need.memory_mb * count for need, count in members) / arrivals,
            sum(need.share * count for need, count in members) / arrivals,
            arrivals,
        )
        left = sum(room_for(demand_class, *state) for state in states)
        if left > 0:  # without room nothing more can be lost
            priced.append(demand_class._replace(price=arrivals / left**2))
            worth += arrivals / left
    free = sum(entry[1] for _, _, inventory in states for entry in inventory) / WHOLE
    return tuple(demand_class._replace(price=demand_class.price * SCARCITY * free / worth) for demand_class in priced)


class RoomScoring:
    """The scoring for `Candidates`: learns the demand, and renews its tables on request."""

    def __init__(self) -> None:
        self.demand, self.tables, self.epoch = RecentDemand(), Tables(), 0
        self._new_arrivals = 0  # arrivals since the tables were made

    def arrived(self, need: Need, times: int = 1) -> None:
        """Records the arrival of `times` jobs."""
        self.demand.record(need, times)
        self._new_arrivals += times

    def due(self) -> bool:
        """Whether enough jobs have arrived to recompute the tables. This happens more often at first."""
        return self._new_arrivals >= SURVEY_EVERY or self._new_arrivals > self.demand.total // 4

    def renew(self, nodes: Iterable[PlannedNode], waiting: Iterable[tuple[Need, int]] = ()) -> None:
        """Recomputes the tables from the demand, the `waiting` jobs and the nodes, and starts a new `epoch`."""
        demand = RecentDemand()
        demand.counts = dict(self.demand.counts)
        for need, jobs in waiting:
            demand.counts[need] = demand.counts.get(need, 0) + min(jobs, MOST_WAITING)
        self.tables, self._new_arrivals = survey(demand, nodes), 0
        self.epoch += 1

    def cost(self, need: Need, node: PlannedNode, free: Sequence[int]) -> tuple[float, tuple[int, ...]]:
        """See `least_cost`. Ties go to the node with less free CPU, which keeps large gaps intact."""
        cost, gpus = least_cost(need, node, free, self.tables)
        return cost + TIGHT * node.cpu_milli, gpus
