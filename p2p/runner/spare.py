"""A folder that is made before there is an attempt for it. An idle runner keeps one: to rename it takes a fraction of
the time that five new inodes do. Blocks; any thread may call.

No job has ever seen it, so it is what a new one would be. If anything goes wrong, the attempt gets a new one.
"""

from __future__ import annotations

import os
import shutil
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

LOGS = ("stdout", "stderr")


class SpareFolder:
    """Lies at `path`, which is the runner's own, while it waits."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()  # nobody waits for it: its holder may be waiting for a disk
        self._has: Sequence[str] | None = None  # the names of the folders in it; None: there is none

    def become(self, directory: str, folders: Sequence[str]) -> bool:
        """Whether it is `directory` now, with these folders and empty logs."""
        if self._has != folders or not self._lock.acquire(blocking=False):
            return False
        try:
            if self._has == folders:
                os.rename(self._path, directory)  # noqa: PTH104  (which would make a Path of the result)
                self._has = None
                return True
        except FileNotFoundError:
            self._has = None  # somebody has removed it; or the folder for all jobs is not there yet
        except (OSError, ValueError):
            pass  # the node has put files there, or it is on another file system
        finally:
            self._lock.release()
        return False

    def renew(self, folders: Sequence[str]) -> None:
        """Makes one with these folders, unless there is."""
        if self._has == folders or not self._lock.acquire(blocking=False):
            return
        try:
            self._has = None
            shutil.rmtree(self._path, ignore_errors=True)  # what an earlier runner has left may be half of one
            with suppress(OSError, ValueError):
                for folder in (self._path, *(self._path / name for name in folders)):
                    folder.mkdir(0o700)
                for name in LOGS:
                    os.close(os.open(self._path / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666))
                self._has = folders
        finally:
            self._lock.release()
