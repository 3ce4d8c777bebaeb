"""Explains why a pending job has not been placed: what it fits, which jobs are before it, what its group has had, and
what is reserved for it. Reads the leader's planner and changes nothing; `reasons` explains why a need does not fit.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from coordination.jobs.features import needed_by
from coordination.reads.reader import NodeMark
from coordination.scheduling.absent_nodes import AbsentNode, waits_for
from coordination.scheduling.fit import Node, need_of, without_hints
from coordination.scheduling.late_features import LateFeatures
from coordination.scheduling.planner import NEVER, SPARED_AFTER, Planner
from coordination.scheduling.reasons import tally
from coordination.wording import count, span

NEVER_FITS = "even when idle"  # is in the reason of a job that waits for another node, not for room


def nobody_asks(marked: Sequence[NodeMark], known: int, any_there: bool) -> str:
    """For when no node could take any job: of `known` workers some are `marked`, or all are silent."""
    if marked:
        return f"every node that asks for work is cordoned or draining: {', '.join(m.node for m in marked[:5])}"
    if known and not any_there:
        return f"all {known} known workers have been silent for longer than a lease: restart them"
    return "no worker has asked for work yet"


class PendingReasons(NamedTuple):
    """The planner, the nodes that ask for work now, how many others are cordoned or draining, and the time in monotonic
    ms. `absent` lists the known nodes that are not among `nodes`."""

    planner: Planner
    nodes: Sequence[Node]
    excluded: int
    now_ms: int
    late_features: LateFeatures
    absent: Callable[[], Iterable[AbsentNode]]

    def why(self, record: Mapping[str, Any], ahead: int | None, cache: dict[str, list[Any]]) -> str:
        """Explains this of one job, by its record; see `Dispatcher.why_pending`."""
        hints = record.get("placement_hints", {})
        features = sorted(needed_by(record) | self.late_features.of_job(record))
        shape = {**record["requires"], **hints, "nodes": record.get("nodes", 1), "features": features}
        text = json.dumps(shape, sort_keys=True)
        need = need_of(text)  # not a new one each time: nodes remember of each need whether they could serve it
        need = self.planner.candidates.could(need) or without_hints(need)[-1]
        if text not in cache:
            cache[text] = [tally(need, self.nodes, idle=idle) for idle in (True, False)]
        excluded = f"; {count(self.excluded, 'node')} {'is' if self.excluded == 1 else 'are'} cordoned or draining"
        excluded = excluded if self.excluded else ""
        words, failed, total = cache[text][0]
        if total - failed < need.nodes:
            if len(cache[text]) == 2:
                cache[text].append(waits_for(need, need.nodes - (total - failed), self.absent()))
            if awaited := cache[text][2]:
                return str(awaited)
            many = f"needs {need.nodes} nodes at once; " if need.nodes > 1 else ""
            fits = "none" if failed == total else f"{total - failed}"
            where = "no node" if failed == total == 1 else f"{fits} of {count(total, 'node')}"
            return f"{many}fits on {where}, {NEVER_FITS}: {words}{excluded}"
        words, failed, total = cache[text][1]
        room = "fits now; what goes first is placed first"
        if total - failed < need.nodes:
            many = f"needs {need.nodes} nodes at once, {total - failed} fit now; " if need.nodes > 1 else ""
            room = f"waits for room: {many}{words}{excluded}{self._what_stays(record)}"
        return "; ".join(filter(None, [room, self._whose_turn(record, ahead), self._what_is_kept(record)]))

    def _what_stays(self, record: Mapping[str, Any]) -> str:
        """What does not make way for the job, though much less important work does. Gangs never do, for the end of one
        member would end all; nor, for a while, do jobs that have done so again and again."""
        least = record["priority"] - self.planner.policy.preempt_gap
        running = [attempt for node in self.nodes for attempt in self.planner.usage.attempts(node.name)]
        below = [attempt for attempt in running if attempt.priority <= least]
        gangs = {attempt.job for attempt in below if attempt.need.nodes > 1}
        alone = [attempt for attempt in below if attempt.need.nodes == 1 and attempt.preemptible]
        spared = [attempt.spared_ms for attempt in alone if attempt.spared_ms > self.now_ms]
        text = ""
        if gangs:
            run = "runs" if len(gangs) == 1 else "run"
            text = f"; {count(len(gangs), 'gang')} of lower priority {run}, and gangs never make way"
        if spared:
            has, is_left = ("has", "is") if len(spared) == 1 else ("have", "are")
            text += f"; {count(len(spared), 'job')} of lower priority {has} made way {SPARED_AFTER} times or more, and "
            text += f"{is_left} left alone for another {span((min(spared) - self.now_ms) / 1000)}"
        return text

    def _whose_turn(self, record: Mapping[str, Any], ahead: int | None) -> str:
        """The place of the job in the order, and what its group has had."""
        line = ""
        if ahead is not None:
            line = (
                f"{count(ahead, 'pending job')} of its priority or higher came before it" if ahead else "first in line"
            )
        part = self.planner.shares.part_of(record["group"], self.now_ms)
        share = f"group {record['group']} has {part:.0%} of what is used" if part is not None else ""
        return "; ".join(filter(None, [line, share]))

    def _what_is_kept(self, record: Mapping[str, Any]) -> str:
        """The reservation for the job."""
        reservation = next((r for r in self.planner.reservations.values() if r.seq == record.get("number")), None)
        if reservation is None:
            return ""
        names = ", ".join(reservation.nodes[:8])
        left = sum(attempt.node in reservation.nodes for attempt in reservation.awaited)
        if not left:
            return f"room is kept for it on {names} until work is asked for there"
        when = ""
        if reservation.preempts:
            when = "; it has been asked to make way"
        elif reservation.until_ms < NEVER:
            when = f", in {span(max(reservation.until_ms - self.now_ms, 0) / 1000)} at the latest"
        return f"room is kept for it on {names}: {count(left, 'job')} must end there first{when}"


__all__ = ["PendingReasons", "nobody_asks"]
