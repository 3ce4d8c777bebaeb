"""Reviews the jobs with components: restarts outdated copies, and applies `coordination.scheduling.components`.

It keeps nothing that a new leader cannot read from the queue. Until the first review, no component is placed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple, cast

from coordination.errors import Refused
from coordination.findings.finding import Finding
from coordination.jobs.lane import lane_key, shown_hints, shown_requires
from coordination.jobs.records import JobRecord
from coordination.jobs.states import IN_PROGRESS
from coordination.leader.core import LeaderCore
from coordination.queue import commands as c
from coordination.queue.pending_lanes import ReadyLane
from coordination.reads.components import Component, ComponentCopy, ComponentJob
from coordination.scheduling.component_lanes import kept_off
from coordination.scheduling.components import (
    NOT_TOGETHER,
    ActiveCopy,
    ComponentVerdict,
    Incomplete,
    MissingCopy,
    decide,
)
from coordination.scheduling.fit import need_of
from coordination.scheduling.planner import Lane
from coordination.scheduling.running_usage import RunningAttempt
from coordination.scheduling.wall_time import may_run

MOST_QUEUED = 100  # a review considers the first jobs without a node, and as many of the others in turn
PATIENCE_MS = 10_000  # how long a job must be blocked before attempts are released for it
TOGETHER = "its job starts when one copy of each component fits"


class Explanation(NamedTuple):
    """`before` is followed by `reason`, or else by the reason why a job with the record `placed` is pending."""

    before: str
    placed: JobRecord | None = None
    reason: Finding | None = None


class Admission:
    """Lasts for one term."""

    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._jobs: dict[str, ComponentJob] = {}
        self._verdict = ComponentVerdict()
        self._blocked_at: dict[str, int] = {}  # monotonic, by job
        self._reviewed_at = self._skipped = 0

    @property
    def is_busy(self) -> bool:
        """Whether the next review should follow soon."""
        return self._verdict.is_starting or self._leader.rounds.components.has_news

    async def review(self) -> None:
        leader, held_back = self._leader, self._leader.rounds.components
        if not self.is_busy and leader.mono_ms() - self._reviewed_at < 900:
            return
        self._reviewed_at, held_back.has_news = leader.mono_ms(), False
        if not (held_back.lanes or self._jobs or leader.rounds.planner.usage.components):
            return
        lanes, running = self._by_job()
        queued = sorted(lanes.keys() - running.keys(), key=lambda id: self._order(lanes[id], []))
        later = queued[MOST_QUEUED:]  # the first ones may never fit
        self._skipped = (self._skipped + MOST_QUEUED) % (len(later) or 1)
        admitted = (id for id in later if any(lane.heads[0].seq in self._verdict.permits for lane in lanes[id]))
        ids = dict.fromkeys([*running, *queued[:MOST_QUEUED], *admitted, *(2 * later)[self._skipped :][:MOST_QUEUED]])
        self._jobs = await leader.ask(lambda reader: {id: job for id in ids if (job := reader.component_job(id))})
        if held_back is not leader.rounds.components:  # the term has ended
            return
        lanes, running = self._by_job()
        incomplete = [
            self._incomplete(job, lanes[id], running[id]) for id, job in self._jobs.items() if not job.is_placed
        ]
        incomplete.sort(key=lambda job: self._order(lanes[job.id], running[job.id], job.has_started))
        self._verdict = decide(incomplete, leader.rounds.planner) if incomplete else ComponentVerdict()
        leader.rounds.planner.unplaceable = [
            [Lane(number=0, need=part.need, user=job.user, bound_ms=part.bound_ms) for part in job.missing]
            for job in self._verdict.unplaceable
        ]
        placed = {id for id, job in self._jobs.items() if job.is_placed and not job.ends_with(leader.rounds.exits_of)}
        if held_back.set(placed, self._verdict.permits):
            leader.rounds.read_lanes_again()
        await self._release_for_blocked()
        for job in self._jobs.values():
            await self._restart_outdated(job)

    def _by_job(self) -> tuple[dict[str, list[ReadyLane]], dict[str, list[RunningAttempt]]]:
        lanes, running = defaultdict[str, list[ReadyLane]](list), defaultdict[str, list[RunningAttempt]](list)
        for lane in self._leader.rounds.components.lanes.values():
            lanes[need_of(lane.requires).job].append(lane)
        for attempt in self._leader.rounds.planner.usage.components:
            running[attempt.need.job].append(attempt)
        return lanes, running

    def _order(
        self, lanes: list[ReadyLane], running: list[RunningAttempt], has_started: bool = False
    ) -> tuple[float, ...]:
        """By priority, then by what the job would lose, and then as the planner orders jobs."""
        heads = [(head.priority, head.seq) for lane in lanes for head in lane.heads[:1]]
        heads += [(attempt.priority, attempt.seq) for attempt in running]
        shares, now, usage = self._leader.rounds.planner.shares, self._leader.mono_ms(), (0.0, 0.0)
        if lanes and not running:
            key = lane_key(lanes[0].requires)
            usage = (of_group := shares.of_group(key.group, now), shares.of_user(key.group, key.user, now, of_group))
        return (
            -max(heads, default=(0, 0))[0],
            not has_started,
            not running,
            *usage,
            min((seq for _, seq in heads), default=0),
        )

    def _incomplete(self, job: ComponentJob, lanes: list[ReadyLane], running: list[RunningAttempt]) -> Incomplete:
        rounds, by_copy = self._leader.rounds, defaultdict[str, list[RunningAttempt]](list)
        for attempt in sorted(running, key=lambda attempt: attempt.started_ms):
            by_copy[attempt.job].append(attempt)
        oldest = {attempts[0].need.component: id for id, attempts in reversed(by_copy.items())}
        held = [ActiveCopy(id, attempts, id not in oldest.values()) for id, attempts in reversed(by_copy.items())]
        pending: dict[str, MissingCopy] = {}
        candidates, now = rounds.planner.candidates, self._leader.mono_ms()
        for lane in sorted(lanes, key=lambda lane: -lane.heads[0].seq):
            bound_ms = lane_key(lane.requires).bound_ms
            leaving = [name for name in candidates.with_end if not may_run(bound_ms, candidates.nodes[name], now)]
            need = rounds.need_of_lane(kept_off(lane.requires, leaving))
            head = min(lane.heads, key=lambda head: head.seq in rounds.endings)
            pending[need.component] = MissingCopy(need.component, head.seq, candidates.could(need) or need, bound_ms)
        names = [name for name, component in job.components.items() if not component.is_placed and name not in oldest]
        missing = [pending[name] for name in names] if pending.keys() >= set(names) else []
        copies = [copy for component in job.components.values() for copy in component.copies]
        has_started = any(copy.state == "running" for copy in copies)
        user, priority = lane_key(copies[0].requires).user, max(copy.priority for copy in copies)
        return Incomplete(job.id, job.first.number, user, priority, missing, held, has_started)

    async def _release_for_blocked(self) -> None:
        """A node may be about to report free resources, so a job must stay blocked for a while."""
        leader, now = self._leader, self._leader.mono_ms()
        blocked = [id for id in self._verdict.releases if not self._is_ending(self._jobs[id])]
        self._blocked_at = {id: self._blocked_at.get(id, now) for id in blocked}
        due = next((id for id, since in self._blocked_at.items() if now - since >= PATIENCE_MS), None)
        if due and leader.led_for_seconds() * 1000 >= leader.leases.lease_ms:  # one job, because that changes the rest
            del self._blocked_at[due]
            number = self._jobs[due].first.number
            await self._release(
                self._verdict.releases[due], f"it was stopped, so that all components of job {number} fit"
            )

    def _is_ending(self, job: ComponentJob) -> bool:
        return any(
            copy.seq in self._leader.rounds.endings
            for component in job.components.values()
            for copy in component.copies
        )

    async def _restart_outdated(self, job: ComponentJob) -> None:
        has_restarts = job.confined_at or any(map(job.restarted_at, job.components))
        if job.ends_with(self._has_exited) or not has_restarts:
            return
        for component in job.components.values():
            outdated = [copy for copy in component.copies if job.is_outdated(copy)]
            if exposed := [copy.id for copy in outdated if copy.state in IN_PROGRESS and copy.token < job.confined_at]:
                await self._release(exposed, "it restarts confined, because its job now uses an untrusted node")
            elif in_progress := [copy for copy in outdated if copy.state in IN_PROGRESS]:
                await self._restart_with_needed(job, component, in_progress)
            if component is job.first:  # its completed copies are the job's result
                continue
            resumes = bool(component.field.get("followed"))  # only then has a copy taken a snapshot at its end
            for copy in outdated:
                if copy.state == "completed":
                    with suppress(Refused):  # its job has ended meanwhile
                        await self._leader.propose(c.Retry(self._leader.now_ms(), copy.id, rerun=True, resumes=resumes))

    async def _restart_with_needed(self, job: ComponentJob, component: Component, copies: list[ComponentCopy]) -> None:
        """An attempt that has certainly not started keeps its claim, and waits for the needed component's next one."""
        needed = max(component.field["needs"], key=job.restarted_at)
        held = tuple(copy.id for copy in copies if self._is_held(copy))
        await self._release([copy.id for copy in copies if copy.id not in held], f"it restarts with {needed}")
        if held:
            await self._leader.propose(c.NoteWaiting(self._leader.now_ms(), held, job.restarted_at(needed)))

    def _is_held(self, copy: ComponentCopy) -> bool:
        leases = self._leader.leases.members(copy.id)
        return copy.state == "claimed" and bool(leases) and all(lease.is_held for lease in leases)

    async def _release(self, ids: Iterable[str], reason: str) -> None:
        """An attempt whose process has exited keeps its result."""
        await self._leader.release_in_progress([id for id in ids if not self._has_exited(id)], reason)

    def _has_exited(self, id: str) -> bool:
        lease = self._leader.leases.by_job.get(id)
        return bool(self._leader.rounds.exits_of(id) or (lease and lease.is_exiting))

    def explain(self, record: JobRecord) -> Explanation:
        """Why a copy is pending."""
        assert record["component"] is not None
        id, own = record["component"]["job"], record["component"]["name"]
        if (job := self._jobs.get(id)) is None:
            return Explanation(f"{TOGETHER}, and it waits for its turn")
        waits = self._verdict.waits.get(id)
        if isinstance(waits, Finding):
            return Explanation(f"{TOGETHER}; ", record if waits == NOT_TOGETHER else None, waits)
        if waits is None and not job.is_placed:
            late = (
                name
                for name, component in job.components.items()
                if all(c.state == "waiting" for c in component.copies)
            )
            return Explanation(f"{TOGETHER}, and {next(late, 'one of them')} is not due yet")
        name, number = (waits.name, waits.seq) if waits else (own, record["number"])
        placed = next((_placed_as(record, copy) for copy in job.components[name].copies if copy.seq == number), record)
        return Explanation("" if name == own else f"{TOGETHER}; {name}: ", placed)


def _placed_as(record: JobRecord, copy: ComponentCopy) -> JobRecord:
    need = need_of(copy.requires)
    hints = shown_hints(copy.requires) | {"part_of": need.shape["part_of"]}
    changes = {"requires": shown_requires(copy.requires), "placement_hints": hints, "nodes": need.nodes}
    return cast(JobRecord, {**record, **changes, "number": copy.seq})
