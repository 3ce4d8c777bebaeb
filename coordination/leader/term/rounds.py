"""Placement rounds, which assign jobs to all waiting workers together. Used only on the event loop.

A worker's claim is *parked* at the leader until there is a response. Any change that may affect placement (a new job or
claim, freed capacity, a finished attempt) requests a round. A round reads the changes, runs the planner for all parked
claims and journals its decisions. Claims that received jobs return once those entries are committed. Later rounds do
not wait for the commit: a job in an uncommitted decision is not placed again, and its worker gets nothing more until it
claims again.

This state is in memory only. A new leader starts from the attempts that the queue lists as in progress.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import count, groupby
from operator import attrgetter
from typing import Any, NamedTuple, cast

from config import json_text
from coordination.causes import HUNG_UP
from coordination.errors import OutcomeUnknown, Refused
from coordination.jobs.features import NODE, is_outdated, needed_by
from coordination.jobs.fields import ALWAYS_SENT, SENT
from coordination.jobs.lane import INSTANCE_OF, ONE_CPU, Head, lane_key, with_features
from coordination.jobs.lane_caches import lane_cache
from coordination.jobs.spelling import RECURRING
from coordination.jobs.values.kept_paths import KEPT
from coordination.leader.permissions import trust_rules
from coordination.leader.proposals import entry_slices
from coordination.leader.term.endings import Endings
from coordination.leader.term.expected_jobs import ExpectedJob, ExpectedJobs
from coordination.leader.term.leases import AttemptId, Exit, Lease, LeaseTable
from coordination.leader.term.route_checks import RouteCheckScheduler
from coordination.queue import commands as c
from coordination.queue import retry, traits
from coordination.queue.claimed import Claimed
from coordination.queue.pending_lanes import ChangedLanes, ReadyLane
from coordination.queue.rows import rows_as
from coordination.queue.specs import StoredSpec
from coordination.reads.reader import HeldRow
from coordination.scheduling.component_lanes import ComponentLanes
from coordination.scheduling.fit import NO_END, Need, Offer, need_of
from coordination.scheduling.instance_room import InstanceRoom
from coordination.scheduling.late_features import LateFeatures
from coordination.scheduling.planner import Lane, PlacementPlan, PlannedAssignment, Planner, spared_until
from coordination.scheduling.quotas import Records
from coordination.scheduling.running_usage import NEVER, RunningAttempt, StartedAttempt
from coordination.scheduling.trust import NO_RULES, Trust
from coordination.scheduling.wall_time import ENDS_SLACK_MS

LEAST_HEADS, MOST_HEADS = 16, 1_000  # heads read per lane at a time; at least as many as one worker could take
NEW = -1  # the lane of a job that is still to be submitted; those of expected jobs have lower numbers
EXPECTED_SEQ = 1 << 60  # expected jobs are numbered from here, so that they are the youngest


class WorkerCapacity(NamedTuple):
    """A worker's last reported capacity. `total` is its capacity when idle, if it reports that. `ports` are free ports
    for the rendezvous of gangs, and `host` is where the other members reach a worker that has no address.
    `leaves_in_ms` is the time from this report until the worker starts to leave (`work.ends_at`). `exits` are its
    attempts that only store their files. `disk_room` is the bytes that may fit on its disk, or 0 if that is full.
    `serial` orders the reports of one `life` of the worker, which use several connections. `just_paused` are its
    members of gangs whose failure would now follow a pause."""

    free: Offer
    total: Offer | None
    max_jobs: int
    ports: tuple[int, ...] = ()
    pool: str = ""
    host: str = ""
    leaves_in_ms: int | None = None
    exits: tuple[Exit, ...] = ()
    disk_room: int | None = None
    life: int = 0
    serial: int = 0
    just_paused: tuple[AttemptId, ...] = ()

    def is_older_than(self, other: WorkerCapacity | None) -> bool:
        return other is not None and self.life == other.life and self.serial < other.serial


@dataclass(slots=True, eq=False)
class Parked:
    """A waiting claim. Its future receives the jobs."""

    worker: str
    gone: Callable[[], bool]
    future: asyncio.Future[list[dict[str, Any]]]


class EarlyPlacement(NamedTuple):
    """The placement of a job that is about to be submitted. Call `settle` with the pending result of `claim`."""

    claim: c.Command
    settle: Callable[[Awaitable[Any]], asyncio.Task[None]]


class _Decided(NamedTuple):
    """Decisions to execute. `entries` groups them into journal entries: one per worker, then one per gang. `claims` are
    the claims that they respond to, by worker."""

    assignments: list[PlannedAssignment]
    entries: list[list[PlannedAssignment]]
    claims: dict[str, Parked]


class PlacementRounds:
    def __init__(
        self,
        planner: Planner,
        leases: LeaseTable,
        expected: ExpectedJobs,
        room: InstanceRoom,
        *,
        lanes: Callable[[int, int], Awaitable[ChangedLanes]],
        propose: Callable[[c.Command], Awaitable[Any]],
        give_back: Callable[[list[str], str], Awaitable[Any]],
        is_upgraded: Callable[[], bool],
        mono_ms: Callable[[], int],
        now_ms: Callable[[], int],
        arrived: Callable[[Need, int], None] = lambda need, nodes: None,
        component_waits: Callable[[], None] = lambda: None,
    ) -> None:
        """`lanes(limit, since)` reads the changed lanes. `give_back` releases jobs that no worker received. `arrived`
        is told of every placed job. `is_upgraded` tells whether all voters run this release."""
        self.planner, self._leases, self.expected, self.room = planner, leases, expected, room
        self._lanes, self._propose, self._give_back = lanes, propose, give_back
        self._is_upgraded = is_upgraded
        self._bars_outdated = False  # the value of `is_upgraded` that the planner's nodes follow
        self._mono_ms, self._now_ms, self._arrived = mono_ms, now_ms, arrived
        self.capacities: dict[str, WorkerCapacity] = {}
        self._leaves_ms: dict[str, int] = {}  # monotonic; of the workers that report `leaves_in_ms`
        self.unschedulable: dict[str, str] = {}  # nodes that get nothing new, and why
        self.stand_ins: frozenset[int] = frozenset()  # by number; they do not wait for a rented machine
        self._parked: dict[str, list[Parked]] = {}
        self._impatient: list[Parked] = []  # claims that return after the next round, even without jobs
        self._heads = LEAST_HEADS
        self._stale: set[str] = set()  # workers whose node must be updated in the planner
        self._wanted = self._all = True  # whether a round is requested, and whether a thorough one is
        self._lanes_upto = 0  # the last change of the lanes that has been read; 0 forces a full read
        self._quotas_version = self._trust_version = -1
        self.trust = NO_RULES
        self._reads_all_lanes = False  # in the next round; a round that is reading overwrites `_lanes_upto`
        self.being_noted: set[tuple[str, int]] = set()  # confined attempts whose note is not committed yet
        self.endings, self.components = Endings(), ComponentLanes(component_waits)
        self.route_checks = RouteCheckScheduler(planner, mono_ms, nudge=self.nudge, reconsider=self._reconsider)
        self.late_features = LateFeatures()
        # Lanes, by number, in which jobs were skipped because their last attempt is still exiting.
        self._thinned: dict[int, ReadyLane] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._rounds_task: asyncio.Task[None] | None = None
        self._closed = False
        leases.on_drop = self._dropped
        expected.on_forecast = self._note_forecast

    # -- capacities and claims --------------------------------------------------------------------------------------

    def update_capacity(self, capacity: WorkerCapacity) -> None:
        """A worker has reported its capacity."""
        worker = capacity.free.node
        if worker not in self.capacities:
            self.expected.note_worker(worker)
        self.capacities[worker] = capacity
        if capacity.leaves_in_ms is not None:
            self._leaves_ms[worker] = self._mono_ms() + capacity.leaves_in_ms
        elif self._leaves_ms:
            self._leaves_ms.pop(worker, None)
        self._heads = min(max(self._heads, capacity.max_jobs), MOST_HEADS)
        self._stale.add(worker)
        if self._release_exited(worker) or worker in self._parked:
            self.wake()

    def _release_exited(self, worker: str) -> bool:
        """Frees the resources of a worker's exited attempts. Returns whether there were any, because a freed quota also
        concerns other workers."""
        if worker not in self.capacities:
            return False
        has_released = False
        for exited in self.capacities[worker].exits:
            running = self.planner.running.get(worker, {}).get(exited.job)
            if running is not None and running.attempt == exited.attempt and not exited.holds_resources:
                self.planner.ended(exited.job, worker, self._mono_ms())
                self.expected.note_exit(exited.job, running.kind, worker)
                has_released = True
        return has_released

    def exits_of(self, job: str) -> dict[str, Exit]:
        """The members of the job's attempt in progress that only store their files, by worker."""
        return {
            lease.worker: exited
            for lease in self._leases.members(job)
            if (capacity := self.capacities.get(lease.worker)) is not None
            for exited in capacity.exits
            if (exited.job, exited.attempt) == (job, lease.attempt)
        }

    @property
    def wanted(self) -> tuple[int, int] | None:
        """The arguments of the next round's read of the lanes, or None if no claim is parked. Thread-safe."""
        return (self._heads + len(self.endings), self._lanes_upto) if self._parked and not self._closed else None

    def parked(self, worker: str) -> bool:
        return worker in self._parked

    def parked_claims(self) -> int:
        """How many claims wait now."""
        return sum(map(len, self._parked.values()))

    async def wait(self, worker: str, until: int, gone: Callable[[], bool]) -> list[dict[str, Any]]:
        """Parks a worker's claim and returns the jobs that it receives. The result is empty after `until` (monotonic
        ms), if the worker is `gone`, or if it has notices. At least one round runs, however short the wait."""
        claim = Parked(worker, gone, asyncio.get_running_loop().create_future())
        self._parked.setdefault(worker, []).append(claim)
        self._stale.add(worker)
        left = until - self._mono_ms()
        if left <= 0:
            self._impatient.append(claim)
            too_late = None
        else:
            too_late = asyncio.get_running_loop().call_later(left / 1000, self._give_up, claim)
        self.wake()
        try:
            return await claim.future
        except asyncio.CancelledError:
            if claim.future.done() and not claim.future.cancelled() and claim.future.exception() is None:
                self._own(self._take_back(claim.future.result()))
            raise
        finally:
            if too_late is not None:
                too_late.cancel()
            self._unpark(claim)
            claim.future.cancel()  # jobs assigned from now on must be released; see `_answer`

    def _give_up(self, claim: Parked) -> None:
        """Times out a claim, unless a decision for it is being committed."""
        if self._is_parked(claim):
            self._answer_empty(claim)

    def _is_parked(self, claim: Parked) -> bool:
        return claim in self._parked.get(claim.worker, ())

    def _unpark(self, claim: Parked) -> None:
        mine = self._parked.get(claim.worker, [])
        if claim in mine:
            mine.remove(claim)
            if not mine:
                del self._parked[claim.worker]
                self.planner.close(claim.worker)

    def nudge(self, worker: str) -> None:
        """Ends a worker's parked claims, so that it receives its notices and claims again."""
        for claim in list(self._parked.get(worker, ())):
            self._answer_empty(claim)

    def nudge_all(self) -> None:
        for worker in list(self._parked):
            self.nudge(worker)

    def close(self) -> None:
        """Ends the term. Claims whose decisions are being committed return when the outcome is known."""
        self._closed = True
        self.expected.close()
        self._leases.on_drop = lambda leases: None
        self.nudge_all()

    # -- running attempts ----------------------------------------------------------------------------------------------

    def restore(self, row: HeldRow, steady_ms: int, grace_ms: int, user: str = "") -> None:
        """An attempt that was in progress when the term began. `user` is its owner, which its lane may not name."""
        key = lane_key(row.requires)
        limit = row.timeout_ms + grace_ms + ENDS_SLACK_MS
        ends = self._mono_ms() + max((row.started_ms or steady_ms) - steady_ms + limit, 0) if row.timeout_ms else NEVER
        started = self._mono_ms() - max(steady_ms - (row.started_ms or row.claimed_ms), 0)
        attempt = RunningAttempt(
            job=row.job,
            attempt=row.attempt,
            node=row.worker,
            need=need_of(row.requires),
            gpus=tuple(json.loads(row.gpus)) if row.gpus else (),
            group=key.group,
            user=user,
            seq=row.seq,
            kind=key.kind,
            priority=row.priority,
            preemptible=key.preemptible,
            spared_ms=spared_until(row.made_way, bool(row.saves), started),
            started_ms=started,
            ends_ms=ends,
            grace_ms=grace_ms,
        )
        self.planner.began(attempt, self._mono_ms())
        self._release_exited(row.worker)  # a worker that returns may have reported the exit already

    def _dropped(self, leases: Sequence[Lease]) -> None:
        now = self._mono_ms()
        for lease in leases:
            self.planner.ended(lease.job, lease.worker, now)
            self.expected.note_end(lease.job, lease.kind, lease.worker)
        for worker in {lease.worker for lease in leases}:
            self._reconsider(worker)

    def _note_forecast(self, workers: list[str], has_changed: bool) -> None:
        self._stale.update(workers)
        if workers or has_changed:
            self.wake(everything=has_changed)

    def _reconsider(self, worker: str) -> None:
        self._stale.add(worker)
        if self._parked:
            self.wake()

    def set_quotas(self, version: int, records: Records) -> bool:
        """Takes the quotas of this version of the access records, unless it has newer ones. Returns whether they have
        changed, in which case a round is due."""
        if version <= self._quotas_version:
            return False
        self._quotas_version = version
        if records == self.planner.quotas.records:
            return False
        self.planner.set_quotas(records)
        return True

    # -- trust ------------------------------------------------------------------------------------------------------

    def set_trust(self, version: int, trust: Trust) -> bool:
        """Like `set_quotas`."""
        if version <= self._trust_version:
            return False
        before, self.trust, self._trust_version = self.trust, trust, version
        for worker in before.untrusted - trust.untrusted:
            self.forget(worker)  # its credential has ended, but its last claim may still be parked
        if not trust.has_same_needs(before):
            self._reads_all_lanes = True
            self.late_features.clear()
        self._stale.update(trust.untrusted - before.untrusted)
        if not trust.has_same_grants(before):
            self._stale.update(self.capacities)
            self._set_nodes()  # a submission before the next round compares its needs with them
        self.planner.candidates.has_untrusted = bool(trust.untrusted)
        return before != trust

    def features_of(self, worker: str) -> frozenset[str]:
        """The features that a worker has for placement. An unknown one has none."""
        capacity = self.capacities.get(worker)
        return frozenset() if capacity is None else self.trust.of_node(worker, capacity.pool, capacity.free.features)

    def more_features(self, job: Mapping[str, Any]) -> frozenset[str]:
        """What placement requires for a job besides the features of its fields."""
        return self.late_features.of_job(job) | self.trust.of_job(job)

    # -- rounds -----------------------------------------------------------------------------------------------------

    def wake(self, *, everything: bool = False) -> None:
        """Requests a round. With `everything`, it considers every lane, because decisions also depend on time."""
        self._wanted = True
        self._all = self._all or everything
        if self._rounds_task is None and not self._closed and (self._parked or self._all):
            self._rounds_task = asyncio.ensure_future(self._rounds())

    def read_lanes_again(self) -> None:
        self._reads_all_lanes = True
        self.wake(everything=True)

    async def _rounds(self) -> None:
        try:
            while self._wanted and not self._closed:
                self._wanted = False
                impatient, self._impatient = self._impatient, []
                try:
                    finished = await self._round()
                except Exception as error:
                    for claim in [claim for claims in self._parked.values() for claim in claims]:
                        self._unpark(claim)
                        if not claim.future.done():
                            claim.future.set_exception(error)
                    self._lanes_upto = 0  # what was read may be lost
                    return
                if not finished:
                    self._impatient[:0] = impatient
                    self.wake(everything=True)
                    await asyncio.sleep(0)
                    continue
                for claim in impatient:
                    if claim.worker in self.expected.waiting_workers:
                        self._impatient.append(claim)  # this round has left it out
                    elif self._is_parked(claim):
                        self._answer_empty(claim)
        finally:
            self._rounds_task = None
            if self._wanted and self._parked and not self._closed:
                self.wake()

    async def _round(self) -> bool:
        """Runs one round. Returns False if another round must follow."""
        if self._all and self.room.lift_bars():
            self._reads_all_lanes = True
        if self._reads_all_lanes:
            self._reads_all_lanes, self._lanes_upto = False, 0
        expected = self.expected.current()  # a job that is submitted during the read may be missing from its result
        update = await self._lanes(self._heads + len(self.endings), self._lanes_upto)
        if self._closed:
            return True
        thinned, self._thinned = {} if update.whole else self._thinned, {}
        changed = [*{**thinned, **{lane.shape: lane for lane in update.lanes}}.values()]
        self._lanes_upto = update.upto
        if update.whole:
            self.components.lanes.clear()
            for gone in sorted(set(self.planner.lanes) - {lane.shape for lane in changed}):
                self.planner.drop_lane(gone)
        for lane in changed:
            self._set_lane(lane)
        self._note_upgrade()
        thorough, self._all = self._all, False
        expected |= self.expected.current()
        everything = thorough or bool(self._stale or expected)
        self._set_nodes()
        if not self.planner.lanes and not self._tasks:
            self.late_features.clear()
        lanes = None if everything else [lane.shape for lane in changed]
        self.planner.stages = self.expected.stages.by_kind
        if expected:
            plan = self._plan_around(expected.values(), thorough=thorough)
        else:
            plan = self.planner.plan(self._mono_ms(), lanes, thorough=thorough)
        plan = self._leaving_room(plan)
        self._carry_out(plan)
        if thorough and not plan.unfinished:
            self._preempt(self.room.review(self._mono_ms()))
        if self.planner.gangs.routes.has_requests:
            self.route_checks.dispatch()
        return not plan.unfinished

    def _plan_around(self, expected: Iterable[ExpectedJob], *, thorough: bool) -> PlacementPlan:
        """Plans all lanes as if these jobs were pending, and leaves the room that they get unused."""
        now = self._mono_ms()
        lanes = dict(zip(count(NEW - 1, -1), expected, strict=False))
        for lane, job in lanes.items():
            self._set_lane(ReadyLane(lane, 1, job.requires, (Head(EXPECTED_SEQ - lane, job.priority, lane),)))
        try:
            plan = self.planner.plan(now, thorough=thorough)
        finally:
            for lane in lanes:
                self.planner.drop_lane(lane)
        for assignment in plan.assignments:
            if assignment.lane in lanes:
                self.planner.settled(assignment, (), now)
                self._stale.update(worker for worker, _ in assignment.members)
        return plan._replace(assignments=[pick for pick in plan.assignments if pick.lane not in lanes])

    def _leaving_room(self, plan: PlacementPlan) -> PlacementPlan:
        """Takes back the decisions that `room` rejects. The next round finds other nodes for those instances."""
        if not (rejected := self.room.rejected(plan.assignments)):
            return plan
        for assignment in rejected:
            self.planner.settled(assignment, (), self._mono_ms())
            self._stale.update(worker for worker, _ in assignment.members)
        self._reads_all_lanes = True
        return plan._replace(assignments=[pick for pick in plan.assignments if pick not in rejected], unfinished=True)

    def place_new(self, seq: int, job: c.NewJob) -> EarlyPlacement | None:
        """Places a job that is about to be submitted as number `seq`, if no other job is pending and a worker can take
        it now. The claim must be the entry directly after the submission, so that it finds this job or none."""
        if self._closed or not self._parked or self.planner.lanes or traits.is_component(job.requires):
            return None
        if self.expected.current():
            return None
        self._note_upgrade()
        self._set_nodes()
        self._set_lane(ReadyLane(NEW, 1, job.requires, (Head(seq, job.priority, NEW),)))
        decided = self._take_claims(self.planner.plan(self._mono_ms(), [NEW], thorough=False).assignments)
        self.planner.drop_lane(NEW)
        if not decided.entries:
            return None
        (command,) = self._commands(decided)
        return EarlyPlacement(command, lambda answer: self._own(self._commit(decided, [answer])))

    def _answer_empty(self, claim: Parked) -> None:
        self._unpark(claim)
        if not claim.future.done():
            claim.future.set_result([])

    def need_of_lane(self, lane: str) -> Need:
        return need_of(with_features(self.late_features.added_to(lane), self.trust.of_lane(lane)))

    def _set_lane(self, whole: ReadyLane) -> None:
        self.components.lanes.pop(whole.shape, None)
        is_component = whole.heads and traits.is_component(whole.requires)
        lane, completes = self.components.passed(whole) if is_component else (whole, False)
        if not lane.heads:
            self.planner.drop_lane(lane.shape)
            return
        key = lane_key(lane.requires)
        heads = tuple(head for head in lane.heads if head.seq not in self.endings) if self.endings else lane.heads
        if len(heads) < len(lane.heads):
            self._thinned[lane.shape] = whole
        self.planner.set_lane(
            Lane(
                number=lane.shape,
                need=self.room.allowed(self.need_of_lane(lane.requires)),
                group=key.group,
                user=key.user,
                kind=key.kind,
                bound_ms=key.bound_ms + ENDS_SLACK_MS if key.bound_ms else 0,
                preemptible=key.preemptible,
                heads=heads,
                count=lane.jobs,
                completes=completes,
                is_expected=lane.shape < NEW,
            )
        )

    def is_outdated(self, worker: str) -> bool:
        """Whether a worker only finishes its jobs, because it or its runner is behind the voters' release."""
        capacity = self.capacities.get(worker)
        return self._bars_outdated and capacity is not None and is_outdated(capacity.free.features)

    def _note_upgrade(self) -> None:
        """Precedes every plan, because a job with a new field is accepted as soon as the last voter is upgraded."""
        if self._is_upgraded() != self._bars_outdated:
            self._bars_outdated = not self._bars_outdated
            self._stale.update(self.capacities)

    def _set_nodes(self) -> None:
        for worker in self._stale:
            capacity = self.capacities.get(worker)
            if capacity is None:
                continue
            if worker in self.unschedulable or self.is_outdated(worker):
                self.planner.remove_node(worker)
            else:
                self.planner.set_node(
                    capacity.free,
                    capacity.total,
                    capacity.max_jobs,
                    waits=worker in self._parked and worker not in self.expected.waiting_workers,
                    pool=capacity.pool,
                    leaves_ms=self._leaves_ms.get(worker, NO_END),
                    features=self.features_of(worker),
                )
        self._stale.clear()

    def forget(self, worker: str) -> None:
        """Drops a worker that has long been silent."""
        self.capacities.pop(worker, None)
        self._leaves_ms.pop(worker, None)
        self.planner.remove_node(worker)

    def exclude(self, reasons: dict[str, str]) -> None:
        """These nodes, and no others, get nothing new; the values say why."""
        self._stale.update(set(reasons) ^ set(self.unschedulable))
        self.unschedulable = dict(reasons)
        self.wake(everything=True)

    # -- decisions become entries -----------------------------------------------------------------------------------

    def _carry_out(self, plan: PlacementPlan) -> None:
        decided = self._take_claims(plan.assignments)
        if decided.entries:
            self._own(self._commit(decided, list(map(self._propose, self._commands(decided)))))
        self._preempt(victim for preemption in plan.preemptions for victim in preemption.victims)

    def _preempt(self, victims: Iterable[RunningAttempt]) -> None:
        for victim in victims:
            if lease := self._leases.of_attempt(victim.node, victim.job, victim.attempt):
                victim.stopping = True
                self._leases.request_preemption(lease, "preempted", self._mono_ms())
                self.nudge(victim.node)

    def _take_claims(self, plan: list[PlannedAssignment]) -> _Decided:
        """Unparks the claims that a plan assigns jobs to."""
        workers = {worker for assignment in plan for worker, _ in assignment.members}
        claims = {worker: self._parked[worker][0] for worker in sorted(workers)}
        decided = self._without_gone(plan, claims, self._mono_ms())
        for lane, placed in groupby(decided, attrgetter("lane")):
            self._arrived(self.planner.lanes[lane].need, sum(len(assignment.members) for assignment in placed))
        claims = {worker: claims[worker] for assignment in decided for worker, _ in assignment.members}
        for worker, claim in claims.items():
            self._unpark(claim)
            self.planner.close(worker)
        return _Decided(decided, _by_entry(decided), claims)

    def _without_gone(
        self, plan: list[PlannedAssignment], claims: dict[str, Parked], now: int
    ) -> list[PlannedAssignment]:
        """Drops the decisions whose workers have disconnected. The next round plans those jobs again."""
        gone = {worker for worker, claim in claims.items() if claim.gone()}
        if not gone:
            return plan
        left = []
        for assignment in plan:
            workers = {worker for worker, _ in assignment.members}
            if workers & gone:
                self.planner.settled(assignment, (), now)
                self._stale |= workers
                self._reads_all_lanes = True
            else:
                left.append(assignment)
        for worker in sorted(gone):
            self._answer_empty(claims.pop(worker))
        self.wake(everything=True)
        return left

    def _commands(self, decided: _Decided) -> list[c.Command]:
        at = self._now_ms()
        return [_command(at, entry) for entry in decided.entries]

    async def _commit(self, decided: _Decided, answers: list[Awaitable[Any]]) -> None:
        """Waits until these decisions are journaled, then responds to their claims. `answers` are the pending results
        of their `_commands`."""
        planner = self.planner
        jobs: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)
        failed: dict[str, BaseException] = {}
        results: list[Any] = []
        try:
            results = await _all(answers)
        finally:
            claimed: dict[int, Claimed] = {}
            for entry, result in zip(decided.entries, results, strict=False):
                if isinstance(result, BaseException):
                    failed.update((worker, result) for worker, _ in entry[0].members)
                elif not _is_gang(entry[0]):
                    claimed.update((job.seq, job) for job in result)
                elif result is not None:
                    claimed[entry[0].seq] = result
            now = self._mono_ms()
            for assignment in decided.assignments:
                began: list[StartedAttempt] = []
                if (job := claimed.get(assignment.seq)) is not None:
                    meetings = self._meetings(assignment, job) if _is_gang(assignment) else (None,)
                    for rank, (worker, _) in enumerate(assignment.members):
                        jobs[worker].append(self._job_to_send(job, assignment, rank, began, now, meetings[rank]))
                    if assignment.slow:
                        planner.safety_net.record(job.id, assignment.members[0][0], now)
                planner.settled(assignment, began, now)
                if not began:
                    self._reads_all_lanes = True  # the job may still be pending
        self._hold_back(jobs, self._forbidden(jobs, claimed.values()), "its worker may not run it")
        self._hold_back(jobs, self._unsupported(jobs, claimed), "its worker cannot run it")
        causes = {job.id: cause for job in claimed.values() if (cause := trust_rules.cause_of(job))}
        if causes and self.trust.confines:
            self._keep_off_open_hosts(jobs, claimed.values())
        if self.trust.confined_users or causes:
            self._confine(jobs, causes)
        for worker, claim in decided.claims.items():
            self._answer(claim, jobs[worker], failed.get(worker))
        self.wake()

    def _hold_back(self, jobs: dict[str, list[dict[str, Any]]], unfit: list[dict[str, Any]], reason: str) -> None:
        """Releases the `unfit` jobs, and removes them from those of every worker."""
        if unfit:
            self._own(self._take_back(unfit, reason))
            _drop(jobs, {job["id"] for job in unfit})

    def _keep_off_open_hosts(self, jobs: dict[str, list[dict[str, Any]]], claimed: Iterable[Claimed]) -> None:
        """Like `_hold_back`. Only its claim shows that an attempt may run untrusted code. The job then gets a lane of
        its own, because it may wait for long, and `late_features` would make similar jobs wait with it."""
        needs = {job.id: trust_rules.needs_of_code(job, self.trust) for job in claimed}
        unfit = {
            job["id"]: job for worker, its in jobs.items() for job in its if needs[job["id"]] - self.features_of(worker)
        }
        if not unfit:
            return
        self._own(self._release_untrusted(tuple(unfit)))
        _drop(jobs, unfit)

    async def _release_untrusted(self, ids: tuple[str, ...]) -> None:
        reason = "it may run untrusted code, which its host cannot hold"
        with suppress(Refused, OutcomeUnknown):  # the next heartbeat of their workers gives them back
            for some in entry_slices(ids):
                await self._propose(c.Release(self._now_ms(), some, reason, skip_invalid=True, untrusted_code=True))

    def _forbidden(self, jobs: Mapping[str, list[dict[str, Any]]], claimed: Iterable[Claimed]) -> list[dict[str, Any]]:
        """Of the claimed jobs, by worker, those that `trust` keeps off their worker. Either the rules have changed
        since the decision, or the lane was stored without the job's user or secrets."""
        found = {}
        for worker, its in jobs.items():
            if not self.trust.restricts and worker in self.capacities:
                continue
            for job in its:
                if missing := self.trust.of_job(job) - self.features_of(worker):
                    lane = next(claim.requires for claim in claimed if claim.id == job["id"])
                    if unlisted := missing - self.trust.of_lane(lane) - need_of(lane).features:
                        self.late_features.add(job, unlisted)
                        self._reads_all_lanes = True
                    found[job["id"]] = job
        return list(found.values())

    def _confine(
        self, jobs: Mapping[str, list[dict[str, Any]]], causes: Mapping[str, trust_rules.ConfinementCause]
    ) -> None:
        """Marks the jobs that are confined, and journals that without delaying their start."""
        if attempts := trust_rules.confine_all(jobs, causes, self.trust, self.features_of):
            self.being_noted.update(attempts)
            noting = self._own(trust_rules.note_confined(self._propose, self._now_ms(), attempts))
            noting.add_done_callback(lambda _: self.being_noted.difference_update(attempts))

    def _unsupported(
        self, jobs: Mapping[str, list[dict[str, Any]]], claimed: Mapping[int, Claimed]
    ) -> list[dict[str, Any]]:
        """Of the claimed jobs, by worker, those that need a feature which their external worker lacks. Their lanes did
        not list it, and require it from now on (`late_features`)."""
        found = {}
        for worker, its in jobs.items():
            capacity = self.capacities.get(worker)
            if capacity is None or NODE in capacity.free.features:
                continue
            features = self.features_of(worker)
            for _, group in groupby(its, lambda job: _source_of_features(claimed[job["number"]])):
                alike = list(group)
                if missing := needed_by(alike[0]) - features:
                    for job in alike:
                        self.late_features.add(job, missing)
                        found[job["id"]] = job
                    self._reads_all_lanes = True
        return list(found.values())

    def _meetings(self, decision: PlannedAssignment, claimed: Claimed) -> list[dict[str, Any]]:
        """What each member of a gang needs to connect to the others. They authenticate each other with the key, which
        is sent only to them and is not stored."""
        meeting: dict[str, Any] = {"master_port": self._meeting_port(decision, claimed), "key": secrets.token_hex(32)}
        capacities = [self.capacities.get(worker) for worker, _ in decision.members]
        architectures = {capacity.free.arch for capacity in capacities if capacity is not None} - {""}
        if len(architectures) > 1:
            meeting["architectures"] = sorted(architectures)
        routes, names = self.planner.gangs.routes, [worker for worker, _ in decision.members]
        if need_of(claimed.requires).routes != "ignore":
            if (by_rank := routes.addresses(names)) is not None:
                return [{**meeting, "addresses": addresses} for addresses in by_rank]
            if missing := routes.missing(names):
                meeting["missing_route"] = missing
        return [meeting] * len(names)

    def _meeting_port(self, decision: PlannedAssignment, claimed: Claimed) -> int:
        """The port on which rank 0 of a gang listens: one that its node reported as free, if there is any."""
        first = decision.members[0][0]
        capacity = self.capacities.get(first)
        if capacity is None or not capacity.ports:
            return master_port(claimed.token)
        self.capacities[first] = capacity._replace(ports=capacity.ports[1:])
        return capacity.ports[0]

    def _job_to_send(
        self,
        claimed: Claimed,
        decision: PlannedAssignment,
        rank: int,
        began: list[StartedAttempt],
        now: int,
        meeting: dict[str, Any] | None,
    ) -> dict[str, Any]:
        """Builds the job that is sent to a worker. If the attempt is still current, it is also added to `began`, and
        its limits are stored in its lease."""
        worker, gpus = decision.members[rank]
        job = for_worker(claimed, gpus)
        if meeting is not None:
            names = [name for name, _ in decision.members]
            job["gang"] = {"rank": rank, "members": names, **meeting}
        if lease := self._leases.of_attempt(worker, claimed.id, claimed.attempt):
            lease.grace_ms = round(float(job["grace_seconds"]) * 1000)
            lease.seq = claimed.seq
            lease.apply_spec(_parsed(claimed.spec))
            limit = claimed.timeout_ms + lease.grace_ms + ENDS_SLACK_MS
            ends = now + limit if claimed.timeout_ms else NEVER
            preemptible = lane_key(claimed.requires).preemptible and not decision.owed
            spared = spared_until(claimed.made_way, _resumes(claimed), now) if claimed.made_way else 0
            began.append(StartedAttempt(worker, claimed.id, claimed.attempt, ends, lease.grace_ms, preemptible, spared))
        return job

    def _answer(self, claim: Parked, jobs: list[dict[str, Any]], error: BaseException | None) -> None:
        if claim.future.done():  # its worker has disconnected
            if jobs:
                self._own(self._take_back(jobs))
        elif jobs or error is None:
            claim.future.set_result(jobs)
        else:
            claim.future.set_exception(error)

    async def _take_back(self, jobs: list[dict[str, Any]], reason: str = HUNG_UP) -> None:
        try:
            await self._give_back([job["id"] for job in jobs], reason)
        except Exception:  # noqa: S110 - its worker does not list them, so its next heartbeat gives them back
            pass

    def _own(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task, and holds a reference to it until it is done."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _drop(jobs: dict[str, list[dict[str, Any]]], ids: Container[str]) -> None:
    jobs.update({worker: [job for job in its if job["id"] not in ids] for worker, its in jobs.items()})


def _source_of_features(job: Claimed) -> tuple[bytes, str] | str:
    """Equal for jobs that need the same features. A later attempt also depends on what the earlier ones have left."""
    return (job.spec, job.requires) if job.attempt == 1 else job.id


async def _all(answers: list[Awaitable[Any]]) -> list[Any]:
    """The results or exceptions. The common case of a single one avoids creating a task."""
    if len(answers) > 1:
        return await asyncio.gather(*answers, return_exceptions=True)
    try:
        return [await answers[0]]
    except Exception as error:
        return [error]


def _is_gang(assignment: PlannedAssignment) -> bool:
    return len(assignment.members) > 1


def _by_entry(assignments: list[PlannedAssignment]) -> list[list[PlannedAssignment]]:
    """See `_Decided`."""
    single: defaultdict[str, list[PlannedAssignment]] = defaultdict(list)
    gangs = []
    for assignment in assignments:
        if _is_gang(assignment):
            gangs.append([assignment])
        else:
            single[assignment.members[0][0]].append(assignment)
    return [*single.values(), *gangs]


def _command(at: int, entry: list[PlannedAssignment]) -> c.Command:
    first = entry[0]
    if _is_gang(first):
        places = tuple(c.Place(worker, _json(gpus)) for worker, gpus in first.members)
        return c.ClaimGang(at, first.seq, places, origins=True)
    picks = rows_as(c.Pick, [(pick.seq, _json(pick.members[0][1])) for pick in entry])
    return c.Claim(at, first.members[0][0], tuple(picks), origins=True)


def _json(gpus: tuple[str, ...]) -> str | None:
    return json.dumps(gpus) if gpus else None


def master_port(token: int) -> int:
    """The fallback port of a gang's rank 0. It is below the ephemeral range and differs between attempts."""
    return 20_000 + token % 12_000


@lane_cache
def _sent_requires(text: str) -> dict[str, Any]:
    """The requirements that are sent to a worker with a job."""
    unsent = ("lane", "user", "files", "features", "secrets", "part_of", INSTANCE_OF)
    return {name: value for name, value in json_text.read(text).items() if name not in unsent}


@lru_cache(maxsize=1)
def _parsed(spec: bytes) -> StoredSpec:
    """Consecutive jobs often have the same spec. They share the result, so callers must not modify it."""
    return cast(StoredSpec, json_text.read(spec))


@lru_cache(maxsize=1)
def _sent_fields(spec: bytes) -> dict[str, Any]:
    """The fields of a spec that are sent to a worker. The result is shared, as that of `_parsed` is."""
    fields: Mapping[str, Any] = _parsed(spec)
    return ALWAYS_SENT | {key: fields[key] for key in (*SENT, RECURRING, KEPT) if key in fields}


def for_worker(job: Claimed, gpus: Iterable[str]) -> dict[str, Any]:
    """A claimed job as it is sent to its worker."""
    spec: Mapping[str, Any] = _parsed(job.spec)
    sent = {
        **_sent_fields(job.spec),
        "array": {**spec["array"], "number": job.array_seq} if job.array_seq else spec.get("array"),
        "id": job.id,
        "number": job.seq,
        "attempt": job.attempt,
        "token": job.token,
        "kind": job.kind,
        "group": lane_key(job.requires).group,
        "requires": _sent_requires(job.requires),
        "gpus": list(gpus),
        "timeout_seconds": job.timeout_ms / 1000 if job.timeout_ms else None,
        "checkpoint": json.loads(job.checkpoint) if job.checkpoint is not None else None,
    }
    if ONE_CPU in spec:
        sent["requires"] = {**sent["requires"], "cpus": 1.0}
    if job.needs_gpu_indexes and "cuda_devices" not in spec:
        sent |= {"cuda_devices": "index", "switched_to_indexes": True}
    if job.repeated_for:
        sent |= retry.fields_of_repetitions(job.repeated_for)
    if spec.get("cwd") and job.earlier_may_run:
        sent["earlier_may_run"] = True
    if job.windows:
        windows = {path: sent["inputs"][path] | {"window": window} for path, window in job.windows.items()}
        sent["inputs"] = sent["inputs"] | windows
    if job.saved:
        sent["checkpoints"] = [saved._asdict() for saved in job.saved]
    if job.snapshots:
        sent["snapshots"] = [snapshot.for_worker() for snapshot in job.snapshots]
        sent["earlier_errors"] = [failed._asdict() for failed in job.earlier_errors]
    return sent


def _resumes(job: Claimed) -> bool:
    """Whether a job continues from a checkpoint or from files that an earlier attempt has saved."""
    return job.checkpoint is not None or bool(job.saved) or any(snapshot.resumes for snapshot in job.snapshots)
