"""Completes a job's copy of its project from the submitter's own folder, if the job can read that on this node. Blocks.

A program that is given the project's path expects the ignored files and the repository there. The files are copied and
not linked, so that all of the job's writes stay private and have snapshots. A copy is an output only after a change.
"""

from __future__ import annotations

import os
import posixpath
import shutil
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgpack

from coordination.job_warnings import first_of
from coordination.jobs.values import ignored_files
from coordination.jobs.values.ignored_files import REMEDY, VARIABLE, IgnoredFiles
from coordination.wording import size_of
from p2p.job_folder.folder_scan import Stamp
from p2p.job_folder.image_layout import DIRECTORY
from p2p.job_folder.small_files import write_new
from p2p.snapshots.listing.uploaded_project import IGNORED_COPIES
from p2p.system import disk_space
from p2p.transfer.durable import delete
from p2p.transfer.holes import copy_file
from p2p.transfer.sending import credentials
from p2p.transfer.sending.choose import MARKS, NEVER_SENT, OF_A_NODE, folders_above
from p2p.transfer.sending.omitted import covers, directory_of
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.workspace import input_notes, private_repository

MAX_BYTES = 1_000_000_000
MAX_SHARE_OF_FREE_DISK = 0.1
MAX_PATHS = 50_000


class _TooLarge(Exception):
    pass


def add(job: LocalJob, stop: threading.Event) -> None:
    """Call it on the job's behalf. Raises ValueError if the job's variable is invalid."""
    notes = input_notes.read(job.folder)
    copier = IgnoredFileCopier(ignored_files.unpacked(job.spec.env[VARIABLE]), job.work, [*job.spec.inputs], stop)
    notes.warnings.extend(copier.copy())
    write_new(job.folder / IGNORED_COPIES, msgpack.packb(copier.copied))
    input_notes.write(job.folder, notes)


class IgnoredFileCopier:
    """Copies the files of each pattern whole or not at all, and replaces nothing in `work`."""

    def __init__(self, ignored: IgnoredFiles, work: Path, inputs: list[str], stop: threading.Event) -> None:
        self._source = Path(ignored.folder)
        self._patterns = ignored.patterns
        self._skipped = {*ignored.withheld, *map(posixpath.normpath, inputs)}
        self._work = work.resolve()
        self._stop = stop
        self._free_bytes = min(MAX_BYTES, int(MAX_SHARE_OF_FREE_DISK * disk_space.usage(work).free))
        self._credentials: list[str] = []
        self.copied: dict[bytes, tuple[int, int]] = {}

    def copy(self) -> list[str]:
        """Returns the warnings."""
        try:
            os.scandir(self._source).close()
        except OSError:
            return []  # `run` has warned that only a node with the folder has these files
        warnings = []
        try:
            private_repository.create(self._source, self._work)
        except OSError as error:
            warnings.append(f".git was not copied ({error.strerror}); if the job needs it, {REMEDY}")
        for pattern in self._patterns:
            try:
                self._copy_all(self._without_credentials(self._measured(pattern)))
            except (_TooLarge, OSError) as error:
                warnings.append(f"the ignored {pattern!r} was not copied ({error}); if the job needs it, {REMEDY}")
        if self._credentials:
            warnings.append(f"credentials not copied: {first_of(self._credentials)}; if the job needs one, {REMEDY}")
        return warnings

    def _without_credentials(self, sizes: dict[str, int]) -> dict[str, int]:
        """A program that archives its folder would put them in the cluster's store."""
        encoded = {os.fsencode(path): size for path, size in sizes.items()}
        found = set(map(os.fsdecode, credentials.find(self._source, encoded, None)))
        self._credentials += sorted(found)
        return {path: size for path, size in sizes.items() if path not in found}

    def _measured(self, pattern: str) -> dict[str, int]:
        sizes: dict[str, int] = {}
        total = 0
        for path, stamp in self._walk(pattern):
            if covers(pattern, path) and not os.path.lexists(self._work / path):
                sizes[path] = stamp.size if stamp.is_file else 0
                total += sizes[path]
            if total > self._free_bytes:
                raise _TooLarge(f"it has more than {size_of(self._free_bytes)}")
        return sizes

    def _walk(self, pattern: str) -> Iterator[tuple[str, Stamp]]:
        """Files and folders. Links are followed, because a write through a copied link would have no snapshot."""
        has_wildcard = posixpath.basename(pattern).startswith("*")
        top = directory_of(pattern) if has_wildcard else pattern.rstrip("/")
        waiting = [top] if self._skipped.isdisjoint(folders_above([top])) else []
        seen = len(self.copied)
        while waiting and not self._stop.is_set():
            path = waiting.pop()
            if path in self._skipped or not (self._source / path).exists():
                continue
            stamp = Stamp.of((self._source / path).stat())
            if stamp.is_file:
                yield path, stamp
            elif stamp.is_directory and (path == top or "**" in pattern or covers(pattern, path)):
                names = {child.name for child in (self._source / path).iterdir()}
                if MARKS.isdisjoint(names) and not names >= OF_A_NODE:
                    seen += len(names)
                    if seen > MAX_PATHS:
                        raise _TooLarge(f"the project has more than {MAX_PATHS:,} ignored files")
                    waiting += (posixpath.join(path, name) for name in names - NEVER_SENT)
                    yield path, stamp

    def _copy_all(self, sizes: dict[str, int]) -> None:
        created: list[str] = []
        try:
            for path in sorted(sizes.keys() | folders_above(sizes)):
                target = self._work / path
                is_behind_link = Path(os.path.realpath(target.parent)) != target.parent
                if not (self._stop.is_set() or is_behind_link or os.path.lexists(target)):
                    created.append(path)
                    self.copied[os.fsencode(path)] = _copy(self._source / path, target)
        except OSError:
            for path in reversed(created):
                self.copied.pop(os.fsencode(path), None)
                delete(self._work / path)
            raise
        self._free_bytes -= sum(sizes.values())


def _copy(source: Path, target: Path) -> tuple[int, int]:
    if source.is_dir():
        target.mkdir(mode=source.stat().st_mode & 0o777 | 0o700)
        return DIRECTORY
    target.touch(mode=0o600)
    copy_file(source, target)
    with suppress(OSError):  # some volumes have fixed modes
        shutil.copystat(source, target)
    return Stamp.of(target.stat()).last_change
