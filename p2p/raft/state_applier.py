"""The *apply* thread, which applies committed entries, runs queries between batches and starts snapshots."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, NamedTuple, Protocol, TypeVar

from p2p.raft.effects import COMMAND, Config, Entry, SnapshotMeta
from p2p.raft.journal import snapshot
from p2p.raft.journal.checkpoints import WalCheckpointer
from p2p.raft.storage.room import FullDiskRetry, StoppedWhileFull, is_full
from p2p.system.histograms import WRITE_BOUNDS, Histogram

log = logging.getLogger(__name__)
T = TypeVar("T")

SNAPSHOT_RETRY_SECONDS = 60.0
TRAILING_ENTRIES = 10_000  # kept in the log before a snapshot's index, for followers that are a little behind


class Stopped(Exception):
    """The node is stopping or has stopped. Nothing was done."""


class Unknown(Exception):
    """This node lost the leadership, or stopped, before the outcome was known: the entry may be kept or not."""


class StateMachine(Protocol):
    """`apply_batch` returns (result, events) for each entry, in one transaction.

    On a full disk, it and `replace` raise OSError without changing anything, and can be retried.
    """

    applied_index: int
    mark: tuple[int, int]  # the newest (index, digest) by which voters compare their states; (0, 0): none yet

    @property
    def log_bytes(self) -> int: ...  # for this, `fold_in` and `checkpoint` see `p2p.raft.journal.checkpoints`
    def apply_batch(self, entries: Iterable[tuple[int, int, bytes]]) -> list[tuple[Any, list[Any]]]: ...
    def fold_in(self) -> bool: ...
    def checkpoint(self) -> int: ...
    def close(self) -> None: ...
    def replace(self, install: Callable[[], None]) -> None:
        """Closes the database, has its file replaced by a snapshot's, and opens that."""


# A proposal's future and its `perf_counter` start time, or None if its latency is not measured.
Waiter = tuple[Future[Any], float | None]


class Batch(NamedTuple):
    entries: Sequence[Entry]
    waiting: Sequence[Waiter | None]


class SnapshotPolicy(NamedTuple):
    """When and how snapshots are made. `describe(index)` returns the log's running hash and configuration there."""

    state_path: Path
    folder: Path
    entries: int
    least_bytes: int
    describe: Callable[[int], tuple[bytes, Config] | None]
    made: Callable[[int, int], None]  # (index of the newest snapshot, up to where the log may be compacted)
    trailing: int | None = None  # entries kept before its index; None: TRAILING_ENTRIES


class StateApplier:
    """`on_events` is called in order before the proposals complete, and must not block. `applied` follows a batch."""

    def __init__(
        self,
        machine: StateMachine,
        *,
        on_events: Callable[[list[Any]], None],
        applied: Callable[[int, tuple[int, int]], None],
        fatal: Callable[[str], None],
        snapshots: SnapshotPolicy | None,
        on_trouble: Callable[[str], None] = lambda why: None,
    ) -> None:
        self.machine = machine
        self._on_events, self._applied, self._fatal = on_events, applied, fatal
        self._snapshots = snapshots
        self._work = threading.Condition()
        self._jobs: deque[Batch | Callable[[], object]] = deque()
        self.batches = 0  # waiting or being applied
        self._stopping = False
        self._retry = FullDiskRetry(self._wait_for_stop, on_trouble=on_trouble)
        self._gave_up = False  # a batch was not applied, so no later one may be
        self.commits = Histogram(WRITE_BOUNDS)  # proposal latency
        self.bytes_since_snapshot = 0
        self.snapshot_index = (
            max((s.at_index for s in snapshot.listed(snapshots.folder)), default=0) if snapshots is not None else 0
        )
        self._snapshot_thread: threading.Thread | None = None
        self._snapshot_running = False
        self._snapshot_wanted = False
        self._snapshot_not_before = 0.0
        self._checkpointer = WalCheckpointer(machine, run_between_batches=self._run_between_batches, fatal=fatal)
        self._give_up_snapshot = threading.Event()
        self._thread = threading.Thread(target=self._run, name="apply", daemon=True)

    def start(self) -> None:
        self._thread.start()
        self._checkpointer.start()

    def apply(self, batch: Batch) -> None:
        with self._work:
            self.batches += 1
            self._jobs.append(batch)
            self._work.notify()

    def do(self, job: Callable[[], object]) -> None:
        """Runs `job` between batches, after all that were given before. Raises Stopped."""
        with self._work:
            if self._stopping:
                raise Stopped("the node is stopping")
            self._jobs.append(job)
            self._work.notify()

    def _run_between_batches(self, job: Callable[[], None]) -> bool:
        try:
            self.do(job)
        except Stopped:
            return False
        return True

    def query(self, question: Callable[[], T]) -> Future[T]:
        """Runs `question` between batches, so that it sees whole batches only. Raises Stopped."""
        future: Future[T] = Future()

        def run() -> None:
            if not future.set_running_or_notify_cancel():
                return
            try:
                future.set_result(question())
            except Exception as error:  # the caller handles a failed query
                future.set_exception(error)

        self.do(run)
        return future

    def want_snapshot(self) -> None:
        """Makes a snapshot for a follower, even if little has been applied since the last."""
        with self._work:
            if not self._stopping and not self._snapshot_wanted:
                self._snapshot_wanted = True
                self._jobs.append(self._maybe_snapshot)
                self._work.notify()

    def stop(self) -> None:
        """Applies the batches that were given, then closes the state. Blocks."""
        with self._work:
            self._stopping = True
            self._work.notify()
        self._checkpointer.stop()
        self._thread.join()
        self._give_up_snapshot.set()
        if self._snapshot_thread is not None:
            self._snapshot_thread.join()

    def _run(self) -> None:
        try:
            while True:
                with self._work:
                    while not self._jobs and not self._stopping:
                        self._work.wait()
                    if not self._jobs:
                        break
                    job = self._jobs.popleft()
                try:
                    if isinstance(job, Batch):
                        self._apply(job)
                    else:
                        job()
                except StoppedWhileFull:
                    pass  # the next start applies it from the journal
            self.machine.close()
        except BaseException as error:
            log.exception("the apply thread failed")
            self._fatal(f"apply: {error}")

    def _wait_for_stop(self, seconds: float) -> bool:
        with self._work:
            return self._work.wait_for(lambda: self._stopping, seconds)

    def _apply(self, batch: Batch) -> None:
        machine = self.machine
        # The state machine does not see changes of voters, but it must count their entries.
        entries = [(e.index, e.term, e.body if e.kind == COMMAND else b"") for e in batch.entries]
        try:
            if self._gave_up:
                raise StoppedWhileFull
            answers = self._retry.do(lambda: machine.apply_batch(entries))
        except StoppedWhileFull:
            self._gave_up = True
            for waiter in batch.waiting:
                if waiter is not None:
                    waiter[0].set_exception(Unknown("the node stopped before the outcome was known"))
            raise
        events = [event for _, caused in answers for event in caused]
        if events:
            self._on_events(events)
        now = time.perf_counter()
        for (result, _), waiter in zip(answers, batch.waiting, strict=True):
            if waiter is not None:
                future, since = waiter
                if since is not None:
                    self.commits.observe(now - since)
                future.set_result(result)
        self.bytes_since_snapshot += sum(len(entry.body) for entry in batch.entries)
        with self._work:
            self.batches -= 1
        self._applied(machine.applied_index, machine.mark)
        self._checkpointer.start_if_due()
        self._maybe_snapshot()

    # -- snapshots -------------------------------------------------------------------------------------------

    def install(self, incoming: Path, meta: SnapshotMeta, then: Callable[[], None]) -> None:
        """Replaces the state with a verified snapshot on the apply thread, and calls `then`. Raises Stopped."""
        assert self._snapshots is not None
        state, marker = self._snapshots.state_path, snapshot.marker_in(self._snapshots.folder)

        def replace() -> None:
            snapshot.install(incoming, state, marker, meta)

        def run() -> None:
            with self._checkpointer.replacing():
                self._retry.do(lambda: self.machine.replace(replace))
            self.bytes_since_snapshot = 0
            then()

        self.do(run)

    def _maybe_snapshot(self) -> None:
        """Starts a snapshot if the log has grown enough since the last one, or a follower waits for one."""
        policy = self._snapshots
        if policy is None or self._snapshot_running or time.monotonic() < self._snapshot_not_before:
            return
        entries = self.machine.applied_index - self.snapshot_index
        enough = entries >= policy.entries or (entries and self._has_grown(policy))
        if not enough and not (self._snapshot_wanted and entries):
            self._snapshot_wanted = False
            return
        self._snapshot_wanted = False
        self._snapshot_running = True
        self.bytes_since_snapshot = 0
        self._snapshot_thread = threading.Thread(
            target=self._take_snapshot, args=(policy,), name="snapshot", daemon=True
        )
        self._snapshot_thread.start()

    def _has_grown(self, policy: SnapshotPolicy) -> bool:
        """Whether at least half as much has been applied as the state holds."""
        grown = self.bytes_since_snapshot
        return grown >= policy.least_bytes and grown >= policy.state_path.stat().st_size // 2

    def _take_snapshot(self, policy: SnapshotPolicy) -> None:
        began = time.monotonic()
        try:
            durable = self._checkpointer.settle(self._give_up_snapshot.is_set)
            made = snapshot.take(
                policy.state_path, policy.folder, give_up=self._give_up_snapshot.is_set, describe=policy.describe
            )
            kept = snapshot.listed(policy.folder)
        except snapshot.SnapshotAbandoned:
            return
        except Exception as error:
            trace = None if is_full(error) else error
            log.error("snapshot failed; keeping the log and retrying in a minute: %s", error, exc_info=trace)
            self._snapshot_not_before = time.monotonic() + SNAPSHOT_RETRY_SECONDS
            self._snapshot_running = False
            return
        log.info("snapshot %s took %.1f s", made.path.name, time.monotonic() - began)
        self.snapshot_index = made.at_index
        # Compact only up to the older snapshot, so that either one can restore the state if the other is corrupt.
        oldest = kept[-1].at_index if len(kept) > 1 else 0
        trailing = TRAILING_ENTRIES if policy.trailing is None else policy.trailing
        upto = min(oldest, made.at_index - trailing, durable)
        policy.made(made.at_index, max(upto, 0))
        self._snapshot_running = False
