"""Monitors a node's jobs.yaml on disk, and remembers when it was edited. Everything here blocks.

An edit is a change of meaning that this node has observed. The modification time alone would mislead: a fresh clone
and a new comment have a recent one, while ``rsync -a`` and a repointed link bring an old one.
"""

from __future__ import annotations

import contextlib
import json
import logging
import re
import stat
from pathlib import Path

from config import documents
from config.atomic_files import write_atomically
from config.documents import Unreadable
from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.leader.definitions import checks
from p2p.monitoring.drift.report import FileState
from p2p.monitoring.drift.values import outline

log = logging.getLogger(__name__)

RECORD = "jobs_file.json"


class JobsFile:
    """`code` identifies the running release. An upgrade may replace the shipped file, which is no edit."""

    def __init__(self, path: Path | None, data_dir: Path, code: str) -> None:
        self._path, self._record, self._code = path, data_dir / RECORD, code
        self._content: bytes | None = None
        self._state = FileState()
        self._checked_ms = 0
        self._first_digest = ""
        self._last_edit: tuple[str, int] | None = None  # the digest of the last valid content, and its time

    def check(self, now_ms: int) -> FileState:
        """Parses the file only if its bytes have changed."""
        path = self._path
        try:
            if path is None or not stat.S_ISREG(path.stat().st_mode):  # a pipe can be read only once
                return FileState()
            content = documents.read_bytes(path)
            if content != self._content:
                self._state, self._content = self._parse(path, now_ms), content
        except OSError as error:
            is_missing = isinstance(error, FileNotFoundError)
            return FileState(error=f"{path} cannot be read ({error.strerror})", is_missing=is_missing)
        except Unreadable as error:
            return FileState(error=f"{path} {error.sentence}")
        self._checked_ms = now_ms
        return self._state

    def _parse(self, path: Path, now_ms: int) -> FileState:
        try:
            kinds = Kinds.load(path, {})
            found = outline(kinds.catalogue)
            self._first_digest = self._first_digest or found.digest
            if found.digest != self._first_digest:  # a restart of the populator checks more than the node's start did
                checks.check(kinds, now_ms)
        except InvalidInput as error:
            log.warning("%s", error)  # it may quote a secret, so only its line is reported
            line = re.match(rf"{re.escape(str(path))}:\d+", str(error))
            return FileState(error=f"{line[0] if line else path} is invalid")
        digest, edited_ms = self._last_edit or self._load() or (found.digest, 0)
        if digest != found.digest:
            changed_ms = max(path.stat().st_ctime_ns, path.lstat().st_ctime_ns) // 1_000_000
            edited_ms = changed_ms if self._checked_ms <= changed_ms <= now_ms else now_ms
        self._save(found.digest, edited_ms)
        return FileState(outline=found, edited_ms=edited_ms)

    def _load(self) -> tuple[str, int] | None:
        with contextlib.suppress(OSError, ValueError):
            match json.loads(self._record.read_bytes()):
                case {"code": self._code, "digest": str(digest), "edited_ms": int(edited_ms)}:
                    return digest, edited_ms
        return None

    def _save(self, digest: str, edited_ms: int) -> None:
        self._last_edit = digest, edited_ms
        record = {"code": self._code, "digest": digest, "edited_ms": edited_ms}
        with contextlib.suppress(OSError):  # a full disk has its own alert
            write_atomically(self._record, json.dumps(record).encode(), mode=0o600)
