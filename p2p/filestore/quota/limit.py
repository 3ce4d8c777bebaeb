"""The capacity of a node's volume: `files.capacity_mb`, or what the node's files took when it got EDQUOT. Blocks.

Only the node's own test write teaches it a limit. That limit may still be wrong later, because the quota was raised,
counts inodes, or is shared. So it is not stored, it expires, and it is tested again while it leaves little space.
"""

from __future__ import annotations

import logging
import math
import os
import shutil
import threading
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path

from p2p.filestore.freeing.cleaner import size_text
from p2p.filestore.quota import probe
from p2p.filestore.quota.ballast import Ballast
from p2p.filestore.quota.changes import DirectoryChanges, allowed_watches
from p2p.filestore.quota.meter import QuotaMeter, Tally
from p2p.system import file_systems
from p2p.system.disk_space import DiskUsage

log = logging.getLogger(__name__)

TURN_SECONDS = 1.0
FULL_BYTES = 1 << 20  # a volume that does not take this much is full
SCARCE_BYTES = 512 << 20  # a learned limit that leaves less is tested again
BEYOND_BYTES = 64 << 20  # it is forgotten if this much more fits
FIRST_RETEST_SECONDS = 30.0
LAST_RETEST_SECONDS = 900.0
EXPIRY_SECONDS = 86_400.0


class Quota:
    """The volume is that of `scratch`, which takes the test files. The `folders` on it count as used, and so do the
    `unlinked_bytes` of deleted files that the node keeps open."""

    def __init__(
        self,
        scratch: Path,
        folders: Collection[Path],
        declared_bytes: int | None = None,
        unlinked_bytes: Callable[[int], int] = lambda device: 0,
        now: Callable[[], float] = time.monotonic,
        *,
        has_jobs: Callable[[], bool],
    ) -> None:
        self.device = scratch.stat().st_dev
        self.is_local = file_systems.is_local(scratch)
        self.is_suspected = False
        self._has_jobs = has_jobs
        self.refused_at = -math.inf  # when a test last got EDQUOT
        self.learned_at = -math.inf  # when a test last found a quota that was not known
        self.learned_bytes: int | None = None
        self._declared_bytes = declared_bytes
        self._probe = scratch / "quota-probe"
        self.ballast = Ballast(scratch / "quota-ballast")
        self._folders = folders
        self._roots: Collection[str] = ()
        self._unlinked_bytes = unlinked_bytes
        self._now = now
        self._testing = threading.Lock()
        self._is_closed = False
        self._retest_at = math.inf
        self._retest_seconds = FIRST_RETEST_SECONDS
        self._last_used_bytes = 0
        self._meter = None if declared_bytes is None else self._new_meter()
        self.count_also(())
        probe.discard(self._probe)

    @property
    def capacity(self) -> int | None:
        return self.learned_bytes or self._declared_bytes

    def usage(self, *, learned: bool = True) -> DiskUsage | None:
        capacity = self.capacity if learned else self._declared_bytes
        if capacity is None:
            return None
        used = self._used_bytes()
        return DiskUsage(capacity, used, max(capacity - used, 0), is_learned=capacity != self._declared_bytes)

    def count_also(self, folders: Iterable[Path]) -> None:
        """Sets the folders outside the node's own to which running jobs write."""
        roots: list[Path] = []
        for folder in sorted({Path(os.path.realpath(folder)) for folder in (*self._folders, *folders)}):
            with suppress(OSError):
                if not any(map(folder.is_relative_to, roots)) and folder.stat().st_dev == self.device:
                    roots.append(folder)
        self._roots = [str(root) for root in roots]

    def _used_bytes(self) -> int:
        meter = self._meter
        return 0 if meter is None else meter.used_bytes(self._roots) + self._unlinked_bytes(self.device)

    def _new_meter(self) -> QuotaMeter:
        return QuotaMeter(Tally(self.device, DirectoryChanges(allowed_watches())))

    # -- learning ------------------------------------------------------------------------------------------------------

    def check(self, size: int = FULL_BYTES, must_stop: Callable[[], bool] = lambda: False) -> bool:
        """Whether the quota rejects `size` more bytes. If it does, the node has learned its limit."""
        with self._testing, suppress(OSError):
            return self._test(size, lambda: self._is_closed or must_stop())
        return False

    def _test(self, size: int, must_stop: Callable[[], bool]) -> bool:
        size = min(size, shutil.disk_usage(self._probe.parent).free // 2)
        room = probe.room_below_quota(self._probe, size, must_stop)
        if room is None:
            return False
        self.refused_at = self._now()
        self._meter = self._meter or self._new_meter()
        self._meter.catch_up(self._roots)
        room = probe.room_below_quota(self._probe, size, must_stop)  # files may have been deleted meanwhile
        if room is not None:
            self._learn(max(self._used_bytes() + room, 1))
        elif self.learned_bytes is None:
            self._forget()
        return True

    def _learn(self, capacity: int) -> None:
        self._retest_at = self._now() + self._retest_seconds
        if self._declared_bytes is not None and capacity + FULL_BYTES >= self._declared_bytes:
            self.learned_bytes = None
            return
        if self.learned_bytes is None:
            self.learned_at = self._now()
            log.warning(
                "a disk quota rejects writes when this node's files take %s, so the node treats that as the size of "
                "its disk. To protect jobs from the start, set files.capacity_mb",
                size_text(capacity),
            )
        self.learned_bytes = capacity

    def _forget(self) -> None:
        if self.learned_bytes is not None:
            log.info("this node no longer assumes a disk quota of %s", size_text(self.learned_bytes))
        self.learned_bytes = None
        self._retest_seconds = FIRST_RETEST_SECONDS
        if self._declared_bytes is None and self._meter is not None:
            self._meter.close()
            self._meter = None

    def turn(self) -> None:
        """Called every `TURN_SECONDS` while a quota is known or suspected."""
        if self.is_suspected:
            self.is_suspected = False
            self.check()
        with self._testing, suppress(OSError):
            if self._meter is not None and not self._last_used_bytes:
                self._meter.catch_up(self._roots)
            used = self._used_bytes()
            is_steady = abs(used - self._last_used_bytes) < FULL_BYTES
            self._last_used_bytes = used
            if self.learned_bytes is None:
                return
            if self._now() - self.refused_at >= EXPIRY_SECONDS or used > self.learned_bytes + SCARCE_BYTES:
                self._forget()
            elif is_steady and self._now() >= self._retest_at:
                self._retest(max(self.learned_bytes - used, 0))

    def _retest(self, free: int) -> None:
        """The test fills the volume for a moment, so it runs beside jobs only if the volume counts as full anyway."""

        def must_stop() -> bool:
            return self._is_closed or (free >= FULL_BYTES and self._has_jobs())

        if free >= SCARCE_BYTES or must_stop():
            return
        self._retest_seconds = min(2 * self._retest_seconds, LAST_RETEST_SECONDS)
        self._retest_at = self._now() + self._retest_seconds
        if not self._test(free + BEYOND_BYTES, must_stop):
            self._forget()

    def close(self) -> None:
        self._is_closed = True
        meter = self._meter
        if meter is not None:
            meter.close()
