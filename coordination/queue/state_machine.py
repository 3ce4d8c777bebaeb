"""The work queue as a deterministic state machine on SQLite: ``apply(index, command) -> outcome``.

This module defines a job's life cycle: which transitions are legal, what a completion unblocks, and what a failure
costs. Times, ids and placements come from the command (`coordination.queue.commands`). It reads no clock or random
source, and every SELECT that feeds a decision has a total order, so all voters that apply the same entries have the
same rows. Voters of different versions also compare the text that it stores and returns, so do not reword it.

`arrays`, `dependencies`, `parts`, `pending_lanes`, `pruning` and the modules in `tables` manage their own tables on the
same connection. `p2p.raft.driver` delivers the entries, and `coordination.reads.reader` serves queries.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import count, repeat
from operator import itemgetter
from typing import Any, NamedTuple, cast
from zlib import crc32

import apsw

from coordination import causes, job_warnings
from coordination.causes import RELEASED, RETRY, SERVICE_EXITED, STOPPED_EARLY
from coordination.errors import Refused
from coordination.events import Event
from coordination.events import EventType as E
from coordination.jobs.field_types import is_exit_code_of
from coordination.jobs.lane import UNTRUSTED_CODE
from coordination.jobs.states import FINISHED, IN_PROGRESS, NOT_STARTED, JobState
from coordination.jobs.values import services
from coordination.migrations import journal_entries, queue_file
from coordination.queue import commands as c
from coordination.queue import failed_attempts, origins, retry, specs, traits
from coordination.queue.arrays import MOST_AT_ONCE, UNFINISHED, Array, ArrayTable
from coordination.queue.bulk import Bulk, are_alike
from coordination.queue.claimed import Claimed
from coordination.queue.components import Change, Components, spec_of
from coordination.queue.database import QueueFile, fold_in, schema, statements
from coordination.queue.dependencies import (
    DID_NOT_FAIL,
    LIST,
    NOTHING,
    Dependencies,
    Dependency,
    Found,
    no_job,
    renamed,
    split,
    stands_for,
)
from coordination.queue.entry_events import EntryEvents
from coordination.queue.gates import NO_FILES, Gates
from coordination.queue.history.recording import Recording
from coordination.queue.keys import REFUSED
from coordination.queue.parts import Made, Parts, cut, is_blind, made_of, not_made, share_keys, without
from coordination.queue.pending_lanes import PendingLanes
from coordination.queue.pruning import Pruning
from coordination.queue.rows import rows_as
from coordination.queue.tables import access as access_table
from coordination.queue.tables import attempt_notes, deleted_files, image_pins, kept_jobs, url_pins
from coordination.queue.tables import audit as audit_table
from coordination.queue.tables import logs as log_table
from coordination.queue.tables import metrics as metric_table
from coordination.queue.tables import resume_checks as resume_check_table
from coordination.queue.tables import rungs as rung_table
from coordination.queue.tables import warnings as warning_table
from coordination.queue.tables.changed_roots import ChangedRoots
from coordination.queue.tables.files import FileTable, PutAnswer
from coordination.queue.tables.notifications import NotificationTable
from coordination.queue.tables.schedules import ScheduleTable
from coordination.queue.tables.snapshots import SnapshotTable, record_snapshot, switch_for_retry
from coordination.queue.tables.streaks import Ended, Streaks
from coordination.queue.versions import following, keeping, making, replacing, serving
from coordination.queue.versions.choosing import Gone, Window
from coordination.queue.versions.names import Names
from coordination.queue.versions.tracking import NotDue, Tracking, may_be_tracked

S = JobState
SCHEMA_VERSION = 2
MARK_EVERY = 1024  # entries between the marks at which voters compare digests
DIGEST_RULES = 4  # increment when the digest's inputs change (`_apply`), so that unlike digests are not compared
MAX_HISTORY = 100  # transitions kept per job; the first ten are always kept
MAX_ERROR_CHARS = 8_000
MAX_HELD = 20_000  # cached rows of jobs in progress
RECENT_NUMBERS = 1_024
MAX_BULK_BYTES = 4_096  # largest result that is written in bulk
MAX_HINTED_SHAPES = 1_000  # with more shapes than this, failed jobs get no hints, because each shape slows placement
CLOCK_STEP_MS = 60_000  # a larger step is a clock correction, because nodes with a 30 s skew cannot join

BACK = "its worker was away, and is back with it"
# The legal transitions and their meanings. A test generates the table in docs/architecture.md from this.
EDGES: dict[tuple[JobState | None, JobState], str] = {
    (None, S.PENDING): "submitted",
    (None, S.WAITING): "submitted with dependencies or not_before",
    (None, S.CANCELLED): "submitted after a dependency had failed",
    (S.WAITING, S.PENDING): "its start time arrived, or its last dependency completed",
    (S.WAITING, S.CANCELLED): "cancelled, or a dependency failed",
    (S.WAITING, S.FAILED): "a job whose files it needs has none, or another of its components failed",
    (S.PENDING, S.FAILED): "a version that it needs is gone, or another of its components failed",
    (
        S.PENDING,
        S.CLAIMED,
    ): "a new attempt was placed on a worker, or an unstarted one was resumed when its worker returned",
    (S.PENDING, S.WAITING): "it is a service, and an input has no version yet",
    (S.PENDING, S.CANCELLED): "cancelled, or its trigger is no longer due",
    (S.CLAIMED, S.RUNNING): "its process started",
    (S.CLAIMED, S.PENDING): "released, or the attempt failed without backoff",
    (S.CLAIMED, S.WAITING): "the attempt failed, and the retry has a backoff",
    (S.CLAIMED, S.FAILED): "the last attempt failed, or another of its components did",
    (S.CLAIMED, S.CANCELLED): "cancelled",
    (S.RUNNING, S.PENDING): "released, or the attempt failed without backoff",
    (S.RUNNING, S.WAITING): "the attempt failed, and the retry has a backoff",
    (S.RUNNING, S.COMPLETED): "exit 0",
    (S.RUNNING, S.FAILED): "the last attempt failed, or another of its components did",
    (S.RUNNING, S.CANCELLED): "cancelled",
    (S.FAILED, S.PENDING): "retried manually",
    (S.FAILED, S.WAITING): "retried manually while its array has no free slot",
    **dict.fromkeys(
        ((S.PENDING, S.RUNNING), (S.WAITING, S.RUNNING), (S.FAILED, S.RUNNING)), "resumed when its worker returned"
    ),
    (S.FAILED, S.CLAIMED): "an unstarted attempt was resumed when its worker returned",
    (S.COMPLETED, S.PENDING): "retried manually, because its files are lost, or with another component of its job",
    (S.COMPLETED, S.WAITING): "retried for lost files, while a dependency is unfinished or its array has no free slot",
    (S.CANCELLED, S.PENDING): "retried manually",
    (S.CANCELLED, S.WAITING): "retried manually while a dependency is unfinished or its array has no free slot",
}  # An attempt that finishes before its start is reported still passes through running.


class _Row(NamedTuple):
    """The columns of a job that the rules need."""

    seq: int
    id: str
    kind: str
    group: str
    state: str
    shape: int
    attempt: int
    failures: int
    max_attempts: int
    backoff_ms: int
    moves: int
    worker: str | None
    ready_ms: int
    blockers: int
    started_ms: int | None  # of the newest attempt

    @property
    def is_service(self) -> bool:
        return traits.is_service(self.max_attempts)


class _Hints(NamedTuple):
    """The columns that decide whether and where a failed job is retried."""

    no_retry: str
    asked: str | None
    failed_on: str | None


class QueueState:
    """Owns the tables of ``schema.sql`` on the writing connection. Only the apply thread may call it."""

    on_notification: Callable[[], None] | None = None  # called after a commit that added one; survives `replace`

    def __init__(self, path: str) -> None:
        """Opens or creates the database file at `path`."""
        self._path = path
        self._file = QueueFile(path)
        self._db = self._file.db
        self._run = self._db.execute
        with self._file.room():
            if not self._run("SELECT 1 FROM sqlite_master WHERE name='meta'").fetchone():
                with self._db:
                    self._run(schema())
                    self._run(
                        "INSERT INTO meta VALUES ('schema', ?), ('applied', 0), ('term', 0), ('now', 0), ('seq', 0)",
                        (SCHEMA_VERSION,),
                    )
            queue_file.upgrade(self._db, path, SCHEMA_VERSION)
        self.changed_roots = ChangedRoots(self._db)
        self._q = statements()
        self._change_numbers = count(1)  # of lanes; see `PendingLanes`
        self._restore()
        self._snapshots = SnapshotTable(self._run)
        self._handlers: dict[type[Any], Callable[[int, Any], Any]] = {
            c.Submit: self._on_submit,
            c.Claim: self._on_claim,
            c.Begin: self._on_begin,
            c.Finish: self._on_finish,
            c.Expire: self._on_expire,
            c.Release: self._on_release,
            c.Cancel: self._on_cancel,
            c.Retry: self._on_retry,
            c.Wake: self._on_wake,
            c.Bind: self._on_bind,
            c.Clear: self._on_clear,
            c.Prune: self._on_prune,
            c.MarkJobs: self._on_mark_jobs,
            c.ForgetWorkers: self._on_forget_workers,
            c.ClaimGang: self._on_claim_gang,
            c.MarkNode: self._on_mark_node,
            c.RetryMany: self._on_retry_many,
            c.RetryArray: self._on_retry_array,
            c.PutSchedule: lambda _, command: self._schedules.put(command, self.now_ms, self.next_number),
            c.DropSchedule: lambda _, command: self._schedules.drop(command),
            c.RunSchedule: lambda _, command: self._schedules.run(command, self.now_ms, self.next_number),
            c.Watch: lambda _, command: self._streaks.watch(command, self.next_number),
            c.Observe: lambda _, command: self._recording.observe(command, self.now_ms),
            c.Lay: self._on_lay,
            c.PutFiles: self._on_put_files,
            c.DropFiles: self._on_drop_files,
            c.RollBack: self._on_roll_back,
            c.MarkVersion: lambda _, command: self._names.mark(command),
            c.SetKeepRules: lambda _, command: self._names.set_rules(command),
            c.Trim: self._on_trim,
            c.TrimSeries: self._on_trim,
            c.ExpireVersions: lambda _, command: self._names.expire(self.now_ms),
            c.Withdraw: self._on_withdraw,
            c.StartStandIn: self._on_start_stand_in,
            c.RestartService: self._on_restart_service,
            c.MoveWindow: self._on_move_window,
            c.PublishPaths: self._on_publish_paths,
            c.KeepSnapshots: self._on_keep_snapshots,
            c.DropSnapshots: lambda _, command: self._snapshots.drop_spare(command),
            c.KeepLogs: lambda index, command: log_table.add(self._db.executemany, command),
            c.ReachRungs: lambda _, command: rung_table.reach(self._run, self._arrays, command),
            c.NoteResume: lambda _, command: resume_check_table.add_note(self._run, command),
            c.KeepResumeChecks: self._on_keep_resume_checks,
            c.NoteAttempts: lambda _, command: attempt_notes.add(self._run, command.items),
            c.PinImage: lambda _, command: image_pins.add(self._run, command),
            c.PinUrl: lambda _, command: url_pins.add(self._run, command),
            c.NoteWaiting: lambda _, command: self._components.note_waiting(command),
            c.NoteHang: lambda _, command: self._notifications.on_hang(command, self.now_ms),
            c.SettleNotifications: lambda _, command: self._notifications.settle(command),
            c.Audit: lambda _, command: audit_table.add(self._run, command),
            c.ChangeAccess: self._on_change_access,
            c.DeleteFiles: lambda _, command: deleted_files.delete(self._run, self._arrays, command, self.now_ms),
        }

    def _restore(self) -> None:
        """Loads the in-memory state from the tables, on opening and after a batch that failed on a full disk."""
        meta = {str(key): int(cast(int, value)) for key, value in self._run("SELECT key, value FROM meta")}
        self._new: dict[str, tuple[Any, ...]] = {}  # id -> row, for new jobs that `_write_new` has yet to write
        self._arrays = ArrayTable(self._run, self._q)
        self._deps = Dependencies(self._run, self._db.executemany, self._q, self._arrays, self._new)
        self.gates = Gates(self._run, self._deps)
        self._components = Components(self._run, self._arrays, self._deps)
        self.parts = Parts(self._run)
        self._files = FileTable(self._run)
        self._names = Names(self._run, self._files, self._arrays)
        self._streaks = Streaks(self._run)
        self._tracking = Tracking(self._run, self._streaks)
        self._recording = Recording(self._run, self._tracking.unfinished.__contains__, self._schedule_of, self._names)
        self._schedules = ScheduleTable(self._run, self._q, self._make_scheduled, self._streaks)
        self._notifications = NotificationTable(self._run)
        # `applied_index` and `applied_term` are committed. `_index` and `_term` include the current batch.
        self.applied_index = self._index = meta["applied"]
        self.applied_term = self._term = meta["term"]
        self._durable_index = 0  # as of the last checkpoint
        self.now_ms = meta["now"]
        self._seq = meta["seq"]
        # The numbers of jobs that were just submitted alone, by id. They save the response a read. Thread-safe.
        self.recent_numbers: dict[str, int] = {}
        self.mark = self._mark = (0, 0)  # the newest index at a multiple of MARK_EVERY, and a digest
        # A digest of the entries' events and counters since the last mark, and the number of those entries.
        self._digest = self._digested = 0
        self.lanes = PendingLanes(self._run, self._db.executemany, self._q, self._change_numbers)
        self._pruning = Pruning(self._run, self._q, self._count, self._arrays, self._deps, self.lanes)
        # Counters that other threads may read as hints. Each is a single integer, so a read is never torn.
        self.pending_total = sum(self.lanes.pending.values())
        self.waiting_total = self._count("waiting")
        self.unfinished_total = sum(self._count(state) for state in (*NOT_STARTED, *IN_PROGRESS))
        self._history: list[tuple[Any, ...]] = []  # buffered until the end of the current entry
        self._events = EntryEvents()
        self._tell = self._events.tell
        self._bulk = Bulk(self._run, self._q)
        self._held: dict[str, _Row] = {}  # cached rows of jobs in progress; see `_row`
        self.is_behind = self._has_deferred_work()  # as of the last commit, because other threads wait for it
        self._clear_deltas()

    def _count(self, state: str) -> int:
        row = self._run("SELECT coalesce(sum(n), 0) FROM counts WHERE state = ?", (state,)).fetchone()
        return cast(int, cast(Any, row)[0])

    def _clear_deltas(self) -> None:
        self._counts: defaultdict[tuple[str, str, str], int] = defaultdict(int)
        self._minutes: defaultdict[tuple[int, str, str], int] = defaultdict(int)
        self._workers: defaultdict[str, list[int]] = defaultdict(lambda: [0, 0, 0, 0])

    # -- applying ------------------------------------------------------------------------------------------------

    def apply_batch(self, entries: Iterable[tuple[int, int, bytes]]) -> list[tuple[Any, list[Event]]]:
        """Applies committed entries ``(index, term, body)`` in one transaction, and returns (result, events) for each.

        An empty body is a leader's no-op. A `Refused` result means that the command was invalid and changed nothing.
        Entries at or below `applied_index` are replays after a crash, and are skipped with the result None.
        `applied_index` advances only after the commit, because other threads read it and then the file. On a full disk
        this raises OSError (ENOSPC) and applies nothing, so the same entries can be retried.
        """
        results: list[tuple[Any, list[Event]]] = []
        try:
            with self._file.room():
                self._run("BEGIN IMMEDIATE")
                for index, term, body in entries:
                    results.append(self._apply(index, term, body))
                self._flush()
                self._run(self._q["keep_place"], (self._index, self._term, self.now_ms, self._seq))
                self._run("COMMIT")
        except BaseException as error:
            if self._db.in_transaction:  # SQLite rolls back automatically on some errors
                self._run("ROLLBACK")
            if isinstance(error, OSError):
                self._restore()
            raise
        self.applied_index, self.applied_term, self.mark = self._index, self._term, self._mark
        self.parts.committed()
        self.changed_roots.committed()
        self.is_behind = self._has_deferred_work()
        if self._notifications.take_added() and self.on_notification is not None:
            self.on_notification()
        return results

    def _apply(self, index: int, term: int, body: bytes) -> tuple[Any, list[Event]]:
        if index <= self._index:
            return None, []
        assert index == self._index + 1, f"entry {index} applied after {self._index}"
        result: Any = None
        if body:
            command = c.decode(body)
            self._keep_time(command.at_ms)
            self._deps.begin()
            self.gates.recheck()
            while self.parts.left:
                self._make_part()
                if is_blind(command):
                    break
            result = self._answer(index, command)
            self._catch_up()
            self._tend_arrays()
            while self._components.changes:
                self._tend_components()
                self._tend_arrays()
            if self._history:
                self._db.executemany(self._q["insert_history"], self._history)
                self._history.clear()
            self._recording.end_entry(self.now_ms)
        self._index, self._term = index, term
        events, self._digest = self._events.take(self.now_ms, index, self._digest)
        self._notifications.on_entry(events, self.now_ms)
        sums = f"{index} {self.now_ms} {self._seq} {self.unfinished_total} {self.pending_total} {self.waiting_total}"
        sums += f" {self._arrays.to_come}"
        self._digest = crc32(sums.encode(), self._digest)
        self._digested += 1
        if index % MARK_EVERY == 0:
            if self._digested == MARK_EVERY:  # otherwise this process has not seen all the entries
                self._mark = (index, DIGEST_RULES << 32 | self._digest)
            self._digest = self._digested = 0
        return result, events

    def _answer(self, index: int, command: c.Command) -> Any:
        """Runs the command's handler, unless the request was already rejected.

        A rejected request may arrive again through a leader that was partitioned. Its caller believes that nothing was
        done, so it must be rejected again. It is recognized by its name, or by its key if a later request with that key
        was rejected.
        """
        ask, asked_ms = getattr(command, "ask", ""), getattr(command, "asked_ms", 0)
        key = getattr(command, "key", "") if asked_ms else ""
        for name in _refused_as(ask, key):
            row = self._run("SELECT answer FROM keys WHERE key = ?", (name,)).fetchone()
            if row is not None:
                status, detail, field, *asked_again_ms = json.loads(cast(str, row[0]))
                if not asked_again_ms or asked_ms < asked_again_ms[0]:
                    return Refused(status, detail, field=field)
        result = self._handlers[type(command)](index, command)
        if isinstance(result, Refused):
            refusal = (result.status, result.detail, result.field)
            if ask:
                self._remember(REFUSED + ask, "", refusal)
            if key and self._remembered(key, "") is None:  # otherwise the key belongs to a request that succeeded
                self._remember(2 * REFUSED + key, "", (*refusal, asked_ms))
        return result

    def _keep_time(self, at_ms: int) -> None:
        """Advances the queue's time, ignoring the small differences between leaders' clocks. A large step back is a
        clock correction and is accepted. Keeping the wrong time would stall all backoffs, pruning and hourly counters
        until that time came."""
        if at_ms >= self.now_ms - CLOCK_STEP_MS:
            self.now_ms = max(self.now_ms, at_ms)
            return
        self.now_ms = at_ms
        self._run(self._q["shorten_backoffs"], (at_ms + retry.MAX_BACKOFF_MS, at_ms + retry.MAX_BACKOFF_MS))

    def _flush(self) -> None:
        """Writes the buffered counters, at the end of a batch and before a command that reads them.

        Voters batch entries differently, and that must not affect the tables. A counter of 0 therefore has no row,
        because whether it was ever written would depend on the batching.
        """
        run, many = self._run, self._db.executemany
        counts = [(*jobs, n) for jobs, n in self._counts.items() if n]
        for (*jobs, _), (left,) in zip(counts, many(self._q["add_count"], counts).fetchall(), strict=True):
            if not left:
                run("DELETE FROM counts WHERE state = ? AND kind = ? AND grp = ?", jobs)
        self.lanes.flush()
        if self._minutes:
            many(self._q["add_minute"], [(*what, n) for what, n in self._minutes.items()])
            many(self._q["add_total"], [(*what, n) for (_, *what), n in self._minutes.items()])
        if self._workers:
            many(self._q["add_to_books"], [(worker, *counts) for worker, counts in self._workers.items()])
        self._arrays.flush()
        self._clear_deltas()

    @property
    def log_bytes(self) -> int:
        """The bytes of the write-ahead log that await a checkpoint. Thread-safe."""
        return self._file.log_bytes

    @property
    def trigger_changes(self) -> int:
        """A number that changes whenever a trigger may have become due. Thread-safe."""
        return self._files.added + self._tracking.ended

    def fold_in(self) -> bool:
        """See `database.fold_in`. Called from other threads."""
        return fold_in(self._path)

    def checkpoint(self) -> int:
        """Makes all applied entries durable in the main file, and returns the durable index. While a reader holds an
        older view, that is the index of an earlier checkpoint."""
        if self._file.checkpoint():
            self._durable_index = self.applied_index
        return self._durable_index

    def replace(self, install: Callable[[], None]) -> None:
        """Closes the file, calls `install` to replace it with a leader's snapshot, and reopens it."""
        self._db.close()
        install()
        self.__init__(self._path)  # type: ignore[misc]  # existing references to this object stay valid

    def close(self) -> None:
        """Checkpoints and closes."""
        self._file.close()

    # -- bookkeeping shared by every transition ---------------------------------------------------------------------

    def _moved_on(self, row: _Row, new: JobState, reason: str | None) -> None:
        """Records a job's next transition in the history and the counters. One that is not in `EDGES` is a bug. `row`
        is as it was before, except for a worker that changes with the transition."""
        assert (row.state, new) in EDGES, f"job {row.seq}: {row.state} -> {new} is not a transition"
        n, state = row.moves + 1, new.value
        self._history.append((row.seq, n, self.now_ms, state, row.attempt, row.worker, reason))
        if n > MAX_HISTORY:
            self._run(self._q["trim_history"], (row.seq, n - MAX_HISTORY + 10))
        self._recount(row.state, state, row.kind, row.group, row.shape, 1)
        self._arrays.moved(row.seq, row.state, state)
        self._recording.moved(row, self.lanes.requires[row.shape], new, reason, self.now_ms)
        if row.state in FINISHED:
            self._tracking.retried(row.seq)
        elif new in FINISHED and row.seq in self._tracking.unfinished:
            self._tracking.finished(row.seq, row.kind, new, self.now_ms)
        if new in FINISHED:
            self._streaks.job_ended(row.seq, row.kind, row.group, state, self.now_ms)
        if traits.is_component(lane := self.lanes.requires[row.shape]):
            self._components.moved(row.id, row.seq, lane, row.state, state, self._index + 1)

    def _schedule_of(self, seq: int) -> str | None:
        """The schedule that has submitted an unfinished job, or its array."""
        if not self._streaks.has_scheduled_jobs:
            return None
        array = self._arrays.of(seq) if self._arrays else None
        return self._streaks.schedule_of(array.seq if array else seq)

    def _recount(self, old: str, new: str, kind: str, group: str, shape: int, n: int) -> None:
        """Updates the counters for `n` jobs that change state."""
        self._add(old, kind, group, shape, -n)
        self._add(new, kind, group, shape, n)

    def _add(self, state: str, kind: str, group: str, shape: int, n: int) -> None:
        """Adds `n`, which may be negative, to the counters of this state."""
        self._counts[(state, kind, group)] += n
        if state == "pending":
            self.lanes.add_pending(shape, n)
            self.pending_total += n
        self.waiting_total += n * (state == "waiting")
        self.unfinished_total += n * (state not in FINISHED)

    def _reshape(self, row: _Row, requires: str, *, asked: str | None, failed_on: str | None) -> _Row:
        """Changes a job's requirements. `asked` holds the submitted ones, or is None if `requires` are those. The job
        must not be pending, because pending jobs are counted by shape."""
        assert row.state != S.PENDING, f"job {row.id} is pending"
        shape = self.lanes.add_job(requires)
        self.lanes.remove_job(row.shape)
        self._run(self._q["reshape_job"], (shape, asked, failed_on, row.seq))
        return row._replace(shape=shape)

    def _count_attempt(self, worker: str, column: int, n: int = 1) -> None:
        """Adds `n` to a worker's count of completed (0), failed (1) or claimed (2) attempts."""
        counts = self._workers[worker]
        counts[column] += n
        counts[3] = self.now_ms

    def _row(self, job_id: str) -> _Row | None:
        """A job's row for its next transition. Rows of jobs in progress are usually cached. The cached row is removed,
        because the transition outdates it."""
        held = self._held.pop(job_id, None)
        if held is not None:
            return held
        row = self._run(self._q["job_row"], (job_id,)).fetchone()
        return _Row(*cast(Any, row)) if row else None

    def _row_by_seq(self, seq: int) -> _Row:
        found = self._run(self._q["job_row_by_seq"], (seq,)).fetchone()
        assert found is not None, f"job number {seq} is gone"
        row = _Row(*cast(Any, found))
        self._held.pop(row.id, None)
        return row

    def _hold(self, *rows: _Row) -> None:
        if len(self._held) >= MAX_HELD:
            self._held.clear()
        self._held.update({row.id: row for row in rows})

    def _remember(self, key: str, digest: str, answer: Any) -> None:
        if key:
            self._put_key(key, digest, json.dumps(answer))

    def _put_key(self, key: str, digest: str, answer: str) -> None:
        self._run("INSERT OR REPLACE INTO keys VALUES (?,?,?,?)", (key, self.now_ms, digest, answer))

    def _remembered(self, key: str, digest: str) -> Any:
        """The first response to this key. None if the key is new, Refused if it came with another request."""
        if not key:
            return None
        row = self._run("SELECT digest, answer FROM keys WHERE key = ?", (key,)).fetchone()
        if row is None:
            return None
        if row[0] != digest:
            return Refused(422, "this idempotency key was used for a different request", field="Idempotency-Key")
        return json.loads(cast(str, row[1]))

    # -- submit ----------------------------------------------------------------------------------------------------

    def _on_submit(self, index: int, command: c.Submit) -> Any:
        first = self._first_answer(command)
        if first is not None:
            return first
        needs = _needs_by_place(command)
        known: dict[str, Dependency | None] = {}  # dependencies that are looked up once for the whole batch
        if command.bounded:
            self._deps.bound()
        refused = self._check_dependencies(command.jobs, needs, known) or self._check_names(command.jobs)
        if refused is not None:
            return refused
        if 0 < command.at_once < len(command.jobs) and not share_keys(command.jobs):
            instead = not_made(command.jobs, self._holders(command.jobs))
            made = made_of(command.jobs, instead)
            left = without(command, instead)
            for part in cut(left, range(0, len(left.jobs), command.at_once)):
                self.parts.lay(c.encode(part))
        else:
            number = self.next_number
            made = self._make(command.jobs, needs, known)
            if made.created == [True]:
                if len(self.recent_numbers) >= RECENT_NUMBERS:
                    self.recent_numbers.clear()
                self.recent_numbers[made.ids[0]] = number
        answer = made.remembered()
        self._remember(command.key, command.digest, answer)
        return {**answer, "created": made.created}

    def _on_lay(self, index: int, command: c.Lay) -> Any:
        first = self._first_answer(command)
        if first is not None:
            return first
        if command.refused is not None:
            status, detail, field = command.refused
            return Refused(status, detail, field=field)
        self._deps.bound()
        if self._who_has(key for key, _ in command.keys) != {key: id for key, id in command.keys if id}:
            return False
        if not all(map(self._deps.is_broken, command.broken)):
            return False
        for part in command.parts:
            self.parts.lay(part)
        if command.key:
            self._put_key(command.key, command.digest, command.answer)
        return True

    def _first_answer(self, command: c.Submit | c.Lay) -> Any:
        """The earlier response to a batch with this key, None if the key is new."""
        first = self._remembered(command.key, command.digest)
        if first is None or isinstance(first, Refused):
            return first
        return {**first, "created": [False] * len(first["ids"])}

    def _make_part(self) -> None:
        part = self.parts.take()
        known: dict[str, Dependency | None] = {}
        self._find_named(part.jobs, {}, known)  # without the lists: one that jobs wait for already is not looked up
        self._make(part.jobs, _needs_by_place(part), known)

    def _make(self, jobs: tuple[c.NewJob, ...], needs: dict[int, c.Needs], known: dict[str, Dependency | None]) -> Made:
        """Creates the jobs of a batch, except those whose unique key an unfinished job holds."""
        if not needs and are_alike(jobs) and not may_be_tracked(jobs[0].spec):
            self._components.created(jobs[:1])
            return self._make_alike(jobs)
        self._components.created(jobs)
        ids: list[str] = []
        created: list[bool] = []
        counts: dict[int, int] = {}
        instead: dict[str, str] = {}  # skipped job -> the holder of its unique_key
        lists: dict[int, tuple[int, Found]] = {}  # see `_insert_listed`
        holders = self._holders(jobs)
        for at, job in enumerate(jobs):
            holder = holders.get(job.unique_key)
            ids.append(holder or job.id)
            created.append(holder is None)
            state = ""
            if holder is not None:
                instead[job.id] = holder
                continue
            if job.array:
                counts[at] = self._insert_array(renamed(job, instead))
            elif at in needs:
                state = self._insert_listed(job, needs[at], instead, lists, known)
            elif job.depends_on:
                dependent = renamed(job, instead)
                state = self._insert(dependent, found=self._deps.of(dependent.depends_on, known))
            else:
                state = self._insert(job)
            if job.unique_key is not None and state != "cancelled":
                holders[job.unique_key] = job.id
        self._write_new()
        return Made(ids, created, counts)

    def _make_alike(self, jobs: Sequence[c.NewJob]) -> Made:
        """A bulk version of `_insert` and `_write_new` for the jobs of a sweep."""
        first, many, ids = jobs[0], len(jobs), [job.id for job in jobs]
        shape = self.lanes.add_job(first.requires, many)
        self._bulk.insert_alike(self._seq + 1, jobs, shape, self.now_ms)
        self._notifications.watch(self._seq + 1, jobs)
        self._seq += many
        self._count_new(first.kind, first.group, "pending", shape, many)
        self._events.tell_all(E.WORK_QUEUED, ids, {"kind": first.kind, "priority": first.priority, "state": "pending"})
        return Made(ids, [True] * many, {})

    def _make_scheduled(self, jobs: Sequence[c.NewJob]) -> tuple[list[str], str | None]:
        """Creates the jobs of a schedule's run; see `ScheduleTable`."""
        made: list[str] = []
        unfinished = None
        holders = self._holders(jobs)
        for job in jobs:
            holder = holders.get(job.unique_key)
            if holder is not None:
                unfinished = holder
                continue
            if job.array:
                self._insert_array(job)
            else:
                self._insert(job)
            made.append(job.id)
            if job.unique_key is not None:
                holders[job.unique_key] = job.id
        self._write_new()
        return made, unfinished

    def _check_dependencies(
        self, jobs: tuple[c.NewJob, ...], needs: dict[int, c.Needs], known: dict[str, Dependency | None]
    ) -> Refused | None:
        """Every dependency must be a known job, or one of this batch that comes before the job that names it."""
        if not needs and not any(job.depends_on for job in jobs):
            return None
        if self._find_named(jobs, needs, known):
            return None
        earlier: set[str] = set()
        checked: set[int] = set()  # lists
        for at, job in enumerate(jobs):
            named = job.depends_on
            if at in needs and id(needs[at]) not in checked:
                checked.add(id(needs[at]))
                named = needs[at].ids
            for n, dep in enumerate(named):
                if dep in known or dep in earlier or (self._deps.bounded and split(dep)[0] in earlier):
                    continue
                known[dep] = self._deps.find(dep)
                if known[dep] is None:
                    prefix = f"jobs[{at}]." if len(jobs) > 1 else ""
                    return Refused(422, self._no_job(dep), field=f"{prefix}depends_on[{n}]")
            earlier.add(job.id)
        return None

    def _check_names(self, jobs: tuple[c.NewJob, ...]) -> Refused | None:
        """A service must not have the name of an unfinished one."""
        new = [job for job in jobs if traits.is_service(job.max_attempts)]
        refusal = services.refusal(jobs, self._holders(new)) if new else None
        return refusal and Refused(refusal[0], refusal[1], field=refusal[2])

    def _find_named(
        self, jobs: tuple[c.NewJob, ...], needs: dict[int, c.Needs], known: dict[str, Dependency | None]
    ) -> bool:
        """Looks up the older jobs that these depend on, in bulk. Returns whether that finds all dependencies."""
        lists = {id(shared): shared.ids for shared in needs.values()}
        named = set[str]().union(*(job.depends_on for job in jobs if job.depends_on), *lists.values())
        self._deps.find_jobs(named.difference(job.id for job in jobs), known)
        return known.keys() >= named

    def _holders(self, jobs: Iterable[c.NewJob]) -> dict[str | None, str]:
        """The unfinished jobs and arrays that hold the unique keys of these jobs, by key."""
        return self._who_has(job.unique_key for job in jobs if job.unique_key is not None)

    def _who_has(self, keys: Iterable[str]) -> dict[str | None, str]:
        rows = [(key,) for key in keys]
        holders = self._db.executemany(self._q["unfinished_by_key"], rows) if rows else ()
        return {cast(str, key): cast(str, id) for id, key in holders}

    def _insert_listed(
        self,
        job: c.NewJob,
        needs: c.Needs,
        instead: dict[str, str],
        lists: dict[int, tuple[int, Found]],
        known: dict[str, Dependency | None],
    ) -> str:
        """Inserts a new job that names a list. `lists`: those of this batch, each with its number and what it waits
        for."""
        if id(needs) not in lists:
            named = [stands_for(dep, instead) for dep in needs.ids] if instead else needs.ids
            number = self._deps.take_list(named)
            lists[id(needs)] = (number, self._deps.of_list(number, named, known))
        number, found = lists[id(needs)]
        return self._insert(job._replace(spec=self._deps.naming(number, job.spec)), found=found)

    def _insert(self, job: c.NewJob, seq: int = 0, found: Found = NOTHING) -> str:
        """Buffers a new job for `_write_new`, and returns its state. `seq` is its reserved number, if any, and `found`
        its resolved dependencies."""
        assert job.id not in self._new, f"there are two jobs {job.id}"
        if not seq:
            self._seq += 1
            seq = self._seq
            self._notifications.watch(seq, (job,))
            if job.files:
                self._names.note_sources(seq, job.spec)
        broken, waits = found
        if job.files:
            self._files.need(seq, job.files)
        state, reason, blockers, finished_ms = "pending", None, 0, None
        if broken is not None:
            state, reason, finished_ms = "cancelled", causes.broken_dependency(broken.id, broken.state), self.now_ms
        elif (gated := self.gates.close(seq, job.spec) if job.depends_on else 0) or waits:
            state, reason = "waiting", "waits for dependencies"
            blockers = self._deps.wait(seq, waits) + gated
        elif job.not_before_ms > self.now_ms:
            state, reason = "waiting", "not before its time"
        if may_be_tracked(job.spec):
            self._tracking.created(seq, job, state == "cancelled", self.now_ms)
        self._new[job.id] = (
            seq,
            job.id,
            job.kind,
            job.group,
            state,
            self.lanes.add_job(job.requires),
            job.priority,
            job.max_attempts,
            job.backoff_ms,
            job.timeout_ms,
            blockers,
            job.not_before_ms,
            self.now_ms,
            finished_ms,
            job.unique_key,
            reason,
            job.spec,
            job.no_retry,
        )
        return state

    def _write_new(self) -> None:
        """Writes the new jobs and the first transition of each, and emits their events."""
        rows = list(self._new.values())
        if not rows:
            return
        self._new.clear()
        self._bulk.insert(rows)
        for (kind, group, state, shape), n in Counter(row[2:6] for row in rows).items():
            self._count_new(kind, group, state, shape, n)
        self._events.tell_each(E.WORK_QUEUED, ("kind", "priority", "state"), map(itemgetter(1, 2, 6, 4), rows))
        cancelled = [(row[1], row[2], row[15]) for row in rows if row[4] == "cancelled"]
        self._events.tell_each(E.WORK_CANCELLED, ("kind", "reason"), cancelled)

    def _count_new(self, kind: str, group: str, state: str, shape: int, n: int) -> None:
        assert (None, state) in EDGES, f"{n} new jobs are {state}"
        self._add(state, kind, group, shape, n)
        self._minutes[(self.now_ms // 60_000, kind, "submitted")] += n
        if state == "cancelled":
            self._minutes[(self.now_ms // 60_000, kind, "cancelled")] += n

    # -- arrays ------------------------------------------------------------------------------------------------------

    @property
    def array_backlog(self) -> int:
        """The number of array members that have not been created yet. Thread-safe."""
        return self._arrays.to_come

    def _has_deferred_work(self) -> bool:
        """Whether earlier entries have deferred work: batch parts, array members, or dependents to release."""
        return bool(self._arrays.with_work) or self._deps.behind or self.parts.left

    @property
    def next_number(self) -> int:
        """The number of the next new job. Any thread may read it while no entry is in flight."""
        return self._seq + 1

    def _insert_array(self, job: c.NewJob) -> int:
        """Adds a new array; returns how many members it has. Their numbers follow its own."""
        self._seq += 1
        array = self._arrays.add(self._seq, job, self.now_ms)
        self._files.need(array.seq, job.files)
        self._names.note_sources(array.seq, job.spec)
        self._notifications.watch(array.seq, (job,))
        self._seq += array.size
        broken, waits = self._deps.of(job.depends_on)
        if broken is not None:
            self._arrays.close(array, cancel=True, reason=causes.broken_dependency(broken.id, broken.state))
        else:
            array.blockers = self._deps.wait(array.seq, waits) + self.gates.close(array.seq, job.spec)
        return array.size

    def _tend_arrays(self) -> None:
        """Runs after each entry. Finishes arrays whose members are done, and creates or cancels one slice of members,
        oldest array first."""
        arrays = self._arrays
        left = MOST_AT_ONCE
        while arrays.touched or (arrays.with_work and left):
            for seq in list(arrays.touched):
                self._note_array(arrays.touched.pop(seq))
            if arrays.with_work and left:
                array = arrays.at(arrays.with_work[0])
                done = self._serve(array, left)
                assert done, f"array {array.id} wants something that there is not: {array}"
                left -= done

    def _note_array(self, array: Array) -> None:
        """Finishes a changed array if its members are done, and records whether it has work."""
        if array.is_over:
            array.state, array.finished_ms, array.blockers = array.outcome(), self.now_ms, 0
            self._run("DELETE FROM deps WHERE seq = ?", (array.seq,))
            self._arrays.save(array)
            self._notifications.on_array_finished(array)
            ended = Ended(array.seq, array.kind, array.state, self.now_ms)
            self._streaks.array_ended(ended, array.id, array.size, array.reason or "")
            self._components.note(array.id, self._arrays.template(array).requires)
            self._settle_dependents(array.seq, array.id, S(array.state))
        self._arrays.note_work(array)

    def _serve(self, array: Array, limit: int) -> int:
        """Creates, unparks or cancels members of an array, and returns their number."""
        if array.closed == 2:
            return self._cancel_members(array, limit)
        n = 0
        for seq in self._arrays.waiting_for_their_turn(array, min(limit, array.room)) if array.parked else ():
            self._run("DELETE FROM deps WHERE dep = ? AND seq = ?", (-array.seq, seq))
            array.parked -= 1
            self._unblock(self._row_by_seq(seq))
            n += 1
        for _ in range(min(limit - n, array.room, array.to_come)):
            seq, job = self._arrays.next_member(array)
            array.counts[self._insert(job, seq)] += 1
            n += 1
        self._write_new()
        self._arrays.touch(array)
        return n

    def _cancel_members(self, array: Array, limit: int) -> int:
        n = 0
        for state in UNFINISHED:
            span = (state, array.seq, array.seq + array.size, limit - n)
            for (seq,) in self._run(self._q["members_in"], span).fetchall():
                row = self._row_by_seq(cast(int, seq))
                if row.state == state:
                    self._cancel(row, array.reason or "its array was cancelled")
                    n += 1
        return n

    def _no_job(self, job_id: str) -> str:
        array = self._arrays.unmade(job_id)
        return no_job(job_id, array.id if array is not None else None)

    # -- components --------------------------------------------------------------------------------------------------

    def _tend_components(self) -> None:
        """Ends the other components with the first, and the first if another cannot run."""
        while self._components.changes:
            change = self._components.changes.pop(0)
            first = self._deps.find(change.job)
            found = self._deps.find(change.id)
            if first is None or found is None:
                continue
            if first.state in FINISHED:
                others = self._components.others(first.id).values()
                unfinished = (
                    id for id in others if (component := self._deps.find(id)) and component.state not in FINISHED
                )
                self._on_cancel(0, c.Cancel(self.now_ms, tuple(unfinished), causes.job_ended(first.state)))
            elif change.id.partition(".")[0] == first.id:
                continue  # the first component's other copies keep running, as in any array
            elif found.state == S.FAILED and found.seq not in self._arrays:
                self._fail_first(first.seq, change)
            elif found.state == S.CANCELLED and not self._components.has_started(first.seq):
                self._on_cancel(0, c.Cancel(self.now_ms, (first.id,), f"its component {change.name} was cancelled"))

    def _fail_first(self, seq: int, change: Change) -> None:
        """Fails the unfinished copies of the first component."""
        if seq not in self._arrays:
            self._fail_with(self._row_by_seq(seq), change)
            return
        array = self._arrays.at(seq)
        if array.closed == 2:  # it is being cancelled
            return
        array.parked = 0
        self._arrays.close(array, cancel=False, reason=f"its component {change.name} failed")
        for id in self._components.copies_in(array, UNFINISHED):
            row = self._row(id)
            assert row is not None
            self._fail_with(row, change)

    def _fail_with(self, first: _Row, change: Change) -> None:
        error, exit_code = self._components.failure(change)
        error, cause = error[:MAX_ERROR_CHARS], causes.COMPONENT_FAILED
        self._run("DELETE FROM deps WHERE seq = ?", (first.seq,))
        warning_table.put(self._run, first.seq, error, [])  # those in the text are about the copy
        self._end(first, S.FAILED, error=error, exit_code=exit_code, failures=first.failures, reason=cause)
        fields = {"attempt": first.attempt, "worker": first.worker or "", "error": error, "exit_code": exit_code}
        self._tell(E.WORK_FAILED, first.id, first.kind, **fields, cause=cause)

    def _retry_first_array(self, index: int, first: Array, command: c.Retry, digest: str) -> Any:
        """Retries a finished job whose first component has copies. Those that have completed need `Retry.rerun`."""
        states = FINISHED if command.rerun else (S.FAILED, S.CANCELLED)
        if refused := self._components.array_refusal(first, states):
            return refused
        self._retry_component(index, first.id, rerun=command.rerun)
        self._retry_other_components(index, first.id)
        self._remember(command.key, digest, [first.id])
        return [first.id]

    def _retry_other_components(self, index: int, job: str) -> None:
        for id in self._components.others(job).values():
            self._retry_component(index, id, rerun=True)

    def _retry_component(self, index: int, id: str, *, rerun: bool) -> None:
        array = self._arrays.by_id(id)
        copies = self._components.reopen(array) if array else [id]
        for copy in copies:
            self._on_retry(index, c.Retry(self.now_ms, copy, rerun=rerun))
        if array and not array.made:
            spec = self._arrays.template(array).spec
            waits = self._deps.named(spec).waits
            array.blockers = self._deps.wait(array.seq, waits) + self.gates.close(array.seq, spec)

    # -- claim, begin, finish ----------------------------------------------------------------------------------------

    def _on_claim(self, index: int, command: c.Claim, workers: list[str] | None = None) -> list[Claimed]:
        worker, tracked = command.worker, self._tracking.unfinished
        windows = {seq: self._choose_inputs(seq) for seq, _ in command.picks if seq in tracked} if tracked else {}
        jobs = self._bulk.claim(index, worker, command.picks, self.now_ms)
        if jobs is None:
            return []
        for (kind, group, shape), n in Counter(_rows(jobs.kind, jobs.group, jobs.shape)).items():
            self._recount("pending", "claimed", kind, group, shape, n)
        self._count_attempt(worker, 2, len(jobs.seq))
        for seq in jobs.seq if self._arrays else ():
            self._arrays.moved(seq, "pending", "claimed")
        for seq, moves in _rows(jobs.seq, jobs.moves):
            if moves > MAX_HISTORY:
                self._run(self._q["trim_history"], (seq, moves - MAX_HISTORY + 10))
        held = _rows(
            jobs.seq, jobs.id, jobs.kind, jobs.group, repeat("claimed"), jobs.shape, jobs.attempt, jobs.failures,
            jobs.max_attempts, jobs.backoff_ms, jobs.moves, repeat(worker), jobs.ready_ms, repeat(0), repeat(None),
        )  # fmt: skip
        self._hold(*rows_as(_Row, held))
        self._events.tell_each(
            E.WORK_CLAIMED,
            ("kind", "attempt", "worker", "timeout_ms", "waited_ms", "workers"),
            _rows(jobs.id, jobs.kind, jobs.attempt, repeat(worker), jobs.timeout_ms, jobs.waited_ms, repeat(workers)),
        )
        requires = map(self.lanes.requires.__getitem__, jobs.shape)
        saved = [self._files.saved_by(seq) if attempt > 1 else () for seq, attempt in _rows(jobs.seq, jobs.attempt)]
        snapshots = [
            self._snapshots.to_restore(seq, has_checkpoint=checkpoint is not None) if attempt > 1 else ()
            for seq, attempt, checkpoint in _rows(jobs.seq, jobs.attempt, jobs.checkpoint)
        ]
        repeated_for = [
            self._repeated_for(seq) if attempt > 1 else () for seq, attempt in _rows(jobs.seq, jobs.attempt)
        ]
        may_run = [attempt > 1 and self._may_still_run(seq) for seq, attempt in _rows(jobs.seq, jobs.attempt)]
        errors = [
            failed_attempts.before(self._run, seq, attempt) if kept else ()
            for seq, attempt, kept in _rows(jobs.seq, jobs.attempt, snapshots)
        ]
        arrays: Iterable[int] = repeat(0)
        if self._arrays:
            arrays = [array.seq if (array := self._arrays.of(seq)) else 0 for seq in jobs.seq]
        given = _rows(
            jobs.id, jobs.kind, jobs.attempt, repeat(index), jobs.timeout_ms, jobs.gpus, jobs.spec, requires,
            jobs.checkpoint, jobs.seq, jobs.priority, jobs.made_way, saved, snapshots, arrays, jobs.needs_gpu_indexes,
            repeated_for, map(windows.get, jobs.seq), may_run, errors, repeat(None),
        )  # fmt: skip
        claimed = rows_as(Claimed, given)
        if command.origins:
            return origins.note_claims(self._run, self._arrays, claimed, workers or [worker])
        return claimed

    def _choose_inputs(self, seq: int) -> dict[str, Window]:
        """Prepares a tracked job for its claim, and returns its windows. A job that cannot start is ended instead."""
        row = self._row_by_seq(seq)
        if row.state != S.PENDING:
            return {}
        if row.is_service:
            self._flush()  # its seed follows from the totals
        try:
            return self._tracking.prepare(seq, row.kind, self.now_ms, with_descent=self._names.is_upgraded)
        except NotDue:
            self._cancel(row, "the versions that triggered it were dropped or used before it started")
        except serving.NoVersionYet as reason:
            wait = serving.LONGEST_WAIT_MS
            self._requeue(row, wait=wait, failures=0, error=None, exit_code=None, reason=str(reason))
            self._tell(E.WORK_QUEUED, row.id, row.kind, state="waiting")
        except Gone as gone:
            self._fail_without_files(row, str(gone))
        return {}

    def _fail_without_files(self, row: _Row, problem: str) -> None:
        self._end(row, S.FAILED, error=problem, failures=row.failures, reason=NO_FILES)
        self._tell(E.WORK_FAILED, row.id, row.kind, attempt=0, worker="", error=problem, cause=NO_FILES)

    def _on_claim_gang(self, index: int, command: c.ClaimGang) -> Claimed | None:
        first = command.members[0]
        pick = c.Pick(command.seq, first.gpus)
        workers = [member.worker for member in command.members]
        claimed = self._on_claim(index, c.Claim(command.at_ms, first.worker, (pick,), command.origins), workers)
        if not claimed:
            return None
        self._run("DELETE FROM members WHERE seq = ?", (command.seq,))
        for rank, member in enumerate(command.members):
            self._run(self._q["insert_member"], (command.seq, rank, claimed[0].attempt, member.worker, member.gpus))
            if rank:
                self._count_attempt(member.worker, 2)
        return claimed[0]

    def _member(self, row: _Row, worker: str) -> tuple[int, str] | None:
        """A worker's (rank, state) in the job's newest attempt, or None if it has no part in it. The rank is -1 for a
        job that is not a gang."""
        if row.worker is not None and traits.may_be_gang(self.lanes.requires[row.shape]):
            found = self._run(self._q["member_of"], (row.seq, row.attempt, worker)).fetchone()
            if found is not None:
                return cast(tuple[int, str], found)
        return (-1, row.state) if row.worker == worker else None

    def _on_begin(self, index: int, command: c.Begin) -> list[str]:
        returned: list[str] = []
        for item in command.items:
            row = self._row(item.id)
            if row is None or row.attempt != item.attempt:
                continue
            if row.state not in IN_PROGRESS:
                if command.back and self._take_back(row, item, command):
                    returned.append(row.id)
                continue
            member = self._member(row, command.worker)
            if member is None:
                continue
            if member[0] >= 0:
                self._run(self._q["begin_member"], (item.started_ms, row.seq, member[0]))
            if row.state == S.CLAIMED:
                row = self._begin(row, item.started_ms)
            self._hold(row)
            if item.checkpoint is not None and member[0] <= 0:  # a gang's checkpoint is that of its first member
                if command.dated:
                    retry.note_checkpoint(self._run, row.seq, item, self._ran(row).get("ran_ms", 0))
                self._run(self._q["leave_checkpoint"], (item.checkpoint, row.seq))
            if item.saved is not None and member[0] <= 0:
                journal_entries.add_checkpoint(self._run, row.seq, item.attempt, item.saved, self.now_ms)
        return returned

    def _repeated_for(self, seq: int) -> tuple[str, ...]:
        return retry.repetitions_in_force(str(reason) for (reason,) in self._run(self._q["reasons"], (seq,)).fetchall())

    def _may_still_run(self, seq: int) -> bool:
        return causes.may_still_run(str(reason) for (reason,) in self._run(self._q["reasons"], (seq,)).fetchall())

    def _on_keep_snapshots(self, index: int, command: c.KeepSnapshots) -> list[str]:
        given_up = set[str]()
        add = record_snapshot if command.ranks else journal_entries.add_unranked_snapshot
        for item in command.items:
            row = self._row(item.id)
            if row is None or row.attempt != item.attempt or row.state == S.COMPLETED:
                continue
            given_up |= add(self._run, row.seq, item, command)
        return sorted(given_up)

    def _on_keep_resume_checks(self, index: int, command: c.KeepResumeChecks) -> None:
        for check in resume_check_table.add(self._run, command.items):
            self._notifications.on_not_resumed(check, self.now_ms)

    def _was_lost_by(self, worker: str, row: _Row, *, claims: bool) -> bool:
        """Whether this job was requeued or failed only because this worker was silent. False for a gang, whose other
        members were stopped, and for a failed array member, whose result has been counted."""
        if row.state not in (S.PENDING, S.WAITING, S.FAILED) or row.blockers:
            return False
        released = RELEASED + causes.unconfirmed_claim(worker) if claims else None
        if not self._run(self._q["lost_by"], (row.seq, row.attempt, worker, row.moves - 1, released)).fetchone():
            return False
        if row.state != S.FAILED or traits.is_component(self.lanes.requires[row.shape]):
            return row.state != S.FAILED  # a failed component has ended its job
        (key,) = cast(Any, self._run("SELECT unique_key FROM jobs WHERE seq = ?", (row.seq,)).fetchone())
        holder = key and self._run(self._q["unfinished_by_key"], (key,)).fetchone()
        return not holder and self._arrays.of(row.seq) is None

    def _take_back(self, row: _Row, item: c.Began, command: c.Begin) -> bool:
        """Resumes an attempt that was given up while its worker was away, and refunds it. Returns whether it did."""
        worker, state, started_ms = command.worker, S.RUNNING, row.started_ms
        if not self._was_lost_by(worker, row, claims=command.claims):
            return False
        if command.claims and self._run(self._q["member_of"], (row.seq, row.attempt, worker)).fetchone():
            return False  # the history names a gang's first member as its worker, but one member cannot resume it
        failures = row.failures if row.is_service else max(row.failures - 1, 0)  # a lost host did not count for it
        if command.claims and started_ms is None:
            # a released claim did not count as a failure
            failures = failures if row.state == S.FAILED else row.failures
            state, started_ms = (S.RUNNING, item.started_ms) if item.started_ms else (S.CLAIMED, None)
        elif command.claims and not item.started_ms:
            return False  # the worker has no record of a process that did start
        self._run(self._q["take_back_job"], (state.value, started_ms, worker, failures, BACK, row.moves + 1, row.seq))
        retry.note_uncounted(self._run, row.seq, row.attempt, is_back=True)
        self._recording.resumed(row)
        self._moved_on(row._replace(worker=worker), state, BACK)
        if state == S.RUNNING:
            started = started_ms or self.now_ms
            self._tell(E.WORK_STARTED, row.id, row.kind, attempt=row.attempt, worker=worker, started_ms=started)
        return True

    def _begin(self, row: _Row, started_ms: int) -> _Row:
        self._run(self._q["begin_job"], (started_ms, row.seq))
        self._moved_on(row, S.RUNNING, None)
        self._tell(E.WORK_STARTED, row.id, row.kind, attempt=row.attempt, worker=row.worker, started_ms=started_ms)
        return row._replace(state=S.RUNNING.value, moves=row.moves + 1, started_ms=started_ms)

    def _ran(self, row: _Row) -> dict[str, int]:
        """The event field with the newest attempt's run time, or {} if it never ran. The start is on the worker's clock
        and the end on the leader's, so the difference is clamped at 0."""
        if row.state != S.RUNNING or row.started_ms is None:
            return {}
        return {"ran_ms": max(self.now_ms - row.started_ms, 0)}

    def _on_finish(self, index: int, command: c.Finish) -> list[Refused | None]:
        metric_table.add(self._run, command.items)
        results: list[Refused | None] = []
        plain: dict[str, tuple[_Row, c.AttemptDone]] = {}  # consecutive completions that are written together
        for item in journal_entries.upgraded_finish(command).items:
            row = self._row(item.id) if item.id not in plain else None
            if row is not None and self._ends_plainly(row, item):
                plain[item.id] = (row, item)
                results.append(None)
                continue
            if plain:
                self._complete(plain.values())
                plain.clear()
                row = None  # it may have been one of them, or have waited for one
            results.append(self._finish_attempt(row or self._row(item.id), item, command))
        if plain:
            self._complete(plain.values())
        return results

    def _ends_plainly(self, row: _Row, item: c.AttemptDone) -> bool:
        """Whether this is a success of the current attempt that `_complete` can write in bulk."""
        result = item.result
        return (
            item.ok
            and item.error is None
            and item.cause != STOPPED_EARLY
            and (result is None or (len(result) <= MAX_BULK_BYTES and result.isascii()))
            and row.attempt == item.attempt
            and row.worker == item.worker
            and row.state in IN_PROGRESS
            and row.moves < MAX_HISTORY - 1
            and row.seq not in self._tracking.unfinished
            and traits.is_ordinary(row.max_attempts, self.lanes.requires[row.shape])
        )

    def _finish_attempt(self, row: _Row | None, item: c.AttemptDone, command: c.Finish) -> Refused | None:
        if row is None:
            return Refused(404, f"there is no job {item.id!r}", field="id")
        member = self._member(row, item.worker) if row.attempt == item.attempt else None
        if member is None or row.state not in IN_PROGRESS:
            if row.state == S.COMPLETED and item.ok and member is not None:
                return None  # a repeated report, after the first response was lost
            if command.inherits and item.attempt == row.attempt and (item.checkpoint, item.saved) != (None, None):
                self._inherit_late(row, item)
            if command.late_outputs and item.attempt == row.attempt and row.state in (S.CANCELLED, S.FAILED):
                self._publish_late(row, item)
            return Refused(
                409,
                f"attempt {item.attempt} of job {item.id} by {item.worker} is not the one in progress: the job is "
                f"{row.state}, its newest attempt is {row.attempt}",
                field="attempt",
            )
        rank, state = member
        if row.state == S.CLAIMED and item.started_ms:
            row = self._begin(row, item.started_ms)
        if state == "ended":
            return None  # a repeated report
        if item.ok and row.is_service and rank <= 0:
            item = retry.as_failure(item)
        if item.ok and rank <= 0 and row.seq in self._tracking.unfinished:
            item = self._tracking.with_warnings(row.seq, item)
        if item.ok and traits.may_publish(self.lanes.requires[row.shape]):
            versions = self._files.added
            item = self._names.publish(row.seq, item, command, self.now_ms)
            if self._files.added > versions:
                self._recording.published_by(row, item, self.now_ms)
        if not item.ok and item.checkpoint is not None and (rank <= 0 or not command.inherits):
            self._run(self._q["leave_checkpoint"], (item.checkpoint, row.seq))
        if not item.ok and item.saved is not None and rank <= 0:
            journal_entries.add_checkpoint(self._run, row.seq, item.attempt, item.saved, self.now_ms)
        ruling = retry.ruling_for(item, command.rulings)
        if not item.ok and (item.cause in c.UNSPENT or (ruling.is_unspent and row.state == S.CLAIMED)):
            self._release(row._replace(failures=0) if ruling.renews else row, item.cause)
            if command.late_outputs and item.outputs is not None:
                self._publish_with_warnings(row, item, rank if rank >= 0 else None)
            return None
        self._count_attempt(item.worker, 0 if item.ok or item.cause == SERVICE_EXITED else 1)
        self._files.publish(row.seq, item, rank, self.now_ms)
        result, error = item.result, item.error
        is_last = True
        if item.ok and rank >= 0:
            # Only rank 0's result is the job's; a thousand members with a megabyte each would be a gigabyte of rows.
            self._run(self._q["end_member"], (result if rank == 0 else None, row.seq, rank))
            is_last = not _single(self._run(self._q["members_left"], (row.seq, row.attempt)))
            result = _single(self._run(self._q["first_result"], (row.seq,))) if is_last else None
        if item.ok and rank >= 0 and command.gang_warnings:
            error = warning_table.add_of_member(self._run, row.seq, item, rank, is_last=is_last)
        elif item.ok and item.details is not None:
            warning_table.put(self._run, row.seq, error, item.details["warnings"])
        if not is_last:
            return None  # the job completes with its last member
        if item.ok:
            ran = self._ran(row)  # empty if the start was never reported
            if row.state == S.CLAIMED:
                row = self._begin(row, self.now_ms)
            self._recording.reported(row, result, item.metrics)
            # A completed job may have an error as a warning: its result could not be read.
            self._end(
                row,
                S.COMPLETED,
                result=result,
                error=error,
                exit_code=item.exit_code,
                failures=row.failures,
                reason=rung_table.stop_reason(self._run, row.seq) if item.cause == STOPPED_EARLY else None,
            )
            self._tell(E.WORK_COMPLETED, row.id, row.kind, attempt=row.attempt, worker=row.worker, **ran)
        else:
            error = item.error or "failed"
            self._attempt_failed(
                row._replace(worker=item.worker),  # the gang member that failed, instead of the first
                f"rank {rank} on {item.worker}: {error}" if rank >= 0 else error,
                item.exit_code,
                item.retryable,
                item.cause,
                item.result,
                worker=item.worker,
                gpu_memory_mb=item.gpu_memory_mb,
                is_final=item.is_final,
                ruling=ruling,
                details=item.details,
            )
        return None

    def _complete(self, ends: Collection[tuple[_Row, c.AttemptDone]]) -> None:
        """A bulk version of `_begin` and `_end`, for results that pass `_ends_plainly`."""
        now, written, begun, completed = self.now_ms, [], [], []
        self._recording.completed_in_bulk([(row, self.lanes.requires[row.shape], item) for row, item in ends], now)
        for row, item in ends:
            seq, id, kind, group, state, _, attempt, _, _, _, _, worker, _, _, started_ms = row
            begins = state == "claimed"
            if begins:
                started_ms = item.started_ms or None  # None: the run time is unknown
                begun.append((id, kind, attempt, worker, started_ms or now))
            written.append((seq, begins, item.exit_code, started_ms or now, item.result))
            completed.append((id, kind, attempt, worker, None if started_ms is None else max(now - started_ms, 0)))
            if item.outputs is not None:
                self._files.publish(seq, item, -1, now)
            self._streaks.job_ended(seq, kind, group, "completed", now)
        self._bulk.complete(written, now)
        alike = Counter([(row.state, row.kind, row.group, row.shape, item.worker) for row, item in ends])
        for (state, kind, group, shape, worker), n in alike.items():
            self._recount(state, "completed", kind, group, shape, n)
            self._count_attempt(worker, 0, n)
            self._minutes[(now // 60_000, kind, "completed")] += n
        self._events.tell_each(E.WORK_STARTED, ("kind", "attempt", "worker", "started_ms"), begun)
        for row, _ in ends if self._arrays or self._deps.anybody_waits else ():
            self._arrays.moved(row.seq, row.state, "completed")
            self._settle_dependents(row.seq, row.id, S.COMPLETED)
        self._events.tell_each(E.WORK_COMPLETED, ("kind", "attempt", "worker", "ran_ms"), completed)

    def _inherit_late(self, row: _Row, item: c.AttemptDone) -> None:
        """Stores a checkpoint that the newest attempt saved after it was given up. The history identifies its worker,
        which for a gang is that of the first member."""
        gone = row.state not in (*IN_PROGRESS, S.COMPLETED)
        if not gone or self._run(self._q["was_claimed_by"], (row.seq, row.attempt, item.worker)).fetchone() is None:
            return
        if item.checkpoint is not None:
            self._run(self._q["leave_checkpoint"], (item.checkpoint, row.seq))
        if item.saved is not None:
            journal_entries.add_checkpoint(self._run, row.seq, item.attempt, item.saved, self.now_ms)

    def _publish_late(self, row: _Row, item: c.AttemptDone) -> None:
        """Records the outputs of an attempt that was cancelled, or stopped because another gang member failed."""
        member = self._run(self._q["member_of"], (row.seq, row.attempt, item.worker)).fetchone()
        was_here = self._run(self._q["was_claimed_by"], (row.seq, row.attempt, item.worker)).fetchone()
        if member or (was_here and (row.state == S.CANCELLED or traits.is_component(self.lanes.requires[row.shape]))):
            self._publish_with_warnings(row, item, cast(int, member[0]) if member else None)

    def _publish_with_warnings(self, row: _Row, item: c.AttemptDone, rank: int | None) -> None:
        """For an attempt that was stopped, whose error is not the job's. `rank` is None outside a gang."""
        self._files.publish(row.seq, item._replace(ok=False), rank or 0, self.now_ms)
        warning_table.add_late(self._run, row.seq, item, rank, MAX_ERROR_CHARS)

    def _attempt_failed(
        self,
        row: _Row,
        error: str,
        exit_code: int | None,
        retryable: bool,
        cause: str,
        result: bytes | None,
        *,
        worker: str,
        gpu_memory_mb: int = 0,
        is_final: bool = False,
        ruling: c.Ruling = retry.ORDINARY,
        details: c.Details | None = None,
    ) -> None:
        """Counts a failed attempt. The job is retried after its backoff if it has attempts left, and fails otherwise.
        `worker` is where the attempt failed, which may be any member of a gang. A service ignores `retryable`, and is
        restarted unless the failure `is_final`."""
        endings, decided = [], {"rule": details["rule"]} if details is not None and "rule" in details else {}
        hints = _Hints(*cast(Any, self._run(self._q["job_hints"], (row.seq,)).fetchone()))
        if ruling.switches_snapshot:
            switch_for_retry(self._run, row.seq, row.attempt)
        waives_code = ruling.renews or (ruling.switches_snapshot and not ruling.is_last)
        if cause == "exit" and not waives_code and is_exit_code_of(hints.no_retry, exit_code):
            retryable, is_final, cause = False, True, causes.marked_final(f"exit: code {exit_code}")
            listed = f"exit code {exit_code} is one of no_retry_exit_codes"
            endings.append(job_warnings.LISTED_EXIT_CODE(listed, **decided))
            error = f"{error[: MAX_ERROR_CHARS - 200]} ({endings[-1]['message']})"
        failures = (row.failures if ruling.keeps_count else 0) if ruling.renews else row.failures + 1
        may_retry = retryable and not ruling.is_last and failures < row.max_attempts
        if ruling.ending and not may_retry:
            endings.append(job_warnings.NOT_RETRIED(ruling.ending, **decided))
            error = f"{error[: MAX_ERROR_CHARS - 150]} ({endings[-1]['message']})"
        error = error[:MAX_ERROR_CHARS]
        if details is not None:
            warning_table.put(self._run, row.seq, error, [*details["warnings"], *endings])
        fields = {"attempt": row.attempt, "worker": worker, "error": error, "exit_code": exit_code, "cause": cause}
        fields |= self._ran(row)
        if cause == "timeout":
            self._tell(E.WORK_TIMEOUT, row.id, row.kind, **fields)
        wait = None
        if row.is_service and not is_final:
            ran_ms = self._ran(row).get("ran_ms", 0)
            restart = retry.restart_of(row.id, row.backoff_ms, row.failures, cause, ran_ms)
            failures, wait = (min(restart.failures, row.failures), 0) if ruling.at_once else restart
        elif may_retry:
            wait = 0 if ruling.at_once else retry.backoff_ms(row.backoff_ms, failures, row.id)
        if wait is not None:
            row = self._hint(row, hints, worker, gpu_memory_mb if cause == "cuda_oom" else 0, ruling)
            if ruling.renews:
                retry.note_uncounted(self._run, row.seq, row.attempt)
                fields["renewed"] = True
            self._requeue(row, wait=wait, failures=failures, error=error, exit_code=exit_code, reason=f"{RETRY}{cause}")
            self._tell(E.WORK_RETRIED, row.id, row.kind, **fields, backoff_seconds=wait / 1000)
            self._minutes[(self.now_ms // 60_000, row.kind, "retried")] += 1
        else:
            self._end(row, S.FAILED, error=error, exit_code=exit_code, failures=failures, reason=cause, result=result)
            self._tell(E.WORK_FAILED, row.id, row.kind, **fields)

    def _hint(self, row: _Row, hints: _Hints, worker: str, above_mb: int, ruling: c.Ruling) -> _Row:
        """Adds hints to the requirements of a failed job, for its next attempt: to avoid the workers where it failed,
        and, with `above_mb`, to use GPUs of more memory than that. Placement ignores hints that no node satisfies."""
        if ruling.spares and not ruling.lost and not (ruling.clears and hints.asked):
            return row
        if not worker or len(self.lanes.requires) >= MAX_HINTED_SHAPES:
            return row
        shape = json.loads(self.lanes.requires[row.shape])
        asked = hints.asked or self.lanes.requires[row.shape]
        failed_on = retry.add_hints(shape, json.loads(hints.failed_on or "[]"), worker, ruling)
        if above_mb > shape.get("gpu_memory_above_mb", 0):
            shape["gpu_memory_above_mb"] = above_mb
        return self._reshape(row, _canonical(shape), asked=asked, failed_on=json.dumps(failed_on))

    def _requeue(
        self, row: _Row, *, wait: int, failures: int, error: str | None, exit_code: int | None, reason: str
    ) -> None:
        state = S.WAITING if wait else S.PENDING
        ready = self.now_ms + wait if wait else 0
        self._run(
            self._q["requeue_job"], (state.value, ready, failures, error, exit_code, reason, row.moves + 1, row.seq)
        )
        self._moved_on(row, state, reason)
        if row.is_service:
            retry.forget_old_attempts(self._run, row.seq, row.attempt)

    def _end(
        self,
        row: _Row,
        state: JobState,
        *,
        result: bytes | None = None,
        error: str | None = None,
        exit_code: int | None = None,
        failures: int,
        reason: str | None = None,
    ) -> None:
        """Finishes a job, and releases or cancels its dependents, transitively."""
        self._run(
            self._q["end_job"],
            (state.value, self.now_ms, None, result, error, exit_code, failures, reason, row.moves + 1, row.seq),
        )
        self._moved_on(row, state, reason)
        self._minutes[(self.now_ms // 60_000, row.kind, state.value)] += 1
        self._settle_dependents(row.seq, row.id, state)

    def _settle_dependents(self, seq: int, id: str, state: JobState) -> None:
        if self._deps.anybody_waits:
            self._settle(self._deps.ends(seq, id, state.value))

    def _settle(self, todo: list[Dependency]) -> None:
        """Releases the dependents of jobs that completed, and cancels those of jobs that did not."""
        while todo:
            ended = todo.pop()
            for seq in self._deps.release(ended):
                if seq in self._arrays:
                    self._settle_array(self._arrays.at(seq), ended)
                    continue
                dependent = self._row_by_seq(seq)
                if dependent.state != S.WAITING:
                    continue
                if ended.state == S.COMPLETED:
                    self._unblock(dependent)
                else:
                    self._cancel_unstarted(dependent, causes.broken_dependency(ended.id, ended.state))
                    todo += self._deps.ends(seq, dependent.id, S.CANCELLED.value)

    def _catch_up(self) -> None:
        """Continues the dependency work that earlier entries deferred, within the limits."""
        for seq, found in self._deps.unread():
            if seq in self._arrays:
                array = self._arrays.at(seq)
                array.blockers = len(found.waits)
                self._arrays.touch(array)
            elif seq < LIST:
                self._run(self._q["set_blockers"], (len(found.waits), seq))
            if found.broken is not None:
                self._settle([found.broken])
            elif not found.waits and seq >= LIST:
                self._settle([Dependency(seq, "", S.COMPLETED.value)])
            elif not found.waits and seq not in self._arrays:
                self._wake_if_due(self._row_by_seq(seq))
        for ended in self._deps.unsettled_ends():
            self._settle([ended])

    def _settle_array(self, array: Array, ended: Dependency) -> None:
        """Handles a finished dependency of an array. The array's own dependents are handled at the end of the entry."""
        if array.state or array.closed:
            return
        if ended.state == S.COMPLETED:
            array.blockers -= 1
            self._arrays.touch(array)
        else:
            self._arrays.close(array, cancel=True, reason=causes.broken_dependency(ended.id, ended.state))

    def _unblock(self, row: _Row) -> None:
        blockers = row.blockers - 1
        assert blockers >= 0, f"job {row.id} is blocked by {blockers}"
        self._run(self._q["set_blockers"], (blockers, row.seq))
        if blockers == 0:
            self._wake_if_due(row)

    def _wake_if_due(self, row: _Row) -> None:
        if row.ready_ms <= self.now_ms:
            self._wake(row.seq)

    def _cancel_unstarted(self, row: _Row, reason: str) -> None:
        """Cancels a job that has no attempt in progress, without looking at its dependents."""
        self._run(
            self._q["end_job"],
            ("cancelled", self.now_ms, None, None, None, None, row.failures, reason, row.moves + 1, row.seq),
        )
        self._moved_on(row, S.CANCELLED, reason)
        array = self._arrays.of(row.seq)
        if array is not None and array.parked:
            self._run("DELETE FROM deps WHERE dep = ? AND seq = ?", (-array.seq, row.seq))
            array.parked -= self._db.changes()
        if self._deps.anybody_waits:
            self._run("DELETE FROM deps WHERE seq = ?", (row.seq,))
        self._minutes[(self.now_ms // 60_000, row.kind, "cancelled")] += 1
        self._tell(E.WORK_CANCELLED, row.id, row.kind, reason=reason)

    # -- commands of the leader and of operators -----------------------------------------------------------------------

    def _on_expire(self, index: int, command: c.Expire) -> int:
        n = 0
        for item in command.items:
            row = self._row(item.id)
            if row is None or row.attempt != item.attempt or row.state not in IN_PROGRESS:
                continue
            n += 1
            if row.state == S.CLAIMED and not item.may_have_started:
                # It never ran, so it does not count as a failure.
                self._release(row, _lapse_error(item.cause, item.worker or row.worker))
            else:
                self._expire_attempt(row, item, retry.ruling_for(item, command.rulings))
        return n

    def _expire_attempt(self, row: _Row, item: c.Lapse, ruling: c.Ruling) -> None:
        """Gives up an attempt whose process has started, or may have. A job that may be retried anyway is not charged
        for a claim that a dead node probably never received. A job on its last attempt must not start again."""
        worker = item.worker or row.worker or ""
        gpus = _single(self._run("SELECT gpus FROM jobs WHERE seq = ?", (row.seq,))) if item.may_return else None
        error = causes.unconfirmed_claim(worker) if row.state == S.CLAIMED else _lapse_error(item.cause, worker)
        if row.state == S.CLAIMED and (row.is_service or row.failures + 1 < row.max_attempts):
            self._release(row, error)
        else:
            self._count_attempt(worker, 1)
            self._attempt_failed(row, error, None, True, item.cause, None, worker=worker, ruling=ruling)
        if gpus is not None:
            self._run("UPDATE jobs SET gpus = ? WHERE seq = ?", (gpus, row.seq))

    def _on_release(self, index: int, command: c.Release) -> Any:
        first = self._remembered(command.key, digest := f"release {' '.join(command.ids)}")
        if first is not None:
            return first
        released = []
        for job_id in command.ids:
            row = self._row(job_id)
            if row is None or row.state not in IN_PROGRESS:
                if len(command.ids) == 1 and not command.skip_invalid:
                    return self._not_now(row, job_id, "released", "claimed or running")
                continue
            if len(command.ids) == 1 and not command.skip_invalid and self._is_interactive(row):
                return Refused(409, f"{retry.RUNS_ONCE}; cancel job {job_id} instead", field="id")
            if command.untrusted_code:
                row = self._mark_untrusted_code(row)
            self._release(row, command.reason)
            released.append(job_id)
        self._remember(command.key, digest, released)
        return released

    def _mark_untrusted_code(self, row: _Row) -> _Row:
        hints = _Hints(*cast(Any, self._run(self._q["job_hints"], (row.seq,)).fetchone()))
        lane = self.lanes.requires[row.shape]
        marked = _canonical(json.loads(lane) | {UNTRUSTED_CODE: True})
        return self._reshape(row, marked, asked=hints.asked or lane, failed_on=hints.failed_on)

    def _is_interactive(self, row: _Row) -> bool:
        return traits.is_interactive(self.lanes.requires[row.shape])

    def _release(self, row: _Row, reason: str) -> None:
        """Returns a job to pending without counting its attempt. An interactive job that has started fails instead."""
        if row.state == S.RUNNING and self._is_interactive(row):
            cause = reason if reason in c.UNSPENT else f"{RELEASED}{reason}"
            error = f"it was stopped ({cause}), and {retry.RUNS_ONCE}"
            self._attempt_failed(row, error, None, False, cause, None, worker=row.worker or "")
            return
        self._requeue(row, wait=0, failures=row.failures, error=None, exit_code=None, reason=f"{RELEASED}{reason}")
        self._tell(E.WORK_RELEASED, row.id, row.kind, attempt=row.attempt, worker=row.worker, reason=reason)

    def _on_cancel(self, index: int, command: c.Cancel) -> Any:
        first = self._remembered(command.key, digest := f"cancel {' '.join(command.ids)}")
        if first is not None:
            return first
        cancelled = []
        for job_id in command.ids:
            row = self._row(job_id)
            array = self._arrays.by_id(job_id) if row is None else None
            if array is not None and not array.state:
                self._arrays.close(array, cancel=True, reason=command.reason)
                cancelled.append(job_id)
                continue
            if row is None or row.state in FINISHED:
                if len(command.ids) == 1:
                    return self._not_now(row, job_id, "cancelled", "unfinished")
                continue
            self._cancel(row, command.reason)
            cancelled.append(job_id)
        self._remember(command.key, digest, cancelled)
        return cancelled

    def _not_now(self, row: _Row | None, job_id: str, what: str, when: str) -> Refused:
        if row is not None:
            return Refused(409, f"job {job_id} is {row.state}; only {when} jobs can be {what}", field="state")
        array = self._arrays.by_id(job_id)
        if array is not None and what == "cancelled":
            return Refused(
                409, f"array {job_id} is {array.state}; only unfinished ones can be cancelled", field="state"
            )
        if array is not None:
            return Refused(409, f"{job_id} is an array; it is its members that are {what}", field="id")
        return Refused(404, self._no_job(job_id), field="id")

    def _cancel(self, row: _Row, reason: str) -> None:
        if row.state in NOT_STARTED:
            self._cancel_unstarted(row, reason)
            self._settle_dependents(row.seq, row.id, S.CANCELLED)
        else:
            self._end(row, S.CANCELLED, failures=row.failures, reason=reason)
            self._tell(E.WORK_CANCELLED, row.id, row.kind, attempt=row.attempt, worker=row.worker, reason=reason)

    def _on_retry(self, index: int, command: c.Retry) -> Any:
        first = self._remembered(command.key, digest := f"retry {command.id}")
        if first is not None:
            return first
        row = self._row(command.id)
        if row is None and (copies := self._components.finished_array(command.id)):
            return self._retry_first_array(index, copies, command, digest)
        if row is None or row.state not in (FINISHED if command.rerun else (S.FAILED, S.CANCELLED)):
            return self._not_now(row, command.id, "retried", "failed or cancelled")
        if row.started_ms is not None and self._is_interactive(row):
            return Refused(409, f"{retry.RUNS_ONCE}; start a new one", field="id")
        if deleted_files.lacks_inputs(self._run, self._arrays, row.seq):
            return Refused(409, "its working directory and inputs were deleted; submit it again", field="id")
        key, spec, asked = cast(
            Any, self._run("SELECT unique_key, spec, asked FROM jobs WHERE seq = ?", (row.seq,)).fetchone()
        )
        holder = self._run(self._q["unfinished_by_key"], (key,)).fetchone() if key else None
        if holder is not None and row.is_service:
            return Refused(409, services.name_taken(key, cast(str, holder[0])), field="name")
        if holder is not None:
            return Refused(409, f"its unique_key {key!r} is held by the unfinished job {holder[0]}", field="unique_key")
        lane = self.lanes.requires[row.shape]
        if traits.is_component(lane) and (refused := self._components.retry_refusal(row.id, lane)):
            return refused
        restarted_job = self._components.job_restarted_by(row.id, lane)
        broken, waits = self._deps.named(spec)
        if broken is not None:
            if broken.state == DID_NOT_FAIL:
                return Refused(409, f"it waits for {broken.id} to fail, which has completed", field="depends_on")
            return Refused(409, f"its dependency {broken.id} is {broken.state}; retry that first", field="depends_on")
        array = self._arrays.of(row.seq)
        if array is not None:
            if array.state and array.unique_key is not None:
                holder = self._run(self._q["unfinished_by_key"], (array.unique_key,)).fetchone()
                if holder is not None:
                    held = f"its array's unique_key {array.unique_key!r} is held by the unfinished {holder[0]}"
                    return Refused(409, held, field="unique_key")
            if array.closed == 2 and array.unfinished:
                return Refused(
                    409, f"its array {array.id} is being cancelled; retry it once that is over", field="state"
                )
            if not array.room:
                waits = (*waits, -array.seq)
                array.parked += 1
            if restarted_job:
                array.reason = None
            self._arrays.reopen(array)
        blockers = self._deps.wait(row.seq, waits) + self.gates.close(row.seq, spec)
        state = S.WAITING if blockers else S.PENDING
        if asked is not None:
            row = self._reshape(row, asked, asked=None, failed_on=None)
        self._files.forget_lost(row.seq, command.lost)
        self._snapshots.forget_lost(row.seq, command.lost)
        deleted_files.reset(self._run, self._arrays, row.seq)
        if not command.rerun:
            image_pins.release(self._run, row.seq, row.id)
        if row.state == S.COMPLETED:
            self._snapshots.forget_completed(row.seq, keeps_newest=command.resumes)
            rung_table.forget_stop(self._run, row.seq)
            self._run(self._q["leave_checkpoint"], (None, row.seq))
        self._run(self._q["restart_job"], (state.value, blockers, causes.BY_HAND, row.moves + 1, row.seq))
        self._moved_on(row._replace(worker=None), state, causes.BY_HAND)
        self._tell(E.WORK_QUEUED, row.id, row.kind, state=state.value, reason=causes.BY_HAND)
        if restarted_job:
            self._retry_other_components(index, restarted_job)
        self._remember(command.key, digest, [row.id])
        return [row.id]

    def _on_retry_many(self, index: int, command: c.RetryMany) -> list[str]:
        """Returns the retried jobs. Those that `Retry` would reject stay failed."""
        if command.revives:
            return [revived for id in command.ids if (revived := self._revive(index, id))]
        retried = []
        for id in command.ids:
            row = self._row(id)
            if row is not None and row.state == S.FAILED:
                answer = self._on_retry(index, c.Retry(command.at_ms, id))
                if not isinstance(answer, Refused):
                    retried.append(id)
        return retried

    def _revive(self, index: int, id: str) -> str | None:
        """Requeues a job or an array that a dependency has cancelled, and returns its id. A component has taken its
        whole job with it, so that job is requeued."""
        found = self._run("SELECT reason FROM jobs WHERE id = ? AND state = 'cancelled'", (id,)).fetchall()
        found += self._run("SELECT reason FROM arrays WHERE id = ? AND state = 'cancelled'", (id,)).fetchall()
        if not any(causes.broken_dependency_in(str(reason)) for (reason,) in found):
            return None
        if part := specs.parsed(spec_of(self._run, id)).get("component"):
            id = part["job"]
        elif array := self._arrays.by_id(id):
            return id if self._revive_array(array) else None
        return None if isinstance(self._on_retry(index, c.Retry(self.now_ms, id)), Refused) else id

    def _revive_array(self, array: Array) -> bool:
        """It has no members, because it creates them only after its dependencies."""
        is_held = array.unique_key and self._run(self._q["unfinished_by_key"], (array.unique_key,)).fetchall()
        if is_held or deleted_files.lacks_inputs(self._run, self._arrays, array.seq):
            return False
        spec = self._arrays.template(array).spec
        broken, waits = self._deps.named(spec)
        if broken is None:
            self._components.reopen(array)
            deleted_files.reset(self._run, self._arrays, array.seq)
            array.blockers = self._deps.wait(array.seq, waits) + self.gates.close(array.seq, spec)
        return broken is None

    def _on_retry_array(self, index: int, command: c.RetryArray) -> bool:
        members = retry.reopen_array(self._run, self._q, self._arrays, command)
        for id in members or ():
            self._on_retry(index, c.Retry(command.at_ms, id, lost=command.lost, rerun=True))
        return members is not None

    def _on_wake(self, index: int, command: c.Wake) -> int:
        due = [cast(int, s) for (s,) in self._run(self._q["due_jobs"], (self.now_ms, command.limit)).fetchall()]
        for seq in due:
            self._wake(seq)
        return len(due)

    def _wake(self, seq: int) -> None:
        row = _Row(*cast(Any, self._run(self._q["wake_job"], (seq,)).fetchone()))
        self._moved_on(row, S.PENDING, None)
        self._tell(E.WORK_QUEUED, row.id, row.kind, state="pending")

    def _on_bind(self, index: int, command: c.Bind) -> None:
        seq, problem = command.seq, command.problem
        if not self.gates.open(seq):
            return
        self._files.need(seq, command.files)
        self._names.note_sources(seq, command.spec)
        if seq in self._arrays:
            array = self._arrays.at(seq)
            if problem:
                self._arrays.close(array, cancel=True, reason=problem)
            else:
                self._arrays.set_spec(array, command.spec)
                self._settle_array(array, Dependency(seq, "", S.COMPLETED.value))
            return
        row = self._row_by_seq(seq)
        if command.cancel:
            self._cancel(row, problem)
        elif problem:
            self._fail_without_files(row, problem)
        else:
            self._run("UPDATE jobs SET spec = ? WHERE seq = ?", (command.spec, seq))
            self._unblock(row)

    def _on_clear(self, index: int, command: c.Clear) -> int:
        n, unfinished = 0, self.unfinished_total + self._arrays.to_come
        only, reason = set(command.only), f"cleared by {command.by or 'an operator'}"
        for (array_seq,) in self._run(self._q["open_arrays"], (command.upto_seq,)).fetchall():
            array = self._arrays.at(cast(int, array_seq))
            if not array.closed and (not only or array.seq in only):
                self._arrays.close(array, cancel=False, reason=reason)
        states = [*NOT_STARTED, *(IN_PROGRESS if command.include_running else ())]
        for state in states:
            if only:
                found = self._run(self._q["in_state_among"], (json.dumps(command.only), state.value))
            else:
                found = self._run(self._q["unstarted_slice"], (state.value, command.upto_seq, command.limit - n))
            for (seq,) in sorted(found.fetchall()):
                row = self._row_by_seq(cast(int, seq))
                if row.state == state:  # otherwise it was just cancelled with its dependency
                    self._cancel(row, reason)
                    n += 1
            if n >= command.limit:
                break
        return unfinished - self.unfinished_total - self._arrays.to_come  # includes cancelled dependents

    def _on_put_files(self, index: int, command: c.PutFiles) -> PutAnswer | Refused:
        made = self._names.put(command, self.now_ms)
        if not isinstance(made, Refused) and made["created"]:
            self._recording.put(command, made["version"], self.now_ms)
        return made

    def _on_drop_files(self, index: int, command: c.DropFiles) -> int | Refused:
        dropped = self._names.drop(command)
        if not isinstance(dropped, Refused):
            self._recording.dropped(command, self.now_ms)
        return dropped

    def _on_roll_back(self, index: int, command: c.RollBack) -> Any:
        first = self._remembered(command.key, digest := f"roll back {command.name}@{command.version}")
        if first is not None:
            return first
        try:
            plan, readers = self._names.roll_back(command, self.now_ms)
        except Refused as refused:
            return refused
        reason = f"{causes.ROLLED_BACK} to {command.name}@{command.version}, which this job would have undone"
        for id in readers:
            self._on_cancel(index, c.Cancel(self.now_ms, (id,), reason))
            replacing.note_replaced(self._run, id)
        self._recording.rolled_back(command, plan, self.now_ms)
        self._remember(command.key, digest, plan)
        return plan

    def _on_start_stand_in(self, index: int, command: c.StartStandIn) -> None:
        row = self._row(command.id)
        if row is not None and row.state == S.RUNNING:
            number = self.next_number
            if self._make((serving.stand_in_for(self._run, row.seq, command),), {}, {}).created == [True]:
                serving.copy_pins(self._run, row.seq, number)

    def _on_restart_service(self, index: int, command: c.RestartService) -> None:
        row = self._row(command.id)
        if row is None or row.attempt != command.attempt:
            return
        if row.state in IN_PROGRESS:
            if command.avoid:
                hints = _Hints(*cast(Any, self._run(self._q["job_hints"], (row.seq,)).fetchone()))
                row = self._hint(row, hints, command.avoid, 0, retry.ORDINARY._replace(spares=True, lost=command.avoid))
            self._release(row._replace(failures=0), command.reason)
        elif row.state == S.WAITING and not row.blockers:
            self._run("UPDATE jobs SET failures = 0, ready_ms = 0 WHERE seq = ?", (row.seq,))
            self._wake(row.seq)

    def _on_move_window(self, index: int, command: c.MoveWindow) -> None:
        self._names.upgrade()
        row = self._row(command.id)
        if row is None or row.attempt != command.attempt or row.state not in IN_PROGRESS:
            return
        if not following.move(self._run, row.seq, command.path, self.now_ms):
            self._release(row, "it follows files of an untrusted node, and must be confined")

    def _on_publish_paths(self, index: int, command: c.PublishPaths) -> list[making.SaveOutcome] | Refused:
        row = self._row(command.id)
        if row is None or row.attempt != command.attempt or not making.may_publish_saves(self._run, row.seq):
            return Refused(409, "the attempt is over")
        outcomes = self._names.publish_paths(row.seq, command, self.now_ms)
        for outcome in outcomes:
            if outcome.version:
                self._recording.published_path(row, row.id, outcome.version, self.now_ms)
        return outcomes

    def _on_change_access(self, index: int, command: c.ChangeAccess) -> Refused | None:
        refused = access_table.change(self._run, command)
        if refused is None:
            self._recording.access_changed(command, self.now_ms)
        return refused

    def _on_prune(self, index: int, command: c.Prune) -> int:
        self._flush()  # pruning reads the counters
        old, gone = self._pruning.prune(command, self.now_ms)
        self._note_deleted(gone)
        return old

    def _on_trim(self, index: int, command: c.Trim | c.TrimSeries) -> keeping.Trimmed:
        self._flush()  # an array may have finished earlier in this batch
        return self._names.trim(command, lambda jobs: self._note_deleted(self._pruning.delete(jobs)))

    def _on_withdraw(self, index: int, command: c.Withdraw) -> Any:
        withdrawn = self._remembered(command.key, "withdraw") or 0
        if isinstance(withdrawn, Refused):
            return withdrawn
        for row in map(self._row, command.ids):
            if row is not None and replacing.may_replace(self._run, row.seq):
                self._cancel_unstarted(row, command.reason)
                replacing.note_replaced(self._run, row.id)
                withdrawn += 1
        self._remember(command.key, "withdraw", withdrawn)
        return withdrawn

    def _note_deleted(self, jobs: Iterable[tuple[str, str, str]]) -> None:
        self._notifications.refresh()
        for state_kind_group in jobs:
            self._counts[state_kind_group] -= 1

    def _on_mark_jobs(self, index: int, command: c.MarkJobs) -> list[str]:
        self._flush()
        change = kept_jobs.CHANGES.get(command.mark) or journal_entries.WARNING_MARKS[command.mark]
        return kept_jobs.mark(self._run, command.ids, change, self.now_ms)

    def _on_forget_workers(self, index: int, command: c.ForgetWorkers) -> int:
        self._flush()  # what follows deletes the counts of workers
        n = 0
        for worker in command.workers:
            jobs = [*self._run(self._q["held_by"], (worker,)), *self._run(self._q["gangs_of"], (worker,))]
            for (job_id,) in jobs:
                row = self._row(cast(str, job_id))
                assert row is not None
                if row.state in IN_PROGRESS:
                    self._release(row, command.reason)
            self._run("DELETE FROM workers WHERE worker = ?", (worker,))
            n += self._db.changes()
        return n

    def _on_mark_node(self, index: int, command: c.MarkNode) -> None:
        if command.cordoned or command.draining:
            marks = (int(command.cordoned), int(command.draining), command.deadline_ms)
            self._run(self._q["mark_node"], (command.node, *marks, self.now_ms, command.reason))
        else:
            self._run("DELETE FROM nodes WHERE node = ?", (command.node,))


def _refused_as(ask: str, key: str) -> list[str]:
    """The keys under which the rejection of a request with this name and key is stored."""
    return [prefix + name for prefix, name in ((REFUSED, ask), (2 * REFUSED, key)) if name]


def _single(cursor: apsw.Cursor) -> Any:
    return cast(Any, cursor.fetchone())[0]


def _rows(*columns: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    """Zips columns, some of which may be infinite iterators."""
    return zip(*columns, strict=False)


def _needs_by_place(command: c.Submit) -> dict[int, c.Needs]:
    """Maps each position in the batch to the list that its job names. Equal lists are the same object."""
    lists: dict[tuple[str, ...], c.Needs] = {}
    by_place: dict[int, c.Needs] = {}
    for ids, places in command.lists:
        by_place.update(dict.fromkeys(places, lists.setdefault(ids, c.Needs(ids, places))))
    return by_place


def _canonical(requires: dict[str, Any]) -> str:
    """The identity of a shape, as `Requires.shape` writes it."""
    return json.dumps(requires, sort_keys=True, separators=(",", ":"))


def _lapse_error(cause: str, worker: str | None) -> str:
    """The error text of an attempt that the leader has given up."""
    sentences = {
        "lease_lapsed": f"worker {worker} stopped renewing its lease",
        "timeout": f"worker {worker} did not end it after its timeout",
        "never_started": f"worker {worker} claimed it and never started it",
        "no_sign_of_life": "no output, progress, CPU or GPU use",
    }
    return sentences.get(cause, cause)
