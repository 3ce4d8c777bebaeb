"""Gives files their modes and times, so that their ctimes are in a wanted order. Blocks.

A ctime cannot be set, so the files are touched one after another. Before Linux 6.13 the clock of a file system advances
only every few milliseconds, and on Lustre every second. A strict order then costs a wait for each step, and the waits
are limited. They go to the files that a program is likeliest to compare. Other files may get equal ctimes, but never
reversed ones.
"""

from __future__ import annotations

import os
import stat
from bisect import bisect_right, insort
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from time import monotonic, sleep
from typing import NamedTuple

MOST_WAITS = 2_000
WAIT_SECONDS = 30.0  # of all waits together, unless they are slower than the earlier ones
LONGEST_TICK_SECONDS = 2.5  # FAT records even seconds
POLL_SECONDS = 0.001


class WantedFileTimes(NamedTuple):
    """`kind` is the `stat.S_IFMT` that the location must have. Without `permissions`, they stay as they are."""

    location: bytes
    kind: int
    permissions: int | None
    atime_ns: int
    mtime_ns: int


Step = Sequence[WantedFileTimes]  # files whose ctimes may be equal


def set_in_order(
    steps: Sequence[Step],
    compared: Callable[[bytes], Iterable[Hashable]],
    importance: Callable[[bytes], int],
    wait_seconds: float,
) -> int:
    """Gives each step later ctimes than the steps before it, and returns for how many steps that failed. A program may
    compare the files that have a value of `compared` in common. Such a group gets as many waits before the others as
    its `importance` is higher. Files that are already as wanted stay untouched."""
    return _Ordering(steps, compared, importance, wait_seconds).run()


class _Ordering:
    def __init__(
        self,
        steps: Sequence[Step],
        compared: Callable[[bytes], Iterable[Hashable]],
        importance: Callable[[bytes], int],
        wait_seconds: float,
    ) -> None:
        self._steps = steps
        self._compared = compared
        self._importance = importance
        self._wait_seconds = wait_seconds
        self._waits = 0
        self._waited_seconds = 0.0
        self._latest: dict[int, int] = {}  # the ctime of the earlier steps, by device
        self._stuck: set[int] = set()  # the devices whose ctimes do not advance

    def run(self) -> int:
        tied = set()
        for number, step in enumerate(self._steps):
            latest = dict(self._latest)
            for wanted in step:
                with suppress(OSError, OverflowError):  # a file of the host may be another user's
                    if (status := self._set(wanted, number)) is not None:
                        latest[status.st_dev] = max(status.st_ctime_ns, latest.get(status.st_dev, 0))
                        if not self._is_later(status):
                            tied.add(number)
            self._latest = latest
        return len(tied)

    def _set(self, wanted: WantedFileTimes, number: int) -> os.stat_result | None:
        status = os.lstat(wanted.location)
        if stat.S_IFMT(status.st_mode) != wanted.kind:
            return None
        has_other_mode = _set_permissions(wanted, status)
        has_times = (status.st_atime_ns, status.st_mtime_ns) == (wanted.atime_ns, wanted.mtime_ns)
        if has_times and not has_other_mode and self._is_later(status, is_current=False):
            return status
        status = _touch(wanted)
        if not self._is_later(status):
            status = _touch(wanted)  # since Linux 6.13, a file whose times were just read gets a precise one
        if not self._is_later(status) and status.st_dev not in self._stuck and self._may_wait(number):
            status = self._wait(wanted, status)
        return status

    def _is_later(self, status: os.stat_result, *, is_current: bool = True) -> bool:
        """A file server has a clock of its own. If a ctime `is_current` and yet far behind that of another device, no
        wait would help."""
        for device, ctime_ns in self._latest.items():
            is_skewed = device != status.st_dev and ctime_ns - status.st_ctime_ns > LONGEST_TICK_SECONDS * 1e9
            if status.st_ctime_ns <= ctime_ns and not (is_current and is_skewed):
                return False
        return True

    def _may_wait(self, number: int) -> bool:
        affordable = MOST_WAITS
        if self._waited_seconds:
            affordable = min(int(self._wait_seconds * self._waits / self._waited_seconds), MOST_WAITS)
        if self._waited_seconds >= 2 * self._wait_seconds:
            return False
        return len(self._steps) <= affordable or self._ranks.get(number, MOST_WAITS) < affordable

    def _wait(self, wanted: WantedFileTimes, status: os.stat_result) -> os.stat_result:
        began = monotonic()
        waited = 0.0
        while not self._is_later(status):
            if waited > LONGEST_TICK_SECONDS:
                self._stuck.add(status.st_dev)
                break
            sleep(max(POLL_SECONDS, waited / 20))
            waited = monotonic() - began
            status = _touch(wanted)
        self._waits += 1
        self._waited_seconds += waited
        return status

    @cached_property
    def _ranks(self) -> dict[int, int]:
        """The steps that most deserve a wait, each with its rank. Programs look for the newest of some files, so the
        first waits separate the newest of each group from its second newest."""
        numbers = defaultdict[Hashable, list[int]](list)
        examples: dict[Hashable, bytes] = {}
        for number in reversed(range(len(self._steps))):
            for wanted in self._steps[number]:
                for group in self._compared(wanted.location):
                    examples.setdefault(group, wanted.location)
                    if len(numbers[group]) <= MOST_WAITS and numbers[group][-1:] != [number]:
                        numbers[group].append(number)
        pairs = []
        for group, newest_first in numbers.items():
            importance = self._importance(examples[group]) if len(newest_first) > 1 else 0
            pairs += [(age - importance, -newest_first[age], older) for age, older in enumerate(newest_first[1:])]
        return _separating((-newer, older) for _, newer, older in sorted(pairs))


def _separating(pairs: Iterable[tuple[int, int]]) -> dict[int, int]:
    """The rank of each step whose wait separates one of these pairs of a newer and an older step."""
    ranks: dict[int, int] = {}
    chosen: list[int] = []
    for newer, older in pairs:
        if len(chosen) == MOST_WAITS:
            break
        if bisect_right(chosen, older) == bisect_right(chosen, newer):
            ranks[newer] = len(chosen)
            insort(chosen, newer)
    return ranks


def _set_permissions(wanted: WantedFileTimes, status: os.stat_result) -> bool:
    """Returns whether they differed. A directory keeps a set-group-ID bit that it has inherited, because the host may
    count its quotas by group."""
    if wanted.permissions is None:
        return False
    permissions = wanted.permissions | (status.st_mode & stat.S_ISGID if wanted.kind == stat.S_IFDIR else 0)
    if permissions == stat.S_IMODE(status.st_mode):
        return False
    with suppress(OSError):  # some volumes have fixed modes
        os.chmod(wanted.location, permissions)  # noqa: PTH101 - bytes
    return True


def _touch(wanted: WantedFileTimes) -> os.stat_result:
    os.utime(wanted.location, ns=(wanted.atime_ns, wanted.mtime_ns), follow_symlinks=False)
    return os.lstat(wanted.location)
