"""Keeps the queue stocked and training loops running, as configured in the jobs.yaml that is in force.

`coordination.leader.auto_submit.population` decides which jobs are missing, and this module submits them.
`coordination.leader.auto_submit.training_loops` runs the loops, and `coordination.leader.versions.trimming` applies
`keep`. `Populator` runs inside a node, and
`get_queue_populator()` gives operators access to it from any process.
"""

from __future__ import annotations

import asyncio
import secrets
import threading
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from http import HTTPStatus

from coordination import live
from coordination.answers import Answer, Count
from coordination.daemon_types import DaemonState, DaemonType
from coordination.errors import InvalidInput, OutcomeUnknown, Refused
from coordination.jobs.definition_digests import of_definition
from coordination.jobs.kinds import Kind, Kinds, field_steps
from coordination.jobs.training_loops import name_of
from coordination.leader.auto_submit.forecast import coming_versions, expected_jobs
from coordination.leader.auto_submit.health import NOTHING_RUNS, SWITCHED_OFF, PopulatorHealth
from coordination.leader.auto_submit.population import KindCounts, PopulatorTarget, WantedJobs, targets, wanted_of
from coordination.leader.auto_submit.standing import SubmissionState
from coordination.leader.auto_submit.training_loops import TrainingLoopRunner
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring import failing_work, stagnation
from coordination.leader.monitoring.flow_states import PopulatorView
from coordination.leader.sources.ended_services import ExitingServices
from coordination.queue.commands import NewJob, Wake

WAIT_SECONDS = 0.01
MOST_REJECTED = 20  # series of a kind that are left out in one turn; with more, the whole kind is at fault
NO_EXTRA = "the extra `examples` (NumPy) is missing; run `scripts/setup examples`, and restart the node"
IDLE_WITHOUT_EXTRA = f"idle, because its only kinds are the example's, and {NO_EXTRA}"


class Populator:
    """Fills the queue. `p2p.loops.queue_populator` calls it periodically."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        *,
        enabled: bool = True,
        totals: Mapping[str, int] | None = None,
        can_run_example: bool = True,
    ) -> None:
        """Unless it `can_run_example`, the example's kinds are populated only by hand."""
        self._dispatcher = dispatcher
        self.loops = TrainingLoopRunner(dispatcher)
        self._is_switched_on = enabled
        self._can_run_example = can_run_example
        self._totals = dict(totals or {})
        self._added_at: dict[str, tuple[int, int]] = {}  # kind -> (term, monotonic ms)
        self._filling = threading.Lock()  # not an asyncio lock, because operators' calls run on their own event loops
        self._may_have_added = False  # whether a submission has timed out, and may still be committed
        self.last_populate_ms: int | None = None
        self.last_error: str | None = None
        self._added: list[tuple[int, int]] = []  # (unix ms, jobs), of the last hour
        self._why: dict[str, str] = {}
        self._rejected: set[str] = set()  # the kinds whose jobs cannot be submitted
        self._paused: set[str] = set()  # the kinds whose jobs all fail
        self._pauses: tuple[int, Mapping[str, str]] = (0, {})  # the term of the last whole turn, and its pauses
        self._changed_ms = 0  # when this leader last saw the definition change
        self._troubles: dict[str, tuple[str, ...]] = {}  # the problems of single series, by kind
        self._trigger_changes = 0  # the queue's, when a job last completed or a version was put
        dispatcher.definitions.on_change.append(self._end_delays)

    @property
    def leads(self) -> bool:
        """Only the leader fills the queue."""
        return self._dispatcher.leads

    @property
    def enabled(self) -> bool:
        """Also false if all that it could submit lacks a package, as in a checkout without the example's."""
        return self._is_switched_on and not self.lacks_extra

    @property
    def lacks_extra(self) -> bool:
        """Whether the missing extra `examples` is all that keeps it idle."""
        kinds = self._dispatcher.kinds
        missing = [self._missing_package(kind) for kind in kinds.by_name.values() if kind.populate]
        return self._is_switched_on and bool(missing) and all(missing) and not kinds.loops

    def _missing_package(self, kind: Kind) -> str:
        return f"it runs the example, but {NO_EXTRA}" if kind.runs_example and not self._can_run_example else ""

    def when_ready(self, callback: Callable[[], None]) -> None:
        """Calls `callback` when there may be jobs to add before the next interval."""
        self.loops.on_ready = callback
        self._dispatcher.placement.forecaster = self
        self._dispatcher.definitions.on_change.append(callback)
        self._dispatcher.hooks.rolled_back.append(callback)

        def check_triggers(_jobs: Sequence[str] = ()) -> None:
            changes = self._dispatcher.state.trigger_changes
            if changes != self._trigger_changes:
                self._trigger_changes = changes
                if any(kind.trigger for kind in self._dispatcher.kinds.by_name.values()):
                    callback()

        self._dispatcher.hooks.jobs_completed.append(check_triggers)
        self._dispatcher.hooks.files_put.append(check_triggers)

    def wake(self) -> None:
        self.loops.on_ready()

    async def forecast(self, storing: Collection[str]) -> dict[str, NewJob]:
        """See `coordination.leader.term.expected_jobs`. It does not wait for a turn that is in progress."""
        # Read first, so that a version that is published between the two reads is not missed.
        coming = await coming_versions(self._dispatcher, storing)
        kinds = self._dispatcher.kinds.by_name
        counts = {
            name: have
            for name, have in (await self._counts()).items()
            if name in kinds and name not in self._rejected and not self._missing_package(kinds[name])
        }
        return await expected_jobs(self._dispatcher, counts, coming, self._totals)

    def _end_delays(self) -> None:
        """A new definition may be the fix for a paused kind, which must not wait for an hour."""
        if self.leads:
            self._changed_ms = self._dispatcher.now_ms()

    async def apply_keep(self) -> None:
        """For a populator that is switched off, because schedules still submit jobs. Populating includes this."""
        await self._dispatcher.trimmer.run()

    async def populate_by_itself(self) -> int:
        """The periodic form of `populate`. `health` reports the kinds that it cannot submit."""
        try:
            return await self._one_by_one(force=False, by_hand=False)
        finally:
            self._dispatcher.rounds.expected.note_turn()

    async def populate(self, *, force: bool = False) -> int:
        """Submits the missing jobs and returns their number. Errors of the submission propagate."""
        return await self._one_by_one(force=force, by_hand=True)

    async def _one_by_one(self, *, force: bool, by_hand: bool) -> int:
        async with self._exclusively():
            return await self._populate(force=force, by_hand=by_hand)

    @asynccontextmanager
    async def suspended(self) -> AsyncIterator[None]:
        """Submits nothing while its jobs are withdrawn, and replaces them immediately afterwards."""
        async with self._exclusively():
            try:
                yield
            finally:
                self._added_at.clear()  # the queue knows which kinds need not wait for `every_seconds`
                self.loops.on_ready()

    @asynccontextmanager
    async def _exclusively(self) -> AsyncIterator[None]:
        """Serializes turns, because two concurrent ones would fill the queue twice."""
        while not self._filling.acquire(blocking=False):  # noqa: ASYNC110 - the holder may be on another loop
            await asyncio.sleep(WAIT_SECONDS)
        try:
            yield
        finally:
            self._filling.release()

    async def _populate(self, *, force: bool, by_hand: bool) -> int:
        term = self._dispatcher.terms_begun
        if self.leads:
            await self._dispatcher.trimmer.run(at_once=by_hand)
        kinds = self._dispatcher.kinds  # before the declaration, so that no job precedes that of its definition
        if self.leads:
            await self._dispatcher.declare_work()
        added = await self.loops.turn(force=force)
        if self._may_have_added:  # entries commit in order, so the counts include those jobs after this one
            await self._dispatcher.propose(Wake(self._dispatcher.now_ms(), 0))
            self._may_have_added = False
        counts = await self._counts()
        errors = []
        for name, have in sorted(counts.items()):
            if kinds is not self._dispatcher.kinds:
                break  # the next turn follows immediately
            if not by_hand and self._missing_package(kinds.by_name[name]):
                continue
            try:
                added += await self._fill(name, kinds.by_name[name], have, force=force)
            except (InvalidInput, Refused) as error:  # the other kinds continue
                if error.status >= HTTPStatus.TOO_MANY_REQUESTS:
                    raise  # the queue takes no job of any kind
                self._note(name, f"cannot be submitted: {error.detail}", is_rejected=True)
                error.detail += f" (kind {name})"
                errors.append(error)
        self._count_added(added)
        if kinds is self._dispatcher.kinds and not force:
            self._pauses = (term, self._find_pauses(kinds))
        if errors and by_hand:
            raise errors[0]
        return added

    async def _fill(self, name: str, kind: Kind, have: KindCounts, *, force: bool) -> int:
        """Submits the missing jobs of a kind. A series whose job is invalid is left out, unless no other gets one."""
        errors: list[InvalidInput] = []
        while True:
            want = wanted_of(name, kind, have, force=force, totals=self._totals)
            if errors and (not want.jobs or len(errors) > MOST_REJECTED):
                raise errors[0]
            try:
                added = await self._submit(want)
            except InvalidInput as error:
                errors.append(error)
                series = kind.series(name, want.jobs[_position_in_batch(error)]["params"])
                have = have.with_held(series.key, f"it cannot be submitted: {error.detail}")
                continue
            self._note(name, want.why, is_paused=want.is_paused)
            self._troubles[name] = want.problems
            return added

    async def _submit(self, want: WantedJobs) -> int:
        if not want.jobs:
            return 0
        self._added_at.pop(want.kind, None)  # if the outcome stays unknown, only the queue knows the time
        key = f"populator-{secrets.token_hex(12)}"
        try:
            answer = await self._dispatcher.submitter.submit(
                want.jobs, batch=True, key=key, digest="", user="populator", by="populator"
            )
        except OutcomeUnknown:
            self._may_have_added = True
            raise
        self._added_at[want.kind] = (self._dispatcher.terms_begun, self._dispatcher.mono_ms())
        return sum(answer["created"])

    def _note(self, kind: str, why: str, *, is_rejected: bool = False, is_paused: bool = False) -> None:
        self._why[kind] = why
        self._troubles.pop(kind, None)
        self._rejected.discard(kind)
        self._paused.discard(kind)
        if is_rejected:
            self._rejected.add(kind)
        if is_paused:
            self._paused.add(kind)

    def _count_added(self, added: int) -> None:
        now = self._dispatcher.now_ms()
        self.last_populate_ms = now
        self._added = [(at, n) for at, n in self._added if at > now - 3_600_000]
        if added:
            self._added.append((now, added))

    async def _counts(self) -> dict[str, KindCounts]:
        dispatcher, applied = self._dispatcher, self._dispatcher.definitions.applied
        now = dispatcher.now_ms()
        changes = (self._changed_ms, applied.at_ms if applied else 0)
        changed_ms = max((at_ms for at_ms in changes if at_ms <= now), default=0)  # the clock may have gone back
        exits, room = ExitingServices.of(dispatcher), dispatcher.rounds.room.reasons
        standing = SubmissionState(dispatcher.kinds, now, changed_ms, dispatcher.trimmer.held, exits, room)
        counts = await dispatcher.ask(standing.read)
        return {
            kind: replace(found, since_added=self._since_added(kind, found.since_added))
            for kind, found in counts.items()
        }

    def _since_added(self, kind: str, by_queue: float) -> float:
        """Prefers the monotonic clock, which never steps, unless another leader may have added jobs since."""
        if kind not in self._added_at:
            return by_queue
        term, at_ms = self._added_at[kind]
        elapsed = (self._dispatcher.mono_ms() - at_ms) / 1000
        return elapsed if term == self._dispatcher.terms_begun else min(elapsed, by_queue)

    async def health(
        self, daemon: DaemonState, daemon_error: str | None = None, *, with_targets: bool = True
    ) -> PopulatorHealth:
        """A paused kind is among the problems, but leaves the populator healthy, because the fault is in its jobs.
        Only the targets need a read of the queue."""
        kind_targets: dict[str, PopulatorTarget] = {}
        if with_targets:
            counts = await self._counts()
            kind_targets = targets(self._dispatcher.kinds, counts, totals=self._totals)
        last = self.last_populate_ms
        hour = self._dispatcher.now_ms() - 3_600_000
        halt = self._halt(daemon, daemon_error)
        faults = self._problems(self._rejected)
        return {
            "is_healthy": not halt and not faults,
            "message": halt or "; ".join(faults) or "populating",
            "details": {
                "last_populate_time": last / 1000 if last is not None else None,
                "items_added_hour": sum(n for at, n in self._added if at > hour),
                "enabled": self.enabled,
                "kinds": self._reasons(halt if self._is_switched_on else SWITCHED_OFF),
                "problems": [*self._problems(self._rejected | self._paused), *self._problems_of_series()],
                "definition": self._dispatcher.definitions.origin,
                "targets": kind_targets,
                "last_error": self.last_error,
                "daemon": daemon,
            },
        }

    async def view(self, daemon: DaemonState, daemon_error: str | None) -> PopulatorView:
        """For ``/flows``."""
        counts = await self._counts()
        kinds, halt = self._dispatcher.kinds, self._halt(daemon, daemon_error)
        reasons = self._reasons(halt if self._is_switched_on else SWITCHED_OFF)
        off = {name for name, kind in kinds.by_name.items() if self._missing_package(kind)}
        is_halted = daemon is not DaemonState.RUNNING or self.last_error is not None
        return PopulatorView(
            counts=counts,
            totals=self._totals,
            reasons=reasons,
            off=frozenset(off if self.enabled else reasons),
            stopped=frozenset(reasons if is_halted else self._rejected | self._paused | self.loops.paused_groups),
        )

    def pauses(self) -> Mapping[str, str] | None:
        """Why some work gets no jobs, by ``kind NAME`` or ``loop NAME``. None before the first turn of this term."""
        if not self.enabled:
            return {}
        term, pauses = self._pauses
        return pauses if term == self._dispatcher.terms_begun else None

    async def failures(self) -> list[failing_work.WorkFailure]:
        """The kinds, loops and schedules that failed jobs have stopped."""
        kinds, is_populated = self._dispatcher.kinds, self.enabled
        return await self._dispatcher.ask(
            lambda reader: failing_work.read(reader, kinds, self._totals, is_populated=is_populated)
        )

    async def stagnations(self) -> list[stagnation.Stagnation]:
        """The work whose jobs complete, but add nothing new."""
        kinds, is_populated = self._dispatcher.kinds, self.enabled
        return await self._dispatcher.ask(
            lambda reader: stagnation.read(reader, kinds, self._totals, is_populated=is_populated)
        )

    def _find_pauses(self, kinds: Kinds) -> dict[str, str]:
        stopped = self._paused | self._rejected
        pauses = {
            f"kind {name}": self._why[name] if name in stopped else "; ".join(self._troubles.get(name, ()))
            for name, kind in kinds.by_name.items()
            if kind.populate
        }
        loops = (name for name in kinds.loops if name_of(name) in self.loops.paused_groups)
        pauses |= {f"loop {name}": self.loops.why[name_of(name)] for name in loops}
        return {work: why for work, why in pauses.items() if why}

    def _halt(self, daemon: DaemonState, daemon_error: str | None) -> str:
        """Why it adds no job of any kind, or ""."""
        if not self._is_switched_on:
            return "switched off; populate by hand with force"
        if not self.enabled:
            return IDLE_WITHOUT_EXTRA
        if daemon is not DaemonState.RUNNING:
            after = f" after: {daemon_error}" if daemon_error else ""
            return f"its daemon is not running ({daemon}){after}; restart {DaemonType.QUEUE_POPULATOR}"
        if self.last_error:
            return f"the last attempt failed: {self.last_error}"
        return "has not populated yet" if self.last_populate_ms is None else ""

    def _reasons(self, halt: str) -> dict[str, str]:
        """For every loop, and every kind that has a command or is populated."""
        kinds = self._dispatcher.kinds
        unknown = "has not been considered yet"
        reasons = {}
        for name, kind in kinds.by_name.items():
            if kind.populate is not None:
                reasons[name] = self._missing_package(kind) or halt or self._why.get(name, unknown)
            elif kind.command is not None:
                reasons[name] = "has no `populate`, so only loops, schedules and users submit it"
        for group in map(name_of, kinds.loops):
            reasons[group] = "; ".join(filter(None, (self.loops.why.get(group), halt))) or unknown
        return reasons

    def _problems(self, stalled_kinds: set[str]) -> list[str]:
        if unreadable := self._dispatcher.definitions.unreadable:
            return [f"the leader cannot read the definition in force: {unreadable}"]
        kinds = self._dispatcher.kinds
        populated = {name: kind for name, kind in kinds.by_name.items() if kind.populate}
        if not self.enabled:
            has_own_work = kinds.loops or not all(kind.runs_example for kind in populated.values())
            return [NOTHING_RUNS] if has_own_work else []
        stalled = [f"kind {name}: {self._why[name]}" for name in sorted(stalled_kinds & populated.keys())]
        failed = [f"the last attempt failed: {self.last_error}"] if self.last_error else []
        return [*failed, *self.loops.paused, *stalled]

    def _problems_of_series(self) -> list[str]:
        """Also about the series that only loops and schedules submit."""
        kinds = self._dispatcher.kinds.by_name
        populated = {name for name in self._troubles if self.enabled and name in kinds and kinds[name].populate}
        problems = [f"kind {name}: {trouble}" for name in sorted(populated) for trouble in self._troubles[name]]
        others = (held for held in self._dispatcher.trimmer.held if held.kind not in populated)
        problems += [f"kind {held.kind}: waits, because {held.why}" for held in others]
        return [*filter(None, [self._dispatcher.trimmer.problem]), *problems]

    def warnings_about(self, kinds: Kinds) -> list[str]:
        """What would keep it from doing as a new definition says."""
        populated = {name: kind for name, kind in kinds.by_name.items() if kind.populate}
        if not self._is_switched_on:
            return [NOTHING_RUNS] if populated or kinds.loops else []
        is_changed = of_definition(kinds) != of_definition(self._dispatcher.kinds)  # which resumes the loops
        warnings = list(self.loops.paused) if kinds.loops and not is_changed else []
        for name, kind in populated.items():
            if reason := self._missing_package(kind):
                warnings.append(f"kinds.{name} is not populated: {reason}")
            if name in self._totals:
                warnings.append(f"the leader's populator.totals limits kinds.{name} to {self._totals[name]} jobs")
        return warnings


def _position_in_batch(error: InvalidInput) -> int:
    match field_steps(error.field):
        case ["jobs", int(position), *_]:
            return position
    return 0


class QueuePopulator:
    """The operators' interface to the populator. Every call works with or without ``await``."""

    def health_check(self) -> Answer:
        """The populator's health, as `is_healthy`, `message` and `details`. The details are ``daemon``, ``kinds``,
        ``problems``, ``definition``, ``last_populate_time`` and ``items_added_hour``.
        """
        return live.backend().call("populator")

    def populate_all_queues(self, force: bool = False) -> Count:
        """Fills the queue now; returns how many jobs were added."""
        return Count(live.backend().call("populate", force=force)["added"])


_populator = QueuePopulator()


def get_queue_populator() -> QueuePopulator:
    """Returns the populator of the node in this process, or of the node at ``P2P_URL``."""
    return _populator
