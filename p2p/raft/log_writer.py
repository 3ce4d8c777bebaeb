"""The *journal* thread, which performs all reads and writes of the log store in order.

Writes that queue up during one fsync share the next. Reads and compaction run between writes, in bounded pieces.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable

from p2p.raft.effects import Entry, HardState, Persist
from p2p.raft.storage import DiskFull, LogStore
from p2p.raft.storage.room import FullDiskRetry, StoppedWhileFull
from p2p.system.ids import Index

log = logging.getLogger(__name__)

MERGED_ENTRIES = 2_048
MERGED_BYTES = 8 << 20

IDLE_SECONDS = 0.05  # without a job

Job = Callable[[LogStore], None]


class LogWriter:
    """Calls `written` after each fsync, `compacted` after each compaction step, and `fatal` after an exception."""

    def __init__(
        self,
        store: LogStore,
        *,
        written: Callable[[int], None],
        compacted: Callable[[Index], None],
        fatal: Callable[[str], None],
        on_trouble: Callable[[str], None] = lambda why: None,
        idle: Callable[[], None] = lambda: None,
    ) -> None:
        self._idle, self._tells_idle = idle, False
        self._store, self._written, self._compacted, self._fatal = store, written, compacted, fatal
        self._wake = threading.Condition()
        self._jobs: deque[Persist | Job] = deque()
        self._compact_upto = Index(0)
        self._stopping = False
        self._gave_up = False
        self._on_trouble = on_trouble
        self.trouble: str | None = None  # why writes are blocked, for the user
        self._retry = FullDiskRetry(self._wait_for_stop, on_trouble=self._set_trouble)
        self.floor = Index(0)  # the acked floor as it is on disk
        self._thread = threading.Thread(target=self._run, name="journal", daemon=True)

    @property
    def running(self) -> bool:
        return self._thread.is_alive()

    def start(self) -> None:
        self._thread.start()

    def persist(self, write: Persist) -> None:
        self._put(write)

    def do(self, job: Job) -> None:
        """Runs `job` on the journal thread, after every write requested before it."""
        self._put(job)

    def compact(self, upto: Index) -> None:
        """Deletes the entries up to `upto`, a slice at a time, between other jobs."""
        with self._wake:
            self._compact_upto = max(self._compact_upto, upto)
            self._wake.notify()

    def tell_idle(self) -> None:
        """Requests one call of `idle` after IDLE_SECONDS without work."""
        if not self._tells_idle:
            with self._wake:
                self._tells_idle = True
                self._wake.notify()

    def stop(self) -> None:
        """Does all jobs that were requested, then closes the store. Blocks."""
        with self._wake:
            self._stopping = True
            self._wake.notify()
        self._thread.join()

    def _put(self, job: Persist | Job) -> None:
        with self._wake:
            self._jobs.append(job)
            self._wake.notify()

    def _run(self) -> None:
        try:
            while self._turn():
                pass
            self._store.close()
        except BaseException as error:
            log.exception("the journal thread failed")
            self._fatal(f"journal: {error}")

    def _turn(self) -> bool:
        with self._wake:
            while not self._jobs and not self._compact_upto and not self._stopping:
                if not self._wake.wait(IDLE_SECONDS if self._tells_idle else None):
                    break
            if not self._jobs and self._stopping:
                return False
            job = self._next_job()
            is_idle = job is None and self._tells_idle and not self._compact_upto
            self._tells_idle = self._tells_idle and not is_idle
        if is_idle:
            self._idle()
        if isinstance(job, Persist):
            self._write(job)
        elif job is not None:
            self._do(job)
        if self._compact_upto:
            self._compact_slice()
        return True

    def _next_job(self) -> Persist | Job | None:
        """The next job. Consecutive writes are merged into one, unless the later one truncates the log."""
        if not self._jobs:
            return None
        first = self._jobs.popleft()
        if not isinstance(first, Persist) or not self._jobs:
            return first
        entries: list[Entry] = list(first.entries)
        size = sum(len(entry.body) for entry in entries)
        hard_state: HardState | None = first.hard_state
        seq, floor = first.seq, first.acked_floor
        while self._jobs and len(entries) < MERGED_ENTRIES and size < MERGED_BYTES:
            following = self._jobs[0]
            if not isinstance(following, Persist) or following.truncate is not None:
                break
            self._jobs.popleft()
            entries.extend(following.entries)
            size += sum(len(entry.body) for entry in following.entries)
            hard_state = following.hard_state or hard_state
            seq, floor = max(seq, following.seq), max(floor, following.acked_floor)
        return Persist(seq, tuple(entries), hard_state, floor, first.truncate)

    def _write(self, write: Persist) -> None:
        if write.entries or write.hard_state or write.truncate or write.acked_floor > self.floor:
            if self._gave_up or not self._append(write):
                self._gave_up = True  # this was not written, so nothing after it may be
                return
            self.floor = max(self.floor, write.acked_floor)
        self._written(write.seq)

    def _append(self, write: Persist) -> bool:
        """Makes one write durable, retrying while the disk is full. Returns False if the node stops first.

        Nothing is acknowledged meanwhile, so a leader steps down.
        """
        return self._do(lambda store: store.append(write.entries, write.hard_state, write.acked_floor, write.truncate))

    def _do(self, job: Job) -> bool:
        try:
            self._retry.do(lambda: job(self._store))
        except StoppedWhileFull:
            return False
        return True

    def _set_trouble(self, why: str) -> None:
        self.trouble = None
        if why:
            self.trouble = "its disk is full"
        self._on_trouble(why)

    def _wait_for_stop(self, seconds: float) -> bool:
        with self._wake:
            return self._wake.wait_for(lambda: self._stopping, seconds)

    def _compact_slice(self) -> None:
        upto = self._compact_upto
        try:
            left = self._store.compact(upto)
        except DiskFull as error:  # compaction only frees space inside the file, so it can wait
            log.warning("the journal's old entries are kept until the next snapshot: %s", error)
            self._compact_upto = Index(0)
            return
        if left <= 0:
            self._compact_upto = Index(0)
        self._compacted(Index(upto - max(left, 0)))
