"""What the leader's copies treat differently about the snapshots of unfinished jobs. Runs on the event loop.

The host of a running attempt counts as a copy of its newest snapshot, and never receives it. The trees of a snapshot
share their objects, so they all go to one node. One snapshot of each job at a time crosses to another site
(`coordination.leader.snapshots.site_copies`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from itertools import chain, islice

from coordination.leader.files.holders import FileHolders
from coordination.leader.snapshots.site_copies import SiteCopies, next_site_copies
from coordination.reads.files.live_snapshots import LiveTree
from coordination.scheduling.copies import POOL, CopyNeed, Gap, StorageNodes, assess, gaps_of, is_at_two_sites
from p2p.filestore.copying.queue import CopyQueue

NEED = CopyNeed(2, Gap.SITE)
MOST_WAITING = 16  # jobs whose targets are chosen at a time, which takes long in a large fleet


def need_of_snapshot(
    live: LiveTree, holders: Set[str], need: CopyNeed, fleet: StorageNodes, near: Iterable[str]
) -> CopyNeed:
    """Prefers one of the nodes that are `near`, or else one that depends only on the job."""
    need = need._replace(preferred=frozenset(near), barred=need.barred.union(filter(None, [live.host])))
    targets = sorted(assess(holders, need, fleet).targets)
    return need._replace(preferred=frozenset([targets[(live.seq + live.rank) % len(targets)]])) if targets else need


def holders_across_sites(live: LiveTree, holders: Set[str], fleet: StorageNodes) -> Set[str]:
    """The nodes whose sites must differ for this tree to outlast the loss of a site.

    A job at one site needs its snapshot only if that site is lost, so its host stands for a copy there. A gang at
    several sites stops with any of them. Its hosts soon give up their own trees, so a member's own copy counts only if
    no other node could take its place."""
    host = live.hosts.get(live.rank)
    if host is None or host not in fleet.nodes:
        return holders
    if len({fleet.nodes[node].site for node in live.hosts.values() if node in fleet.nodes}) == 1:
        return {*holders, host}
    others = holders - {host}
    sites = {fleet.nodes[node].site for node in others if node in fleet.nodes}
    return others if any(node.site not in sites for name, node in fleet.accepting.items() if name != host) else holders


class SnapshotCrossings:
    """`holders` returns the `holders_across_sites` of a tree."""

    def __init__(self, queue: CopyQueue, record: FileHolders, holders: Callable[[str], Set[str]]) -> None:
        self.queue, self._record, self._holders = queue, record, holders
        self._by_job: Mapping[str, SiteCopies] = {}

    def plan(self, live: Mapping[str, LiveTree], fleet: StorageNodes, *, has_sites: bool) -> None:
        """Starts the copies, and records in `FileHolders` which snapshots the queue must keep."""

        def has_arrived(root: str) -> bool:
            return root in self._record.archived or is_at_two_sites(self._holders(root), fleet)

        def can_cross(root: str) -> bool:
            return not has_arrived(root) and Gap.SITE in gaps_of(self._holders(root), NEED, fleet)

        # A snapshot that still waits for its turn gives way to a newer one.
        begun = {
            job: item if self._is_moving(item) else item._replace(crossing=()) for job, item in self._by_job.items()
        }
        self._by_job = next_site_copies(begun, self._rankings(live) if has_sites else {}, has_arrived)
        due = {job: roots for job, item in self._by_job.items() if (roots := list(filter(can_cross, item.crossing)))}
        moving = [job for job in due if self._is_moving(self._by_job[job])]
        needs = {}
        for job in [*moving, *islice((job for job in due if job not in moving), MOST_WAITING)]:
            for root in due[job]:
                earlier = (other for other in self._by_job[job].arrived if live[other].rank == live[root].rank)
                near = chain.from_iterable(map(self._record.ever_had, earlier))
                holders = self._holders(root)
                needs[root] = need_of_snapshot(live[root], holders, _elsewhere(live[root], holders, fleet), fleet, near)
        self.queue.plan(needs)
        self._record.site_copies = self._by_job
        self._record.jobs_in_one_place = {
            job for job in due if not (self._by_job[job].arrived and self._is_moving(self._by_job[job]))
        }

    def _is_moving(self, item: SiteCopies) -> bool:
        return any(map(self.queue.coming, item.crossing))

    def _rankings(self, live: Mapping[str, LiveTree]) -> dict[str, list[tuple[str, ...]]]:
        """The snapshots of each job that some node has, although it may be away."""
        rankings = {tree.job: tree.ranking for tree in live.values()}
        return {
            job: [
                roots
                for roots in ranking
                if all(self._record.ever_had(root) or root in self._record.archived for root in roots)
            ]
            for job, ranking in rankings.items()
        }


def _elsewhere(live: LiveTree, holders: Set[str], fleet: StorageNodes) -> CopyNeed:
    """An old snapshot may have a single copy, and still needs no second one at that site, nor on its host."""
    sites = {fleet.nodes[node].site for node in holders if node in fleet.nodes and fleet.nodes[node].risk < POOL}
    here = (name for name, node in fleet.nodes.items() if node.site in sites or name == live.hosts.get(live.rank))
    return NEED._replace(barred=frozenset(here))
