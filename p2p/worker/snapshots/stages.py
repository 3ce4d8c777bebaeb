"""Finds the running stages of a script or of make, each of which is a process of its own. Blocks."""

from __future__ import annotations

import time
import zlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import processes
from p2p.worker.snapshots import names, timing

_MAKES = {"make", "gmake", "ninja"}
_DRIVERS = {*_MAKES, "sh", "ash", "bash", "dash", "ksh", "zsh"}
_COMMAND_BYTES = 4_096


class Stage(NamedTuple):
    """`program` identifies it in any attempt. `written_bytes` include those of its finished children."""

    started_ns: int
    program: int
    written_bytes: int


def among(members: Sequence[processes.Stat]) -> list[processes.Stat]:
    """The processes below a shell or make. A further make only runs stages, and is none itself."""
    alive = {process.pid: process for process in members if process.alive}
    name_of = {pid: processes.name_of(pid) for pid in alive} if len(alive) > 1 else {}
    below: set[int] = set()
    parents = {pid for pid, name in name_of.items() if name in _DRIVERS}
    while parents := {pid for pid, process in alive.items() if process.parent in parents} - below:
        below |= parents
    return [alive[pid] for pid in below if name_of[pid] not in _MAKES]


def read(process: processes.Stat) -> Stage | None:
    """None if it has exited, or the system does not show what it has written."""
    with suppress(OSError, IndexError, ValueError):
        written = int(Path(f"/proc/{process.pid}/io").read_bytes().partition(b"wchar:")[2].split()[0])
        with Path(f"/proc/{process.pid}/cmdline").open("rb") as file:
            words = file.read(_COMMAND_BYTES).split(b"\0")
        booted_ns = time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        return Stage(booted_ns + process.start * 10**9 // processes.TICKS_PER_SECOND, _program(words), written)
    return None


def _program(words: Iterable[bytes]) -> int:
    """From the first two words that are no options, such as ``python train.py``. Folders and numbers may differ
    between attempts."""
    plain = [names.sequence_of(names.name_of(word)) for word in words if word and not word.startswith(b"-")]
    return zlib.crc32(b" ".join(plain[:2]))


def writer_of(size: int, mtime_ns: int, running: Iterable[Stage]) -> Stage | None:
    """The youngest stage that can have written such a file. One that started within a tick of the write may as well
    have followed it, so it counts only if it has written just that much."""
    tick_ns = int(timing.TICK_SECONDS * 1e9)

    def is_able(stage: Stage) -> bool:
        if abs(stage.started_ns - mtime_ns) <= tick_ns:
            return stage.written_bytes == size > 0
        return stage.started_ns < mtime_ns and stage.written_bytes >= size

    return max(filter(is_able, running), default=None)
