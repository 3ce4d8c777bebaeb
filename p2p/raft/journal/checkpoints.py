"""A thread that checkpoints the state database, to keep SQLite's write-ahead log (WAL) short.

Checkpoints are triggered by WAL size, because a 0.5 KB entry can change 50 KB of pages. This thread copies most of the
WAL while the apply thread keeps running, and only the remainder is copied between two batches.

Only checkpointed state survives a power cut, so the journal is compacted no further (`WalCheckpointer.fold`).
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

log = logging.getLogger(__name__)

LOG_BYTES = 16 << 20
ASK_SECONDS = 0.2
PAUSE_SECONDS = 1.0  # between checkpoints, since repeating one does not help while a reader blocks it


class WalDatabase(Protocol):
    """What a checkpoint needs of the state. `checkpoint` is for the apply thread only, the rest for any."""

    applied_index: int

    @property
    def log_bytes(self) -> int:
        """WAL bytes that are not in the main file yet."""

    def fold_in(self) -> bool:
        """Copies the WAL into the main file. Returns False if a reader of an older version prevented a full copy."""

    def checkpoint(self) -> int: ...


class WalCheckpointer:
    """`run_between_batches` runs a job on the apply thread, or returns False if the node is stopping."""

    def __init__(
        self,
        state: WalDatabase,
        *,
        run_between_batches: Callable[[Callable[[], None]], bool],
        fatal: Callable[[str], None],
    ) -> None:
        self._state, self._run_between_batches, self._fatal = state, run_between_batches, fatal
        self._durable = 0
        self._file = threading.Lock()  # held while the file is replaced, or the log copied beside the apply thread
        self._wake = threading.Condition()
        self._due: float | None = None  # when the next checkpoint starts, if one is wanted
        self._busy = self._stopping = False
        self._not_before = 0.0
        self._thread = threading.Thread(target=self._run, name="checkpoint", daemon=True)

    def start(self) -> None:
        self._thread.start()
        self.start_if_due()

    def start_if_due(self) -> None:
        """Starts a checkpoint if the log has grown enough. To be called after each batch."""
        if self._state.log_bytes >= LOG_BYTES and self._due is None and not self._busy:
            with self._wake:
                self._due = self._not_before
                self._wake.notify()

    def fold(self) -> int:
        """Copies the log into the main file, on the calling thread. Returns up to which entry the state is durable."""
        with self._file:
            applied = self._state.applied_index
            if self._state.fold_in():
                self._durable = max(self._durable, applied)
            return self._durable

    def settle(self, give_up: Callable[[], bool]) -> int:
        """Like `fold`, but copies the whole WAL so that it restarts. Call before a long read."""
        durable, done = self.fold(), threading.Event()

        def rest() -> None:
            self._state.checkpoint()
            done.set()

        if self._run_between_batches(rest):
            while not done.wait(ASK_SECONDS) and not give_up():
                pass
        return durable

    @contextmanager
    def replacing(self) -> Iterator[None]:
        """Blocks checkpoints while the file is replaced. The new file must be durable."""
        with self._file:
            yield
            self._durable = self._state.applied_index

    def stop(self) -> None:
        """Blocks for as long as a checkpoint takes."""
        with self._wake:
            self._stopping = True
            self._wake.notify()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        try:
            while self._wait():
                self.fold()
                if not self._run_between_batches(self._rest):
                    return
        except BaseException as error:
            log.exception("the checkpoint thread failed")
            self._fatal(f"checkpoint: {error}")

    def _wait(self) -> bool:
        """Waits until the next checkpoint is due. False if the node stops first."""
        with self._wake:
            while not self._stopping:
                left = None if self._due is None else self._due - time.monotonic()
                if left is not None and left <= 0:
                    self._busy, self._due = True, None
                    return True
                self._wake.wait(left)
            return False

    def _rest(self) -> None:
        """On the apply thread: copies what was written to the log during `fold`."""
        self._state.checkpoint()
        self._not_before = time.monotonic() + PAUSE_SECONDS
        self._busy = False
        self.start_if_due()
