"""Finds an attempt's new work in a snapshot: checkpoints that it has written, and that differ from the restored ones.

Logs, configuration and results are no work, because another attempt could not continue from them. The leader uses the
finding to decide how long it waits for a silent node, and whether a failed attempt counts.
"""

from __future__ import annotations

from collections.abc import Collection

from p2p.worker.local_job import LocalJob
from p2p.worker.resume_check import roles
from p2p.worker.snapshots import names
from p2p.worker.snapshots.capture import Files
from p2p.worker.snapshots.places import CHECKPOINTS
from p2p.worker.snapshots.restore import Contents
from p2p.worker.snapshots.watcher import Work


class NewWork:
    """Belongs to one attempt. After a restart of the node, only the times of the files show which are new."""

    def __init__(self, job: LocalJob) -> None:
        self._job = job
        self._restored: set[bytes] = set()  # contents
        self._first: dict[bytes, bytes] = {}  # series -> the first content that was seen
        self._saves_repeatedly = False

    def start_from(self, contents: Contents) -> None:
        for path, entry in contents.entries.items():
            if entry.is_file and self._is_state(path):
                self._restored.add(entry.content)
                self._first.setdefault(names.series_of(path), entry.content)

    def in_snapshot(self, files: Files, without: Collection[bytes]) -> Work:
        """`without` are the paths that the snapshot leaves out."""
        if self._job.started_ms is None:
            return Work()
        started_ns = self._job.started_ms * 1_000_000
        written = (path for path, one in files.listing.items() if min(one.mtime_ns, one.ctime_ns) >= started_ns)
        new = [path for path in written if path not in without and self._is_new_state(path, files)]
        if not new:
            return Work()
        for path in new:
            content = files.entries[path].content
            if not names.is_shard(path) and self._first.setdefault(names.series_of(path), content) != content:
                self._saves_repeatedly = True
        best = max(map(roles.likelihood, new))  # a small state file may be rewritten far more often than the weights
        saved_ns = max(files.listing[path].mtime_ns for path in new if roles.likelihood(path) == best)
        is_for_resuming = self._job.spec.resume_with or self._saves_repeatedly or any(map(roles.is_for_resuming, new))
        return Work(max((saved_ns - started_ns) // 1_000_000, 1), is_only_model=not is_for_resuming)

    def _is_new_state(self, path: bytes, files: Files) -> bool:
        entry = files.entries.get(path)
        if entry is None or not (entry.is_file and entry.size):
            return False
        return entry.content not in self._restored and self._is_state(path)

    def _is_state(self, path: bytes) -> bool:
        if not roles.may_be_checkpoint(path):
            return False
        takes_any_name = bool(self._job.spec.resume_with) or names.is_weights(path)
        return path.startswith(CHECKPOINTS + b"/") or roles.has_checkpoint([path], is_training=takes_any_name)
