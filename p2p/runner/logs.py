"""Limits the size of a job's stdout and stderr on disk.

The job writes its files itself, so a hung runner never blocks it. When a stream exceeds its cap, the runner keeps the
newest half of the cap by punching a hole at the start of the file. Without support for holes, it copies that part to
``<stream>.old`` and truncates the file, which O_APPEND makes safe (``stream.py`` has both layouts). A stream can exceed
its cap by what is written between two checks (1 to 50 ms) and during the cut.
"""

from __future__ import annotations

import ctypes
import errno
import os
import threading
from pathlib import Path

from p2p.runner.adaptive_interval import AdaptiveInterval
from p2p.runner.stream import MAX_FILE_BYTES, CapturedStream, StreamCut, data_from, size_of

TAIL_BYTES = 4_096
TAIL_LINES = 20
MOST_SECONDS, LEAST_SECONDS = 0.05, 0.001  # between two checks
_COPY_BYTES = 1024 * 1024
_PAGE_BYTES = 4096
_PUNCH_HOLE = 0x01 | 0x02  # <linux/falloc.h>: FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE
_fallocate = ctypes.CDLL(None, use_errno=True).fallocate
_fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_longlong, ctypes.c_longlong]


def _certain_room(cap_bytes: int, size: int) -> int:
    """How much a file of this size can certainly grow, regardless of earlier cuts. See `StreamCap`."""
    return cap_bytes // 4 - size


class StreamCap:
    """The cap of one stream. Thread-safe. Pass ``holes=False`` for a file that users read with ``cat``.

    Earlier cuts leave at most three quarters of the cap, so their record is read only once the file exceeds one
    quarter.
    """

    __slots__ = ("_cap_bytes", "_cut", "_hole", "_holes", "_interval", "_lock", "_old_bytes", "_stream", "is_large")

    def __init__(self, path: str, cap_bytes: int, *, holes: bool = True) -> None:
        self._stream = CapturedStream(path)
        self._cap_bytes = cap_bytes
        self._holes = holes
        self._lock = threading.Lock()
        self._cut: StreamCut | None = None  # not read yet
        self._hole = 0  # where the live file's data begins, in its own offsets
        self._old_bytes = 0
        self.is_large = False  # whether it has exceeded a quarter of the cap
        self._interval = AdaptiveInterval(0, least_seconds=LEAST_SECONDS, most_seconds=MOST_SECONDS)

    def written_bytes(self) -> int:
        return self._known_cut().live_from + size_of(self._stream.path)

    def _known_cut(self) -> StreamCut:
        cut = self._cut
        if cut is None:
            with self._lock:
                if self._cut is None:
                    self._old_bytes = size_of(self._stream.old_path)
                    self._cut = self._stream.read_cut()
                cut = self._cut
        return cut

    def enforce(self) -> bool:
        return self.look()[0]

    def look(self) -> tuple[bool, float]:
        """Checks the size once. Returns whether something was dropped, and in how many seconds to check again."""
        size = size_of(self._stream.path)
        room = _certain_room(self._cap_bytes, size)
        self.is_large = self.is_large or room < 0
        if self._cut is None and room >= 0:
            self._interval.seen(size)
            return False, self._interval.pause(room)
        self._interval.seen(self._known_cut().live_from + size)
        dropped = self._room(size) < 0 and self._drop()
        return dropped, self._interval.pause(self._room(size))

    def _room(self, size: int) -> int:
        return self._cap_bytes - (self._old_bytes + size - self._hole)

    def _drop(self) -> bool:
        with self._lock:
            try:
                fd = os.open(self._stream.path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
            except OSError:
                return False
            try:
                size = os.fstat(fd).st_size
                if self._hole == 0:
                    self._hole = data_from(fd, 0)  # an earlier attempt's file is appended to
                # Another thread may just have cut it; cutting again would lose what it kept.
                if self._room(size) >= 0:
                    return False
                if not self._punch(fd, size):
                    self._empty(fd)
            except OSError:  # the folder is gone, or the disk is full: the next check tries again
                return False
            finally:
                os.close(fd)
        return True

    def _punch(self, fd: int, size: int) -> bool:
        """Returns False if the file system does not support or report holes."""
        if not self._holes or size > MAX_FILE_BYTES:
            return False
        if self._old_bytes:  # from an earlier cut by copying, and older than all of this file
            Path(self._stream.old_path).unlink(missing_ok=True)
            self._old_bytes = 0
        end = (size - self._cap_bytes // 2) // _PAGE_BYTES * _PAGE_BYTES
        if end <= self._hole:
            return True
        if _fallocate(fd, _PUNCH_HOLE, 0, end) != 0:
            if ctypes.get_errno() not in (errno.EOPNOTSUPP, errno.ENOSYS):
                raise OSError(ctypes.get_errno(), "fallocate")
            self._holes = False
        elif self._hole == 0 and data_from(fd, 0) < end:
            self._holes = False
        else:
            self._hole = end
        return self._holes

    def _empty(self, fd: int) -> None:
        """Copies the newest part to ``.old`` and truncates the file. Output between the copy and the truncation is
        lost. Output of the last microseconds is not even counted, so later offsets may be slightly too low."""
        half, was = self._cap_bytes // 2, self._cut
        assert was is not None, "the cut record must be read before cutting"
        begin = at = max(os.fstat(fd).st_size - half, self._hole)
        draft = Path(self._stream.old_path + ".new")
        out = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK, 0o666)
        try:
            # With a very fast writer the end of the file would never be reached.
            while at - begin < half * 3 // 2 and (chunk := os.pread(fd, _COPY_BYTES, at)):
                at += os.write(out, chunk)
        finally:
            os.close(out)
        cutting = (was.number + 1) | 1
        self._stream.write_cut(was._replace(number=cutting))
        draft.replace(self._stream.old_path)
        size = os.fstat(fd).st_size
        os.ftruncate(fd, 0)
        self._cut = StreamCut(cutting + 1, was.live_from + size, was.live_from + begin)
        self._stream.write_cut(self._cut)
        self._hole, self._old_bytes = 0, at - begin


class LogPair:
    __slots__ = ("stderr", "stdout")

    def __init__(self, directory: str, cap_bytes: int) -> None:
        self.stdout = StreamCap(directory + "/stdout", cap_bytes)
        self.stderr = StreamCap(directory + "/stderr", cap_bytes)

    @property
    def is_large(self) -> bool:
        return self.stdout.is_large or self.stderr.is_large

    def enforce(self) -> float:
        """Checks both once; returns in how many seconds to check again."""
        return min(self.stdout.look()[1], self.stderr.look()[1])


def cap_once(directory: str, cap_bytes: int) -> None:
    """Caps the logs of an attempt that finished before they were first checked."""
    for path in (directory + "/stdout", directory + "/stderr"):
        if _certain_room(cap_bytes, size_of(path)) < 0:
            StreamCap(path, cap_bytes).enforce()


def stderr_size(directory: str) -> int:
    path = f"{directory}/stderr"
    try:
        return CapturedStream(path).look().size if os.access(path, os.F_OK) else 0
    except (OSError, ValueError):  # the start reports a path with a NUL byte
        return 0


def tail(directory: str, name: str = "stderr", after: int = 0) -> str:
    """The last lines of a log after an offset: at most 20 lines and 4 KB."""
    stream = CapturedStream(f"{directory}/{name}")
    try:
        kept = stream.look()
        chunks = stream.chunks(max(kept.start, kept.size - TAIL_BYTES, after), kept.size)
        text = b"".join(chunk for _, chunk in chunks)
    except OSError:
        return ""
    return "\n".join(text.decode(errors="replace").strip().splitlines()[-TAIL_LINES:])
