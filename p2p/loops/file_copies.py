"""Restores the requested number of copies of files after a node dies or joins, or a copy becomes corrupt.

Only the leader does this, based on the nodes' reports. A *survey* compares needed trees with their holders. It
builds a backlog of trees to copy, fewest copies first, and records missing and surplus trees in `FileHolders`. The
leader only chooses the destination (`p2p.filestore.copy_targets`), which then fetches the tree from its holders. The
small trees of a long backlog are copied in bundles (`p2p.filestore.copying.bulk_copies`).

A survey covers all trees only when the nodes have changed (`coordination.leader.survey_scope`). Otherwise, a tree
that newly lacks copies gets a second look in the next survey, because a busy node reports its trees a moment late.

Snapshots are large and short-lived, so the older one of a job is not repaired. The host of a running attempt counts as
a copy of the newer one, and never receives it. A snapshot's copies go to the nodes that are about to restore it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter, deque
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.holders import FileHolders
from coordination.leader.files.lost import AWAY, LOST, UNKNOWN, Absence
from coordination.leader.survey_scope import SurveyScope
from coordination.reads.files.live_snapshots import LiveTree
from coordination.scheduling.space import shortage
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import State
from p2p.cluster.membership.untrusted import is_marked
from p2p.cluster.state_durations import is_leaving
from p2p.filestore.copy_targets import SPOT, CopyTarget, preference, risk_of, transience, zones_of
from p2p.filestore.copying.bulk_copies import BulkCopies
from p2p.filestore.fetching import slowness
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop
from p2p.system.ids import NodeId
from p2p.system.tasks import cancel_all
from p2p.transfer.download import Unavailable

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 2.0
GATHER_SECONDS = 60.0  # the longest that a new leader waits for the report of a live node
REFUSED_SECONDS, URGENT_SECONDS = 60.0, 10.0  # see `_pause`
REPORT_SECONDS = 10.0  # the queue may name a new tree this long before the report of its node arrives
LOST_AFTER = 2  # a tree is lost when its holders have been away this many times `files.replace_after_seconds`
MOST_AT_ONCE = 32
MOST_PER_NODE = 8
LOOK_AHEAD = 32  # how many backlog entries may be skipped because their destinations are busy
TREES_PER_TURN = 3_000  # one iteration is skipped between surveys per this many unsettled trees


class Nodes(NamedTuple):
    """The members, grouped by how their copies count."""

    counted: Mapping[str, int]  # with their risk; includes nodes that went away recently and may be restarting
    targets: Set[str]
    unheard: Set[str]  # expected nodes that have not reported to this leader, and so may have any tree
    away: Set[str]
    given_up: Set[str]  # away for so long that their files are lost


@dataclass
class _Survey:
    """`backlog` holds (current copies, root, requested copies)."""

    is_full: bool
    unsettled: set[str] = field(default_factory=set)  # the trees that the next survey examines again
    sufficient: set[tuple[frozenset[str], int]] = field(default_factory=set)  # holders and copies that need no action
    backlog: list[tuple[int, str, int]] = field(default_factory=list)
    missing: dict[str, Absence] = field(default_factory=dict)
    may_be_new: set[str] = field(default_factory=set)
    surplus: dict[str, int] = field(default_factory=dict)
    unclaimed_since: dict[str, float] = field(default_factory=dict)
    short: set[str] = field(default_factory=set)
    targets: dict[str, str] = field(default_factory=dict)  # for bundles, by root
    best_targets: dict[frozenset[str], list[str]] = field(default_factory=dict)  # by the nodes that have a tree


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
        self._under_way: dict[tuple[str, str], asyncio.Task[None]] = {}  # by root and node
        self._bulk = BulkCopies(files.give_bundle, self._note_bundle)
        self.stats.update(copies_made=0, copies_refused=0)
        self._reset()

    def _reset(self) -> None:
        """Discards the state of an earlier term."""
        self._holders: FileHolders = self._dispatcher.files
        self._nodes = Nodes({}, set(), set(), set(), set())
        self._zones: Mapping[str, str] = {}
        self._slow: Set[str] = set()
        self._backlog: deque[tuple[int, str, int]] = deque()
        self._bundled: dict[str, tuple[int, str, int]] = {}  # entries of the backlog, by root
        self._refused: dict[tuple[str, str], float] = {}  # when a rejected copy may be retried
        self._unclaimed_since: dict[str, float] = {}  # of needed trees that no node has reported
        self._live: Mapping[str, LiveTree] = {}
        self._turns_to_skip = 0
        self._scope = SurveyScope(self._dispatcher)
        self._surveyed_nodes: Nodes | None = None  # as of the last survey, unless that was interrupted
        self._unsettled: Set[str] = frozenset()

    async def clean_up(self) -> None:
        self._backlog.clear()
        await self._bulk.stop()
        await cancel_all(self._under_way.values())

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
        self._zones = zones_of(self._cluster.members())
        self._slow = slowness.slow_receivers(self._cluster.network, self._nodes.targets)
        now = self._monotonic()
        # A node may have rejected a copy because it was restarting, so it is retried as soon as it returns.
        self._refused = {
            copy: until for copy, until in self._refused.items() if until > now and copy[1] in self._nodes.targets
        }
        for (root, node), task in self._under_way.items():
            if node in self._nodes.away or node not in self._nodes.counted or not self._has_source(root):
                task.cancel()
        if await self._awaits_reports():
            return
        self._turns_to_skip -= 1
        if self._turns_to_skip < 0 or self._nodes != self._surveyed_nodes:
            await self._survey()
        self._start_copies()

    async def _awaits_reports(self) -> bool:
        """Whether a long first survey should wait for live nodes. It would have to be repeated after each report."""
        if self._holders.is_surveyed or self._nodes.unheard <= self._nodes.away:
            return False
        _, has_more = await self._dispatcher.ask(lambda reader: reader.files.wanted_page("", TREES_PER_TURN))
        return bool(has_more)

    def _look_at_nodes(self) -> Nodes:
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
        now = time.time()
        counted = {
            node: risk_of(member, now)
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
        self._holders.safe = {node: transience(counted[node]) for node in alive - draining}
        self._holders.has_second_copies = min(self._files.settings.copies, len(alive)) > 1
        given_up = {node for node, seconds in away_for.items() if seconds >= LOST_AFTER * patience}
        return Nodes(counted, (alive - draining) & reported, unheard, set(away_for), given_up)

    # -- the survey --------------------------------------------------------------------------------------------------

    async def _survey(self) -> None:
        changed, were_live = self._scope.take_changes(), self._live
        survey = _Survey(is_full=changed is None or self._nodes != self._surveyed_nodes)
        self._surveyed_nodes = None
        self._live = await self._dispatcher.ask(lambda reader: reader.files.live_trees())
        if changed is None or survey.is_full:
            pages = self._scope.all_pages()
        else:
            survey.surplus = self._holders.surplus
            for root in changed & survey.surplus.keys():
                del survey.surplus[root]
            pages = self._scope.pages_of(chain(changed, self._unsettled, self._live, were_live))
        async for page in pages:
            if not self._leads:
                return
            for root, copies in page:
                self._look_at(root, copies, survey)
        self._adopt(survey)

    def _adopt(self, survey: _Survey) -> None:
        self._surveyed_nodes, self._unsettled = self._nodes, survey.unsettled
        survey.backlog.sort()
        self._cancel_all_but({root for _, root, _ in survey.backlog})
        self._bulk.plan({root: survey.targets[root] for _, root, _ in survey.backlog if root in survey.targets})
        self._bundled = {entry[1]: entry for entry in survey.backlog if entry[1] in self._bulk}
        self._backlog = deque(entry for entry in survey.backlog if entry[1] not in self._bundled)
        self._unclaimed_since = survey.unclaimed_since
        self._holders.may_be_new = survey.may_be_new
        self._holders.note_survey(survey.missing, survey.short, survey.surplus)
        self._turns_to_skip = len(survey.unsettled) // TREES_PER_TURN

    def _cancel_all_but(self, wanted: Set[str]) -> None:
        for (root, node), task in self._under_way.items():
            if root not in wanted and node not in self._holders.ever_had(root):
                task.cancel()

    def _look_at(self, root: str, copies: int, survey: _Survey) -> None:
        live, case = self._live.get(root), (self._holders.ever_had(root), copies)
        survey.surplus.pop(root, None)
        if not live and case in survey.sufficient:
            return
        if not self._has_source(root):
            host = live.host if live else None
            is_missing = host is None or host not in self._nodes.targets or self._lacking({host}, copies) > 0
            if is_missing and self._confirm(root, copies, survey):
                survey.missing[root] = self._absence(root, survey)
                if self._may_be_new(root, survey):
                    survey.may_be_new.add(root)
            return
        has = self._counted(root)
        if copies >= 0 and len(has) > (asked := copies or self._files.settings.copies):
            survey.surplus[root] = asked
        if live and live.is_fallback:
            return
        if copies >= 0 and root in self._holders.archived:
            return  # the nodes' copies are only a cache
        may_be_elsewhere = has and self._nodes.unheard  # in a rolling restart the other copy is on the previous leader
        is_short = self._lacking(has, copies) > 0
        if may_be_elsewhere or not (is_short or self._more_lasting(self._nodes.targets, has)):
            if not live and root not in survey.surplus and root not in self._holders.archived:
                survey.sufficient.add(case)
        elif self._confirm(root, copies, survey):
            survey.backlog.append((len(has), root, copies))
            if is_short:
                self._note_short(root, has, survey)

    def _confirm(self, root: str, copies: int, survey: _Survey) -> bool:
        """Notes that a tree lacks a copy, and returns whether to act now. A name that asks for a number of copies
        relies on this loop to make them, so it does not wait."""
        survey.unsettled.add(root)
        return survey.is_full or copies != 0 or root in self._unsettled

    def _note_short(self, root: str, has: Set[str], survey: _Survey) -> None:
        survey.short.add(root)
        if (key := frozenset(has)) not in survey.best_targets:
            survey.best_targets[key] = self._best_targets(has, self._nodes.targets - has)
        if root not in self._live and (targets := survey.best_targets[key]):
            survey.targets[root] = targets[int(root[:8], 16) % len(targets)]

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

    def _counted(self, root: str) -> Set[str]:
        """The nodes that count as copies. A host has the same or a newer state, even if it has given the tree up. That
        state is useless once a gang has lost a member, so the host counts only beside a copy outside the gang."""
        has = {node for node in self._holders.ever_had(root) if node in self._nodes.counted}
        live = self._live.get(root)
        if live and live.host and live.host in self._nodes.counted and live.host not in self._nodes.away:
            return has | {live.host} if has.difference(live.hosts.values()) else has
        return has

    def _lacking(self, has: Set[str], copies: int) -> int:
        possible = len(self._nodes.targets) + len(has - self._nodes.targets)
        return (possible if copies < 0 else min(copies or self._files.settings.copies, possible)) - len(has)

    def _more_lasting(self, candidates: Set[str], has: Set[str]) -> set[str]:
        """The candidates that are less transient than all the nodes that have a tree."""
        risks = self._nodes.counted
        least = transience(min((risks[node] for node in has), default=SPOT))
        return {node for node in candidates if transience(risks[node]) < least} if least else set()

    # -- copying -----------------------------------------------------------------------------------------------------

    def _start_copies(self) -> None:
        waiting: list[tuple[int, str, int]] = []
        while self._leads and self._backlog and len(self._under_way) < MOST_AT_ONCE and len(waiting) < LOOK_AHEAD:
            _, root, copies = entry = self._backlog.popleft()
            if not self._start_copies_of(root, copies):
                waiting.append(entry)
        self._backlog.extendleft(reversed(waiting))

    def _start_copies_of(self, root: str, copies: int) -> bool:
        """Returns False if the tree must be checked again when a copy finishes."""
        has = self._counted(root)
        coming = {node for other, node in self._under_way if other == root}
        candidates = {node for node in self._nodes.targets - has - coming if (root, node) not in self._refused}
        if live := self._live.get(root):
            candidates.discard(live.host)
        lacking = self._lacking(has, copies)
        if lacking <= 0 and (lasting := self._more_lasting(candidates, has)):
            lacking, candidates = 1, lasting
        # The holders serve the new copies, so each is limited to two at a time.
        at_once = min(lacking, 2 * len(self._holders.holders(root)))
        while candidates and len(coming) < at_once:
            node = self._best(candidates, has | coming, self._near(live) if live else set())
            if node is None or len(self._under_way) >= MOST_AT_ONCE:
                return False
            candidates.remove(node)
            coming.add(node)
            self._begin(root, node)
        return not coming

    def _near(self, live: LiveTree) -> Set[str]:
        """The nodes that get the objects of a snapshot's tree anyway: for another of its trees, or to restore it."""
        near = {node for root, node in self._under_way if root in live.family}
        near.update(*map(self._holders.ever_had, live.family))
        next_hosts = self._dispatcher.rounds.planner.preferred.get(live.seq)
        return near.union(next_hosts or (() if live.host else live.hosts.values()))

    def _best(self, candidates: Set[str], has: Set[str], near: Set[str]) -> str | None:
        """None if the best candidates are busy. Waiting for them is better than a copy that must be moved later."""
        load = Counter(node for _, node in self._under_way)
        targets = self._best_targets(has, candidates, near)
        best = min(targets, key=lambda node: (load[node], self._holders.count(node), node))
        return best if load[best] < MOST_PER_NODE else None

    def _best_targets(self, has: Set[str], candidates: Set[str], near: Set[str] = frozenset()) -> list[str]:
        """The equally good destinations for a tree that is on the nodes `has`. Distance does not count, because no job
        waits for a repair, and a far copy survives the loss of a site."""
        risks, free_bytes = self._nodes.counted, self._holders.free_bytes
        holders = [CopyTarget(risks[node], zone=self._zones.get(node, "")) for node in has if node in risks]
        ranks = {
            node: preference(
                CopyTarget(risks[node], shortage(free_bytes.get(node)), self._zones.get(node, "")), holders
            )
            for node in candidates
        }
        keys = {node: (rank[0], node not in near, rank, node in self._slow) for node, rank in ranks.items()}
        best = min(keys.values(), default=None)
        return [node for node, key in keys.items() if key == best]

    def _note_bundle(self, node: str, taken: Set[str], left_out: Set[str]) -> None:
        for root in taken:
            self._holders.note_copy(root, node)
        self.stats["copies_made"] += len(taken)
        self._backlog.extend(sorted(self._bundled[root] for root in left_out & self._bundled.keys()))
        self._start_copies()

    def _begin(self, root: str, node: str) -> None:
        task = self._under_way[root, node] = asyncio.create_task(
            self._copy(root, node), name=f"copy-{root[:12]}-{node}"
        )

        def ended(_: asyncio.Task[None]) -> None:
            del self._under_way[root, node]
            self._start_copies()

        task.add_done_callback(ended)

    async def _copy(self, root: str, node: str) -> None:
        why = "an unexpected error"
        try:
            why = await (
                self._take(root) if node == self._node else self._files.give(root, node, priority=Priority.REPAIR)
            )
        except asyncio.CancelledError:
            why = ""
            raise
        finally:
            if why:
                self._refused[root, node] = self._monotonic() + self._pause(root, node)
        if why:
            log.warning("%s did not accept a copy of the files %s: %s", node, root[:12], why)
            self.stats["copies_refused"] += 1
            return
        self._holders.note_copy(root, node)
        self.stats["copies_made"] += 1

    def _pause(self, root: str, node: str) -> float:
        """Seconds until this copy is retried. A tree with a single copy is retried sooner."""
        is_short_of_space = shortage(self._holders.free_bytes.get(node)) > 0
        return URGENT_SECONDS if len(self._counted(root)) <= 1 and not is_short_of_space else REFUSED_SECONDS

    async def _take(self, root: str) -> str:
        """Like `NodeFiles.give`, with this node as the destination."""
        try:
            await self._files.ensure(root, priority=Priority.REPAIR)
        except (Unavailable, OSError) as error:
            return str(error)
        return ""
