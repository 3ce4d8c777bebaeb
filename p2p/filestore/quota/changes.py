"""Reports which directories have changed, with inotify(7). Not thread-safe.

A watch reports one change and must then be renewed, so a program that writes all the time causes few events.
"""

from __future__ import annotations

import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from p2p.system import inotify

WATCH_SHARE = 0.25  # of the user's watches, because jobs need them too
_NAMES = inotify.MOVE | inotify.CREATE | inotify.DELETE | inotify.DELETE_SELF | inotify.MOVE_SELF
_CHANGES = _NAMES | inotify.MODIFY | inotify.CLOSE_WRITE
_OPTIONS = inotify.ONESHOT | inotify.DONT_FOLLOW | inotify.ONLYDIR


def allowed_watches() -> int:
    with suppress(OSError, ValueError):
        return int(int(Path("/proc/sys/fs/inotify/max_user_watches").read_text()) * WATCH_SHARE)
    return int(8192 * WATCH_SHARE)


class DirectoryChanges:
    """Beyond `most_watches`, the deepest directories are not watched. Without inotify, none is."""

    def __init__(self, most_watches: int) -> None:
        self._most_watches = most_watches
        self._inotify = inotify.Inotify()
        self._inotify.open()
        self._paths: dict[int, str] = {}  # by watch
        self._by_depth: defaultdict[int, dict[str, int]] = defaultdict(dict)

    def watch(self, path: str) -> None:
        depth = path.count("/")
        if path in self._by_depth[depth]:
            return
        if len(self._paths) >= self._most_watches:
            deepest = max((level for level, watches in self._by_depth.items() if watches), default=0)
            if deepest <= depth:
                return
            self.unwatch(next(reversed(self._by_depth[deepest])))
        watch = self._inotify.watch(os.fsencode(path), _CHANGES | _OPTIONS)
        if watch is not None:
            self._forget(watch)  # the directory may have had another path
            self._paths[watch] = path
            self._by_depth[depth][path] = watch

    def unwatch(self, path: str) -> None:
        watch = self._by_depth[path.count("/")].get(path)
        if watch is not None:
            self._forget(watch)
            self._inotify.unwatch(watch)

    def take(self) -> list[str]:
        """The directories that have changed since they were passed to `watch`."""
        changed: list[str] = []
        for watch, mask, _ in self._inotify.events():
            watches = list(self._paths) if mask & inotify.Q_OVERFLOW else [watch]
            changed += filter(None, map(self._forget, watches))
        return changed

    def _forget(self, watch: int) -> str | None:
        path = self._paths.pop(watch, None)
        if path is not None:
            del self._by_depth[path.count("/")][path]
        return path

    def close(self) -> None:
        self._inotify.close()
