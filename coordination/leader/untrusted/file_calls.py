"""The calls about files that an untrusted node may make (see `calls`).

The leader keeps no list of such a node's trees. It is therefore never a source, a copy or a destination of files, and
what it builds is offered to no other node. It learns only about the trees of its own jobs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from coordination.errors import Refused
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.cached_trees import FAILED, WANTS, CacheReport, CacheRequest, CacheTurn
from coordination.leader.files.departures import DepartureOrder, Remaining
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.lost import Absence
from coordination.leader.placing.next_hosts import Hint
from coordination.leader.snapshots.recorder import OldSnapshots

MOST_REASONS, MOST_CHARS = 10, 1_000


@dataclass(frozen=True)
class FileCalls:
    """`node` is the authenticated caller."""

    leader: Dispatcher
    node: str

    def check_own(self, *names: str) -> None:
        if any(name != self.node for name in names):
            raise Refused(403, f"{self.node} is an untrusted node, and may not speak for another", field="worker")

    async def files(self, report: FilesReport) -> bool:
        self.check_own(report.node)
        if report.free_bytes is not None:
            self.leader.files.free_bytes[self.node] = max(report.free_bytes, 0)
            self.leader.rounds.planner.candidates.note_change(self.node)
        return True

    async def cache(self, report: CacheReport) -> bool:
        self.check_own(report.node)
        return True

    async def cache_turn(self, request: CacheRequest) -> CacheTurn:
        """Without an offer the node makes the entry. It takes no turn, so no other node waits for it."""
        self.check_own(request.node)
        if request.state not in (WANTS, FAILED):
            return CacheTurn()
        return CacheTurn(self.leader.grants.cache_offers(self.node, request.key, request.rejected))

    async def holders(self, roots: Sequence[str]) -> dict[str, list[str]]:
        return await self.leader.file_queries.holders(await self._own(roots))

    async def missing_files(self, roots: Sequence[str]) -> dict[str, Absence]:
        return await self.leader.file_queries.missing(await self._own(roots))

    async def _own(self, roots: Sequence[str]) -> list[str]:
        readable = await self.leader.grants.readable_among(self.node, roots)
        return [root for root in roots if root in readable or self.leader.grants.has_deposited(self.node, root)]

    async def needed_files(self, roots: Sequence[str]) -> set[str]:
        """The node need not keep the results of finished jobs, because trusted nodes have them."""
        return (await self.leader.grants.readable(self.node)).intersection(roots)

    async def surplus_files(self, node: str, roots: Sequence[str], named: bool) -> set[str]:
        self.check_own(node)
        return set()

    async def old_snapshots(self, node: str) -> OldSnapshots:
        """A lack of space there must not cost a job a snapshot that trusted nodes have room for."""
        self.check_own(node)
        return OldSnapshots([], [])

    async def hints(self, worker: str) -> list[Hint]:
        """A hint is about a job that the node does not have."""
        self.check_own(worker)
        return []

    async def departure(self, node: str, remaining: Remaining | None, removal_ms: int) -> DepartureOrder:
        self.check_own(node)
        if remaining is not None:
            remaining = remaining._replace(
                reasons=tuple(reason[:MOST_CHARS] for reason in remaining.reasons[:MOST_REASONS])
            )
        return await self.leader.file_queries.departure(node, remaining, removal_ms)
