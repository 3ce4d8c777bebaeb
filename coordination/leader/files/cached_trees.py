"""Tracks which nodes have which cached trees, and which node is making one (`p2p.filestore.tree_cache`). Pure.

In memory only: nodes report their entries again to a new leader, and repeat their requests while they wait or work.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Set
from dataclasses import dataclass, field
from typing import NamedTuple

TURN_MS = 15_000  # a node that has not repeated its request for this long has lost its turn
GATHER_SECONDS = 10.0  # the longest that a new leader waits for reports before it lets a node make an entry
MOST_OFFERS = 16  # per response
WANTS, MAKES, FAILED, DONE = "wants", "makes", "failed", "done"


class ListedCacheEntry(NamedTuple):
    """An entry of a node's cache. One that is not shared has only `id` and `tags`."""

    id: str  # the same on all nodes
    tags: tuple[str, ...]  # see `coordination.jobs.lane`
    key: str = ""
    root: str = ""
    note: bytes = b""


class CacheReport(NamedTuple):
    """The changes on a node since its previous report. With `whole`, its earlier reports are forgotten."""

    node: str
    whole: bool
    changed: tuple[ListedCacheEntry, ...]
    lost: tuple[str, ...]  # ids


class CacheRequest(NamedTuple):
    node: str
    key: str
    state: str  # WANTS, MAKES, FAILED (it cannot make the entry, but still wants it) or DONE
    rejected: tuple[str, ...] = ()  # the ids of entries that the node cannot use


class CacheOffer(NamedTuple):
    id: str
    root: str
    note: bytes
    nodes: tuple[str, ...]


class CacheTurn(NamedTuple):
    """Entries to consider, or else the node to wait for. If that is the requesting node, it makes the entry."""

    offers: tuple[CacheOffer, ...] = ()
    maker: str = ""


@dataclass
class _Demand:
    """The nodes that want one key."""

    heard_ms: dict[str, int] = field(default_factory=dict)  # by node
    maker: str = ""
    failed: set[str] = field(default_factory=set)


class CachedTrees:
    def __init__(self) -> None:
        self._by_node: dict[str, dict[str, ListedCacheEntry]] = {}  # by id
        self._by_key: defaultdict[str, dict[str, set[str]]] = defaultdict(dict)  # key -> id -> nodes; newest last
        self._tags: defaultdict[str, Counter[str]] = defaultdict(Counter)  # by node
        self._demands: dict[str, _Demand] = {}

    def has_tag(self, node: str, tag: str) -> bool:
        return tag in self._tags.get(node, ())

    def tags_of(self, offer: CacheOffer) -> frozenset[str]:
        return frozenset(tag for node in offer.nodes for tag in self._by_node[node][offer.id].tags)

    def report(self, report: CacheReport) -> bool:
        """Applies a report. Returns False if the node must send a whole one first."""
        if report.whole:
            self.forget(report.node)
            self._by_node[report.node] = {}
        if report.node not in self._by_node:
            return False
        for id in report.lost:
            self._remove(report.node, id)
        for listing in report.changed:
            self._remove(report.node, listing.id)
            self._by_node[report.node][listing.id] = listing
            self._tags[report.node].update(listing.tags)
            if listing.key:
                self._by_key[listing.key].setdefault(listing.id, set()).add(report.node)
        return True

    def forget(self, node: str) -> None:
        for id in list(self._by_node.get(node, ())):
            self._remove(node, id)
        self._by_node.pop(node, None)
        self._tags.pop(node, None)

    def _remove(self, node: str, id: str) -> None:
        listing = self._by_node[node].pop(id, None)
        if listing is None:
            return
        tags = self._tags[node]
        for tag in listing.tags:
            tags[tag] -= 1
            if not tags[tag]:
                del tags[tag]
        if listing.key:
            entries = self._by_key[listing.key]
            entries[id].discard(node)
            if not entries[id]:
                del entries[id]
            if not entries:
                del self._by_key[listing.key]

    def turn(self, request: CacheRequest, away: Set[str], now_ms: int, expected: Iterable[str] = ()) -> CacheTurn:
        """Tells a node what to do about a key. `away` are the dead nodes. The `expected` nodes may have the entry or be
        making it, until they have reported."""
        self._expire(away, now_ms)
        node, demand = request.node, self._demands.setdefault(request.key, _Demand())
        demand.heard_ms[node] = now_ms
        if request.state == MAKES:
            demand.maker = demand.maker or node  # it began under an earlier leader
            return CacheTurn(maker=demand.maker)
        if demand.maker == node:
            demand.maker = ""
        if request.state == DONE:
            del demand.heard_ms[node]
            return CacheTurn()
        if request.state == FAILED:
            demand.failed.add(node)
        if offers := self.offers(request.key, request.rejected, away | {node}):
            return CacheTurn(offers)
        if request.state == FAILED:
            # It does not wait for a second try of another node, or a stream of failing jobs could keep it forever.
            others = (
                candidate
                for candidate in (demand.maker, *demand.heard_ms)
                if candidate and candidate not in demand.failed
            )
            return CacheTurn(maker=next(others, ""))
        unheard = (
            candidate
            for candidate in expected
            if candidate != node and candidate not in away and candidate not in self._by_node
        )
        if not demand.maker and (awaited := next(unheard, "")):
            return CacheTurn(maker=awaited)
        demand.maker = demand.maker or node
        return CacheTurn(maker=demand.maker)

    def offers(self, key: str, rejected: Collection[str], excluded: Set[str]) -> tuple[CacheOffer, ...]:
        offers = []
        for id, holders in reversed(self._by_key.get(key, {}).items()):
            if id not in rejected and (nodes := tuple(sorted(holders - excluded))):
                listing = self._by_node[nodes[0]][id]
                offers.append(CacheOffer(id, listing.root, listing.note, nodes))
        return tuple(offers[:MOST_OFFERS])

    def _expire(self, away: Set[str], now_ms: int) -> None:
        for key, demand in list(self._demands.items()):
            heard = demand.heard_ms.items()
            demand.heard_ms = {node: at for node, at in heard if node not in away and now_ms - at < TURN_MS}
            if demand.maker not in demand.heard_ms:
                demand.maker = ""
            if not demand.heard_ms:
                del self._demands[key]
