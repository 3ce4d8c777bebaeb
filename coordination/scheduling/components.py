"""Decides which copies of jobs with components the planner may place, so that such jobs never block each other. Pure.

A job is *incomplete* while one of its components has no copy on a node. It gets one copy at a time, and only if all the
missing ones fit: now, or else once everything has finished that is not incomplete. The planner places that copy like
any job. docs/internals/components.md explains why that cannot deadlock.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.findings import pending
from coordination.findings.finding import Finding
from coordination.scheduling.fit import Need, without_hints
from coordination.scheduling.packing import FreeCapacity, Spot
from coordination.scheduling.planner import Planner
from coordination.scheduling.quotas import Amounts
from coordination.scheduling.running_usage import RunningAttempt

NOT_TOGETHER = pending.reason(
    pending.COMPONENTS_DO_NOT_FIT, "each fits alone, but they do not fit together, even when idle"
)
_OTHERS_FIRST = pending.reason(pending.WAITS, "the nodes that it needs go to other jobs with components first")
_QUOTA_TOO_SMALL = pending.reason(
    pending.OVER_QUOTA, "waits for quota, which an admin must raise: it does not allow them together"
)
_QUOTA_IN_USE = pending.reason(pending.OVER_QUOTA, "waits for quota: what is left of it does not allow them together")


class MissingCopy(NamedTuple):
    """The pending copy that a component without a node gets first."""

    name: str
    seq: int
    need: Need
    bound_ms: int


class ActiveCopy(NamedTuple):
    """A copy in progress, with an attempt on each of its nodes. A `surplus` one is not its component's only one."""

    id: str
    attempts: list[RunningAttempt]
    is_surplus: bool


class Incomplete(NamedTuple):
    id: str
    number: int
    user: str
    priority: int
    missing: list[MissingCopy]  # empty while one of them is not pending, as during a backoff
    held: list[ActiveCopy]
    has_started: bool  # some process runs


class Permit(NamedTuple):
    """Lets the planner place one copy. With `completes`, its job has resources that others may be waiting for."""

    not_nodes: frozenset[str]
    completes: bool
    gpu_memory_above_mb: int  # replaces the hint of its lane


@dataclass
class ComponentVerdict:
    permits: dict[int, Permit] = field(default_factory=dict)  # by the number of a copy
    waits: dict[str, MissingCopy | Finding] = field(default_factory=dict)  # by job: its next copy, or why none comes
    releases: dict[str, list[str]] = field(default_factory=dict)  # the copies to release, by the job that waits
    unplaceable: list[Incomplete] = field(default_factory=list)  # they need further nodes
    is_starting: bool = False  # some job fits now


def decide(jobs: Sequence[Incomplete], planner: Planner) -> ComponentVerdict:
    """`jobs` are in the order in which they get nodes."""
    return _Decision(jobs, planner).verdict


def _needs(job: Incomplete) -> list[Need]:
    return [part.need for part in job.missing]


def _kind(job: Incomplete) -> str:
    return repr([job.user, *({**need.shape, "part_of": need.ports} for need in _needs(job))])


def _all_needs(job: Incomplete) -> list[Need]:
    return _needs(job) + [
        without_hints(component.attempts[0].need)[-1] for component in job.held if not component.is_surplus
    ]


def _attempts(held: Iterable[ActiveCopy]) -> list[RunningAttempt]:
    return [attempt for component in held for attempt in component.attempts]


def _is_within(most: Amounts, needs: Iterable[Need]) -> bool:
    return all(sum(asked) <= limit for limit, *asked in zip(most, *map(Amounts.of, needs), strict=True))


class _Decision:
    def __init__(self, jobs: Sequence[Incomplete], planner: Planner) -> None:
        self._planner, self.verdict = planner, ComponentVerdict()
        self._free = FreeCapacity(planner.candidates.nodes.values(), planner.places)
        self._idle = self._free.emptied(planner.running)
        self._contested: dict[str, int] = {}  # nodes that an earlier job waits for, with its number
        self._promised = defaultdict[str, list[Need]](list)  # what earlier jobs will take of each quota
        self._preempted: set[str] = set()  # copies whose resources go to earlier jobs
        # What a job holds that cannot be completed on these nodes counts like any running job.
        possible = [job for job in map(self._with_usable_hints, jobs) if self._is_possible(job)]
        self._later = self._without(possible)
        refused: dict[str, Finding] = {}  # a sweep queues many equal jobs, and each search may look at all nodes
        stuck = []
        for job in (job for job in possible if job.missing):
            if not job.held and (kind := _kind(job)) in refused:
                self.verdict.waits[job.id] = refused[kind]
            elif not self._admit(job, possible):
                self.verdict.waits[job.id] = _OTHERS_FIRST
                self._release_unstarted(job)
                stuck.append(job)
            if not job.held and isinstance(reason := self.verdict.waits[job.id], Finding):
                refused[kind] = reason
        self._break_deadlock([job for job in stuck if job.has_started])

    def _without(self, jobs: Iterable[Incomplete]) -> FreeCapacity:
        room = self._idle.emptied({})
        room.take(room.spots_of(_attempts(component for job in jobs for component in job.held)))
        return room

    def _fits_when_idle(self, job: Incomplete) -> bool:
        """A copy may also stay where no new one could start, as on a cordoned node."""
        kept = job._replace(held=[component for component in job.held if not component.is_surplus])
        return bool(self._idle.pack(_all_needs(job)) or (job.held and self._without([kept]).pack(_needs(job))))

    def _with_usable_hints(self, job: Incomplete) -> Incomplete:
        if not any(need.gpu_memory_above_mb for need in _needs(job)) or self._fits_when_idle(job):
            return job
        return job._replace(
            missing=[component._replace(need=without_hints(component.need)[-1]) for component in job.missing]
        )

    def _is_possible(self, job: Incomplete) -> bool:
        if not job.missing:
            return True
        verdict = self.verdict
        if held := self._planner.holds.get(job.user):
            verdict.waits[job.id] = pending.reason(pending.OVER_QUOTA, f"waits for space, because {held}")
        elif not _is_within(self._planner.quotas.limits(job.user), _all_needs(job)):
            verdict.waits[job.id] = _QUOTA_TOO_SMALL
        elif not self._fits_when_idle(job):
            verdict.unplaceable.append(job)
            verdict.waits[job.id] = next(
                (component for component in job.missing if not self._idle.pack([component.need])), NOT_TOGETHER
            )
        else:
            return True
        self._release_unstarted(job)
        return False

    def _release_unstarted(self, job: Incomplete) -> None:
        if job.held and not job.has_started:
            self.verdict.releases[job.id] = [component.id for component in job.held]

    @staticmethod
    def _hardest(job: Incomplete, room: FreeCapacity) -> MissingCopy:
        """The copy that comes first, so that the others hold no resources while it waits."""
        return min(
            job.missing,
            key=lambda component: (
                len(room.fitting(component.need, component.need.nodes)) >= component.need.nodes,
                -component.need.gpu_milli,
            ),
        )

    def _admit(self, job: Incomplete, jobs: Sequence[Incomplete]) -> bool:
        """Returns False if the job must wait for other incomplete ones."""
        planner, verdict, needs = self._planner, self.verdict, _needs(job)
        together = [*self._promised[job.user], *needs]
        has_quota, first = _is_within(planner.quotas.left(job.user), together), self._hardest(job, self._free)
        if not (has_quota or job.held):
            verdict.waits[job.id] = _QUOTA_IN_USE
            return True
        reserved = {
            name
            for reservation in planner.reservations.values()
            if reservation.seq != first.seq
            for name in reservation.members
        }
        without = set[str]() if job.held else reserved
        if has_quota and (spots := self._free.pack(needs, without)) is not None:
            verdict.is_starting = True
            self._permit(job, first, self._free, spots, without)
            self._contested |= {spot.node: job.number for spot in spots if spot.node not in self._contested}
            self._free.take(spots)
            return True
        surplus = [component for component in job.held if component.is_surplus]
        if victims := self._victims(job, self._free, surplus, planner.quotas.left(job.user)):
            verdict.releases[job.id] = victims
        quota = self._quota_without(job.user, jobs)
        victims = self._preempt(job, jobs, quota)
        if not (victims or _is_within(quota, together)) or (spots := self._later.pack(needs)) is None:
            return False
        wanted = self._later.fitting(first.need, len(self._later.nodes))
        if len(set(wanted) - self._contested.keys()) < first.need.nodes and not job.held:
            earlier = next(self._contested[name] for name in wanted if name in self._contested)
            says = f"job {earlier} gets the nodes that {first.name} needs first"
            verdict.waits[job.id] = pending.reason(pending.WAITS, says)
            return True
        self._permit(job, first, self._later, spots, () if job.held else self._contested)
        self._contested = dict.fromkeys(wanted, job.number) | self._contested
        self._later.take(spots)
        return True

    def _preempt(self, job: Incomplete, jobs: Sequence[Incomplete], quota: Amounts) -> list[str]:
        """Counts on the copies of less urgent incomplete jobs. Otherwise a job would give way to the one that it has
        just preempted, and then preempt it again. The planner may spare them, but not while this job holds a node."""
        most = job.priority - self._planner.policy.preempt_gap
        held = [component for other in reversed(jobs) if other.priority <= most for component in other.held]
        held = [
            component for component in held if component.attempts[0].preemptible and component.id not in self._preempted
        ]
        victims = self._victims(job, self._later, held, quota)
        self._later.give(self._later.spots_of(_attempts(component for component in held if component.id in victims)))
        self._preempted.update(victims)
        if victims and job.held:
            self.verdict.releases.setdefault(job.id, victims)
        return victims

    def _permit(
        self, job: Incomplete, first: MissingCopy, room: FreeCapacity, spots: list[Spot], without: Collection[str]
    ) -> None:
        """Lets `first` use the nodes on which it leaves room for the job's other copies. `spots` is one solution."""
        rest = [component.need for component in job.missing if component is not first]
        own, others = ({spot.node for spot in spots if (spot.need is first.need) == is_own} for is_own in (True, False))
        barred = {name for name in room.nodes if room is self._later and room.spot(first.need, name) is None}
        for name in others - own - barred:
            if (spot := room.spot(first.need, name)) is not None:
                room.take([spot])
                if first.need.nodes > 1 or room.pack(rest) is None:
                    barred.add(name)
                room.give([spot])
        admitting = (
            name
            for name in {*barred, *without}
            if name in room.nodes and room.nodes[name].admits(first.need) is not None
        )
        self.verdict.permits[first.seq] = Permit(frozenset(admitting), bool(job.held), first.need.gpu_memory_above_mb)
        self.verdict.waits[job.id] = first
        self._promised[job.user] += _needs(job)

    def _quota_without(self, user: str, jobs: Iterable[Incomplete]) -> Amounts:
        held = [Amounts.of(component.attempts[0].need) for job in jobs if job.user == user for component in job.held]
        return Amounts(
            *(limit - sum(used) for limit, *used in zip(self._planner.quotas.limits(user), *held, strict=True))
        )

    def _victims(self, job: Incomplete, room: FreeCapacity, held: Sequence[ActiveCopy], quota: Amounts) -> list[str]:
        """The fewest of these copies after whose release the job fits, preferring the first. Empty if it never does."""

        def is_enough(victims: Sequence[ActiveCopy]) -> bool:
            freed = [Amounts.of(victim.attempts[0].need) for victim in victims if victim.attempts[0].user == job.user]
            spots = room.spots_of(_attempts(victims))
            room.give(spots)
            fits = room.pack(_needs(job)) is not None
            room.take(spots)
            return fits and _is_within(Amounts(*map(sum, zip(quota, *freed, strict=True))), _needs(job))

        if not (held and is_enough(held)):
            return []
        victims: list[ActiveCopy] = []
        while not is_enough(victims):  # the last of the shortest prefix that is enough cannot be spared
            end = bisect_left(range(len(held)), True, key=lambda n: is_enough([*victims, *held[: n + 1]]))
            victims, held = [*victims, held[end]], held[:end]
        return [victim.id for victim in victims]

    def _break_deadlock(self, stuck: Sequence[Incomplete]) -> None:
        """If each of these jobs needs what they hold, the first gets it from its own surplus or the last jobs."""
        room = self._without(stuck)
        quotas = {job.user: self._quota_without(job.user, stuck) for job in stuck}
        if not stuck or any(
            _is_within(quotas[job.user], _needs(job)) and room.pack(_needs(job)) is not None for job in stuck
        ):
            return
        first = stuck[0]
        held = [
            component for job in reversed(stuck) for component in job.held if job is not first or component.is_surplus
        ]
        held.sort(key=lambda component: not component.is_surplus)
        own = [component.id for component in first.held]  # it fits only if its copies are on other nodes
        self.verdict.releases[first.id] = self._victims(first, room, held, quotas[first.user]) or own
