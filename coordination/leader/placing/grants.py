"""What each untrusted node has been given: its attempts, and the trees that it may read or name. Lasts for one term.

The queue has the attempts and their trees. Only this leader knows which cached trees it has offered to a node, and
which trees the node has deposited (`p2p.filestore.untrusted`). A node repeats a deposit for a new leader.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NamedTuple, TypeVar

from coordination.leader.core import LeaderCore
from coordination.leader.files.cached_trees import CacheOffer
from coordination.leader.term.leases import AttemptId
from coordination.reads.granted import RankInAttempt

K = TypeVar("K")
V = TypeVar("V")

REMEMBERED = 10_000  # attempts of one node, and its trees of each kind
FRESH_MS = 5_000  # a node's readable trees are listed again after this long


class Rights(NamedTuple):
    """What an untrusted node may do with a tree on a trusted one."""

    may_read: bool
    may_deposit: bool  # one of the attempts that it names is its own
    has_deposited: bool


class _Readable(NamedTuple):
    """The trees that a node could read while it had these jobs."""

    roots: set[str]
    jobs: set[str]
    at_ms: int  # monotonic


@dataclass
class _Given:
    """Each table has the oldest entry first."""

    places: dict[AttemptId, RankInAttempt] = field(default_factory=dict)
    offered: dict[str, frozenset[str]] = field(default_factory=dict)  # cached trees, with the tags that matched
    deposited: dict[str, None] = field(default_factory=dict)
    readable: _Readable | None = None  # as last listed


class Grants:
    def __init__(self, leader: LeaderCore, followed: Callable[[str], set[str]]) -> None:
        self._leader, self._followed = leader, followed
        self._by_node: dict[str, _Given] = {}

    def _of(self, node: str) -> _Given:
        if node not in self._by_node:
            valid = {name for name, record in self._leader.untrusted_nodes().items() if "ended_at" not in record}
            for gone in self._by_node.keys() - valid:
                del self._by_node[gone]
                self._leader.files.given.pop(gone, None)
        return self._by_node.setdefault(node, _Given())

    # -- attempts ------------------------------------------------------------------------------------------------------

    def note_claim(self, node: str, jobs: Iterable[Mapping[str, Any]]) -> None:
        """The queue forgets the members of a gang when its next attempt starts, while their logs are still to come."""
        for job in jobs:
            place = (
                RankInAttempt(job["gang"]["rank"], len(job["gang"]["members"]))
                if "gang" in job
                else RankInAttempt(0, 1)
            )
            _remember(self._of(node).places, {AttemptId(job["id"], job["attempt"]): place})
        _remember(self._leader.files.given.setdefault(node, {}), dict.fromkeys(self._preferred_files(node)))

    async def places(self, node: str, attempts: Iterable[tuple[str, int]]) -> dict[tuple[str, int], RankInAttempt]:
        """Those of these attempts that were given to the node. They may be over."""
        known, wanted = self._of(node).places, {AttemptId(*attempt) for attempt in attempts}
        found = {attempt: known[attempt] for attempt in wanted if attempt in known}
        if rest := list(islice(wanted - found.keys(), REMEMBERED)):
            read = await self._leader.ask(lambda reader: [reader.granted.place(node, *attempt) for attempt in rest])
            found |= {attempt: place for attempt, place in zip(rest, read, strict=True) if place is not None}
            _remember(known, found)
        return dict(found.items())

    # -- trees ---------------------------------------------------------------------------------------------------------

    async def readable(self, node: str) -> set[str]:
        """The trees of the jobs that the node has now, and of the folders that they follow."""
        if not (jobs := list(self._leader.leases.by_worker.get(node, ()))):
            return set()
        tags = self._preferred_files(node)
        cached = {root for root, matched in self._of(node).offered.items() if matched & tags}
        return cached | self._followed(node) | await self._leader.ask(lambda reader: reader.granted.trees(jobs))

    async def readable_among(self, node: str, roots: Collection[str]) -> set[str]:
        """A window has thousands of trees, and causes a question for each. A recent list therefore confirms a tree,
        unless one of its jobs has left the node. Only a new list denies a tree."""
        given, now_ms = self._of(node), self._leader.mono_ms()
        jobs, listed = set(self._leader.leases.by_worker.get(node, ())), given.readable
        if not (listed and now_ms - listed.at_ms < FRESH_MS and listed.jobs <= jobs and listed.roots.issuperset(roots)):
            listed = given.readable = _Readable(await self.readable(node), jobs, now_ms)
        return listed.roots.intersection(roots)

    def cache_offers(self, node: str, key: str, rejected: Collection[str]) -> tuple[CacheOffer, ...]:
        """The entries of this key that trusted nodes have used for jobs like those of the node."""
        tags, files = self._preferred_files(node), self._leader.files
        offers = files.cached.offers(key, rejected, files.away)
        matches = {offer: files.cached.tags_of(offer) & tags for offer in offers}
        _remember(self._of(node).offered, {offer.root: matched for offer, matched in matches.items() if matched})
        return tuple(offer for offer, matched in matches.items() if matched)

    def _preferred_files(self, node: str) -> set[str]:
        """The large trees and the tags (`coordination.jobs.lane`) of the node's jobs."""
        attempts = self._leader.rounds.planner.usage.attempts(node)
        return {root_or_tag for attempt in attempts for root_or_tag in attempt.need.files}

    def has_deposited(self, node: str, root: str) -> bool:
        return root in self._of(node).deposited

    # -- the calls of trusted nodes ------------------------------------------------------------------------------------

    async def rights(self, node: str, root: str, attempts: Sequence[AttemptId]) -> Rights:
        self._leader.check_leads()
        may_read, places = root in await self.readable_among(node, [root]), await self.places(node, attempts)
        return Rights(may_read, bool(places), self.has_deposited(node, root))

    async def note_deposit(self, node: str, root: str, holder: str) -> None:
        """The trusted node `holder` has the tree, and `node` has proved that it has all of its content."""
        self._leader.check_leads()
        _remember(self._of(node).deposited, {root: None})
        self._leader.files.note_copy(root, holder)


def _remember(table: dict[K, V], entries: Mapping[K, V]) -> None:
    for key, value in entries.items():
        table.pop(key, None)
        table[key] = value
    for key in list(islice(table, max(len(table) - REMEMBERED, 0))):
        del table[key]
