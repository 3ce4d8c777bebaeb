"""Decides which exited attempts give up their resources while their files are still being stored and copied.

An attempt that may be retried keeps them, or a less urgent job would take its place.
The released attempts together have had at most the resources of the whole node. Later ones keep theirs, so that a slow
link cannot fill the disk with results. Another round of jobs would only wait for the same link.
"""

from __future__ import annotations

from collections.abc import Mapping

from coordination.leader.leases import Exit
from p2p.worker.allocations import Allocations
from p2p.worker.local_job import Key
from p2p.worker.phases import Phase

SLOW_SECONDS = 1.0  # most results arrive sooner, and need no report of their own
ROUNDING = 1e-6


class Exits:
    def __init__(self, allocations: Allocations, expected: Mapping[Key, bytes]) -> None:
        self._allocations, self._expected = allocations, expected  # see `JobFiles.expected`
        self._since: dict[Key, float] = {}  # when each attempt was first seen storing, the earliest first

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
