"""The format in which the logs and curves of attempts are stored as a tree. Blocks.

::

    pack                        msgpack: [1, stamp, {"JOB.ATTEMPT": {name: [start, size, mtime_ns, pieces]}}]
    JOB.ATTEMPT/NAME/OFFSET     a whole segment of a large file

`start` and `size` are those of `KeptRange`. A piece is ``[offset, length, bytes]``; its bytes are None if it is a
segment. Segments begin at multiples of their size, so the next copy of a growing log has the same ones, and neither
stores nor sends them again. Everything smaller is inside the pack, so that a batch of short jobs costs one file.
"""

from __future__ import annotations

import os
import stat
import tempfile
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import IO, NamedTuple

import msgpack

from p2p.filestore.storing.additions import TreeAddition
from p2p.filestore.storing.store import Missing, Store
from p2p.job_folder.small_files import MAX_PROGRESS_BYTES, names_in, opened
from p2p.runner.masking import Mask
from p2p.runner.stream import CapturedStream, KeptRange
from p2p.transfer.content import digest_of, hash_bytes, read_fully
from p2p.transfer.tree import BadTree, Entry, Tree, tree_of
from p2p.worker.inspection import python_stack
from p2p.worker.reports import progress_log, report_file

VERSION = 1
PACK = b"pack"
SEGMENT_BYTES = 1 << 20
SMALL_BYTES = 4_096  # such a file has no hole, and is read without the checks of `CapturedStream`
STREAMS = ("stdout", "stderr")
CURVES = (progress_log.FILE, progress_log.PROGRESS, report_file.REPORTS, progress_log.COLLECTED)
# The runner caps the streams. Readers of the other files use at most this many bytes at the end.
_MOST_BYTES = {
    progress_log.FILE: 2 * progress_log.MOST_BYTES,
    progress_log.PROGRESS: MAX_PROGRESS_BYTES,
    report_file.REPORTS: report_file.MOST_BYTES,
    progress_log.COLLECTED: report_file.MOST_BYTES,
    python_stack.FILE: 2 * python_stack.MOST_BYTES,
}
_NAMES = frozenset((*STREAMS, *_MOST_BYTES))
_MODE = stat.S_IFREG | 0o600


class LogFileState(NamedTuple):
    name: str
    size: int
    mtime_ns: int
    is_cut: bool  # the cap has moved a part of it into another file, see `CapturedStream`


def written_in(folder: str, names: Collection[str] = ()) -> list[LogFileState]:
    """The logs and curves in an attempt's folder that are not empty. `names` are its entries, if they are known."""
    found = []
    names = names or names_in(folder)
    for name in sorted(_NAMES.intersection(names)):
        try:
            status = os.lstat(f"{folder}/{name}")
        except OSError:
            continue
        is_cut = f"{name}.old" in names or f"{name}.cut" in names
        if stat.S_ISREG(status.st_mode) and (status.st_size or is_cut):
            found.append(LogFileState(name, status.st_size, status.st_mtime_ns, is_cut))
    return found


class TreeWriter:
    """Collects the files of attempts, and adds them to the store as one tree. A context manager. With
    `stream_bytes`, it takes only about that much of the end of stdout and stderr."""

    def __init__(self, store: Store, stream_bytes: int | None = None) -> None:
        self._store, self._stream_bytes = store, stream_bytes
        self._attempts: dict[str, dict[str, object]] = {}
        self._segments: list[Entry] = []
        self._spool: IO[bytes] | None = None  # the segments that the store lacks: the log may drop them meanwhile
        self._spooled: dict[str, int] = {}  # object id -> offset in the spool

    def __enter__(self) -> TreeWriter:
        return self

    def __exit__(self, *_: object) -> None:
        if self._spool is not None:
            self._spool.close()

    def add(self, job: str, attempt: int, folder: str, files: list[LogFileState], mask: Mask | None = None) -> int:
        """Reads these files as they are now, and returns the number of bytes. `mask` applies to the curves, which the
        job writes itself. Raises OSError."""
        key, total = f"{job}.{attempt}", 0
        stored = self._attempts[key] = {}
        for file in files:
            found = _pieces(f"{folder}/{file.name}", file, _MOST_BYTES.get(file.name, self._stream_bytes))
            try:
                found = _masked(found, mask) if mask and file.name in CURVES else found
                pieces = [self._piece(f"{key}/{file.name}", *piece) for piece in found]
            except PermissionError:
                continue  # the job has locked it, and its own node cannot show it either
            if pieces:
                stored[file.name] = (pieces[0][0], pieces[-1][0] + pieces[-1][1], file.mtime_ns, pieces)
                total += sum(length for _, length, _ in pieces)
        return total

    def _piece(self, folder: str, offset: int, data: bytes) -> tuple[int, int, bytes | None]:
        if len(data) < SEGMENT_BYTES:
            return offset, len(data), data
        entry = Entry(f"{folder}/{offset}".encode(), _MODE, len(data), digest_of(data))
        self._segments.append(entry)
        if not self._store.has_object(entry.object, entry.size):
            self._spool = self._spool or tempfile.TemporaryFile(dir=self._store.folder)  # noqa: SIM115 - see __exit__
            self._spooled[entry.object] = self._spool.tell()
            self._spool.write(data)
            self._spool.flush()
        return offset, len(data), None

    def finish(self, stamp: int, make_room: Callable[[int], None]) -> TreeAddition:
        """Returns the tree, which the caller must add to the store. One with new segments is already there. Trees with
        different stamps differ, so one can be deleted while the other is being recorded. Raises OSError, and Missing if
        the store has lost a segment since `add`."""
        pack = msgpack.packb((VERSION, stamp, self._attempts))
        entry = Entry(PACK, _MODE, len(pack), hash_bytes(pack))
        tree = tree_of([entry, *self._segments])
        if self._store.check(tree.root):
            self._store.touch(tree.root)
            return TreeAddition(tree, {})
        make_room(len(pack) + len(self._spooled) * SEGMENT_BYTES)
        if not self._spooled:
            return TreeAddition(tree, {entry.object: pack})
        arrival = self._store.receive(tree)
        for number in arrival.missing():
            part = arrival.parts[number]
            if part.object == entry.object:
                arrival.write(number, pack[part.offset : part.offset + part.length])
            elif self._spool is not None and part.object in self._spooled:
                arrival.write(number, read_fully(self._spool.fileno(), part.length, self._spooled[part.object]))
        arrival.finish()
        return TreeAddition(tree, {})


def _pieces(path: str, file: LogFileState, most_bytes: int | None) -> Iterator[tuple[int, bytes]]:
    """What is kept of a file, or about its last `most_bytes`, cut at the multiples of `SEGMENT_BYTES`."""
    if file.size <= SMALL_BYTES and not file.is_cut:
        with opened(path) as handle:
            if handle is not None and (data := read_fully(handle, file.size, 0)):
                yield 0, data
        return
    stream = CapturedStream(path)
    offset, end = stream.look()
    if most_bytes is not None:
        offset = max(offset, (end - most_bytes) // SEGMENT_BYTES * SEGMENT_BYTES)
    while offset < end:
        at, data = stream.read(offset, min(SEGMENT_BYTES - offset % SEGMENT_BYTES, end - offset))
        data = data[: max(min(SEGMENT_BYTES - at % SEGMENT_BYTES, end - at), 0)]  # the cap may have moved the start
        if not data:
            return
        yield at, data
        offset = at + len(data)


def _masked(pieces: Iterator[tuple[int, bytes]], mask: Mask) -> Iterator[tuple[int, bytes]]:
    """The pieces of a JSON file after masking, which may shorten it."""
    found = list(pieces)
    data = mask.json(b"".join(piece for _, piece in found))
    for at in range(0, len(data), SEGMENT_BYTES):
        yield found[0][0] + at, data[at : at + SEGMENT_BYTES]


class StoredStream(CapturedStream):
    """One stored file of an attempt, which reads like its original. Its methods raise what `segment` raises."""

    __slots__ = ("_kept", "_last", "_pieces", "_segment", "mtime_ns")

    def __init__(
        self,
        segment: Callable[[int], bytes],
        start: int = 0,
        size: int = 0,
        mtime_ns: int = 0,
        pieces: tuple[tuple[int, int, bytes | None], ...] = (),
    ) -> None:
        """`segment` returns the segment at an offset."""
        self._segment, self._kept, self.mtime_ns, self._pieces = segment, KeptRange(start, size), mtime_ns, pieces
        self._last = (-1, b"")  # the segment that was read last

    def look(self) -> KeptRange:
        return self._kept

    def read(self, offset: int, most: int) -> tuple[int, bytes]:
        number = bisect_right(self._pieces, offset, key=lambda piece: piece[0] + piece[1])
        if number == len(self._pieces):
            return offset, b""
        first, _, data = self._pieces[number]
        if data is None:
            if self._last[0] != first:
                self._last = first, self._segment(first)
            data = self._last[1]
        skipped = max(offset - first, 0)
        return first + skipped, data[skipped : skipped + most]


class StoredAttempt:
    """The files of one attempt in a tree. `content` returns the bytes of an entry of the tree."""

    def __init__(self, tree: Tree, job: str, attempt: int, content: Callable[[Entry], bytes]) -> None:
        """Raises what `content` raises, and Missing if the tree does not have the attempt."""
        self._key, self._content = f"{job}.{attempt}", content
        self._entries = {entry.path: entry for entry in tree.entries}
        try:
            version, _, attempts = msgpack.unpackb(content(self._entries[PACK]), use_list=False)
            if version != VERSION:
                raise BadTree(f"it has version {version}, and this build reads {VERSION}")
            self._files = attempts[self._key]
        except (KeyError, ValueError, TypeError) as error:
            raise Missing(f"the tree {tree.root[:12]} has no readable logs of this attempt: {error}") from None

    def stream(self, name: str) -> StoredStream:
        """Returns an empty stream if the attempt did not write this file."""

        def segment(offset: int) -> bytes:
            return self._content(self._entries[f"{self._key}/{name}/{offset}".encode()])

        return StoredStream(segment, *self._files.get(name, ()))

    def restore(self, folder: Path, names: tuple[str, ...]) -> None:
        """Writes these files into a folder, with their offsets and times."""
        for name in filter(self._files.__contains__, names):
            stream = self.stream(name)
            with (folder / name).open("wb") as file:
                for offset, chunk in stream.chunks(*stream.look()):
                    file.seek(offset)
                    file.write(chunk)
            os.utime(folder / name, ns=(stream.mtime_ns, stream.mtime_ns))


class EmptyAttempt(StoredAttempt):
    """An attempt that wrote nothing, and therefore has no tree."""

    def __init__(self) -> None:
        self._files = {}
