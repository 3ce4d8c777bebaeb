"""Keeps all jobs of a client on one version of its working directory, so that edits do not change a running study."""

from __future__ import annotations

import logging
import os
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from coordination.http.connection import Connection
from p2p.client.folder import send_folder

log = logging.getLogger("p2p.client")

CHECK_SECONDS = 1.0  # the minimum time between two checks for edits
RENEW_SECONDS = 1_800.0  # the cluster keeps files that no job needs for at least an hour


class PinnedFolder:
    """One directory, which is uploaded on first use. Thread-safe."""

    def __init__(self, connection: Connection, path: Path) -> None:
        self._connection, self.path = connection, path
        self._lock = threading.Lock()
        self._fields: dict[str, Any] = {}
        self._stamps: dict[bytes, tuple[int, int] | None] = {}
        self._sent_at = self._checked_at = 0.0
        self._is_edited = False

    def fields(self, *, pinned: bool = True) -> dict[str, Any]:
        """The fields of a job that runs in the pinned version, or else in the current one, which becomes pinned."""
        with self._lock:
            if self._fields and pinned:
                self._check_for_edits()
            is_due = not self._is_edited and time.time() - self._sent_at > RENEW_SECONDS
            if is_due or not pinned:
                self._fields, directory = send_folder(self._connection, self.path, quiet=bool(self._fields))
                self._stamps = {name: self._stamp(name) for name in directory.paths}
                self._sent_at, self._is_edited = time.time(), False
            return self._fields

    def _check_for_edits(self) -> None:
        if self._is_edited or abs(time.time() - self._checked_at) < CHECK_SECONDS:
            return
        self._checked_at = time.time()
        edited = next((name for name, stamp in self._stamps.items() if self._stamp(name) != stamp), None)
        if edited is not None:
            self._is_edited = True
            log.warning(
                "%s has changed, but this client's jobs keep using the version that it uploaded first; "
                "call refresh_working_dir() to use the current files",
                self.path / os.fsdecode(edited),
            )

    def _stamp(self, name: bytes) -> tuple[int, int] | None:
        with suppress(OSError):
            status = (self.path / os.fsdecode(name)).lstat()
            return status.st_mtime_ns, status.st_size
        return None
