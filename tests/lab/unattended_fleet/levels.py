"""Decides whether a figure stays level, by comparing two periods of equal length.

A figure is the sum over the hosts, because work and leadership move between them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from statistics import median, pstdev
from typing import NamedTuple

from coordination import event_log
from coordination.queue import database, pruning
from coordination.queue.history import intervals, moments, subjects
from coordination.queue.tables import audit
from p2p.filestore import node_files
from p2p.raft.storage import disk as journal
from p2p.runner import daemon
from p2p.startup import respawn
from p2p.worker.gpu import record as gpu_record
from tests.lab.unattended_fleet.samples import MB

Sample = Mapping[str, Mapping[str, float]]  # the figures of each host

MOST_GROWTH = 0.1
LITTLE = {
    "MB": 0.5,
    "resident MB": 3,
    "inodes": 15,
    "rows": 60,  # all hosts copy the queue at the same few moments, when a running job may have several rows or none
    "minutes": 0,
    "descriptors": 6,
    "threads": 6,
    "processes": 6,
}
EVENT_LOG_MB = (event_log.KEPT + 1) * event_log.ROTATE_BYTES / MB
SQLITE_WAL_MB = 4.5  # SQLite starts its log over after 1,000 pages of 4 kB
# These may take longer than the run to reach the limit that the source gives them on each host.
BOUNDS = {
    "logs/coordination.log, MB": EVENT_LOG_MB,
    "logs/work_queue.log, MB": EVENT_LOG_MB,
    "logs/p2p.log, MB": (respawn.KEPT_LOGS + 1) * respawn.LOG_BYTES / MB,
    "runner/runner.log, MB": daemon.OWN_LOG_BYTES / MB,
    "data/gpus.db, MB": gpu_record.MAX_BYTES / MB,
    "data/state.db-wal, MB": database.KEPT_LOG_BYTES / MB,
    "data/raft.db-wal, MB": journal.KEPT_LOG_BYTES / MB,
    "runner/runner.db-wal, MB": SQLITE_WAL_MB,
    "data/gpus.db-wal, MB": SQLITE_WAL_MB,
    "node, threads": node_files.THREADS + node_files.ASK_THREADS,  # its largest pools start a thread when they need it
    "table keys, rows": pruning.MAX_KEYS,
    "table minutes, minutes": pruning.KEPT_MINUTES,
    "table audit, rows": 2 * audit.KEPT,
    # The simulated year checks these two limits for each subject.
    "table history_steps, rows": sum(subjects.MOST.values()) * sum(tier.most_steps for tier in intervals.TIERS),
    "table history_moments, rows": subjects.MOST[subjects.NAME] * moments.MOST[moments.PUBLICATION],
}


class Figure(NamedTuple):
    """`early` and `late` are medians, `spread` is the standard deviation in the early period, and `largest` is the
    maximum on any one host."""

    name: str
    early: float
    late: float
    spread: float
    largest: float

    @property
    def allowed(self) -> float:
        """Steady growth adds only 0.29 of itself to the spread, so it cannot excuse itself."""
        return max(MOST_GROWTH * self.early, 2 * self.spread, LITTLE[self.name.rpartition(", ")[2]])

    @property
    def is_level(self) -> bool:
        return self.late - self.early <= self.allowed

    @property
    def is_accepted(self) -> bool:
        return self.is_level or self.largest <= BOUNDS.get(self.name, 0)


def figures(early: Sequence[Sample], late: Sequence[Sample]) -> list[Figure]:
    def totals(samples: Sequence[Sample], name: str) -> list[float]:
        return [sum(host.get(name, 0) for host in sample.values()) for sample in samples]

    hosts = [host for sample in (*early, *late) for host in sample.values()]
    found = []
    for name in sorted({name for host in hosts for name in host}):
        before, largest = totals(early, name), max(host.get(name, 0) for host in hosts)
        found.append(Figure(name, median(before), median(totals(late, name)), pstdev(before), largest))
    return found


def table(rows: Iterable[Figure]) -> str:
    lines = [f"{'sum over the hosts':<48}{'early':>10}{'late':>10}{'may grow':>10}{'most on one':>13}"]
    for row in rows:
        verdict = "level" if row.is_level else "grows" if row.is_accepted else "GROWS"
        if row.name in BOUNDS:
            verdict += f", at {row.largest / BOUNDS[row.name]:.1%} of its bound of {round(BOUNDS[row.name], 1):,}"
        if not (row.is_level and row.largest <= row.allowed) or row.name in BOUNDS:  # omits what stays tiny
            numbers = f"{row.early:>10.1f}{row.late:>10.1f}{row.allowed:>10.1f}{row.largest:>13.1f}"
            lines.append(f"{row.name:<48}{numbers}  {verdict}")
    return "\n".join(lines)
