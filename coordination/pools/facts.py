"""What the leader knows when it decides about pools: the records, the queue, the nodes and the providers' responses."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.pools.records import Listed, MachinePool, RentedMachine
from coordination.scheduling.fit import Need, PlannedNode
from coordination.scheduling.trust import NO_RULES, Trust


class Waiting(NamedTuple):
    """Equal pending jobs. `bound_ms` is how long each may run, or 0 if there is no limit. `are_apart` is set for
    gangs that must avoid missing routes or mixed architectures, and takes the names of two nodes. A job's other
    components are `beside` it."""

    need: Need
    jobs: int
    bound_ms: int = 0
    are_apart: Callable[[str, str], bool] | None = None
    beside: tuple[Waiting, ...] = ()


@dataclass(slots=True)
class NodeCapacity:
    """The capacity that a node has, or will have soon. Planning takes from it."""

    node: PlannedNode
    places: int  # free job slots
    longest_ms: int | None = None  # the longest time limit that it accepts

    def accepts(self, waiting: Waiting) -> bool:
        """Whether one of these jobs could run here if the node were idle."""
        in_time = self.longest_ms is None or waiting.bound_ms <= self.longest_ms
        return in_time and self.node.admits(waiting.need) is not None

    def take(self, waiting: Waiting, most: int) -> int:
        """Allocates up to `most` of these jobs, or members of a gang, and returns how many fitted."""
        need, taken = waiting.need, 0
        if not self.accepts(waiting):
            return 0
        while taken < min(most, self.places) and (gpus := self.node.fitting(need)) is not None:
            self.node.take(need, gpus[: need.gpus])
            taken += 1
        self.places -= taken
        return taken

    def copy(self) -> NodeCapacity:
        return NodeCapacity(self.node.copy(), self.places, self.longest_ms)


class NodeFacts(NamedTuple):
    """The node of a pool's machine."""

    is_present: bool = False  # it has asked this leader for work, and is still in contact
    jobs: int = 0
    is_outdated: bool = False  # it gets no new jobs until it is upgraded
    is_drained: bool = False  # for removal
    is_safe_to_stop: bool = False
    had_notice: bool = False  # its provider has announced that it ends
    can_confine: bool | None = None  # None: not known
    is_closed: bool | None = None  # whether it advertises `CLOSED_HOST`; None: not known


class ProviderListing(NamedTuple):
    """A provider's complete list. `began_ms` is when it was requested, so it shows at least what was done before."""

    began_ms: int
    machines: Mapping[str, Listed]


class UpResult(NamedTuple):
    """The end of a request for a machine. `error` is empty if the provider accepted it."""

    at_ms: int
    error: str = ""


@dataclass(slots=True, kw_only=True)
class PoolFacts:
    """The responses of providers are those that this leader has received in its term."""

    now_ms: int
    label: str
    pools: Mapping[str, MachinePool]
    machines: Mapping[str, RentedMachine]
    last_number: int = 0
    knows_workers: bool = True  # false while a new leader has not heard from all of them
    trust: Trust = NO_RULES
    backlog: Sequence[Waiting] = ()  # the most urgent first
    rooms: Mapping[str, NodeCapacity] = field(default_factory=dict)  # of the nodes that take work
    nodes: Mapping[str, NodeFacts] = field(default_factory=dict)  # by machine
    listings: Mapping[str, ProviderListing] = field(default_factory=dict)  # by pool
    calling: Set[str] = frozenset()  # machines with a call in progress
    ups: Mapping[str, UpResult] = field(default_factory=dict)
    downs: Mapping[str, int] = field(default_factory=dict)  # when the last attempt to delete a machine ended
    explanations: Mapping[str, str] = field(default_factory=dict)  # the last output of machines that did not join

    def node(self, machine: RentedMachine) -> NodeFacts:
        return self.nodes.get(machine.name, NodeFacts())

    def listed(self, machine: RentedMachine) -> Listed | None:
        listing = self.listings.get(machine.pool)
        return None if listing is None else listing.machines.get(machine.name)

    def is_unlisted(self, machine: RentedMachine, since_ms: int) -> bool:
        """Whether a list that was requested after `since_ms` lacks the machine."""
        listing = self.listings.get(machine.pool)
        return listing is not None and listing.began_ms > since_ms and machine.name not in listing.machines
