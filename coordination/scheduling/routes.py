"""Which nodes can connect to each other, as far as that has been measured, and what is still to be measured. Pure.

A *route* leads from one node to another, and two nodes are *apart* if a route between them has failed in either
direction. Nodes that have not been measured are not apart. `gangs` asks for measurements, and
`coordination.leader.term.route_checks` has the nodes make them. Nothing is measured unless a gang is pending.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence, Set
from itertools import islice
from typing import NamedTuple

FRESH_MS = 10_000  # a gang starts only on routes that have worked this recently
HUBS = 16  # in a larger gang, only the routes to and from this many of its first members are measured
MOST_REPEATED = 64  # failed routes that `repeat_failed` measures again
FEW_NODES = 64  # among more nodes, `first_group` gives up some accuracy for speed
EVER = float("-inf")
_NONE: Set[str] = frozenset()


class MeasuredRoute(NamedTuple):
    addresses: tuple[str, ...]  # those of the target that worked, the preferred first
    at_ms: int


class MeasuredRoutes:
    def __init__(self) -> None:
        self.measurable: set[str] = set()  # those with `features.ROUTE_CHECKS`
        self.silent: set[str] = set()  # nodes that do not respond to a request for a measurement
        self.wanted: dict[str, set[str]] = {}  # source -> targets
        self.working: dict[str, dict[str, MeasuredRoute]] = {}
        self.apart: dict[str, set[str]] = {}  # symmetric, and without empty sets
        self.version = 0  # changes with `apart` and `silent`
        self.has_requests = False  # whether `wanted` has grown; the reader resets it
        self._failed: dict[str, dict[str, str]] = {}  # source -> target -> why, the oldest first

    @property
    def has_gaps(self) -> bool:
        return bool(self.apart or self.silent)

    def group(self, names: Sequence[str], size: int) -> list[str] | None:
        """The earliest `size` of these nodes of which no two are apart."""
        if self.silent:
            names = [name for name in names if name not in self.silent]
        return first_group(names, size, lambda name: self.apart.get(name, _NONE))

    def have_worked(self, names: Sequence[str], since_ms: float) -> bool:
        """Whether a gang's routes have all worked since that time."""
        return self.is_whole(names) and next(self._older(names, since_ms), None) is None

    def is_whole(self, names: Collection[str]) -> bool:
        """Whether no route between these nodes is known to be missing."""
        members = set(names)
        return members.isdisjoint(self.silent) and all(members.isdisjoint(self.apart.get(n, _NONE)) for n in names)

    def are_linked(self, node: str, other: str) -> bool:
        return other in self.working.get(node, ()) and node in self.working.get(other, ())

    def missing(self, names: Sequence[str]) -> str:
        """Describes a missing route between these nodes, or returns ""."""
        members = set(names)
        for source in names:
            for target, why in self._failed.get(source, {}).items():
                if target in members:
                    return f"{source} cannot connect to {target} ({why})"
        return next((f"{name} does not respond to a test of its routes" for name in names if name in self.silent), "")

    def addresses(self, names: Sequence[str]) -> list[list[str]] | None:
        """For each member of a gang, the addresses at which it reaches all members. Returns None unless all routes have
        worked. The lists differ only if some member has no address that all others reach."""
        if not self.measurable.issuperset(names) or not self.have_worked(names, EVER):
            return None
        found: dict[str, dict[str, tuple[str, ...]]] = {name: {} for name in names}  # target -> source -> addresses
        for source, target in self._pairs(names):
            found[target][source] = self.working[source][target].addresses
        usual, special = [], {}
        for rank, name in enumerate(names):
            first, *others = found[name].values()
            common = [address for address in first if all(address in other for other in others)]
            usual.append((common or first)[0])
            if not common:
                special[rank] = found[name]
        if not special:
            return [usual] * len(names)
        return [
            [special.get(rank, {}).get(name, (address,))[0] for rank, address in enumerate(usual)] for name in names
        ]

    # -- requests ------------------------------------------------------------------------------------------------------

    def measure(self, names: Sequence[str], since_ms: float) -> None:
        """Requests those routes of a gang that have neither failed, nor worked since that time."""
        self._request(pair for pair in self._older(names, since_ms) if pair[1] not in self.apart.get(pair[0], _NONE))

    def is_measuring(self, names: Collection[str]) -> bool:
        members = set(names)
        return any(not members.isdisjoint(self.wanted.get(name, _NONE)) for name in names)

    def repeat_failed(self, names: Set[str]) -> None:
        """Requests the routes between these nodes that have failed longest ago."""
        failed = ((a, b) for a, targets in self._failed.items() if a in names for b in targets if b in names)
        self._request(islice(failed, MOST_REPEATED))

    def _request(self, pairs: Iterable[tuple[str, str]]) -> None:
        for source, target in pairs:
            if source not in self.silent and target not in self.silent and target not in self.wanted.get(source, ()):
                self.wanted.setdefault(source, set()).add(target)
                self.has_requests = True

    def _older(self, names: Sequence[str], since_ms: float) -> Iterator[tuple[str, str]]:
        for source, target in self._pairs(names):
            route = self.working.get(source, {}).get(target)
            if route is None or route.at_ms < since_ms:
                yield source, target

    def _pairs(self, names: Sequence[str]) -> Iterator[tuple[str, str]]:
        names = [name for name in names if name in self.measurable]
        for at, hub in enumerate(names[:HUBS]):
            for other in names[at + 1 :]:
                yield from ((hub, other), (other, hub))

    # -- results -------------------------------------------------------------------------------------------------------

    def record(self, source: str, target: str, addresses: tuple[str, ...], why_not: str, now: int) -> None:
        """Takes the result of a requested measurement. The route has failed if `addresses` is empty."""
        if target not in self.wanted.get(source, ()):
            return
        _discard(self.wanted, source, target)
        if addresses:
            self.working.setdefault(source, {})[target] = MeasuredRoute(addresses, now)
            if target in self._failed.get(source, ()):  # the network has changed, so other failures are in doubt too
                self._failed.clear()
                self.apart.clear()
                self.version += 1
            return
        self.working.get(source, {}).pop(target, None)
        failed = self._failed[source] = self._failed.pop(source, {})
        self.version += failed.pop(target, None) is None
        failed[target] = sys.intern(why_not)
        self.apart.setdefault(source, set()).add(target)
        self.apart.setdefault(target, set()).add(source)

    def set_silent(self, name: str, is_silent: bool) -> None:
        if is_silent != (name in self.silent):
            self.silent ^= {name}
            self.version += 1
            self._cancel(name)

    def forget(self, name: str) -> None:
        """Drops a node that is gone or gets no work."""
        self.measurable.discard(name)
        self.set_silent(name, False)
        self._cancel(name)
        for table in (self.working, self._failed):
            table.pop(name, None)
            for targets in table.values():
                targets.pop(name, None)
        for other in self.apart.pop(name, ()):
            _discard(self.apart, other, name)
            self.version += 1

    def _cancel(self, name: str) -> None:
        self.wanted.pop(name, None)
        for source in list(self.wanted):
            _discard(self.wanted, source, name)


def first_group(names: Sequence[str], size: int, apart_from: Callable[[str], Set[str]]) -> list[str] | None:
    """Chooses `size` names of which no two are apart, and whose last is as early as possible. They keep their order.

    The exact answer is a clique, which is too costly to find. A group is grown from each name in turn instead, which is
    exact if the nodes form separate networks.
    """
    everyone, position = set(names), {name: at for at, name in enumerate(names)}
    best: list[int] | None = None
    seen: set[str] = set()
    for at, first in enumerate(names):
        if best is not None and (at >= best[-1] or best[-1] == size - 1):
            break
        if first in seen or len(left := everyone - apart_from(first)) < size:
            continue
        group = [at]
        for name in names:
            if len(group) == size:
                break
            if name in left and name != first:
                group.append(position[name])
                left -= apart_from(name)
        if len(names) > FEW_NODES:
            seen.update(names[member] for member in group)
        if len(group) == size and (best is None or max(group) < best[-1]):
            best = sorted(group)
    return None if best is None else [names[member] for member in best]


def _discard(table: dict[str, set[str]], key: str, value: str) -> None:
    table[key].discard(value)
    if not table[key]:
        del table[key]
