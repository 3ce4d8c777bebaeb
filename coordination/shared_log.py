"""Records what a shared log file contains, so that several nodes write each event of the queue only once.

Nodes that share a log folder apply the same journal and would write the same lines. They therefore lock a small file
beside the log, which records for each cluster the last journal entry that has been logged. The first node to get the
lock writes an event, and the others skip it. The kernel releases the lock if its holder dies.

A node records each batch, with its offset in the log, before writing it. The next node can tell from the log's size
whether the batch is complete, so a node that is killed while writing leaves neither a partial batch nor a gap.

No event waits for a node that may never return. An event is therefore lost if a node is killed before writing it and no
other node has it, or if later entries are logged before a lagging node reaches it. An event can appear twice if the
file system lacks shared locks (NFS with ``nolock``), or if a node freezes for 30 seconds while writing.

`coordination.event_log` does the writing.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import time
from collections.abc import Callable, Iterable, Iterator
from io import FileIO
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from config.private_files import open_private
from coordination.events import Event

PATIENCE_SECONDS = 30.0  # after this the holder of the lock counts as frozen, and the others write without the lock
RETRY_SECONDS = 0.002
PAGE_BYTES = 4096  # a write of this size is atomic, even if the process is being killed
MAX_CLUSTERS = 8  # how many clusters are recorded
# How many checksums of lines from the leader are kept, to detect repeats. This many fit in a page.
LEADER_LINES = 250


class LogEnd(NamedTuple):
    """The end of a log: which file it is now (its inode), and how many bytes it has."""

    file: int
    size: int


class _Record(NamedTuple):
    """The content of the file beside the log, as a JSON list: what is written, and what the newest batch added."""

    up_to: dict[str, list[int]]  # by cluster: the newest entry whose events are written, and its time (unix ms)
    checksums: list[int]  # of the newest lines that only the leader reports
    file: int = 0  # where the newest batch belongs: file, offset, size
    offset: int = 0
    size: int = 0
    cluster: str = ""
    previous: list[int] | None = None  # the cluster's `up_to` before the newest batch
    added: int = 0  # how many of `checksums` belong to the newest batch

    def without_last_batch(self) -> _Record:
        """The record as it was before the newest batch."""
        up_to = self.up_to if self.previous is None else {**self.up_to, self.cluster: self.previous}
        return _Record(up_to, self.checksums[: len(self.checksums) - self.added])


class WrittenEvents:
    """One writer's view of which events a log file contains. All methods except `close` are called within a `turn`."""

    def __init__(self, path: Path) -> None:
        self._path = path.with_name(f".{path.name}.written")
        self._file = self._open()
        self._locked = True  # False if the last turn ran without the lock
        self._record, self._text = _Record({}, []), b""

    def _open(self) -> FileIO | None:
        """Opens the file beside the log. Returns None if it cannot be created: then this node writes all events."""
        try:
            return FileIO(open_private(self._path, os.O_RDWR | os.O_CREAT), "r+")
        except OSError:
            return None

    def close(self) -> None:
        if self._file is not None:
            self._file.close()

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Excludes other writers, unless the file system has no locks or the lock's holder is frozen."""
        if self._file is None or not os.fstat(self._file.fileno()).st_nlink:  # the file may have been deleted
            self.close()
            self._file = self._open()
        if self._file is None:
            yield
            return
        self._locked = self._lock(self._file, PATIENCE_SECONDS if self._locked else 0)
        try:
            yield
        finally:
            if self._locked:
                fcntl.flock(self._file, fcntl.LOCK_UN)

    def _lock(self, file: FileIO, seconds: float) -> bool:
        until = time.monotonic() + seconds
        while True:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if time.monotonic() >= until:
                    return False
                time.sleep(RETRY_SECONDS)
            except OSError:
                return False
            else:
                return True

    def complete_size(self, end: LogEnd) -> int:
        """Reads what other nodes have recorded. Returns the size of the log without a batch that was cut short because
        its writer was killed."""
        text = b"" if self._file is None else os.pread(self._file.fileno(), PAGE_BYTES, 0).partition(b"\n")[0]
        if text != self._text:
            self._record, self._text = _read(text), text
        record = self._record
        if self._locked and record.file == end.file and record.offset <= end.size < record.offset + record.size:
            self._record = record.without_last_batch()
            return record.offset
        return end.size

    def new_lines(self, cluster: str, events: Iterable[Event], format_event: Callable[[Event], str]) -> list[str]:
        """The lines of the events that are not in the log yet. All events of an entry must be passed together. Entries
        with the same index are distinguished by time, because a restored disk reuses indexes."""
        up_to, checksums = self._record.up_to, list(self._record.checksums)
        entry, at_ms = previous = up_to.get(cluster, [0, 0])
        lines, newest = [], previous
        for event in events:
            if event.entry:
                if event.entry <= entry and event.at_ms <= at_ms:
                    continue
                newest = [event.entry, event.at_ms]
            text = format_event(event)
            if "leader" in event.fields:
                checksum = crc32(text.encode("utf-8", "backslashreplace"))
                if checksum in checksums:
                    continue
                checksums.append(checksum)
            lines.append(text)
        added = min(len(checksums) - len(self._record.checksums), LEADER_LINES)
        others = [known for known in up_to.items() if known[0] != cluster][-MAX_CLUSTERS + 1 :]
        up_to = dict([*others, (cluster, newest)])
        self._record = _Record(up_to, checksums[-LEADER_LINES:], cluster=cluster, previous=previous, added=added)
        return lines

    def record(self, end: LogEnd, size: int) -> None:
        """Records that `size` bytes of new lines are about to be written at `end`."""
        self._record = self._record._replace(file=end.file, offset=end.size, size=size)
        self._text = json.dumps(self._record).encode()
        if self._file is not None:
            os.pwrite(self._file.fileno(), self._text + b"\n", 0)


def _read(text: bytes) -> _Record:
    """The record in the file; an empty one if there is none, or if a later release wrote it."""
    try:
        record = _Record(*json.loads(text))
        up_to = {cluster: [int(entry), int(at_ms)] for cluster, (entry, at_ms) in record.up_to.items()}
        return record._replace(up_to=up_to, checksums=[*map(int, record.checksums)])
    except (ValueError, TypeError, AttributeError):
        return _Record({}, [])
