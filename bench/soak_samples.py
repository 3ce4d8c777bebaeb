"""Samples each node's resource use during `bench.soak`, and decides whether it levels off."""

from __future__ import annotations

import contextlib
import os
import statistics
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from tests.cluster.crashes import runner_of
from tests.support.nodes import NodeProcess

MB = 1e6
PARTS = {  # of a node's data directory; in MB
    "journal": ("raft.db", "raft.db-wal"),
    "state.db": ("state.db",),
    "state.db-wal": ("state.db-wal",),
    "snapshots": ("snapshots",),
    "job folders": ("jobs",),
    "runner's records": ("runner",),
}
ALL = "all of these"
LIMITS = {  # sizes in MB up to which growth is always accepted
    "journal": 20.0,  # its write-ahead log is checkpointed at 16 MB
    "state.db-wal": 32.0,
    "runner's records": 5.0,
    "logs": 600.0,  # two of 50 MB, and five older ones of each
    ALL: float("inf"),  # only its parts are checked
}
MOST_RATIO = {True: 1.1, False: 1.25}  # for process figures, and for directories, which fluctuate
LITTLE = 2.0  # growth in MB, descriptors or threads that is ignored


@dataclass(frozen=True, slots=True)
class Row:
    """One figure, on the node where it grew most. `meant` is its documented, expected growth."""

    name: str
    node: str
    first: float
    last: float
    largest: float
    meant: float

    @property
    def ratio(self) -> float:
        """The ratio of the last third to the first, excluding the expected growth."""
        growth = self.last - self.first
        return 1 + (growth if growth < 0 else max(growth - self.meant, 0)) / max(self.first, 0.1)

    @property
    def level(self) -> bool:
        if self.last <= LIMITS.get(self.name, 0.0):
            return True
        return self.ratio <= MOST_RATIO[of_process(self.name)] or self.last - self.first - self.meant <= LITTLE


@dataclass
class Samples:
    """Figures by (name, node), each with when it was taken, in seconds since the beginning."""

    nodes: Sequence[NodeProcess]
    figures: dict[tuple[str, str], list[tuple[float, float]]] = field(default_factory=lambda: defaultdict(list))
    _runners: dict[str, psutil.Process] = field(default_factory=dict)

    def take(self, at: float) -> None:
        for node in self.nodes:
            for name, value in _measured(node, self._runner(node)).items():
                self.figures[name, node.node_id].append((at, value))

    def _runner(self, node: NodeProcess) -> psutil.Process | None:
        known = self._runners.get(node.node_id)
        if known is None or not known.is_running():
            known = runner_of(node)
            if known is None:
                return None
            self._runners[node.node_id] = known
        return known

    def rows(self, warm: float, end: float, meant: Mapping[str, float], steady: str) -> list[Row]:
        """Returns each figure for the node where it grew most. Process figures come from `steady`, which is never
        killed.

        Each third is summarised by its mean for processes, and by its maximum for directories, which are cleaned up
        periodically.
        """
        third = (end - warm) / 3
        rows: dict[str, Row] = {}
        for (name, node), taken in self.figures.items():
            first = [value for at, value in taken if warm <= at < warm + third]
            last = [value for at, value in taken if at >= end - third]
            if not first or not last or (of_process(name) and node != steady):
                continue
            of = statistics.fmean if of_process(name) else max
            row = Row(name, node, of(first), of(last), max(value for _, value in taken), meant.get(name, 0.0))
            if name not in rows or (row.level, -row.ratio) < (rows[name].level, -rows[name].ratio):
                rows[name] = row
        return list(rows.values())


def of_process(name: str) -> bool:
    return ":" in name


def _measured(node: NodeProcess, runner: psutil.Process | None) -> dict[str, float]:
    found: dict[str, float] = {}
    own = psutil.Process(node.process.pid) if node.process is not None and node.running else None
    for who, process in (("node", own), ("runner", runner)):
        if process is not None:
            with contextlib.suppress(psutil.Error):
                found |= {
                    f"{who}: resident MB": process.memory_info().rss / MB,
                    f"{who}: descriptors": process.num_fds(),
                    f"{who}: threads": process.num_threads(),
                }
    for part, places in PARTS.items():
        found[part] = sum(_taken(node.data / place) for place in places) / MB
    found[ALL] = sum(found[part] for part in PARTS)
    found["logs"] = sum(_taken(place.resolve()) for place in (node.logs, node.folder / "p2p.log")) / MB
    return found


def _taken(path: Path | str) -> int:
    """The disk use of a file or directory tree, in bytes."""
    total = 0
    with contextlib.suppress(FileNotFoundError):
        total = os.lstat(path).st_blocks * 512
        with contextlib.suppress(NotADirectoryError), os.scandir(path) as entries:
            total += sum(_taken(entry.path) for entry in entries)
    return total
