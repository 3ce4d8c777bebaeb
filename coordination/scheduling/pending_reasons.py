"""Explains why a job is pending: which nodes it fits, which jobs are ahead of it, its group's usage, its quota
and its reservation. Only reads the leader's planner. `reasons` explains why a need does not fit."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from coordination.findings import pending
from coordination.findings.finding import Finding
from coordination.jobs.features import TAKES_UNTRUSTED_CODE, needed_by
from coordination.jobs.names import shortened_list
from coordination.jobs.records import JobRecord
from coordination.reads.reader import NodeMark
from coordination.scheduling.architectures import MIX_AFTER_MS, Architectures
from coordination.scheduling.fit import Need, Offer, PlannedNode, need_of, without_hints
from coordination.scheduling.gangs import GangWait
from coordination.scheduling.planner import SPARED_AFTER, Planner
from coordination.scheduling.quotas import account_of
from coordination.scheduling.reasons import Miss, Unmet, unmet, why_not_holding
from coordination.scheduling.running_usage import NEVER
from coordination.scheduling.trust import gang_sides
from coordination.scheduling.wall_time import bound_ms_of, may_run
from coordination.wording import count, span

ABSENT_MS = 3_600_000  # a node that has not responded for longer is not expected back
MOST_NAMED = 3


def nobody_asks(marked: Sequence[NodeMark], known: int, any_there: bool) -> Finding:
    """The reason when no node accepts any job, because the workers are `marked` or unresponsive."""
    if marked:
        says = f"every node that asks for work is cordoned or draining: {', '.join(m.node for m in marked[:5])}"
        return pending.reason(pending.WORKERS_MARKED, says)
    if known and not any_there:
        says = f"all {known} known workers have been silent for longer than a lease: restart them"
        return pending.reason(pending.WORKERS_SILENT, says)
    return pending.reason(pending.NO_WORKER, "no worker has asked for work yet")


def shape_of(record: JobRecord, more_features: Set[str] = frozenset()) -> str:
    """A job's requirements, as `need_of` reads them."""
    features, hints = sorted({*needed_by(record), *more_features}), record.get("placement_hints", {})
    shape = {**record["requires"], **hints, "nodes": record.get("nodes", 1), "features": features}
    return json.dumps(shape, sort_keys=True)


class PendingReasons(NamedTuple):
    """A view of the scheduler. `nodes` are requesting work now, `excluded` counts the cordoned or draining nodes, and
    `absent` lists the known nodes that are not in `nodes`. `now_ms` is monotonic."""

    planner: Planner
    nodes: Sequence[PlannedNode]
    excluded: int
    now_ms: int
    more_features: Callable[[JobRecord], Set[str]]  # those that a job needs although its fields do not say so
    absent: Callable[[], Iterable[AbsentNode]]
    closed: Callable[[str], Miss | None] = lambda name: None  # why a node takes no job at all
    outdated: Sequence[PlannedNode] = ()  # they request work too, but get none (`PlacementRounds.is_outdated`)

    def why(
        self, record: JobRecord, ahead: int | None, cache: dict[str, Any], no_room: Mapping[str, Miss] = {}
    ) -> Finding:
        """The reason for one job; see `WaitingJobs.diagnose`. The nodes in `no_room` cannot restore its snapshot."""
        text = shape_of(record, self.more_features(record))
        need = need_of(text)  # interned, because nodes cache `admits` by identity
        candidates, bound_ms, now = self.planner.candidates, 0, self.now_ms
        could, wait = candidates.could(need), self.planner.gangs.wait_like(need)
        if candidates.with_end:
            bound_ms = bound_ms_of(record.get("timeout_seconds"), record.get("grace_seconds") or 0)
            text += f" {bound_ms}"
            if need.has_hints:
                could = candidates.could_among(need, lambda node: may_run(bound_ms, node, now))
        if no_room:
            text += f" {record['id']}"
            could = candidates.could_among(need, lambda node: node.name not in no_room and may_run(bound_ms, node, now))
        need = could or without_hints(need)[-1]
        if text not in cache:
            more = {**no_room, **{node.name: miss for node in self.nodes if (miss := self.closed(node.name))}}
            examine = partial(unmet, need, self.nodes, more, bound_ms=bound_ms, now_ms=now, outdated=self.outdated)
            cache[text] = [examine(idle=True), examine(idle=False)]
        when_idle, at_present = cache[text][:2]
        if (missing := need.nodes - (when_idle.total - when_idle.failed)) > 0:
            if len(cache[text]) == 2:
                cache[text].append(waits_for(need, missing, self.absent()))
            if awaited := cache[text][2]:
                remedies = when_idle.sentences if when_idle.codes & pending.HAVE_REMEDY else ()
                return pending.reason(pending.WAITS, awaited).with_details(*remedies)
        if wait.missing and not wait.is_waived:
            return self._no_route(need, wait)
        if missing > 0:
            return self._never_fits(need, when_idle)
        if held := self.planner.holds.get(account_of(record.get("user") or "", record["kind"])):
            return pending.reason(pending.OVER_QUOTA, f"waits for space, because {held}")
        if over_quota := self.planner.quotas.why(record.get("user") or "", need):
            return pending.reason(pending.OVER_QUOTA, over_quota)
        found, fitting = None, at_present.total - at_present.failed
        if fitting < need.nodes:
            found = self._busy(record, need, at_present)
        elif need.nodes > 1:
            found = self._mixed_now(need, wait, bound_ms) or self._routes_now(need, wait)
        else:
            found = self._held_back(record, need, fitting, cache)
        if found is None:
            says = "fits now" if ahead == 0 else "fits now; jobs ahead of it are placed first"
            found = pending.reason(pending.FITS_NOW, says)
        says = "; ".join(filter(None, [found.says, self._whose_turn(record, ahead), self._what_is_kept(record)]))
        return replace(found, says=says)

    def _with_excluded(self, sentences: Sequence[str]) -> list[str]:
        excluded = f"{count(self.excluded, 'node')} {'is' if self.excluded == 1 else 'are'} cordoned or draining"
        return [*sentences, excluded] if self.excluded else [*sentences]

    def _never_fits(self, need: Need, when_idle: Unmet) -> Finding:
        sentences, lacks, failed, total = when_idle
        code = pending.TOO_FEW_NODES if need.nodes > 1 else pending.FITS_NOWHERE
        many = f"needs {need.nodes} nodes simultaneously; " if need.nodes > 1 else ""
        fits = "none" if failed == total else f"{total - failed}"
        where = "no node" if failed == total == 1 else f"{fits} of {count(total, 'node')}"
        details = self._with_excluded(sentences)
        return pending.reason(code, f"{many}fits on {where}, even when idle: {'; '.join(details)}", lacks, details)

    def _busy(self, record: JobRecord, need: Need, at_present: Unmet) -> Finding:
        sentences, lacks, failed, total = at_present
        many = f"needs {need.nodes} nodes simultaneously, {total - failed} fit now; " if need.nodes > 1 else ""
        details = self._with_excluded(sentences)
        says = f"waits for resources: {many}{'; '.join(details)}{self._what_stays(record)}"
        return pending.reason(pending.BUSY, says, lacks, details)

    def _no_route(self, need: Need, wait: GangWait) -> Finding:
        advice = "put the nodes on one network or VPN and allow TCP between them on all ports, or request fewer nodes"
        detail = self._with_start("; ".join([*self._with_excluded([wait.missing]), advice]), wait)
        says = f"needs {need.nodes} nodes that can connect to each other, and there are none, even when idle: {detail}"
        return pending.reason(pending.NO_ROUTE, says, details=[detail])

    def _with_start(self, text: str, wait: GangWait) -> str:
        if wait.starts_ms is None:
            return text
        left = span(max(wait.starts_ms - self.now_ms, 0) / 1000)
        return f"{text}; it starts in {left} in case it needs no such route (--routes require or ignore)"

    def _mixed_now(self, need: Need, wait: GangWait, bound_ms: int) -> Finding | None:
        """The reason of a gang for which enough nodes are free, but not of one architecture or side."""
        connected = need.routes != "ignore" and not wait.is_waived
        architectures = Architectures(self.planner.candidates, need, bound_ms, self.now_ms, connected=connected)
        free = [node for node in self.nodes if node.fitting(need) is not None]
        if not architectures.narrows or architectures.narrow([node.name for node in free]):
            return None
        if all(len(side) < need.nodes for side in gang_sides({node.name: node.features for node in free})):
            exposed = next(node for node in free if TAKES_UNTRUSTED_CODE not in node.features)
            return pending.reason(
                pending.BUSY,
                "waits for resources: a gang with an untrusted node needs hosts that can hold untrusted code; "
                + why_not_holding(exposed).format(exposed.name),
            )
        described = shortened_list(f"{node.name} ({node.arch or 'unknown'})" for node in free)
        return pending.reason(
            pending.BUSY,
            f"waits for resources: needs {need.nodes} nodes of one architecture, and only {described} fit now; "
            f"it accepts a mix after waiting for {span(MIX_AFTER_MS / 1000)}",
        )

    def _routes_now(self, need: Need, wait: GangWait) -> Finding | None:
        """What holds back a gang for which enough nodes are free."""
        if need.routes == "ignore" or wait.is_waived:
            return None
        routes, names = self.planner.gangs.routes, [node.name for node in self.nodes if node.fitting(need) is not None]
        if routes.has_gaps and routes.group(names, need.nodes) is None:
            text = f"waits for resources: {len(names)} nodes fit now, but {routes.missing(names)}"
            return pending.reason(pending.BUSY, self._with_start(text, wait))
        if routes.is_measuring(wait.proposed):
            text = f"waits for a test of the routes between {shortened_list(wait.proposed)}"
            return pending.reason(pending.WAITS, text)
        return None

    def _held_back(self, record: JobRecord, need: Need, fitting: int, cache: dict[str, Any]) -> Finding | None:
        """Names the reservation of another job, if it would be delayed on each of the `fitting` nodes."""
        reserved, now = self.planner.reserved, self.now_ms
        if len(reserved.by_node) < fitting:
            return None
        bound_ms = bound_ms_of(record.get("timeout_seconds"), record.get("grace_seconds") or 0)
        if (key := f"held {id(need)} {bound_ms}") not in cache:
            _, found = self.planner.candidates.scan(need, reserved.by_node)
            cache[key] = [
                node.name for node in found if not reserved.usable(node, need, -1, now, bound_ms, lambda _: False)
            ]
        if len(held := cache[key]) < fitting or (first := reserved.by_node[held[0]][0]).seq == record.get("number"):
            return None
        text = f"the free capacity on {held[0]} is reserved for job {first.seq}"
        if now < first.until_ms < NEVER:
            text += f", but a job with a --time-limit well below {span((first.until_ms - now) / 1000)} may use it"
        return pending.reason(pending.WAITS, text)

    def _what_stays(self, record: JobRecord) -> str:
        """Names the lower-priority work that cannot be preempted: gangs, because stopping one member stops all, and
        jobs that are temporarily exempt after repeated preemptions."""
        least = record["priority"] - self.planner.policy.preempt_gap
        running = [attempt for node in self.nodes for attempt in self.planner.usage.attempts(node.name)]
        below = [attempt for attempt in running if attempt.priority <= least]
        gangs = {attempt.job for attempt in below if attempt.need.nodes > 1}
        alone = [attempt for attempt in below if attempt.need.nodes == 1 and attempt.preemptible]
        spared = [attempt.spared_ms for attempt in alone if attempt.spared_ms > self.now_ms]
        text = ""
        if gangs:
            run = "runs" if len(gangs) == 1 else "run"
            text = f"; {count(len(gangs), 'gang')} of lower priority {run}, and gangs are never preempted"
        if spared:
            has, is_left = ("has", "is") if len(spared) == 1 else ("have", "are")
            text += f"; {count(len(spared), 'job')} of lower priority {has} been preempted {SPARED_AFTER} times or "
            text += f"more, and {is_left} exempt for another {span((min(spared) - self.now_ms) / 1000)}"
        return text

    def _whose_turn(self, record: JobRecord, ahead: int | None) -> str:
        """The job's position in the queue, and its group's and user's shares of the usage."""
        line = ""
        if ahead is not None:
            line = (
                f"{count(ahead, 'pending job')} of its priority or higher came before it" if ahead else "first in line"
            )
        part = self.planner.shares.part_of(record["group"], self.now_ms)
        share = f"group {record['group']} has {part:.0%} of recent usage" if part is not None else ""
        user, own = record.get("user"), ""
        part = self.planner.shares.part_of_user(record["group"], user, self.now_ms) if user else None
        if part is not None and (ahead or round(part, 2) < 1):  # otherwise no other user competes
            own = f"{user} has {part:.0%} of the group's recent usage, and at equal priority users with less go first"
        return "; ".join(filter(None, [line, share, own]))

    def _what_is_kept(self, record: JobRecord) -> str:
        """The reservation for the job."""
        reservation = next((r for r in self.planner.reservations.values() if r.seq == record.get("number")), None)
        if reservation is None:
            return ""
        names = ", ".join(reservation.nodes[:8])
        left = sum(attempt.node in reservation.nodes for attempt in reservation.awaited)
        if not left:
            return f"capacity is reserved for it on {names} until work is requested there"
        when = ""
        if reservation.preempts:
            when = "; preemption has been requested"
        elif reservation.until_ms < NEVER:
            when = f", in {span(max(reservation.until_ms - self.now_ms, 0) / 1000)} at the latest"
        return f"capacity is reserved for it on {names}: {count(left, 'job')} must finish there first{when}"


class AbsentNode(NamedTuple):
    """A node that is expected back: it is unresponsive, cordoned or draining, or has not asked this leader for work
    yet. A job that could run there must not be reported as fitting on no node, which advises the user to cancel it.

    `total` is the node's last reported capacity, if any. `silent_ms` is the time since its last request, or 0 if
    that was within a lease period."""

    name: str
    total: Offer | None
    silent_ms: int
    mark: NodeMark | None

    def could_run(self, need: Need) -> bool:
        if self.silent_ms > ABSENT_MS:
            return False
        return need.node == self.name if self.total is None else PlannedNode.of(self.total).admits(need) is not None

    def describe(self) -> str:
        if self.silent_ms and self.total is not None:
            state = f"has not responded for {span(self.silent_ms / 1000)}"
        elif self.mark is not None:
            state = "is draining" if self.mark.draining else "is cordoned"
        else:
            state = "has not asked the leader for work yet"
        return f"{self.name}, which {state}"


def waits_for(need: Need, missing: int, absent: Iterable[AbsentNode]) -> str:
    """The reason of a job that lacks `missing` nodes, or "" if the absent nodes would not be enough either."""
    useful = [node for node in absent if node.could_run(need)]
    if len(useful) < missing:
        return ""
    if len(useful) == 1:
        return f"waits for node {useful[0].describe()}"
    named = "; ".join(node.describe() for node in useful[:MOST_NAMED])
    more = f"; and {len(useful) - MOST_NAMED} more" if len(useful) > MOST_NAMED else ""
    return f"waits for {missing} of these nodes: {named}{more}"
