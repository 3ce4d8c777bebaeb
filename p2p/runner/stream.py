"""The files of one log stream. The offset of a byte is the number of bytes that the job wrote before it.

    stdout      appended to by the job. Output that the cap has dropped is a hole at the start of the file.
    stdout.cut  the number of truncations, and the offsets at which the other two files start. The file is truncated
                only if holes are unsupported or it exceeds `MAX_FILE_BYTES`.
    stdout.old  the part that was copied before the last truncation

Offsets never change, so a reader can resume after a disconnect. The node reads these files while the runner cuts them.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from p2p.system.portable import READ_NO_FOLLOW

CHUNK = 64 << 10
MAX_FILE_BYTES = 1 << 40  # of a sparse file; ext4's limit is 16 TiB, where the job's writes would fail
CUTTING_SECONDS = 1.0  # a cut takes milliseconds; a longer one was interrupted by the runner's exit
_LOOK_AGAIN_SECONDS = 0.002


class StreamCut(NamedTuple):
    """The content of ``<stream>.cut``. While ``number`` is odd, the stream is being cut."""

    number: int = 0
    live_from: int = 0  # the offset of the live file's first byte
    old_from: int = 0  # of the first byte of ``.old``

    @property
    def under_way(self) -> bool:
        return self.number % 2 == 1


class KeptRange(NamedTuple):
    """The part of a stream that is kept: from offset ``start`` to ``size``, the number of bytes ever written."""

    start: int
    size: int


class CapturedStream:
    """Reads a stream. Every method blocks, raises ``OSError`` if the disk fails, and treats a missing file as empty."""

    __slots__ = ("_cut_path", "old_path", "path")

    def __init__(self, path: str) -> None:
        self.path, self.old_path, self._cut_path = path, path + ".old", path + ".cut"

    def look(self) -> KeptRange:
        for cut in self._between_cuts():
            with _opened(self.path) as live:
                size = cut.live_from + _size(live)
                start = cut.live_from + data_from(live, 0)
            with _opened(self.old_path) as old:
                if _size(old) and start == cut.live_from:
                    start = cut.old_from
        return KeptRange(start, size)

    def read(self, offset: int, most: int) -> tuple[int, bytes]:
        """Returns (offset, up to ``most`` bytes), starting at the first kept byte at or after ``offset``."""
        at, chunk = offset, b""
        for cut in self._between_cuts():
            at, chunk = self._read(cut, offset, most)
        return at, chunk

    def chunks(self, offset: int, end: int) -> Iterator[tuple[int, bytes]]:
        """Yields the kept parts of [offset, end) with their offsets. There may be gaps between chunks."""
        while offset < end:
            offset, chunk = self.read(offset, min(CHUNK, end - offset))
            chunk = chunk[: max(end - offset, 0)]
            if not chunk:
                return
            yield offset, chunk
            offset += len(chunk)

    def last_lines(self, wanted: int, kept: KeptRange) -> int:
        """The offset at which the last ``wanted`` lines begin, as far as they are kept."""
        at, found = kept.size, 0
        if wanted == 0:
            return at
        while at > kept.start:
            begin = max(at - CHUNK, kept.start)
            first, block = self._unbroken(begin, at)
            cut = len(block) - (at == kept.size and block.endswith(b"\n"))
            while (cut := block.rfind(b"\n", 0, cut)) >= 0:
                found += 1
                if found == wanted:
                    return first + cut + 1
            if first != begin:
                return first  # earlier output was dropped
            at = begin
        return kept.start

    def _unbroken(self, begin: int, end: int) -> tuple[int, bytes]:
        """The offset and bytes of the last contiguous part of [begin, end)."""
        first, block = begin, b""
        for offset, piece in self.chunks(begin, end):
            if offset != first + len(block):
                first, block = offset, b""
            block += piece
        return first, block

    def read_cut(self) -> StreamCut:
        """All numbers are zero if the stream was never cut by copying."""
        try:
            with open(self._cut_path, encoding="ascii", opener=_open_unless_link) as file:
                number, live_from, old_from = map(int, file.read(100).split())
        except (FileNotFoundError, NotADirectoryError, ValueError):
            return StreamCut()
        return StreamCut(number, live_from, old_from)

    def write_cut(self, cut: StreamCut) -> None:
        """Atomic: readers see the old content or the new one."""
        draft = Path(self._cut_path + ".new")
        draft.unlink(missing_ok=True)  # the job may have put a link there
        with draft.open("x", encoding="ascii") as file:
            file.write(f"{cut.number} {cut.live_from} {cut.old_from}\n")
        draft.replace(self._cut_path)

    def _between_cuts(self) -> Iterator[StreamCut]:
        """Yields the current cut, and yields again if the stream was cut while the caller was reading."""
        give_up = time.monotonic() + CUTTING_SECONDS
        cut = self.read_cut()
        while True:
            late = time.monotonic() > give_up
            if not cut.under_way or late:
                yield cut
                after = self.read_cut()
                if after == cut or late:
                    return
                cut = after
            else:
                time.sleep(_LOOK_AGAIN_SECONDS)
                cut = self.read_cut()

    def _read(self, cut: StreamCut, offset: int, most: int) -> tuple[int, bytes]:
        if offset < cut.live_from:
            with _opened(self.old_path) as old:
                at = max(offset - cut.old_from, 0)
                if at < _size(old):
                    chunk = os.pread(old, min(most, cut.live_from - cut.old_from - at), at)
                    if chunk:
                        return cut.old_from + at, chunk
            offset = cut.live_from
        with _opened(self.path) as live:
            if live < 0:
                return offset, b""
            at = data_from(live, offset - cut.live_from)
            while True:
                chunk = os.pread(live, most, at)
                # A hole reads as zeros. Bytes that were dropped just before this read must not be returned.
                begins = data_from(live, at) if chunk else at
                if begins == at:
                    return cut.live_from + at, chunk
                at = begins


@contextlib.contextmanager
def _opened(path: str) -> Iterator[int]:
    """A descriptor, or -1 if there is no regular file."""
    try:
        fd = os.open(path, READ_NO_FOLLOW)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ELOOP, errno.ENXIO, errno.ENOTDIR):
            raise
        yield -1
        return
    try:
        yield fd if stat.S_ISREG(os.fstat(fd).st_mode) else -1
    finally:
        os.close(fd)


def _size(fd: int) -> int:
    return os.fstat(fd).st_size if fd >= 0 else 0


def size_of(path: str) -> int:
    """0 if it is not a regular file: a job may have put a pipe there, and opening that would block."""
    try:
        status = os.lstat(path)
    except OSError:
        return 0
    return status.st_size if stat.S_ISREG(status.st_mode) else 0


def data_from(fd: int, at: int) -> int:
    """The first offset from ``at`` on that is not in a hole; the end of the file if there is none."""
    if fd < 0:
        return 0
    size = _size(fd)  # read before the search for data: what is written meanwhile is not a hole
    try:
        if os.pread(fd, 1, at) != b"\0":  # on ZFS, a seek would sync the whole pool
            return at
        return os.lseek(fd, at, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            return at  # this file system does not report holes, so the runner has made none
        return max(at, size)


def _open_unless_link(path: str, _flags: int) -> int:
    try:
        return os.open(path, READ_NO_FOLLOW)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise FileNotFoundError(path) from None
        raise


def gap_notice(dropped: int, *, is_line_open: bool = False) -> bytes:
    """`is_line_open`: the bytes before the gap did not end with a newline."""
    start = b"\n" if is_line_open else b""
    return start + b"[p2p: %d bytes were dropped here, the log is capped]\n" % dropped
