"""Chooses the processes to pause for a capture: as few as make the files hold still. Blocks.

A pause can make a system call fail with EINTR, so it starts with the processes that have the changing files mapped, or
have them open and have lately run. If the files change anyway, it adds those that have lately written to a disk, and
then all that have run. A launcher that only waits for its child is in none of these groups, even if it holds a log.
"""

from __future__ import annotations

from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux.processes import Stat
from p2p.worker.snapshots.places import Listing
from p2p.worker.snapshots.writers import JobWriters


class WriterSuspicion(IntEnum):
    """Why a process may be changing the files, the strongest reason first."""

    HOLDS = 0
    HAS_WRITTEN = 1
    HAS_RUN = 2
    NONE = 3


class _Counters(NamedTuple):
    written: bytes  # the line of /proc/PID/io that counts what it has written to disks
    switches: list[bytes]  # the lines that count the context switches of its threads
    cpu_seconds: float


class PauseChoice:
    def __init__(self, writers: JobWriters) -> None:
        self._writers = writers
        self._weakest = WriterSuspicion.HOLDS  # that still leads to a pause
        self._earlier: dict[tuple[int, int], _Counters] = {}  # by pid and start time
        self.known: list[int] = []  # the pids among which it has last chosen

    def start_observing(self) -> None:
        self._earlier = {(process.pid, process.start): self._counters(process) for process in self._writers.processes()}

    def widen(self) -> None:
        """The files have changed during the last pause."""
        self._weakest = min(WriterSuspicion(self._weakest + 1), WriterSuspicion.HAS_RUN)

    def processes(self, changing: Listing) -> list[Stat]:
        writers = self._writers.at_present()
        self.known = [process.pid for process in writers.processes()]
        mappers, holders = set[int]().union(*writers.mapped_files(changing).values()), writers.holders(changing)
        suspicions = {process: self._suspicion(process, mappers, holders) for process in writers.processes()}
        strongest = min(suspicions.values(), default=WriterSuspicion.NONE)
        weakest = min(max(self._weakest, strongest), WriterSuspicion.HAS_RUN)
        return [process for process, suspicion in suspicions.items() if suspicion <= weakest]

    def _suspicion(self, process: Stat, mappers: set[int], holders: set[int]) -> WriterSuspicion:
        """Only a pause proves that a process does not write through its map, however idle it seems."""
        if process.pid in mappers:
            return WriterSuspicion.HOLDS
        earlier, now = self._earlier.get((process.pid, process.start)), self._counters(process)
        if earlier == now:
            return WriterSuspicion.NONE
        if process.pid in holders:
            return WriterSuspicion.HOLDS
        if self._writers.may_be_foreign(process.pid):
            return WriterSuspicion.NONE
        return (
            WriterSuspicion.HAS_WRITTEN
            if earlier is None or earlier.written != now.written
            else WriterSuspicion.HAS_RUN
        )

    def _counters(self, process: Stat) -> _Counters:
        folder = Path(f"/proc/{process.pid}")
        written, switches = b"", []
        with self._writers.inspecting(process.pid):
            with suppress(OSError):
                written = b"".join(_lines(folder / "io", b"write_bytes"))
            with suppress(OSError):
                for thread in sorted((folder / "task").iterdir()):
                    switches += _lines(thread / "status", b"ctxt_switches")
        return _Counters(written, switches, process.cpu_seconds)


def _lines(file: Path, word: bytes) -> list[bytes]:
    return [line for line in file.read_bytes().splitlines() if word in line]
