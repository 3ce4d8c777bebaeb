"""Replaces, extends and deletes the files of a follower. Blocks. Call it on the job's behalf.

A file is delivered exactly once, even if the node is killed meanwhile. The ledger first records the *intent*: the rows
that the staged files will get. A staged file disappears when it is delivered, which shows how far the node came.
"""

from __future__ import annotations

import os
import shutil
import stat
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import accumulate
from pathlib import Path
from typing import BinaryIO

from p2p.features.components.delivery.editions import FileChangeKind, VersionContent
from p2p.features.components.delivery.ledger import DeliveredFile, DeliveryLedger, unpacked_rows
from p2p.features.components.delivery.local_folder import LocalFolder, has_content, mtime_of
from p2p.features.components.delivery.plan import DeliveryPlan, Write
from p2p.features.components.sqlite.committed import HEADER_BYTES, SIDE_SUFFIXES, is_database
from p2p.features.components.sqlite.rows import last_rows
from p2p.filestore.storing.store import Store
from p2p.job_folder import job_moves
from p2p.transfer.content import CHUNK_BYTES, read_fully, read_start
from p2p.transfer.holes import LEAST_BYTES, data_ranges, may_have_holes

STEP_NS = 1_000  # between the times of two files, which a float can tell apart
_APPEND = os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK


class FileUpdates:
    """Carries out a `plan`, apart from its databases. `number` distinguishes the plans of one round."""

    def __init__(
        self, local: LocalFolder, ledger: DeliveryLedger, plan: DeliveryPlan, number: int, store: Store
    ) -> None:
        self._store = store
        self._local = local
        self._ledger = ledger
        self._plan = plan
        self._number = number
        self._staged = local.staged / str(number)
        self._writes: dict[bytes, Write] = {}  # that are staged, the oldest first
        self._rows: dict[bytes, DeliveredFile] = {}

    @property
    def needs_pause(self) -> bool:
        """Whether the follower could see a part of this delivery, which is so for anything but one rename or
        deletion."""
        appends = any(write.append_from is not None for write in self._writes.values())
        return appends or len(self._writes) + len(self._plan.removals) > 1

    def stage(self, name: bytes, write: Write) -> None:
        """Writes the new content to a temporary file, unless the follower's file has that content already."""
        path = self._local.path(name)
        is_unknown = write.old is None or not write.old.source or write.old.mtime_ns != mtime_of(path)
        if write.append_from is None and is_unknown and has_content(path, write.version):
            self._plan.rows[name] = _row(write, path)
            return
        staged = self._staged / os.fsdecode(name)
        if any(folder.is_symlink() for folder in staged.parents[: name.count(b"/")]):
            raise NotADirectoryError(f"{os.fsdecode(name)!r} is below a link of another copy")
        staged.parent.mkdir(parents=True, exist_ok=True)
        VersionContent(write.version, self._store).write(staged, self._local.permissions, write.append_from or 0)
        self._writes[name] = write
        self._rows[name] = _row(write, staged)

    def commit(self) -> None:
        """A new directory appears with all of its files. Whatever the follower has written is moved aside, or stays."""
        self._set_times()
        ends = self._ends()
        if self._writes:
            self._ledger.record({}, intent=[self._number, self._rows, ends])
        try:
            with self._finishing_rotated():
                self._remove(self._retyped())
                for name, write in self._writes.items():
                    if name in ends:
                        self._append(name)
                    else:
                        self._replace(name, write)
                self._remove(self._plan.removals)
        except OSError:
            recover(self._local, self._ledger)
            raise
        rows = dict.fromkeys(self._plan.removals) | self._plan.rows | self._rows
        self._ledger.record(rows, self._plan.serials)

    @contextmanager
    def _finishing_rotated(self) -> Iterator[None]:
        """Gives a reader that has a rotated file open its last lines, once that file has lost its name."""
        with ExitStack() as stack:
            files = []
            for name, write in self._plan.rotated.items():
                if write.old is not None and self._local.is_unchanged(name, write.old):
                    files.append(
                        (stack.enter_context(os.fdopen(os.open(self._local.path(name), _APPEND), "ab")), write)
                    )
            yield
            for file, write in files:
                if not os.fstat(file.fileno()).st_nlink:
                    content = VersionContent(write.version, self._store)
                    file.writelines(content.blocks(write.append_from or 0, write.version.size))

    def _set_times(self) -> None:
        at = max([time.time_ns(), *(write.old.mtime_ns for write in self._writes.values() if write.old)])
        for name, row in self._rows.items():
            at += STEP_NS
            staged = self._staged / os.fsdecode(name)
            os.utime(staged, ns=(at, at), follow_symlinks=False)
            self._rows[name] = row._replace(mtime_ns=mtime_of(staged))

    def _ends(self) -> dict[bytes, tuple[int, int]]:
        """The inode and the size of each file to extend. If the follower has consumed one, the lines start another."""
        ends = {}
        for name, write in self._writes.items():
            path = self._local.path(name)
            if write.append_from is not None and mtime_of(path) and self._local.is_direct(path.parent):
                status = path.lstat()
                if stat.S_ISREG(status.st_mode):
                    ends[name] = status.st_ino, status.st_size
            if write.needs_start and (name not in ends or ends[name][1] != write.append_from):
                raise BlockingIOError(f"{os.fsdecode(name)!r} has just been consumed")  # the next plan has all of it
        return ends

    def _retyped(self) -> dict[bytes, DeliveredFile]:
        """The removals by which a file becomes a directory, or the reverse."""
        retyped = {}
        for name, row in self._plan.removals.items():
            steps = accumulate(name.split(b"/"), lambda above, below: above + b"/" + below)
            if (self._staged / os.fsdecode(name)).is_dir() or not self._writes.keys().isdisjoint(steps):
                retyped[name] = row
        return retyped

    def _append(self, name: bytes) -> None:
        staged = self._staged / os.fsdecode(name)
        handle = os.open(self._local.path(name), _APPEND)
        with os.fdopen(handle, "ab") as file, staged.open("rb") as lines:
            if (status := os.fstat(lines.fileno())).st_size >= LEAST_BYTES and may_have_holes(status):
                _append_with_holes(lines.fileno(), file, status.st_size)
            else:
                shutil.copyfileobj(lines, file, CHUNK_BYTES)
            file.flush()
            os.utime(handle, ns=(self._rows[name].mtime_ns,) * 2)
        staged.unlink()

    def _replace(self, name: bytes, write: Write) -> None:
        step = self._first_missing(Path(os.fsdecode(name)))
        if not os.path.lexists(self._staged / step):  # it has arrived with its directory
            return
        target = self._local.top / step
        old = write.old
        was_updated = old is not None and old.version is not None and old.version.kind is not FileChangeKind.WHOLE
        if was_updated and name not in self._plan.rotated:
            self._local.note_replacing(target)
        is_changed = mtime_of(target) not in (0, old and old.mtime_ns)
        if is_changed:
            self._local.move_aside(target)
        if write.version.kind is FileChangeKind.DATABASE or (old is not None and old.last_rows):
            self._remove_side_files(name)
        job_moves.rename(self._staged / step, target)

    def _first_missing(self, path: Path) -> Path:
        """The first step of a path that is not a directory in the folder."""
        for step in reversed(path.parents[:-1]):
            if (self._local.top / step).is_symlink() or not (self._local.top / step).is_dir():
                return step
        return path

    def _remove_side_files(self, database: bytes) -> None:
        """SQLite would apply them to the next database of this name."""
        for name in (database + suffix for suffix in SIDE_SUFFIXES):
            path = self._local.path(name)
            if name in self._writes or not mtime_of(path) or not self._local.is_direct(path.parent):
                continue
            if path.lstat().st_size and not name.endswith(b"-shm") and name not in self._ledger.rows:
                self._local.move_aside(path)
            else:
                path.unlink()

    def _remove(self, rows: Mapping[bytes, DeliveredFile]) -> None:
        for name, row in rows.items():
            if self._local.is_unchanged(name, row):
                if row.last_rows:
                    self._remove_side_files(name)
                self._local.remove(name)


def _append_with_holes(source: int, file: BinaryIO, size: int) -> None:
    copied = 0
    for start, end in [*data_ranges(source, 0, size), (size, size)]:
        if start > copied:
            file.flush()
            file.truncate(os.fstat(file.fileno()).st_size + start - copied)
        for offset in range(start, end, CHUNK_BYTES):
            file.write(read_fully(source, min(CHUNK_BYTES, end - offset), offset))
        copied = end


def _row(write: Write, path: Path) -> DeliveredFile:
    tables = last_rows(bytes(path)) if is_database(read_start(path, HEADER_BYTES)) else {}
    return DeliveredFile(write.source, write.version, mtime_of(path), last_rows=tables)


def recover(local: LocalFolder, ledger: DeliveryLedger) -> None:
    """Records the finished part of an interrupted delivery, and takes back half of an append."""
    if ledger.intent is None:
        return
    number, rows, ends = ledger.intent
    done = {}
    for name, row in unpacked_rows(rows).items():
        staged = local.staged / str(number) / os.fsdecode(name)
        if not os.path.lexists(staged):
            done[name] = row
        elif name in ends:
            inode, size = ends[name]
            with suppress(FileNotFoundError):
                now = local.path(name).lstat()
                if now.st_ino == inode and now.st_size >= size + staged.lstat().st_size:
                    done[name] = row
                elif now.st_ino == inode and now.st_size > size:
                    os.truncate(local.path(name), size)
    ledger.record(done)
