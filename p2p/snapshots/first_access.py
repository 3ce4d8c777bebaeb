"""Records whether the first access to a file is a read or a write, with inotify(7).

Each watch ends with its first event, so a program that reads gigabytes causes one event. All attempts of a node share
one inotify instance, because a user has few of them.
"""

from __future__ import annotations

import enum
import threading

from p2p.system import inotify

_READS = inotify.ACCESS | inotify.CLOSE_NOWRITE  # a memory map causes only the second, when it is unmapped
_FLAGS = inotify.DELETE_SELF | inotify.DONT_FOLLOW | inotify.MASK_CREATE | inotify.ONESHOT


class AccessKind(enum.Enum):
    NONE = enum.auto()
    READ = enum.auto()
    WRITTEN = enum.auto()
    DELETED = enum.auto()
    UNKNOWN = enum.auto()  # the file is not watched, or its event was lost


class FirstAccess:
    """The first read or write of each watched file, among these inotify `events`. Thread-safe."""

    def __init__(self, events: int = _READS | inotify.MODIFY) -> None:
        self._mask = events | _FLAGS
        self._lock = threading.Lock()
        self._inotify = inotify.Inotify()
        self._watches: dict[int, AccessKind] = {}

    def watch(self, location: bytes) -> int | None:
        """Returns None if the file cannot be watched, for example because the user's limit is reached."""
        with self._lock:
            self._inotify.open()
            watch = self._inotify.watch(location, self._mask)
            if watch is None or watch in self._watches:
                return None
            self._watches[watch] = AccessKind.NONE
            return watch

    def collect(self) -> None:
        """Takes the kernel's events, which `of` then returns."""
        with self._lock:
            for watch, mask, _ in self._inotify.events():
                affected = list(self._watches) if mask & inotify.Q_OVERFLOW else [watch]
                for number in affected:
                    if self._watches.get(number) is AccessKind.NONE:
                        self._watches[number] = _access(mask)

    def of(self, watch: int | None) -> AccessKind:
        return AccessKind.UNKNOWN if watch is None else self._watches.get(watch, AccessKind.UNKNOWN)

    def forget(self, watch: int | None) -> None:
        with self._lock:
            if watch is not None and self._watches.pop(watch, None) in (AccessKind.NONE, AccessKind.UNKNOWN):
                self._inotify.unwatch(watch)

    def close_if_unused(self) -> None:
        with self._lock:
            if not self._watches:
                self._inotify.close()


def _access(mask: int) -> AccessKind:
    if mask & _READS:
        return AccessKind.READ
    if mask & (inotify.MODIFY | inotify.CLOSE_WRITE):
        return AccessKind.WRITTEN
    return AccessKind.DELETED if mask & inotify.DELETE_SELF else AccessKind.UNKNOWN
