"""The maintenance marks of nodes: cordoned, draining, or about to be reclaimed.

Marks are set by operators, by a node that has a spot notice, and by the leader for a node on which jobs keep failing
(`failing_nodes`, `blame`). Each change is a journal entry, so it survives a change of leader.

This module merges a change with the previous mark, so that two operators do not undo each other's changes. `rounds`
places nothing on marked nodes, and `placement` preempts their attempts when a drain is overdue. An operator's mark
stays until an operator removes it. An automatic cordon expires, and lasts longer if it is repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence, Set
from datetime import UTC, datetime

from coordination.errors import Refused
from coordination.leader.core import LeaderCore
from coordination.leader.files.departures import FOR_REMOVAL, DepartureReports
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.state_machine import CLOCK_STEP_MS
from coordination.reads.error_groups import FailedJob, error_groups
from coordination.reads.reader import NodeMark, QueueReader
from coordination.reads.tries import TriedJob
from coordination.scheduling.blame import (
    MOST_DONE,
    MOST_LOOKED_AT,
    BlameEvidence,
    FailureComparison,
    is_the_nodes_fault,
    lacking,
)
from coordination.scheduling.failing_nodes import WINDOW_MS, FailingNodes
from coordination.scheduling.fit import Need

# Markers in a mark's reason. They are stored, and leaders of other releases read them, so they never change.
LEAVING = "its machine is being taken away"  # a drain that ends when the node comes back
CORDONED_BEFORE = f"{LEAVING}; cordoned before that: "
AUTOMATIC = "by itself: "  # prefix of the reason of an automatic cordon
LACKING_MS = 5_000
FIRST_PAUSE_MS, LONGEST_PAUSE_MS = 900_000, 14_400_000  # duration of an automatic cordon, which doubles each time


class NodeMaintenance:
    """Used only on the event loop."""

    def __init__(self, leader: LeaderCore, on_trouble: Callable[[str, str], None]) -> None:
        """`on_trouble` is called with an automatically cordoned node and the reason, also for cordons that a new leader
        finds. The reason is "" when the cordon is lifted or this node stops being leader."""
        self._leader, self._clock, self._on_trouble = leader, leader.clock, on_trouble
        self.marks: dict[str, NodeMark] = {}
        self.departures = DepartureReports(self._clock)
        self._marking = asyncio.Lock()  # each change of a node builds on the one before it
        self._failing, self._black_holes = FailingNodes(), set[str]()
        self.lacking: dict[str, str] = {}  # node -> the program or module that many jobs lack only there, or ""
        self._lacking_due = 0  # monotonic time of the next update of `lacking`
        self._cordoned: dict[str, str] = {}  # automatically cordoned nodes, as last reported
        self._pauses: dict[str, int] = {}  # duration of each node's last automatic cordon, until a job succeeds there

    def take(self, marks: Iterable[NodeMark]) -> None:
        """Replaces all marks with those from the queue."""
        self.marks = {mark.node: mark for mark in marks}
        self._leader.rounds.exclude(_states(self.marks.values()))
        own = [mark for mark in self.marks.values() if _is_own(mark)]
        self._pauses.update((mark.node, _until_ms(mark) - mark.since_ms) for mark in own)
        self._report_trouble({mark.node: mark.reason.removeprefix(AUTOMATIC) for mark in own})

    def end_term(self) -> None:
        """Discards the failure counts of this term."""
        self._failing, self._black_holes = FailingNodes(), set()
        self._pauses, self.lacking = {}, {}
        self.departures.clear()
        self._report_trouble({})

    @property
    def cordoned(self) -> Set[str]:
        """The automatically cordoned nodes."""
        return self._cordoned.keys()

    def marked(self, capacities: dict[str, WorkerCapacity]) -> list[NodeMark]:
        """The marks of nodes that ask for work."""
        return [mark for name, mark in self.marks.items() if name in capacities]

    def overdue(self) -> list[str]:
        """The nodes whose drain deadline has passed."""
        now = self._clock.now_ms()
        return [m.node for m in self.marks.values() if m.draining and m.deadline_ms and now >= m.deadline_ms]

    def leaving(self) -> list[NodeMark]:
        """The marks of machines that had a spot notice and have not returned."""
        return [mark for mark in self.marks.values() if _is_leaving(mark)]

    def removal_ms(self, node: str) -> int:
        """When the node was drained for removal; 0 if it was not."""
        mark = self.marks.get(node)
        return mark.since_ms if mark is not None and _is_removed(mark) else 0

    def departing(self) -> tuple[str, ...]:
        """The nodes that have a spot notice or are drained for removal."""
        return tuple(mark.node for mark in self.marks.values() if _is_leaving(mark) or _is_removed(mark))

    def _report_trouble(self, cordoned: dict[str, str]) -> None:
        """Calls `on_trouble` for each automatic cordon that was added or lifted."""
        before, self._cordoned = self._cordoned, cordoned
        for node in sorted(before.keys() - cordoned.keys()):
            self._on_trouble(node, "")
        for node in sorted(cordoned.keys() - before.keys()):
            self._on_trouble(node, cordoned[node])

    async def look(self) -> None:
        """Reloads the marks, because a change that timed out may still have been applied."""
        if self._marking.locked():
            return
        async with self._marking:
            marks = await self._leader.ask_again(QueueReader.nodes)
            known = {mark.node: mark for mark in marks}
            if self._leader.leads and (known != self.marks or _states(marks) != self._leader.rounds.unschedulable):
                self.take(marks)

    # -- changes ----------------------------------------------------------------------------------------------------

    async def mark(
        self,
        node: str,
        *,
        cordoned: bool | None = None,
        draining: bool | None = None,
        deadline_ms: int = 0,
        reason: str,
    ) -> NodeMark | None:
        """Sets or lifts a node's cordon and drain, and returns the new mark. None leaves a flag and its reason as
        is."""
        async with self._marking:
            known = self.marks.get(node)
            cordon = bool(known and known.cordoned) if cordoned is None else cordoned
            if draining and cordoned is None and known is not None and _is_own(known):
                cordon = False  # the operator's drain replaces the automatic cordon
            drains = bool(known and known.draining) if draining is None else draining
            if draining is None and known is not None and known.draining:
                deadline_ms = known.deadline_ms
            if known is not None and not cordoned and not draining:
                reason = known.reason
            if known is not None and _is_removed(known):
                reason = (FOR_REMOVAL if drains else "") + reason.removeprefix(FOR_REMOVAL)
            await self._write(c.MarkNode(self._clock.now_ms(), node, cordon, drains, deadline_ms, reason))
        if cordoned is False:
            self._failing.forget(node)
            self._pauses.pop(node, None)
        return self.marks.get(node)

    async def _write(self, change: c.MarkNode) -> None:
        """Journals a change. Placement on the node stops as soon as a cordon or drain is proposed, so all earlier
        placements precede it in the journal and are counted once it is applied."""
        self._leader.check_leads()
        if change.cordoned or change.draining:
            mark = NodeMark(
                change.node, change.cordoned, change.draining, change.deadline_ms, change.at_ms, change.reason
            )
            self._leader.rounds.exclude({**self._leader.rounds.unschedulable, **_states([mark])})
        try:
            await self._leader.propose(change)
        except Refused:
            self._leader.rounds.exclude(_states(self.marks.values()))
            raise
        self.take(await self._leader.ask(lambda reader: reader.nodes()))
        self._leader.rounds.nudge(change.node)  # the node learns of it from the response to its claim

    async def leave(self, worker: str, seconds: float) -> None:
        """A worker's machine will be taken away in `seconds`."""
        now = self._clock.now_ms()
        deadline_ms, reason = now + max(round(seconds * 1000), 0), LEAVING
        async with self._marking:
            known = self.marks.get(worker)
            if known is not None and known.draining and not _is_leaving(known):
                deadline_ms, reason = min(deadline_ms, known.deadline_ms or deadline_ms), known.reason
            elif known is not None and known.cordoned:
                reason = known.reason if _is_leaving(known) else f"{CORDONED_BEFORE}{known.reason}"
            cordoned = known is not None and bool(known.cordoned)
            await self._write(c.MarkNode(now, worker, cordoned, True, deadline_ms, reason))

    async def is_back(self, worker: str) -> None:
        """Lifts the drain of a machine that had a spot notice."""
        async with self._marking:
            known = self.marks.get(worker)
            if known is not None and _is_leaving(known):
                reason = known.reason.removeprefix(CORDONED_BEFORE)
                await self._write(c.MarkNode(self._clock.now_ms(), worker, bool(known.cordoned), False, 0, reason))

    # -- nodes that make jobs fail ----------------------------------------------------------------------------------

    def completed(self, node: str, jobs: Sequence[str]) -> None:
        """Records attempts that succeeded; see `coordination.scheduling.failing_nodes`."""
        self._pauses.pop(node, None)
        self.lacking.pop(node, None)
        self._failing.note_successes(node, jobs, self._clock.mono_ms())

    def failed(self, node: str, job: str) -> None:
        """Records an attempt that failed on its own."""
        if self._failing.note(node, job, False, self._clock.mono_ms()) and node not in self.marks:
            self._black_holes.add(node)

    async def look_for_trouble(self) -> None:
        """Cordons nodes on which jobs keep failing, and lifts automatic cordons that have expired."""
        now_ms = self._clock.now_ms()
        for mark in [mark for mark in self.marks.values() if _is_own(mark) and _has_expired(mark, now_ms)]:
            if await self._mark_automatically(mark, c.MarkNode(now_ms, mark.node, False, False, 0, "")):
                self._failing.forget(mark.node)
        await self._cordon_black_holes()

    async def _cordon_black_holes(self) -> None:
        """Never cordons more than a third of the nodes, because widespread failures have another cause."""
        now, capacities = self._clock.mono_ms(), self._leader.rounds.capacities
        self._failing.forget_old(now)
        found = self._failing.black_holes(now)
        holes, self._black_holes = self._black_holes.union(found) - set(self.marks), set()
        await self._look_what_lacks(holes, now)
        for node in sorted(holes):
            if 3 * (len(self.marked(capacities)) + 1) > len(capacities):
                return
            error = await self._fault_of(node)
            if error is not None:
                await self._cordon(node, error)

    async def _look_what_lacks(self, nodes: Set[str], now: int) -> None:
        """Updates `lacking` for these nodes, at most every `LACKING_MS`, because it has to read their jobs."""
        self.lacking = {node: what for node, what in self.lacking.items() if node in nodes}
        if not nodes or len(self._leader.rounds.capacities) < 2 or now < self._lacking_due:
            return
        self._lacking_due = now + LACKING_MS
        now_ms = self._clock.now_ms()
        for node in sorted(nodes):
            jobs = self._failing.failed_last(node, MOST_LOOKED_AT)
            tried = await self._leader.ask(lambda reader, jobs=jobs: reader.tried(jobs))  # type: ignore[misc]
            self.lacking[node] = lacking(node, tried, now_ms=now_ms)

    async def _fault_of(self, node: str) -> str | None:
        """The most common error on the node, or None if the node is not to blame (`coordination.scheduling.blame`)."""
        jobs = dict.fromkeys([*self._failing.failed_last(node, MOST_LOOKED_AT), *self._failing.failed_earlier(node)])
        others_fail, now_ms = self._failing.others_fail(node), self._clock.now_ms()
        made_of_kinds = self._leader.kinds.of_one_program

        def read(reader: QueueReader) -> tuple[list[TriedJob], list[BlameEvidence]]:
            tried, runs = reader.tried(jobs), reader.runs_since(now_ms - WINDOW_MS, MOST_DONE)
            # The queue's time never decreases, so it is ahead of this leader's clock if the previous leader's was.
            at_ms = max([now_ms, *(run.completed_ms or 0 for run in runs)])
            comparison = FailureComparison(
                node, tried, made_of_kinds=made_of_kinds, others_fail=others_fail, now_ms=at_ms
            )
            return tried, list(comparison.evidence(runs))

        tried, evidence = await self._leader.ask(read)
        candidates = self._leader.rounds.planner.candidates
        others = [other for name, other in candidates.nodes.items() if name != node]

        def fits_another(need: Need) -> bool:
            need = candidates.could(need) or need
            return any(other.admits(need) is not None for other in others)

        if not is_the_nodes_fault(evidence, fits_another):
            return None
        groups = error_groups(FailedJob(job.id, job.work.kind, node, job.error, 0) for job in tried if job.error)
        return groups[0].error if groups else ""

    async def _cordon(self, node: str, error: str) -> None:
        pause_ms = min(2 * self._pauses.get(node, FIRST_PAUSE_MS // 2), LONGEST_PAUSE_MS)
        now_ms = self._clock.now_ms()
        until_ms = now_ms + pause_ms
        again = datetime.fromtimestamp(until_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M UTC")
        mostly = f", mostly with: {error}" if error else ""
        why = f"several jobs in a row failed on it and succeed on other nodes{mostly}; it gets work again at {again}"
        await self._mark_automatically(None, c.MarkNode(now_ms, node, True, False, until_ms, AUTOMATIC + why))

    async def _mark_automatically(self, known: NodeMark | None, change: c.MarkNode) -> bool:
        """Journals an automatic change, unless the node's mark has changed in the meantime."""
        async with self._marking:
            if self.marks.get(change.node) != known:
                return False
            await self._write(change)
            return True


def _is_own(mark: NodeMark) -> bool:
    """Whether this is an automatic cordon."""
    return bool(mark.cordoned) and not mark.draining and mark.reason.startswith(AUTOMATIC)


def _has_expired(mark: NodeMark, now_ms: int) -> bool:
    """An end beyond the longest pause was chosen by a clock that has since been corrected."""
    return not now_ms < _until_ms(mark) <= now_ms + LONGEST_PAUSE_MS + CLOCK_STEP_MS


def _until_ms(mark: NodeMark) -> int:
    """When an automatic cordon expires. One that is stored without a deadline lasts for the first pause."""
    return mark.deadline_ms or mark.since_ms + FIRST_PAUSE_MS


def _is_leaving(mark: NodeMark) -> bool:
    return mark.reason == LEAVING or mark.reason.startswith(CORDONED_BEFORE)


def _is_removed(mark: NodeMark) -> bool:
    return bool(mark.draining) and mark.reason.startswith(FOR_REMOVAL)


def _states(marks: Iterable[NodeMark]) -> dict[str, str]:
    return {mark.node: "draining" if mark.draining else "cordoned" for mark in marks}
