"""The files of a finished build, in the build's own directory. Blocks.

The first jobs may start from here while `store` runs. They get copies or an overlay, so their writes never arrive here.
A program could still reach these files by their path, or through a hard link in its user's package cache. Nothing is
stored after such a change.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Collection
from pathlib import Path

from p2p.features.environments import capture
from p2p.features.environments.result import BuildResult
from p2p.filestore.freeing.cleaner import size_text
from p2p.filestore.storing.flush import sync_file_system
from p2p.filestore.storing.store import BadPart, Missing, Store
from p2p.system.portable import READ_NO_FOLLOW
from p2p.system.tasks import start_thread
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.durable import delete, write_behind
from p2p.transfer.sending.scan import all_files, scan
from p2p.transfer.tree import BadTree, Entry, shown
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.inputs.copies import disk_bytes

FOLDER = "installed"  # a build's directory gets this name, so the paths that are recorded in its files lead nowhere
LARGE_BYTES = 32 << 20  # a smaller result is stored before its jobs start
FLUSHED_BYTES = 16 << 20


class Installation:
    """`job` is the build's, with its directory in `FOLDER`. `result` is from `capture.describe`."""

    def __init__(self, store: Store, job: LocalJob, changed: capture.BuildChanges, result: BuildResult) -> None:
        self._store = store
        self._written = changed.written
        self._top = os.fsencode(job.work) + b"/"
        self._hashed_sizes: list[int] = []
        self.job = job
        self.result = result
        self.name = job.folder.parent.name  # stands for its root in the notes of the jobs that have mounted it
        self.is_mounted = False

    def suits_early_start(self) -> bool:
        """The store copies the files of a restricted build, which must not fill the disk under a running job."""
        tree = self.result.tree
        if disk_bytes(tree, self._store) < LARGE_BYTES:
            return False
        return not self.job.is_restricted or self._store.content.has_room(
            2 * disk_bytes(tree, self._store), 2 * tree.files
        )

    def copy_file(self, entry: Entry, target: Path) -> None:
        """As `Store.copy_object`."""
        with os.fdopen(os.open(self._top + entry.path, READ_NO_FOLLOW), "rb") as source, target.open("xb") as into:
            for offset in range(0, entry.size, CHUNK_BYTES):
                length = into.write(source.read(min(CHUNK_BYTES, entry.size - offset)))
                write_behind(into.fileno(), offset, length)
            self._check(entry.path, os.fstat(source.fileno()))
            os.fchmod(into.fileno(), entry.mode & 0o777)

    def lower_layer(self) -> Path:
        """The folder for overlays, which take their permissions from it. The store has made some files read-only,
        because they are hard links to the objects of earlier results."""
        assert not self.job.is_restricted, "the node mounts no path that a restricted process could replace"
        self.is_mounted = True
        for entry in self.result.shared.entries:
            if entry.is_file and not entry.mode & stat.S_IWUSR:
                os.chmod(self._top + entry.path, stat.S_IMODE(entry.mode) | stat.S_IWUSR)  # noqa: PTH101 - bytes
        return self.job.work.resolve()

    def store(self) -> str:
        """Adds the files to the store, and returns their root. Raises OSError, and Missing if one has changed."""
        tree = self.result.tree
        may_link = not self.job.is_restricted
        if tree.size >= FLUSHED_BYTES and may_link:  # the disk can write while this thread hashes
            start_thread(sync_file_system, self._store.folder, name="environment-flush")
        paths = [entry.path for entry in tree.entries]
        try:
            scanned = self.job.act(scan, self.job.work, paths, self._hashed_sizes.append)
            self.job.act(self._check_all, paths)
            self._store.add(scanned.tree, scanned.files, link=may_link, keep_writable=may_link)
        except (BadTree, BadPart) as error:
            raise Missing(str(error)) from None
        return scanned.tree.root

    def phase(self) -> str:
        """What `store` is doing."""
        tree = self.result.tree
        if len(self._hashed_sizes) < tree.files:
            return f"hashing {size_text(sum(self._hashed_sizes))} of {size_text(tree.size)}"
        return f"storing {tree.files:,} files, {size_text(tree.size)}"

    def is_unchanged(self) -> bool:
        """Whether the files are still as the build left them, and no environment has gained one."""
        try:
            self._check_all([entry.path for entry in self.result.tree.entries])
            added = set(all_files(self.job.work)).difference(self._written)
        except (OSError, Missing, BadTree):
            return False
        tops = tuple(top + b"/" for top in self.result.manifest.environments)
        return not any(path.startswith(tops) for path in added)

    def _check_all(self, paths: Collection[bytes]) -> None:
        for path in paths:
            self._check(path, os.lstat(self._top + path))

    def _check(self, path: bytes, now: os.stat_result) -> None:
        """The ctime is not compared, because it changes whenever another build links the same file from a cache."""
        built = self._written[path]
        if (now.st_size, now.st_mtime_ns) != (built.st_size, built.st_mtime_ns):
            raise Missing(f"{shown(path)} was changed after the installation")

    def discard(self) -> None:
        """Deletes all that no overlay shows."""
        if self.is_mounted:
            _delete_except(
                self.job.folder, [self.job.work / os.fsdecode(top) for top in self.result.manifest.environments]
            )
        else:
            delete(self.job.folder)


def _delete_except(folder: Path, kept: Collection[Path]) -> None:
    for path in set(folder.glob("*")).difference(kept):
        if any(path in inner.parents for inner in kept):
            _delete_except(path, kept)
        else:
            delete(path)
