"""Private copies of inputs, which pass from one job to the next. Blocks; may be called from any thread.

A copy belongs to one running attempt, so no job can change what another reads. When the attempt has finished, the next
job with the same input takes over the unchanged files by renaming them, and only the others are copied from the store.
Files that the first job created or changed stay in its folder. `tidy` *parks* the copies that no job has taken: it
moves them out of the attempts' folders, where they would count against the retention of logs.

::

    jobs/.input-copies/ROOT+TOKEN+ATTEMPT   a record: where the copy is, and the `Stamp` of each of its files
    jobs/.input-copies/TOKEN                the files of a parked copy, whose ATTEMPT is empty

The copies of a confined job pass only to jobs of its user, because it may keep a file open. Their ROOT ends with
``@USER``, a digest. A copy whose files have their original times has ``-timed`` after its root.

Copies are not synced to the disk, so a record is valid only until the machine restarts.
"""

from __future__ import annotations

import errno
import mmap
import os
import secrets
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import cache, cached_property
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import msgpack

from p2p.filestore.freeing.cleaner import NoRoom
from p2p.filestore.storing.store import Store
from p2p.filestore.storing.unpack import Write
from p2p.job_folder import job_moves
from p2p.runner.confinement import behalf
from p2p.system import disk_space
from p2p.system.reach import Reach
from p2p.transfer.content import digest_of
from p2p.transfer.durable import delete
from p2p.transfer.holes import LEAST_BYTES
from p2p.transfer.times import NO_TIMES, Times, of_folders
from p2p.transfer.tree import Entry, Tree
from p2p.worker.folders.job_folders import INPUT_COPIES
from p2p.worker.inputs.input_times import set_time

BLOCK_BYTES = 4096
REUSED_BYTES = 16 << 20  # a smaller input is simply copied for each job
LARGE_BYTES = 256 << 20
IDLE_SECONDS, LARGE_IDLE_SECONDS = 600.0, 86_400.0  # how long an unused copy is kept
FREE_SHARE = 0.1  # unused copies are deleted while less than this fraction of the disk is free
RESERVE_BYTES = 256 << 20  # a copy leaves this much of the disk free
BACKDATE_SECONDS = 2  # a write changes a file's time even where timestamps are this coarse
SECOND_NS = 1_000_000_000

Stamp = tuple[int, ...]
_MTIME = 4  # its position in a Stamp, which ends with the ctime


class Stopped(Exception):
    """The job was cancelled while its input was being copied."""


class InputCopy(NamedTuple):
    boot: str
    folder: bytes
    size: int
    stamps: dict[bytes, Stamp]  # by path in the tree


def disk_bytes(tree: Tree, store: Store) -> int:
    """Roughly the space that a copy takes. Does not block."""
    held = store.find(tree.root)
    return sum(max(entry.size, BLOCK_BYTES) for entry in tree.entries) - (held.hole_bytes if held else 0)


class InputCopies:
    """The copies in the attempts' folders under `jobs`. `running` returns the names of the folders in use."""

    def __init__(self, store: Store, jobs: Path, running: Callable[[], Collection[str]]) -> None:
        self._store, self._jobs, self._folder, self._running = store, jobs, jobs / INPUT_COPIES, running
        self._lock = threading.Lock()
        self._moving: set[str] = set()  # tokens of copies that are in use here and have no record meanwhile
        self._promised_bytes = 0  # that copies in progress have yet to write
        self.free_others: Callable[[int], None] = lambda free_bytes: None  # `free` for the copies of windows

    def can_clone(self, tree: Tree, folder: Path) -> bool:
        """Whether a copy in `folder` would share its blocks with the store."""
        entry = next((entry for entry in tree.entries if entry.size), None)
        return entry is not None and self._store.can_clone(entry, folder)

    def place(
        self,
        tree: Tree,
        target: Path,
        attempt: str | None,
        stop: threading.Event,
        user: str = "",
        write: Write | None = None,
        times: Times = NO_TIMES,
    ) -> int:
        """Writes `tree` at `target`, where nothing may be in its way. Later jobs reuse the files once the `attempt` has
        finished; with None, no files are reused. `user` is that of a confined job. Returns the bytes of disk that were
        written. `write` makes the files of a tree that is not in the store. A file that `times` lacks gets the time of
        its copy. Raises Missing, NoRoom, Stopped."""
        top, size = os.fsencode(target), disk_bytes(tree, self._store)
        _make_skeleton(tree, top)
        stamps: dict[bytes, Stamp] = {}
        key = f"{tree.root}-timed" if times else tree.root
        key = f"{key}@{digest_of(user.encode()).hex()[:32]}" if user else key
        if attempt is not None and size >= REUSED_BYTES:
            stamps = behalf.by_node(self._take_over, key, top, attempt)
            if times:  # the earlier job may have had another version with the same content
                stamps |= {
                    path: _dated(_at(top, path), times.get(path))
                    for path, stamp in stamps.items()
                    if stamp[_MTIME] != times.get(path)
                }
        missing = [entry for entry in tree.entries if entry.is_file and entry.path not in stamps]
        clones = write is None and bool(missing) and size >= REUSED_BYTES and self.can_clone(tree, target.parent)
        copied = [entry for entry in missing if self._store.content.is_packed(entry.object)] if clones else missing
        written = sum(map(self._disk_bytes, copied))
        with self._room_for(written if size >= REUSED_BYTES else 0) as wrote:
            for entry in missing:
                if stop.is_set():
                    raise Stopped
                self._write(entry, path := _at(top, entry.path), write, clone=clones)
                stamps[entry.path] = _dated(path, times.get(entry.path))
                wrote(self._disk_bytes(entry))
        if times:
            _date_links_and_folders(top, times, stamps)
        if attempt is not None and size >= REUSED_BYTES and behalf.by_node(lambda: self._detects_writes):
            if times:
                stamps = {path: stamp for path, stamp in stamps.items() if shows_writes(*stamp[_MTIME:])}
            behalf.by_node(
                self._record, key, secrets.token_hex(8), attempt, InputCopy(behalf.by_node(_boot), top, size, stamps)
            )
        return written

    def _disk_bytes(self, entry: Entry) -> int:
        size = entry.size if entry.size < LEAST_BYTES else behalf.by_node(self._store.data_bytes, entry)
        return max(size, BLOCK_BYTES)

    def _take_over(self, key: str, top: bytes, attempt: str) -> dict[bytes, Stamp]:
        with self._idle_copy(f"{key}+") as copy:
            return (
                {} if copy is None else behalf.run(None, self._reach(key, copy, self._jobs / attempt), _move, copy, top)
            )

    def _reach(self, key: str, copy: InputCopy, *others: Path) -> Reach | None:
        """For moving the files of a confined job, which may have left a process that puts links on their way."""
        if "@" not in key:
            return None
        holders = [
            ancestor
            for ancestor in Path(os.fsdecode(copy.folder)).parents
            if ancestor.parent in (self._jobs, self._folder)
        ]
        return Reach(write=tuple(map(os.path.realpath, [*holders[:1], *others])))

    def _write(self, entry: Entry, path: bytes, write: Write | None, *, clone: bool) -> None:
        entry, target = entry._replace(mode=entry.mode | 0o600), Path(os.fsdecode(path))
        if write is not None:
            write(entry, target)
        elif not (clone and self._store.clone_object(entry, target)):
            self._store.copy_object(entry, target)

    @contextmanager
    def _room_for(self, size: int) -> Iterator[Callable[[int], None]]:
        """Reserves disk space. Yields a function that is called with the bytes written since its last call."""

        def wrote(count: int) -> None:
            nonlocal size
            with self._lock:
                self._promised_bytes -= min(count, size)
                size -= min(count, size)

        with self._lock:
            others = self._promised_bytes
            self._promised_bytes += size
        try:
            lacking = behalf.by_node(self.free, others + size + RESERVE_BYTES) if size else 0
            if lacking:
                raise NoRoom(f"a private copy needs {size / 1e9:.1f} GB, and the disk is {lacking / 1e9:.1f} GB short")
            yield wrote
        finally:
            wrote(size)

    def detects_writes(self) -> bool:
        """Whether a copy may pass to another job, because every change to it can be seen."""
        return self._detects_writes

    @cached_property
    def _detects_writes(self) -> bool:
        """Whether a write through mmap changes a file's time on this file system. On tmpfs it does not."""
        with tempfile.TemporaryFile(dir=self._jobs, buffering=0) as file:
            file.write(b"0")
            os.utime(file.fileno(), (0, 0))
            try:
                with mmap.mmap(file.fileno(), 1) as mapped:
                    mapped[0] += 1
            except OSError:
                return True  # jobs cannot write through mmap either
            return os.fstat(file.fileno()).st_mtime != 0

    # -- records -----------------------------------------------------------------------------------------------------

    def _record(self, root: str, token: str, attempt: str, copy: InputCopy) -> None:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        packed = msgpack.packb(copy)
        with self._lock:
            (self._folder / f"{root}+{token}+{attempt}").write_bytes(packed)

    def _idle(self) -> list[str]:
        """The names of the records whose copies no attempt uses, the oldest first. The caller holds the lock."""
        records = {path.name: path.stat().st_mtime for path in self._folder.glob("*+*+*")}
        running = self._running()
        return sorted((name for name in records if name.split("+", 2)[2] not in running), key=records.__getitem__)

    @contextmanager
    def _idle_copy(self, prefix: str) -> Iterator[InputCopy | None]:
        """Takes the newest idle copy whose record's name starts with `prefix`, and deletes that record. Files that the
        caller does not move are deleted afterwards, unless they are in an attempt's folder."""
        with self._lock:
            name = next((name for name in reversed(self._idle()) if name.startswith(prefix)), None)
            if name is not None:
                packed = (self._folder / name).read_bytes()
                (self._folder / name).unlink()
                self._moving.add(token := name.split("+")[1])
        if name is None:
            yield None
            return
        try:
            yield _decode(packed)
        finally:
            delete(self._folder / token)
            self._moving.discard(token)

    # -- deleting ----------------------------------------------------------------------------------------------------

    def free(self, free_bytes: int, *, parked_only: bool = False) -> int:
        """Deletes idle copies, oldest first, until `free_bytes` are free. Returns the bytes still lacking.
        `parked_only` spares the attempts' folders, and is safe before the node knows which attempts are running."""
        with self._lock:
            names = [name for name in self._idle() if name.endswith("+") or not parked_only]
        for name in names:
            if disk_space.usage(self._jobs).free >= free_bytes:
                break
            self._drop(name)
        self.free_others(free_bytes)
        return max(free_bytes - disk_space.usage(self._jobs).free, 0) if self._jobs.exists() else 0

    def _drop(self, name: str) -> None:
        with self._idle_copy(name) as copy:
            if copy is not None:
                behalf.run(None, self._reach(name.partition("+")[0], copy), _unlink, copy)

    def tidy(self) -> None:
        """Parks idle copies, and deletes those that are old or take scarce space."""
        if not self._folder.exists():
            return
        self.free(int(disk_space.usage(self._jobs).total * FREE_SHARE))
        with self._lock:
            idle, names = self._idle(), [path.name for path in self._folder.iterdir()]
            tokens = self._moving.union(name.split("+")[1] for name in names if "+" in name)
        for name in names:
            if "+" not in name and name not in tokens:
                delete(self._folder / name)  # a move was interrupted
        for name in idle:
            if not name.endswith("+"):
                self._park(name)
            elif self._has_expired(name):
                self._drop(name)

    def _has_expired(self, name: str) -> bool:
        try:
            age = time.time() - (self._folder / name).stat().st_mtime
            if age < IDLE_SECONDS:
                return False
            copy = _decode((self._folder / name).read_bytes())
        except FileNotFoundError:  # a job has taken it
            return False
        return copy is None or copy.size < LARGE_BYTES or age >= LARGE_IDLE_SECONDS

    def _park(self, name: str) -> None:
        key, token = name.partition("+")[0], secrets.token_hex(8)
        top = os.fsencode(self._folder / token) + b"/copy" * ("@" in key)  # even one file has a directory to itself
        self._moving.add(token)
        try:
            with self._idle_copy(name) as copy:
                if copy is not None:
                    for parent in {_at(top, path).rpartition(b"/")[0] for path in copy.stamps}:
                        os.makedirs(parent, exist_ok=True)  # noqa: PTH103
                    if stamps := behalf.run(None, self._reach(key, copy, self._folder / token), _move, copy, top):
                        self._record(key, token, "", copy._replace(folder=top, stamps=stamps))
        finally:
            self._moving.discard(token)


# Paths are bytes below: with 100,000 files, making a Path for each takes longer than the system calls.


def _make_skeleton(tree: Tree, top: bytes) -> None:
    for path, entry in sorted(item for item in tree.by_path().items() if item[1] is None or item[1].is_link):
        if entry is None:
            with suppress(FileExistsError):
                os.mkdir(_at(top, path))  # noqa: PTH102
        else:
            os.symlink(entry.content, _at(top, path))  # noqa: PTH211


def _dated(path: bytes, time_ns: int | None) -> Stamp:
    """Sets the time of a file, and returns its new stamp."""
    if time_ns is None:
        time_ns = time.time_ns() - BACKDATE_SECONDS * SECOND_NS
    os.utime(path, ns=(time_ns, time_ns))
    return _stamp(path)


def _date_links_and_folders(top: bytes, times: Times, files: Collection[bytes]) -> None:
    for path, time_ns in chain(times.items(), of_folders(times).items()):
        if path not in files:
            set_time(_at(top, path), time_ns)


def shows_writes(mtime_ns: int, ctime_ns: int) -> bool:
    """Where timestamps are whole seconds, a write may not change those of a file whose own time is the present."""
    return bool(ctime_ns % SECOND_NS) or abs(ctime_ns - mtime_ns) >= BACKDATE_SECONDS * SECOND_NS


def _move(copy: InputCopy, top: bytes) -> dict[bytes, Stamp]:
    """Renames the unchanged files of a copy into `top`, and returns their new stamps."""
    moved = {}
    for path, source in _unchanged(copy):
        try:
            job_moves.rename(source, _at(top, path))
        except OSError as error:  # the attempt's folder is being deleted, or the job has made a directory read-only
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise
        else:
            moved[path] = _stamp(_at(top, path))
    return moved


def _unlink(copy: InputCopy) -> None:
    for _, source in _unchanged(copy):
        with suppress(OSError):
            os.unlink(source)  # noqa: PTH108


def _unchanged(copy: InputCopy) -> Iterator[tuple[bytes, bytes]]:
    """The path in the tree and the location of each file that no job has changed, linked or moved."""
    is_real = cache(lambda folder: os.path.realpath(folder) == folder)  # a job may move a directory and leave a link
    for path, stamp in copy.stamps.items():
        source = _at(copy.folder, path)
        try:
            unchanged = _stamp(source) == stamp and is_real(source.rpartition(b"/")[0])
        except OSError:
            continue
        if unchanged:
            yield path, source


def _stamp(path: bytes) -> Stamp:
    status = os.lstat(path)
    return status.st_ino, status.st_mode, status.st_nlink, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _at(top: bytes, path: bytes) -> bytes:
    return top + b"/" + path if path else top


def _decode(packed: bytes) -> InputCopy | None:
    try:
        copy = InputCopy(*msgpack.unpackb(packed, use_list=False))
    except (ValueError, TypeError):
        return None
    return copy if copy.boot == _boot() else None


@cache
def _boot() -> str:
    """Identifies this run of the machine, or of the container, whose first process starts with it."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return secrets.token_hex(8)
    with suppress(OSError):
        boot += Path("/proc/1/stat").read_bytes().rpartition(b")")[2].split()[19].decode()
    return boot
