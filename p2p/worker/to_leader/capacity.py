"""Reports this node's capacity to the leader: free resources, features, gang ports and exited attempts."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from coordination.errors import Refused
from coordination.jobs import features
from coordination.leader.term.leases import AttemptId, Exit
from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import GpuOffer
from p2p.runner.client import AttemptReport
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key
from p2p.worker.attempt.phases import Phase
from p2p.worker.attempt.repeats import follows_pause
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.gangs.gang_ports import GangPorts

CLAIM_BATCH = 256
LONG_MS = 3_000  # an attempt that ran this long is expected to have logs
EXITS_SECONDS = 0.5  # between checks for exited attempts
LITTLE_GPU_MEMORY_MB = 256  # smaller changes are not worth waking the leader for
SLOW_SECONDS = 1.0  # most results arrive sooner, and need no report of their own
ROUNDING = 1e-6


class NodeSite(NamedTuple):
    """Where this node runs, and for how long. See `WorkerCapacity`. `leaves_at` is in monotonic seconds."""

    pool: str = ""
    host: str = ""
    leaves_at: float | None = None


class CapacityReporter:
    def __init__(
        self, dispatcher: DispatcherClient, allocations: Allocations, ports: GangPorts, site: NodeSite | None = None
    ) -> None:
        self._dispatcher, self._allocations, self._ports, self._site = (
            dispatcher,
            allocations,
            ports,
            site or NodeSite(),
        )
        self._reported_gpus: tuple[GpuOffer, ...] = ()
        self._features: frozenset[str] = frozenset()  # set before the first claim
        self.takes_jobs = True
        self._exits: tuple[Exit, ...] = ()
        self._kept_slots = 0  # of the last report; see `_awaited_results`
        self._reported_paused: tuple[AttemptId, ...] = ()
        self._life = secrets.randbits(31)
        self._serial = 0
        self._deferred_at = math.inf  # monotonic

    def set_features(self, more: Iterable[frozenset[str]], *, has_current_runner: bool) -> None:
        """Advertises the features of this release, and `more`."""
        self._features = features.of_node(has_current_runner=has_current_runner).union(*more)

    def defer(self) -> None:
        """Notes a change that the leader needs only with the next results, unless those take over `SLOW_SECONDS`."""
        self._deferred_at = min(self._deferred_at, time.monotonic())

    def report_deferred(self) -> None:
        if self._deferred_at < math.inf:
            self.report()

    def report_kept_slots(self) -> None:
        """Offers the slots that were kept until the leader had their results."""
        if self._kept_slots and self._awaited_results() < self._kept_slots:
            with suppress(Refused):  # there is no leader; the next claim reports the change
                self.report()

    def report(self) -> None:
        self._deferred_at, self._kept_slots = math.inf, self._awaited_results()
        free, total = self._allocations.free(), self._allocations.total
        if free.features != self._features:
            free = replace(free, features=self._features)
        self._reported_gpus = free.gpus
        pool, host, leaves_at = self._site
        left_ms = None if leaves_at is None else round((leaves_at - time.monotonic()) * 1000)
        room = 0 if self._allocations.disk_full else self._allocations.disk_room
        capacity = WorkerCapacity(free, total, self._slots(), self._ports.free, pool, host, left_ms)
        self._serial += 1
        capacity = capacity._replace(exits=self._exits, disk_room=room, life=self._life, serial=self._serial)
        self._reported_paused = self._just_paused()
        self._dispatcher.update_capacity(capacity._replace(just_paused=self._reported_paused))

    def _slots(self) -> int:
        """The leader counts one more for each attempt that it could preempt. That must not open a closed node."""
        if not self.takes_jobs:
            return -len(self._allocations.jobs)
        slots = self._allocations.free_slots() - sum(exited.holds_resources for exited in self._exits)
        return min(max(slots - self._kept_slots, 0), CLAIM_BATCH)

    def _awaited_results(self) -> int:
        """The number of ended attempts that may trigger a job, and that the leader still takes for running. It counts
        their resources as taken, but knows the free slots only from this node."""
        listed = {(exited.job, exited.attempt) for exited in self._exits}
        recurring = [job for job in self._allocations.jobs.values() if job.spec.recurring]
        return sum(job.ended and job.key not in listed for job in recurring)

    def _just_paused(self) -> tuple[AttemptId, ...]:
        now, jobs = time.monotonic(), self._allocations.jobs.values()
        paused = (job for job in jobs if job.paused_at > -math.inf and job.nodes > 1)
        return tuple(AttemptId(*job.key) for job in paused if follows_pause(job, now))

    def note_exits(self, exits: ExitedAttempts) -> bool:
        """Updates the exits of the next report, and returns whether they have changed."""
        before = self._exits
        self._exits = exits.look(time.monotonic())
        return self._exits != before

    async def report_exits(self, exits: ExitedAttempts) -> None:
        async def report_changes() -> None:
            has_changed = self.note_exits(exits) or self._just_paused() != self._reported_paused
            if has_changed or time.monotonic() - self._deferred_at >= SLOW_SECONDS:
                with suppress(Refused):  # there is no leader; the next claim reports the change
                    self.report()
            if not self._exits and not self._reported_paused and self._deferred_at == math.inf:
                await self._allocations.until_busy()

        await run_periodically(report_changes, EXITS_SECONDS)

    def report_changed_gpus(self) -> None:
        if _differ(self._allocations.free().gpus, self._reported_gpus):
            self.report()


def _differ(current: tuple[GpuOffer, ...], reported: tuple[GpuOffer, ...]) -> bool:
    return len(current) != len(reported) or any(
        (a.uuid, a.healthy, a.why, a.share_free) != (b.uuid, b.healthy, b.why, b.share_free)
        or bool(a.occupied) != bool(b.occupied)
        or abs(a.memory_free_mb - b.memory_free_mb) >= LITTLE_GPU_MEMORY_MB
        for a, b in zip(current, reported, strict=True)
    )


class ExitedAttempts:
    """Decides which exited attempts give up their resources while their files are still being stored and copied.

    An attempt that may be retried keeps them, or a less urgent job would take its place. The released attempts together
    have had at most the resources of the whole node. Later ones keep theirs, so that a slow link cannot fill the disk
    with results. Another round of jobs would only wait for the same link.
    """

    def __init__(
        self, allocations: Allocations, expected: Mapping[Key, bytes], is_far: Callable[[], bool] = lambda: False
    ) -> None:
        self._allocations, self._expected = allocations, expected  # see `AttemptFiles.expected`
        self._since: dict[Key, float] = {}  # when each attempt was first seen storing, the earliest first
        self._is_far = is_far

    def expect_slow_result(self, report: AttemptReport) -> bool:
        """Has `look` list an attempt that has just exited, if its files or logs must cross a long distance. Returns
        whether it will. Any other result gets time to arrive, so that a job that depends on it can take its place."""
        job = self._allocations.jobs[report.key]
        ended_ms = report.ended_ms or time.time() * 1000
        has_files = report.started_ms is not None and (job.spec.output_paths or ended_ms - report.started_ms >= LONG_MS)
        if not (has_files and job.outcome.yields_place and self._is_far()):
            return False
        self._since = dict.fromkeys([*self._since, job.key], -math.inf)  # the earlier ones are released first
        return True

    def look(self, now: float) -> tuple[Exit, ...]:
        """The attempts that have been storing for a while. One that is released stays so."""
        jobs = self._allocations.jobs
        self._since = {key: since for key, since in self._since.items() if key in jobs}
        self._since |= {key: now for key, job in jobs.items() if job.phase is Phase.STORING and key not in self._since}
        total = self._allocations.total
        left = [self._allocations.max_jobs, total.cpus, total.memory_mb, len(total.gpus)]
        found, has_released = list[Exit](), False
        for job in (jobs[key] for key, since in self._since.items() if now - since >= SLOW_SECONDS):
            holds = True
            if job.outcome.yields_place:
                amounts = 1, job.shape["cpus"], job.shape["memory_mb"], len(job.gpus) * job.shape["gpu_share"]
                left = [have - had for have, had in zip(left, amounts, strict=True)]
                holds = has_released and min(left) < -ROUNDING
                has_released = True
            found.append(Exit(*job.key, job.rank, job.gpus, holds, self._expected.get(job.key)))
        return tuple(found)
