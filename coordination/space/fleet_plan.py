"""Chooses which results of finished jobs are deleted for space, and which get their day of warning. Pure.

A result is deleted only while nodes report that they lack space, and only if it was fetched or its warning has lasted
for a day. The forecast starts the warnings `WARNING_DAYS` before the space is needed, so that their day has passed by
then. If the forecast is wrong, a warning starts too early or too late, and nothing else changes.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Literal, NamedTuple

from coordination.queue.tables.files import MAX_VERSIONS
from coordination.queue.tables.kept_jobs import FinishedJob
from coordination.space.amounts import LOW_SHARE, NOTHING, Space, StoreSpace, total
from coordination.space.forecast import TREND_SHARE, daily_growth, days_until_full, usable

WARNING_DAYS = 2  # the day of warning, and one more in case the growth doubles
NOTICE_DAYS = 7  # for a shortage that only the user can prevent

Resource = Literal["bytes", "inodes", "versions"]
_OF_DISKS: tuple[Resource, ...] = ("bytes", "inodes")


class TreeOnNodes(NamedTuple):
    root: str
    size: Space  # of one copy
    nodes: Collection[str]  # that have a copy; none if the archive has it, because nodes then evict it by themselves


class JobResultTrees(NamedTuple):
    """An unpinned job with results. `trees` are those that no name or other job's input shares."""

    job: FinishedJob
    trees: Sequence[TreeOnNodes]
    keep: int | None = None  # of its kind


class NamedVersion(NamedTuple):
    """A version of a named file. The plan never deletes one."""

    at_ms: int
    tree: TreeOnNodes
    keep: int | None = None  # of the kind that publishes it


class Deletion(NamedTuple):
    job: str
    nodes: tuple[str, ...]  # that need the space
    freed: Mapping[str, Space]  # by node


class Forecast(NamedTuple):
    days: float  # until the resource is used up
    resource: Resource


class FleetPlan(NamedTuple):
    delete: list[Deletion]  # in this order
    warn: list[FinishedJob]  # whose warning starts or continues, the oldest first
    short: list[str]  # the nodes that need space now
    full: list[str]  # the nodes without room, if too few others are left for new files
    filling: Forecast | None  # if no result were deleted; only within `WARNING_DAYS`
    running_out: list[Forecast]  # although results are deleted; only within `NOTICE_DAYS`


def is_worth_planning(stores: Collection[StoreSpace]) -> bool:
    """Whether the stores hold enough for a shortage or a forecast. If not, `plan` needs no results."""
    return any(store.lacking or store.capacity * (1 - TREND_SHARE) - store.room for store in stores)


def are_many(versions: int) -> bool:
    """Whether there are enough versions for a forecast about their limit."""
    return versions >= MAX_VERSIONS * TREND_SHARE


def plan(
    stores: Mapping[str, StoreSpace],
    results: Sequence[JobResultTrees],
    named: Sequence[NamedVersion],
    *,
    copies: int,
    now_ms: int,
) -> FleetPlan:
    """`stores` has every live node, and `copies` is ``files.copies``."""
    copies = min(copies, len(stores))
    short = _too_many([node for node, store in stores.items() if store.lacking], len(stores), copies)
    lacking = {node: stores[node].lacking for node in short}
    ordered = sorted(results, key=lambda result: (not result.job.is_fetched, result.job.finished_ms, result.job.seq))
    counted: set[str] = set()
    delete = _cover(lacking, [result for result in ordered if not result.job.needs_warning(now_ms)], counted)
    awaited = _cover(lacking, [result for result in ordered if result.job.needs_warning(now_ms)], counted)

    growth = _Growth(stores, results, named, copies, now_ms)
    chosen = {deletion.job for deletion in (*delete, *awaited)}
    warned = {deletion.job for deletion in awaited}
    shortfall = growth.shortfall()
    for result in (result for result in ordered if result.job.id not in chosen):
        if not shortfall:
            break
        if (size := _on_all_nodes(result.trees)).relieves(shortfall):
            shortfall -= size
            warned.add(result.job.id)
    warn = [result.job for result in ordered if result.job.id in warned and not result.job.is_fetched]
    full = _too_many([node for node, store in stores.items() if store.is_full], len(stores), copies)
    return FleetPlan(delete, warn, short, full, growth.filling(), growth.running_out())


def _too_many(nodes: list[str], alive: int, copies: int) -> list[str]:
    """These nodes without space, or none if new files still find enough others."""
    return sorted(nodes) if alive - len(nodes) < copies else []


def _cover(lacking: dict[str, Space], results: Sequence[JobResultTrees], counted: set[str]) -> list[Deletion]:
    """The first results that free what the nodes lack. Subtracts them from `lacking`, and notes their roots."""
    chosen = []
    for result in results:
        if not any(lacking.values()):
            break
        held = {node: [tree for tree in result.trees if node in tree.nodes] for node in lacking}
        needy = [node for node, trees in held.items() if total(tree.size for tree in trees).relieves(lacking[node])]
        if needy:
            freed = {node: total(tree.size for tree in held[node] if tree.root not in counted) for node in lacking}
            counted.update(tree.root for tree in result.trees)
            lacking.update({node: lacking[node] - size for node, size in freed.items()})
            chosen.append(Deletion(result.job.id, tuple(needy), freed))
    return chosen


def _on_all_nodes(trees: Sequence[TreeOnNodes]) -> Space:
    return total(tree.size * len(tree.nodes) for tree in trees)


class _Growth:
    """The forecast for the whole fleet, because new files go to the other nodes when one is full."""

    def __init__(
        self,
        stores: Mapping[str, StoreSpace],
        results: Sequence[JobResultTrees],
        named: Sequence[NamedVersion],
        copies: int,
        now_ms: int,
    ) -> None:
        self._stores, self._named, self._copies, self._now_ms = stores.values(), named, copies, now_ms
        self._capacity = self._usable([store.capacity for store in self._stores])
        self._room = self._usable([store.room for store in self._stores])
        # Equal content is stored once.
        of_results = {
            tree.root: (result.job.finished_ms, tree, result.keep) for result in results for tree in result.trees
        }
        of_names = {version.tree.root: (version.at_ms, version.tree, version.keep) for version in named}
        for resource in _OF_DISKS:  # one large upload, such as a data set, is no trend
            sizes = {root: getattr(tree.size, resource) for root, (_, tree, keep) in of_names.items() if keep is None}
            if sizes and sizes[largest := max(sizes, key=sizes.__getitem__)] >= self._large(resource):
                del of_names[largest]
        self._deletable = _on_all_nodes([tree for _, tree, _ in of_results.values()])
        self._daily = self._per_day([*of_results.values(), *of_names.values()])
        self._daily_named = self._per_day(list(of_names.values()))

    def _large(self, resource: Resource) -> float:
        """For one copy."""
        return float(getattr(self._capacity, resource) * TREND_SHARE / self._copies)

    def _usable(self, rooms: Sequence[Space]) -> Space:
        return Space(*(usable([getattr(room, resource) for room in rooms], self._copies) for resource in _OF_DISKS))

    def _per_day(self, additions: Sequence[tuple[int, TreeOnNodes, int | None]]) -> Space:
        """Files under a `keep` do not count if that many of them fit."""
        limit, sizes = self._capacity * (1 - LOW_SHARE), []
        for at_ms, tree, keep in additions:
            size = tree.size * len(tree.nodes)
            if keep is None or size * keep - limit:
                sizes.append((at_ms, size))

        def growth(resource: Resource) -> int:
            amounts = ((at_ms, getattr(size, resource)) for at_ms, size in sizes)
            return math.ceil(daily_growth(amounts, getattr(self._capacity, resource), self._now_ms))

        return Space(*map(growth, _OF_DISKS))

    def shortfall(self) -> Space:
        """What the nodes are expected to lack after `WARNING_DAYS`, beyond what they lack now."""
        spare = self._usable([store.room - store.capacity * LOW_SHARE for store in self._stores])
        return (self._daily * WARNING_DAYS - spare).at_least(NOTHING)

    def filling(self) -> Forecast | None:
        return min(_forecasts(self._room, self._daily)) if self.shortfall() else None

    def running_out(self) -> list[Forecast]:
        """Deleting results does not help if named files displace them, or if the disks fill before a warning ends."""
        room = self._room + self._deletable
        of_disks = [forecast for forecast in _forecasts(room, self._daily_named) if forecast.days < NOTICE_DAYS]
        if self._daily - room:
            of_disks += _forecasts(self._room, self._daily)
        growing = [(version.at_ms, 1) for version in self._named if version.keep is None]
        days = days_until_full(MAX_VERSIONS - len(self._named), daily_growth(growing, MAX_VERSIONS, self._now_ms))
        return sorted(of_disks)[:1] + ([Forecast(days, "versions")] if days < NOTICE_DAYS else [])


def _forecasts(room: Space, daily: Space) -> list[Forecast]:
    return [
        Forecast(days_until_full(getattr(room, resource), getattr(daily, resource)), resource) for resource in _OF_DISKS
    ]
