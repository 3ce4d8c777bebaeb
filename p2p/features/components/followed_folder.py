"""Writes the files of a followed component into the folder of one follower (docs/internals/snapshots.md). Blocks.

The job controls the folder and its ledger, so call these methods on its behalf (`LocalJob.act`). They raise OSError.
"""

from __future__ import annotations

import fcntl
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

import msgpack

from coordination.job_warnings import FOLLOWED_CONFLICT, FOLLOWED_NOT_KEPT, NOT_DELIVERED, JobWarning, first_of
from p2p.filestore.store import Store
from p2p.runner.confinement.behalf import by_node
from p2p.system.syscalls import sync_file_system
from p2p.transfer.content import hash_file
from p2p.transfer.durable import delete
from p2p.transfer.tree import MAX_BYTES, Entry, shown
from p2p.worker import job_moves
from p2p.worker.folder_layout import FOLLOW
from p2p.worker.folder_scan import read_manifest, walk
from p2p.worker.local_job import LocalJob
from p2p.worker.reports.small_files import opened, write_new
from p2p.worker.snapshots.followed import Save

STEP_NS = 1_000  # between the times of two files, which a float can tell apart
WITHHELD_SECONDS = 120.0  # before a warning about a file that its source does not close


class _File(NamedTuple):
    """An entry of the ledger. An uploaded file has no `source`."""

    mtime_ns: int
    source: str = ""
    content: bytes = b""
    saved_ns: int = 0  # at its source


class FollowedFolder:
    def __init__(self, job: LocalJob, path: str, paused: Callable[[], AbstractContextManager[None]]) -> None:
        self.job, self._path, self._paused, self._top = job, path, paused, job.cwd / path
        self._is_private, whole = job.cwd.is_relative_to(job.folder), job.spec.component or {"job": ""}
        beside = job.folder / FOLLOW / path if self._is_private else self._top.parent / FOLLOW / self._top.name
        self._state, self._changing = beside / whole["job"], threading.Lock()
        self._renamed, self._displaced = set[str](), set[str]()
        self._withheld: dict[str, dict[bytes, float]] = {}  # by source: since when each file has been unfinished

    def mark_as_source(self) -> None:
        """Followers in the same directory of a host need no copies, and must not replace newer files."""
        self._state.mkdir(parents=True, exist_ok=True)
        write_new(self._state / self.job.id, msgpack.packb(self.job.attempt))

    def prepare(self) -> None:
        self._make_folders()
        if self._is_private:
            write_new(self._state / "ledger", msgpack.packb([{}, {name: _File(at) for name, at in self._files()}]))

    def _make_folders(self) -> None:
        if not self._is_direct(self._top):
            raise NotADirectoryError(f"the followed folder {self._path!r} is reached through a link")
        for folder in (self._top, self._state):
            folder.mkdir(parents=True, exist_ok=True)

    def _is_direct(self, path: Path) -> bool:
        return path.resolve() == self.job.cwd.resolve() / path.relative_to(self.job.cwd)

    def _files(self) -> Iterator[tuple[bytes, int]]:
        found = walk(self._top, skips=lambda path, name: False, is_foreign=lambda path, names: False)
        return ((name, stamp.mtime_ns) for name, stamp, _ in found if not stamp.is_directory)

    def _ledger(self) -> tuple[dict[str, tuple[int, int]], dict[bytes, _File]]:
        """The version of each source, and the files that were delivered."""
        versions, rows = read_manifest(self._state / "ledger", MAX_BYTES) or ({}, {})
        return versions, {name: _File(*row) for name, row in rows.items()}

    def deliver(self, saves: Sequence[Save], store: Store, make_room: Callable[[int], None]) -> None:
        """Raises Missing, and BlockingIOError during a delivery for another follower in the same directory."""
        self._make_folders()
        for save in saves:
            since = self._withheld.get(save.source, {})
            self._withheld[save.source] = {name: since.get(name, time.monotonic()) for name in save.unfinished}
        with self._changing, ExitStack() as stack:
            stack.callback(os.close, lock := os.open(self._state / "lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            versions, before = self._ledger()
            saves = [save for save in saves if save.version > versions.get(save.source, ())]
            saves = [save for save in saves if save.version[0] > (read_manifest(self._state / save.job) or 0)]
            after, new = self._plan(before, saves)
            by_node(make_room, sum(entry.size for entry in new.values()))
            delete(staged := self._state / "staged")
            stack.callback(delete, staged)
            moved = [name for name, entry in new.items() if self._stage(name, entry, before.get(name), store)]
            if not self._is_private:  # the next attempt trusts the ledger, also after a power cut
                sync_file_system(lock)
            gone = {name: before[name] for name in before.keys() - after.keys()}
            with ExitStack() as pause:
                if len(moved) + len(gone) > 1:
                    by_node(pause.enter_context, self._paused())
                self._commit({name: before.get(name) for name in moved}, gone)
            after |= {name: after[name]._replace(mtime_ns=_mtime(self._top / os.fsdecode(name))) for name in new}
            versions |= {save.source: save.version for save in saves}
            write_new(self._state / "draft", msgpack.packb([versions, after]))
            (self._state / "draft").replace(self._state / "ledger")

    def _plan(self, before: dict[bytes, _File], saves: Sequence[Save]) -> tuple[dict[bytes, _File], dict[bytes, Entry]]:
        """The next ledger, and the files to write, the oldest first."""
        has = {
            save.source: {*save.files, *save.unfinished, *(_marked(one, save.source) for one in save.unfinished)}
            for save in saves
        }
        has[""] = before.keys() - {path for save in saves for path in save.deleted}
        after = {name: one for name, one in before.items() if name in has.get(one.source, (name,))}
        changed = []
        for save in saves:
            for path, (entry, saved_ns) in save.files.items():
                name, other = path, after.get(path, _File(0))
                is_taken = other.source not in ("", save.source)
                if (marked := _marked(path, save.source)) in before or (is_taken and other.content != entry.content):
                    name, other = marked, before.get(marked, _File(0))
                    self._renamed.add(shown(name))
                elif is_taken:
                    continue
                after[name] = _File(other.mtime_ns, save.source, entry.content, saved_ns)
                if after[name] != other:
                    changed.append((saved_ns, -entry.size, name, entry))
        return after, {name: entry for _, _, name, entry in sorted(changed)}

    def _stage(self, name: bytes, entry: Entry, old: _File | None, store: Store) -> bool:
        """Returns False for a file that is there already, such as an uploaded one."""
        with opened(present := self._top / os.fsdecode(name)) as handle:
            is_unknown = old is None or not old.source or old.mtime_ns != _mtime(present)
            if handle is not None and is_unknown and hash_file(handle) == (entry.size, entry.content):
                return False
        staged = self._state / "staged" / os.fsdecode(name)
        if any(folder.is_symlink() for folder in staged.parents[: name.count(b"/")]):
            raise NotADirectoryError(f"{os.fsdecode(name)!r} is below a link of another copy")
        staged.parent.mkdir(parents=True, exist_ok=True)
        if entry.is_link:
            staged.symlink_to(os.fsdecode(entry.content))
        else:  # the program of an image may change to another user
            store.copy_object(entry._replace(mode=entry.mode | (0o644 if self.job.spec.image else 0o600)), staged)
        return True

    def _commit(self, moved: dict[bytes, _File | None], gone: dict[bytes, _File]) -> None:
        """A new directory appears with all of its files. Whatever the follower has written is moved aside, or stays."""
        staged, at = self._state / "staged", max([time.time_ns(), *(old.mtime_ns for old in moved.values() if old)])
        for n, name in enumerate(moved, 1):
            os.utime(staged / os.fsdecode(name), ns=(at + n * STEP_NS,) * 2, follow_symlinks=False)
        tops = {name: accumulate(name.split(b"/"), lambda *two: b"/".join(two)) for name in gone}
        retyped = (name for name in gone if (staged / os.fsdecode(name)).is_dir() or moved.keys() & tops[name])
        self._remove({name: gone[name] for name in retyped})  # a file becomes a directory, or the reverse
        for name, old in moved.items():
            steps = [*reversed((path := Path(os.fsdecode(name))).parents[:-1]), path]
            step = next(
                (one for one in steps if (self._top / one).is_symlink() or not (self._top / one).is_dir()), path
            )
            if os.path.lexists(staged / step):
                if _mtime(target := self._top / step) not in (0, old and old.mtime_ns):
                    (aside := self._state / f"displaced-{at}" / step).parent.mkdir(parents=True, exist_ok=True)
                    job_moves.rename(target, aside)
                    self._displaced.add(shown(bytes(aside)))
                job_moves.rename(staged / step, target)
        self._remove(gone)

    def _remove(self, gone: dict[bytes, _File]) -> None:
        for name, old in gone.items():
            if _mtime(path := self._top / os.fsdecode(name)) == old.mtime_ns and self._is_direct(path.parent):
                with suppress(OSError):
                    path.unlink()
                    for folder in path.parents[: name.count(b"/")]:
                        folder.rmdir()

    def warnings(self) -> Iterator[JobWarning]:
        limit = time.monotonic() - WITHHELD_SECONDS
        if late := {shown(name) for one in self._withheld.values() for name, at in one.items() if at <= limit}:
            yield NOT_DELIVERED(f"in {self._path!r} until they are closed: {first_of(sorted(late))}", path=self._path)
        if self._renamed:
            text = f"files of other copies got the names {first_of(sorted(self._renamed))}"
            yield FOLLOWED_CONFLICT(f"{text}; put $P2P_ARRAY_INDEX or the rank into their names", path=self._path)
        if self._displaced:
            yield FOLLOWED_CONFLICT(f"its own files were moved to {first_of(sorted(self._displaced))}", path=self._path)

    def not_kept(self) -> list[JobWarning]:
        """About the files that a finished job has written into the folder itself."""
        with self._changing, suppress(TypeError, ValueError, AttributeError):
            known = {(name, one.mtime_ns) for name, one in self._ledger()[1].items()}
            if self._is_private and (own := sorted(shown(name) for name, _ in set(self._files()) - known)):
                return [FOLLOWED_NOT_KEPT(f"{first_of(own)}, in the followed folder {self._top}", path=self._path)]
        return []


def _marked(name: bytes, source: str) -> bytes:
    """``0.copy3.npz`` for ``0.npz``, so that patterns such as ``game-*.npz`` match both."""
    dot = name.find(b".", name.rfind(b"/") + 2) % (len(name) + 1)
    return b"%s.%s%s" % (name[:dot], source.encode(), name[dot:])


def _mtime(path: Path) -> int:
    with suppress(FileNotFoundError, NotADirectoryError):
        return path.lstat().st_mtime_ns
    return 0
