"""Keeps every needed tree safe after a node dies or joins, a copy becomes corrupt, or a job completes at one site.

Only the leader does this, based on the nodes' reports. A *survey* compares needed trees with their holders, and asks
`coordination.scheduling.copies` what each lacks. It hands those trees to the queues of `p2p.filestore.copying`, and
records missing and surplus trees in `FileHolders`.

A survey covers all trees only when the nodes have changed (`coordination.leader.copies.survey_scope`). Otherwise, a
tree that newly lacks copies gets a second look in the next survey, because a busy node reports its trees a moment late.
A name that asks for a number of copies relies on this loop to make them, so it does not wait. Neither does a folder of
the definition.

Snapshots are large and short-lived, so the older one of a job is not repaired. The copies of the newer one go to the
nodes that are about to restore it (`p2p.filestore.snapshot_repairs`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import NamedTuple

from coordination.leader.copies.survey_scope import SurveyScope
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.holders import FileHolders
from coordination.leader.files.lost import AWAY, LOST, UNKNOWN, Absence
from coordination.leader.space import space_holds
from coordination.reads.files.live_snapshots import LiveTree
from coordination.reads.reader import QueueReader
from coordination.scheduling.copies import LOST_AFTER, CopyNeed, CopyNode, Gap, StorageNodes, gaps_of, need_of
from coordination.scheduling.space import shortage
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import State
from p2p.cluster.membership.untrusted import is_marked
from p2p.cluster.state_durations import is_leaving
from p2p.filestore.copying.queue import CopyLimits, CopyQueue
from p2p.filestore.copying.targets import copy_node
from p2p.filestore.fetching import slowness
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.repairs import Repairs
from p2p.filestore.snapshot_repairs import SnapshotCrossings, holders_across_sites, need_of_snapshot
from p2p.loops.base import Loop
from p2p.system.ids import NodeId

INTERVAL_SECONDS = 2.0
GATHER_SECONDS = 60.0  # the longest that a new leader waits for the report of a live node
REPORT_SECONDS = 10.0  # the queue may name a new tree this long before the report of its node arrives
TREES_PER_TURN = 3_000  # one iteration is skipped between surveys per this many unsettled trees
# Of the trees that lack another site, a survey plans only so many, and fewer in a large fleet. A longer backlog would
# make the surveys slow and rare, and so delay the repairs.
MOST_SPREADING = 2_000
SPREADING_TREES_TIMES_NODES = 50_000
URGENT = CopyLimits(in_all=32, per_target=8, per_holder=2, retry_seconds=10.0)  # for the gaps up to `Gap.LASTING`
SPREADING = CopyLimits(in_all=12, per_target=4, per_holder=1, retry_seconds=30.0)  # for other sites and machines
CROSSING = CopyLimits(in_all=16, per_target=2, per_holder=1, retry_seconds=30.0)  # for snapshots on their way to a site


class NodesForCopies(NamedTuple):
    """The members, grouped by how their copies count."""

    counted: Mapping[str, CopyNode]  # includes nodes that went away recently and may be restarting
    targets: Set[str]
    unheard: Set[str]  # expected nodes that have not reported to this leader, and so may have any tree
    away: Set[str]
    given_up: Set[str]  # away for so long that their files are lost
    voters: Set[str]


@dataclass
class _Survey:
    is_full: bool
    unsettled: set[str] = field(default_factory=set)  # the trees that the next survey examines again
    gaps: dict[tuple[frozenset[str], CopyNeed], tuple[Gap, ...]] = field(default_factory=dict)  # most trees share a few
    urgent: dict[str, CopyNeed] = field(default_factory=dict)  # by root
    spreading: dict[str, CopyNeed] = field(default_factory=dict)
    missing: dict[str, Absence] = field(default_factory=dict)
    may_be_new: set[str] = field(default_factory=set)
    surplus: dict[str, int] = field(default_factory=dict)
    unclaimed_since: dict[str, float] = field(default_factory=dict)
    short: set[str] = field(default_factory=set)
    in_one_place: set[str] = field(default_factory=set)

    def note_gap(self, root: str, need: CopyNeed, gap: Gap) -> None:
        if gap <= Gap.VOTERS:
            self.short.add(root)
        if gap <= Gap.LASTING:
            # If no node closes a later gap, the queue must still reach those after it.
            self.urgent[root] = need._replace(up_to=Gap.LASTING) if gap is Gap.COPIES else need
        else:
            self.spreading[root] = need


def _trees_in_use(reader: QueueReader) -> tuple[Mapping[str, LiveTree], Set[str]]:
    """The snapshots of unfinished jobs, and the folders of schedules and kinds."""
    return reader.files.live_trees(), reader.files.for_later_jobs()


class FileCopiesLoop(Loop):
    name = "FileCopiesLoop"

    def __init__(
        self,
        files: NodeFiles,
        dispatcher: Dispatcher,
        cluster: Cluster,
        node: str,
        *,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(INTERVAL_SECONDS)
        self._files, self._dispatcher, self._cluster, self._node = files, dispatcher, cluster, node
        self._monotonic = monotonic
        self.stats.update(copies_made=0, copies_refused=0)
        self._reset()

    def _reset(self) -> None:
        """Discards the state of an earlier term."""
        self._holders: FileHolders = self._dispatcher.files
        self._nodes = NodesForCopies({}, set(), set(), set(), set(), set())
        is_reserved = partial(space_holds.is_reserved, self._dispatcher)
        self._repairs = repairs = Repairs(
            self._files, self._node, self._holders, self._counted, self.stats, is_reserved
        )
        self._snapshot_repairs = Repairs(
            self._files, self._node, self._holders, self._holders_across_sites, self.stats, is_reserved
        )
        self._urgent = CopyQueue(repairs, URGENT, send_bundle=repairs.send_bundle, monotonic=self._monotonic)
        self._spreading = CopyQueue(repairs, SPREADING, send_bundle=repairs.send_bundle, monotonic=self._monotonic)
        crossing = CopyQueue(self._snapshot_repairs, CROSSING, monotonic=self._monotonic)
        self._crossings = SnapshotCrossings(crossing, self._holders, self._holders_across_sites)
        self._folders_of_queue: Set[str] = frozenset()
        self._unclaimed_since: dict[str, float] = {}  # of needed trees that no node has reported
        self._live: Mapping[str, LiveTree] = {}
        self._turns_to_skip = 0
        self._scope = SurveyScope(self._dispatcher)
        self._surveyed_nodes: NodesForCopies | None = None  # as of the last survey, unless that was interrupted
        self._unsettled: Set[str] = frozenset()

    async def clean_up(self) -> None:
        for queue in (self._urgent, self._spreading, self._crossings.queue):
            await queue.stop()

    @property
    def _leads(self) -> bool:
        return self._dispatcher.leads and self._holders is self._dispatcher.files

    async def turn(self) -> None:
        if not self._leads:
            await self.clean_up()
            self._reset()
            if not self._leads:
                return
        self._nodes = self._look_at_nodes()
        self._repairs.fleet = self._snapshot_repairs.fleet = self._fleet()
        if await self._awaits_reports():
            return
        self._turns_to_skip -= 1
        if self._turns_to_skip < 0 or self._nodes != self._surveyed_nodes:
            await self._survey()

    def _fleet(self) -> StorageNodes:
        """The `NodesForCopies`, with what changes too often to cause a full survey: their free space and their
        links."""
        targets, free_bytes = self._nodes.targets, self._holders.free_bytes
        slow = slowness.slow_receivers(self._cluster.network, targets)
        nodes = {
            name: node._replace(
                shortage=shortage(free_bytes.get(name)), slowness=(name in slow,), accepts_copies=name in targets
            )
            for name, node in self._nodes.counted.items()
        }
        now = time.time()
        leaving = {str(member.node): copy_node(member, now) for member in self._cluster.members() if is_leaving(member)}
        return StorageNodes(nodes | leaving, self._nodes.voters)

    async def _awaits_reports(self) -> bool:
        """Whether a long first survey should wait for live nodes. It would have to be repeated after each report."""
        if self._holders.is_surveyed or self._nodes.unheard <= self._nodes.away:
            return False
        _, has_more = await self._dispatcher.ask(lambda reader: reader.files.wanted_page("", TREES_PER_TURN))
        return bool(has_more)

    def _look_at_nodes(self) -> NodesForCopies:
        """Also records in `FileHolders` which nodes are dead, forgotten or safe."""
        untrusted = self._dispatcher.untrusted_nodes()
        members = {str(m.node): m for m in self._cluster.members() if m.node not in untrusted and not is_marked(m)}
        for node in self._holders.nodes - members.keys():
            self._holders.forget(node)
        reported, patience = self._holders.reported, self._files.settings.replace_after_seconds
        away_for = {
            node: float("inf") if is_leaving(member) else self._cluster.last_seen_age(NodeId(node)) or 0.0
            for node, member in members.items()
            if not member.state.here
        }
        now, sites = time.time(), self._cluster.sites()
        counted = {
            node: copy_node(member, now)._replace(site=sites.get(node, ""))
            for node, member in members.items()
            if not is_leaving(member) and away_for.get(node, -1.0) < patience
        }
        alive = {node for node in counted if members[node].state is State.ALIVE}
        draining = {node for node, mark in self._dispatcher.maintenance.marks.items() if mark.draining}
        led_for = self._dispatcher.led_for_seconds()
        unheard = {
            node
            for node in (counted.keys() | (members.keys() - away_for.keys())) - reported
            if led_for < GATHER_SECONDS + (patience if node in away_for else 0)
        }
        self._holders.away = frozenset(away_for)
        self._holders.safe = {node: counted[node] for node in alive - draining}
        self._holders.has_second_copies = min(self._files.settings.copies, len(alive)) > 1
        given_up = {node for node, seconds in away_for.items() if seconds >= LOST_AFTER * patience}
        return NodesForCopies(
            counted, (alive - draining) & reported, unheard, set(away_for), given_up, self._cluster.voting()
        )

    # -- the survey --------------------------------------------------------------------------------------------------

    async def _survey(self) -> None:
        changed, were_live = self._scope.take_changes(), self._live
        survey = _Survey(is_full=changed is None or self._nodes != self._surveyed_nodes)
        self._surveyed_nodes = None
        self._live, self._folders_of_queue = await self._dispatcher.ask_again(_trees_in_use)
        if changed is None or survey.is_full:
            pages = self._scope.all_pages()
        else:
            survey.surplus = self._holders.surplus
            for root in changed & survey.surplus.keys():
                del survey.surplus[root]
            self._unsettled = {*self._unsettled, *islice(self._holders.in_one_place, self._most_spreading)}
            survey.in_one_place = self._holders.in_one_place.difference(changed, self._unsettled)
            pages = self._scope.pages_of(chain(changed, self._unsettled, self._live, were_live, self._folders_of_queue))
        async for page in pages:
            if not self._leads:
                return
            for root, copies in page:
                self._look_at(root, copies, survey)
        self._adopt(survey)

    def _adopt(self, survey: _Survey) -> None:
        self._surveyed_nodes, self._unsettled = self._nodes, survey.unsettled
        self._urgent.plan(dict(sorted(survey.urgent.items())))
        self._spreading.plan(survey.spreading)
        if not self._nodes.unheard:
            has_sites = self._files.settings.copies > 1 and len(set(self._cluster.sites().values())) > 1
            self._crossings.plan(self._live, self._repairs.fleet, has_sites=has_sites)
        self._unclaimed_since = survey.unclaimed_since
        self._holders.may_be_new, self._holders.in_one_place = survey.may_be_new, survey.in_one_place
        self._holders.note_survey(survey.missing, survey.short, survey.surplus)
        self._turns_to_skip = len(survey.unsettled) // TREES_PER_TURN

    def _look_at(self, root: str, copies: int, survey: _Survey) -> None:
        survey.surplus.pop(root, None)
        survey.in_one_place.discard(root)
        live = self._live.get(root)
        need = need_of(copies, self._files.settings.copies, is_part_of_queue=root in self._folders_of_queue)
        is_due = survey.is_full or copies != 0 or need.on_voters or root in self._unsettled
        if not self._has_source(root):
            self._look_at_absent(root, need, survey, is_due=is_due)
            return
        has = self._counted(root)
        if 0 <= need.copies < len(has):
            survey.surplus[root] = need.copies
        if (live and live.is_fallback) or (need.copies >= 0 and root in self._holders.archived):
            return  # the nodes' copies of an archived tree are only a cache
        if has and self._nodes.unheard:
            return  # in a rolling restart the other copy is on the previous leader
        if live and live.is_alone:
            need = need._replace(up_to=Gap.LASTING)  # see `SnapshotCrossings`
        if (gaps := survey.gaps.get((has, need))) is None:
            gaps = survey.gaps[has, need] = gaps_of(has, need, self._repairs.fleet)
        if gaps and gaps[-1] >= Gap.SITE:
            survey.in_one_place.add(root)
        if not gaps or (gaps[0] >= Gap.SITE and not self._may_spread(root, survey)):
            return
        survey.unsettled.add(root)
        if is_due:
            need = need_of_snapshot(live, has, need, self._repairs.fleet, self._near(live)) if live else need
            survey.note_gap(root, need, gaps[0])

    @property
    def _most_spreading(self) -> int:
        return min(MOST_SPREADING, SPREADING_TREES_TIMES_NODES // max(len(self._nodes.counted), 1))

    def _may_spread(self, root: str, survey: _Survey) -> bool:
        """Otherwise the tree waits in `in_one_place`, of which each survey examines a part."""
        return len(survey.spreading) < self._most_spreading or bool(self._spreading.coming(root))

    def _look_at_absent(self, root: str, need: CopyNeed, survey: _Survey, *, is_due: bool) -> None:
        """A host that has given its snapshot up misses it only if another node should have it."""
        host = live.host if (live := self._live.get(root)) else None
        if host and host in self._nodes.targets and Gap.COPIES not in gaps_of([host], need, self._repairs.fleet):
            return
        survey.unsettled.add(root)
        if is_due:
            survey.missing[root] = self._absence(root, survey)
            if self._may_be_new(root, survey):
                survey.may_be_new.add(root)

    def _may_be_new(self, root: str, survey: _Survey) -> bool:
        """Whether the queue may have named a tree just ahead of its node's report. A term's first survey cannot tell
        new trees from old ones."""
        holders = self._holders
        was_absent = root in holders.missing and root not in holders.may_be_new
        if not holders.is_surveyed or was_absent or holders.ever_had(root):
            return False
        return self._unclaimed_for(root, survey) < REPORT_SECONDS

    def _unclaimed_for(self, root: str, survey: _Survey) -> float:
        """Notes that no node has reported a needed tree, and returns for how many seconds that has been so."""
        now = self._monotonic()
        since = survey.unclaimed_since[root] = self._unclaimed_since.get(root, now)
        return now - since

    def _absence(self, root: str, survey: _Survey) -> Absence:
        nodes, known = self._nodes, self._holders.missing.get(root)
        if self._holders.awaits_archive:
            return Absence(UNKNOWN)
        if had := self._holders.ever_had(root):
            return Absence(LOST if had <= nodes.given_up and not nodes.unheard else AWAY, tuple(sorted(had)))
        if known is not None and known.nodes and known.is_certain:  # they are forgotten, or back with an empty disk
            return known._replace(state=LOST)
        unclaimed_for = self._unclaimed_for(root, survey)
        suspects = nodes.away - self._holders.reported
        if may_return := suspects - nodes.given_up:
            return Absence(AWAY, tuple(sorted(may_return)), is_certain=False)
        if (known is None or known.state != LOST) and (nodes.unheard or unclaimed_for < REPORT_SECONDS):
            return known or Absence(UNKNOWN)
        return Absence(LOST, tuple(sorted(suspects)), is_certain=False)

    def _has_source(self, root: str) -> bool:
        return bool(self._holders.holders(root))

    def _counted(self, root: str) -> frozenset[str]:
        """The nodes that count as copies. A host has the same or a newer state, even if it has given the tree up. That
        state is useless once a gang has lost a member, so the host counts only beside a copy outside the gang."""
        has = self._holders.ever_had(root).intersection(self._nodes.counted)
        live = self._live.get(root)
        if live and live.host and live.host in self._nodes.counted and live.host not in self._nodes.away:
            return has | {live.host} if has.difference(live.hosts.values()) else has
        return has

    def _near(self, live: LiveTree) -> Set[str]:
        """The nodes that get the objects of a snapshot's tree anyway: for another of its trees, or to restore it."""
        near = set[str]().union(*map(self._holders.ever_had, live.family), *map(self._urgent.coming, live.family))
        next_hosts = self._dispatcher.rounds.planner.preferred.get(live.seq)
        return near.union(next_hosts or (() if live.host else live.hosts.values()))

    def _holders_across_sites(self, root: str) -> Set[str]:
        has = self._holders.ever_had(root).intersection(self._nodes.counted)
        return holders_across_sites(self._live[root], has, self._repairs.fleet) if root in self._live else has
