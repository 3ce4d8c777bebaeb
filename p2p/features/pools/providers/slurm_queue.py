"""Reads the output of ``squeue``."""

from __future__ import annotations

import re
from typing import NamedTuple

from coordination.pools.records import Listed, Presence

FORMAT = "%i|%T|%P|%r|%j"  # the name is last, because the user's other jobs may have any name
_ENDED = frozenset(
    {"BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "TIMEOUT"}
)
_QUEUED = frozenset({"PENDING", "CONFIGURING"})
# By default Slurm accepts a job that exceeds a limit, and keeps it pending until an administrator raises the limit.
_NEVER_STARTS = re.compile(r"Partition(Time|Node)Limit|DependencyNeverSatisfied|(QOS|Assoc)Max\w+PerJob(Limit)?")


class Allocation(NamedTuple):
    id: str
    state: str
    partition: str
    reason: str
    name: str

    @property
    def is_finished(self) -> bool:
        """Slurm keeps a finished job in its list for some minutes, and it cannot be removed from there."""
        return self.state in _ENDED

    @property
    def listed(self) -> Listed:
        """A job that is COMPLETING has not ended, because its node uses that time to hand over its jobs."""
        reason = "" if self.reason in ("", "None") else f" ({self.reason})"
        message = f"Slurm job {self.id} is {self.state}{reason}"
        if self.is_finished:
            return Listed(Presence.ENDED, message)
        if self.state not in _QUEUED:
            return Listed(Presence.RUNNING, message)
        if "," not in self.partition and _NEVER_STARTS.fullmatch(self.reason):  # another partition may accept it
            return Listed(Presence.ENDED, f"Slurm job {self.id} can never start{reason}")
        return Listed(Presence.QUEUED, message)


def parse(text: str) -> dict[str, Allocation]:
    """The jobs by name. Of several with one name, an unfinished one is returned."""
    rows = (line.split("|", len(Allocation._fields) - 1) for line in text.splitlines())
    jobs = [Allocation(*row) for row in rows if len(row) == len(Allocation._fields)]
    return {job.name: job for job in sorted(jobs, key=lambda job: not job.is_finished)}
