"""Chooses which results of finished jobs are deleted for space, and forecasts when the disks will be full. Pure.

A result is deleted only while nodes report that they lack space, and only if it counts as fetched. The forecast raises
an alert, and decides nothing.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Literal, NamedTuple

from coordination.queue.tables.files import MAX_VERSIONS
from coordination.queue.tables.kept_jobs import FinishedJob
from coordination.space.amounts import LOW_SHARE, Space, StoreSpace, total
from coordination.space.forecast import TREND_SHARE, daily_growth, days_until_full, usable

NOTICE_DAYS = 7

Resource = Literal["bytes", "inodes", "versions"]
_OF_DISKS: tuple[Resource, ...] = ("bytes", "inodes")


class TreeOnNodes(NamedTuple):
    root: str
    size: Space  # of one copy
    nodes: Collection[str]  # with a copy, even absent ones; none if the archive has it, because nodes then evict it
    is_shared: bool = False  # a name or another job would keep it if its job gave it up


class JobResultTrees(NamedTuple):
    """A finished job with results."""

    job: FinishedJob
    trees: Sequence[TreeOnNodes]
    keep: int | None = None  # of its kind
    consumers: Collection[int] = ()  # the numbers of the completed steps that have received any of them
    account: str = ""  # see `quotas.account_of`
    name: str = ""
    removed_as: str = ""  # the id to suggest for ``p2pctl jobs rm``

    @property
    def may_go(self) -> bool:
        """That a later step has read a result is not enough: an evaluation reads the model that its user wants."""
        return self.job.is_fetched and not self.job.is_pinned

    @property
    def own_trees(self) -> list[TreeOnNodes]:
        return [tree for tree in self.trees if not tree.is_shared]


class NamedVersion(NamedTuple):
    """A version of a named file. The plan never deletes one."""

    at_ms: int
    tree: TreeOnNodes
    keep: int | None = None  # of the kind that publishes it


class Deletion(NamedTuple):
    job: str
    nodes: tuple[str, ...]  # that need the space
    freed: Mapping[str, Space]  # by node
    consumers: Collection[int]


class Forecast(NamedTuple):
    days: float  # until the resource is used up
    resource: Resource


class FleetPlan(NamedTuple):
    delete: list[Deletion]  # in this order
    full: list[str]  # the nodes without room, if too few others are left for new files
    running_out: list[Forecast]  # although fetched results are deleted; only within `NOTICE_DAYS`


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
    deletable = [result for result in results if result.may_go]
    deletable.sort(key=lambda result: (result.job.finished_ms, result.job.seq))
    full = _too_many([node for node, store in stores.items() if store.is_full], len(stores), copies)
    return FleetPlan(_cover(lacking, deletable), full, _Growth(stores, results, named, copies, now_ms).running_out())


def _too_many(nodes: list[str], alive: int, copies: int) -> list[str]:
    """These nodes without space, or none if new files still find enough others."""
    return sorted(nodes) if alive - len(nodes) < copies else []


def _cover(lacking: dict[str, Space], results: Sequence[JobResultTrees]) -> list[Deletion]:
    """The first results that free what the nodes lack. Subtracts them from `lacking`."""
    chosen, counted = [], set[str]()
    for result in results:
        if not any(lacking.values()):
            break
        held = {node: [tree for tree in result.own_trees if node in tree.nodes] for node in lacking}
        needy = [node for node, trees in held.items() if total(tree.size for tree in trees).relieves(lacking[node])]
        if needy:
            freed = {node: total(tree.size for tree in held[node] if tree.root not in counted) for node in lacking}
            counted.update(tree.root for tree in result.trees)
            lacking.update({node: lacking[node] - size for node, size in freed.items()})
            chosen.append(Deletion(result.job.id, tuple(needy), freed, result.consumers))
    return chosen


def on_all_nodes(trees: Sequence[TreeOnNodes]) -> Space:
    return total(tree.size * len(tree.nodes) for tree in trees)


def usable_space(rooms: Sequence[Space], copies: int) -> Space:
    return Space(*(usable([getattr(room, resource) for room in rooms], copies) for resource in _OF_DISKS))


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
        self._named, self._copies, self._now_ms = named, copies, now_ms
        self._capacity = usable_space([store.capacity for store in stores.values()], copies)
        # Equal content is stored once.
        deletable = {tree.root: tree for result in results if result.may_go for tree in result.own_trees}
        lasting = {
            tree.root: (result.job.finished_ms, tree, result.keep)
            for result in results
            if not result.may_go
            for tree in result.trees
        }
        lasting |= {version.tree.root: (version.at_ms, version.tree, version.keep) for version in named}
        for resource in _OF_DISKS:  # one large folder, such as a data set, is no trend
            sizes = {root: getattr(tree.size, resource) for root, (_, tree, keep) in lasting.items() if keep is None}
            if sizes and sizes[largest := max(sizes, key=sizes.__getitem__)] >= self._large(resource):
                del lasting[largest]
        self._room = usable_space([store.room for store in stores.values()], copies)
        self._room += on_all_nodes(list(deletable.values()))
        self._daily = self._per_day(list(lasting.values()))

    def _large(self, resource: Resource) -> float:
        """For one copy."""
        return float(getattr(self._capacity, resource) * TREND_SHARE / self._copies)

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

    def running_out(self) -> list[Forecast]:
        of_disks = [forecast for forecast in _forecasts(self._room, self._daily) if forecast.days < NOTICE_DAYS]
        growing = [(version.at_ms, 1) for version in self._named if version.keep is None]
        days = days_until_full(MAX_VERSIONS - len(self._named), daily_growth(growing, MAX_VERSIONS, self._now_ms))
        return sorted(of_disks)[:1] + ([Forecast(days, "versions")] if days < NOTICE_DAYS else [])


def _forecasts(room: Space, daily: Space) -> list[Forecast]:
    return [
        Forecast(days_until_full(getattr(room, resource), getattr(daily, resource)), resource) for resource in _OF_DISKS
    ]
