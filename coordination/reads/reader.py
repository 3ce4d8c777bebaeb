"""Read-only queries of the queue. Each result comes from one consistent snapshot.

The reader has its own thread and read-only connection, so a slow listing never delays the state machine. Times in
records are unix seconds.
"""

# `extra-checks` would reject ``**fields`` in a TypedDict that has other optional keys.
# mypy: extra-checks=False

from __future__ import annotations

import heapq
import json
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar, cast

import apsw

from config.credentials import masked_text
from coordination import job_warnings
from coordination.causes import STOPPED_EARLY_REASON, lapse_in_words
from coordination.job_warnings import JobWarning, Trait
from coordination.jobs import advice, error_text, grids, lost_gates
from coordination.jobs.fields import IN_ARRAY, with_defaults
from coordination.jobs.lane import shown_hints, shown_requires
from coordination.jobs.received import as_record
from coordination.jobs.records import (
    ArrayRecord,
    ArrayRow,
    ArraySummary,
    Found,
    GridFields,
    JobFields,
    JobRecord,
    KnownId,
    MemberFields,
    MemberToCome,
    StateCounts,
    add_warnings,
)
from coordination.jobs.schedules import ScheduleRecord
from coordination.jobs.values import file_times
from coordination.jobs.values.indexes import parse
from coordination.queue.arrays import STATES, standing
from coordination.queue.database import CACHED_STATEMENTS, statements
from coordination.queue.dependencies import LIST
from coordination.queue.specs import StoredSpec, job_of_template, parsed
from coordination.queue.tables import attempt_notes, job_notes
from coordination.queue.tables import audit as audit_table
from coordination.queue.tables import resume_checks as resume_check_table
from coordination.queue.tables import rungs as rung_table
from coordination.queue.tables import warnings as warning_table
from coordination.queue.tables.access import AccessReads
from coordination.queue.tables.image_pins import ImageReads
from coordination.queue.tables.kept_jobs import RetentionReads
from coordination.queue.tables.notifications import NotificationReads
from coordination.queue.tables.url_pins import UrlReads
from coordination.queue.versions import choosing, following, making
from coordination.reads import confinement, older_snapshots, resume_warnings, served_models
from coordination.reads.cached import CachedReads
from coordination.reads.cancelled_steps import cancelled_steps, first_number
from coordination.reads.components import component_job, followed
from coordination.reads.ended_jobs import EndedJobCursor, EndedJobs
from coordination.reads.error_groups import FailedJob, Failure, error_key
from coordination.reads.experiments.runs import RunReads
from coordination.reads.failed_attempts import failed_attempts
from coordination.reads.files.growth import GrowthReads
from coordination.reads.files.names import FileReads
from coordination.reads.granted import GrantedReads
from coordination.reads.graph import Graphs
from coordination.reads.history.stored import HistoryReads
from coordination.reads.job_list import JobListQuery
from coordination.reads.job_names import NameSearch, ended_services, services_named
from coordination.reads.lags import LagReads
from coordination.reads.next_attempts import next_attempts, pending_specs
from coordination.reads.numbers import JobNumbers
from coordination.reads.owners import OwnedJobs, condition, owners, unescaped_parts
from coordination.reads.retry_facts import standings
from coordination.reads.series import SeriesReads
from coordination.reads.sources import SourceReads, shown_pipeline
from coordination.reads.specs import StoredJobs
from coordination.reads.streaks import StreakReads
from coordination.reads.timeline.stored import TimelineReads
from coordination.reads.tries import AttemptRun, Transition, TriedJob, WorkIdentity

MAX_PAGE = 1_000
PAGE_BYTES = 2 << 20  # of specs and results per page, because serializing a page blocks other responses
REOPEN_SECONDS = 5.0
SCAN_LIMIT = 20_000  # rows one page of a filtered listing may look at
SEARCH_SECONDS = 0.05  # time limit of a text search, because other queries wait for it
T = TypeVar("T")
# The (term, index) of the newest applied entry in each query result that a task has received.
ENTRIES_READ: ContextVar[list[tuple[int, int]] | None] = ContextVar("seen", default=None)
_BEHIND_ALL = "\x7f"  # sorts behind all characters of ids
# The SQL prefilter of a text search, a hundred times cheaper per row than building a record. It never drops a match,
# but may keep rows that contain the text in a field that is not searched.
_FILTER = "({})".format(
    " OR ".join(f"{column} LIKE :text" for column in ("id", "kind", "grp", "worker", "CAST(spec AS TEXT)", "error"))
)


def _pattern(text: str) -> str:
    """The LIKE pattern for rows that contain `text`, built from the parts of it that JSON does not escape. A ``%`` or
    ``_`` in the text matches extra rows, which `says` then drops."""
    return "%".join(["", *unescaped_parts(text), ""])


def says(record: JobRecord, needle: str) -> bool:
    """Whether a job's id, name, kind, group, worker, command line or error has this text, which is in lower case.
    Passwords do not match, or searches could spell them out."""
    fields = (record["id"], record["name"], record["kind"], record["group"], record["worker"], record["error"])
    return any(needle in masked_text(field).lower() for field in (*fields, " ".join(record["command"])) if field)


class HeldRow(NamedTuple):
    """An attempt in progress, for the lease table of a new leader."""

    job: str
    attempt: int
    worker: str
    kind: str
    state: str
    claimed_ms: int
    started_ms: int | None
    timeout_ms: int
    spec: bytes
    priority: int
    requires: str  # JSON
    gpus: str | None  # JSON list of uuids
    rank: int
    gang: int  # 1: this is one of its members
    seq: int
    made_way: int  # how often the job was preempted
    saves: int  # 1: it has a checkpoint


class NodeMark(NamedTuple):
    """A node that is cordoned or draining; times are unix milliseconds."""

    node: str
    cordoned: int
    draining: int
    deadline_ms: int
    since_ms: int
    reason: str


class WorkerAttemptCounts(NamedTuple):
    """How many attempts of a worker have completed, have failed, and are in progress."""

    worker: str
    completed: int
    failed: int
    assigned: int


def _seconds(ms: Any) -> float | None:
    return None if ms is None else ms / 1000


def _json(blob: Any) -> Any:
    return None if blob is None else json.loads(blob)


class QueueReader:
    """Reads the queue as of its newest applied entry."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._q = statements()
        self._open()
        self.files = FileReads(self._execute)
        self.stored = StoredJobs(self._execute, self.files)
        self.audit = partial(audit_table.newest, self._execute)
        self.services_named = partial(services_named, self._execute)
        self.service_instances = partial(served_models.instances, self._execute)
        self.instances_of_kinds = partial(served_models.instances_of_kinds, self._execute)
        self.ended_in_place = partial(served_models.ended_in_place, self._execute)
        self.window_has_moved = partial(following.has_moved, self._execute)
        self.versions_in = partial(choosing.rows_in, self._execute)
        self.published_paths = partial(making.save_history, self._execute)
        self.ended_services = partial(ended_services, self._execute)
        self.failed_attempts = partial(failed_attempts, self._execute)
        self.next_attempts = partial(next_attempts, self._execute)
        self.pending_specs = partial(pending_specs, self._execute)
        self.resume_check = partial(resume_check_table.of_attempt, self._execute)
        self.component_job = partial(component_job, self._execute)
        self.followed = partial(followed, self._execute)
        self.standings = partial(standings, self._execute)
        self.first_number = partial(first_number, self._execute)
        self.cancelled_steps = partial(cancelled_steps, self._execute)
        self.confinement = partial(attempt_notes.confinement, self._execute)
        self.stop_signal = partial(attempt_notes.stop_signal, self._execute)
        self.access = AccessReads(self._execute)
        self.notifications = NotificationReads(self._execute)
        self.cached = CachedReads(self._execute)
        self.images = ImageReads(self._execute)
        self.urls = UrlReads(self._execute)
        self.granted = GrantedReads(self._execute)
        self.numbers = JobNumbers(self._execute)
        self.graphs = Graphs(self._execute, self.array_row)
        self.by_owner = OwnedJobs(self._execute)
        self.retention = RetentionReads(self._execute)
        self.growth = GrowthReads(self._execute)
        self.sources = SourceReads(self._execute)
        self.series = SeriesReads(self._execute)
        self.lags = LagReads(self._execute)
        self.streaks = StreakReads(self._execute)
        self.history = HistoryReads(self._execute)
        self.list = JobListQuery(self._execute, lambda id: self.job(id, history=False), self.array_row)
        self.runs = RunReads(self._execute, self.array_row)
        self.timelines = TimelineReads(self._execute, self.array_row)
        self._ended = EndedJobs(self._execute, lambda id: self.job(id, history=False))

    def _open(self) -> None:
        self._file = Path(self._path).stat().st_ino
        self._db = apsw.Connection(self._path, flags=apsw.SQLITE_OPEN_READONLY, statementcachesize=CACHED_STATEMENTS)
        self._db.set_busy_timeout(5_000)
        for pragma in ("query_only=ON", "mmap_size=0", "cache_size=-4000"):
            self._db.execute(f"PRAGMA {pragma}").fetchall()

    def _follow_the_file(self) -> None:
        """Reopens the file if a leader's snapshot has replaced it (`QueueState.replace`). The new file is not readable
        until the state machine has opened it."""
        deadline = time.monotonic() + REOPEN_SECONDS
        while os.stat(self._path).st_ino != self._file:  # noqa: PTH116 - for every read: a Path costs more
            self._db.close()
            try:
                self._open()
            except apsw.CantOpenError:
                self._file = 0
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.01)

    def close(self) -> None:
        self._db.close()

    def query(self, statement: str, values: Any) -> Sequence[tuple[Any, ...]]:
        """The rows of a statement that belongs to a feature."""
        return list(self._db.execute(statement, values))

    def _execute(self, statement: str, values: Any) -> Any:
        return self._db.execute(statement, values)

    def _all(self, name: str, values: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
        return cast(list[tuple[Any, ...]], self._db.execute(self._q[name], values).fetchall())

    def _one(self, name: str, values: tuple[Any, ...] = ()) -> tuple[Any, ...] | None:
        return cast("tuple[Any, ...] | None", self._db.execute(self._q[name], values).fetchone())

    def _number(self, name: str, values: tuple[Any, ...] = ()) -> int | None:
        """The result of a query for one number. None if that is null, or if there is no row."""
        row = self._one(name, values)
        return None if row is None or row[0] is None else int(row[0])

    def applied(self) -> tuple[int, int]:
        """(term, index) of the newest applied entry this connection sees."""
        found = self._db.execute("SELECT key, value FROM meta WHERE key IN ('term', 'applied')").fetchall()
        meta = {str(key): int(cast(int, value)) for key, value in found}
        return meta["term"], meta["applied"]

    def asked(self, question: Callable[[QueueReader], T]) -> Callable[[], T]:
        """Wraps a query for this reader's thread. It runs on one snapshot, whose newest entry is appended to the
        calling task's `ENTRIES_READ`."""
        seen = ENTRIES_READ.get()

        def ask() -> T:
            with self.snapshot():
                answer = question(self)
                if seen is not None:
                    seen.append(self.applied())
                return answer

        return ask

    @contextmanager
    def snapshot(self) -> Iterator[None]:
        """A context in which all reads see the same snapshot."""
        self._follow_the_file()
        self._db.execute("BEGIN")
        try:
            yield
        finally:
            self._db.execute("COMMIT")

    # -- one job ---------------------------------------------------------------------------------------------------

    def job(self, job_id: str, *, history: bool = True) -> JobRecord | None:
        """The whole record of a job, or None."""
        row = self._one("job_record", (job_id,))
        if row is None:
            return None
        record = self._record(row)
        seq = record["number"]
        if place := record["array"]:
            place["number"] = cast(int, self.numbers.of(place["id"]))
        if record["stop_early"]:
            record["rungs"] = rung_table.of_job(self._execute, seq)
        if record["nodes"] > 1:
            record["members"] = [
                {
                    "rank": rank,
                    "worker": worker,
                    "gpus": json.loads(gpus) if gpus else [],
                    "state": state,
                    "started_at": _seconds(started),
                }
                for rank, attempt, worker, gpus, state, started in self._all("members", (seq,))
                if attempt == record["attempt"]
            ]
        if record["attempt"] > 1:
            add_warnings(record, resume_warnings.of_job(self._execute, seq), first=True)
        if record["attempt"]:
            confinement.describe(self._execute, record, self.confinement(seq, record["attempt"]))
        add_warnings(record, self.files.superseded_inputs(record))
        if image := record["image"]:
            record.update(cast(JobRecord, self.images.fields(job_id, image)))
            add_warnings(record, self.images.warnings(job_id, image))
        if deleted := self.files.deletion(seq):
            record["files_deleted"] = deleted
        if history:
            record["history"] = [
                {"at": at / 1000, "state": state, "attempt": attempt, "worker": worker, "reason": reason}
                for _, at, state, attempt, worker, reason in self._all("job_history", (seq,))
            ]
        return record

    def _record(self, row: tuple[Any, ...]) -> JobRecord:
        (seq, job_id, kind, group, state, priority, requires, attempt, failures, max_attempts, *rest) = row
        (backoff, timeout, blockers, ready, created, claimed, started, finished, worker, gpus, *rest) = rest
        (unique_key, reason, error, exit_code, token, spec, result, no_retry, asked, checkpoint) = rest
        carried = _shown_spec(spec)
        notes = job_notes.of(self._execute, seq)
        required = shown_requires(asked or requires)
        hints = shown_hints(requires)
        record: JobRecord = {
            "id": job_id,
            "number": seq,
            "kind": kind,
            "state": state,
            "priority": priority,
            "group": group,
            **cast(JobFields, with_defaults(carried)),
            "requires": required,
            "placement_hints": hints,
            "worker": worker,
            "attempt": attempt,
            "failed_attempts": failures,
            "max_attempts": max_attempts,
            "retry_backoff_seconds": backoff / 1000,
            "timeout_seconds": timeout / 1000 if timeout else None,
            "array": carried.get("array"),
            "no_retry_exit_codes": no_retry.split(",") if no_retry else [],
            "token": token,
            "gpus": json.loads(gpus) if gpus else [],
            "depends_on": carried.get("depends_on", []),
            **shown_pipeline(carried, blockers),
            "unique_key": unique_key,
            "not_before": _seconds(ready) if ready else None,
            "created_at": created / 1000,
            "claimed_at": _seconds(claimed),
            "started_at": _seconds(started),
            "finished_at": _seconds(finished),
            "reason": reason,
            "stopped_early": state == "completed" and (reason or "").startswith(STOPPED_EARLY_REASON),
            "error": error,
            "failure": None,
            "not_retried": [],
            "next_step": None,
            "warning_details": [],
            "warnings": [],
            "exit_code": exit_code,
            "result": _json(result),
            "checkpoint": _json(checkpoint),
            "outputs": [left.as_json(carried.get("kept")) for left in self.files.left_by(seq)],
            **self.files.saved_by(seq, attempt, completed=state == "completed"),
        }
        if "kept" in carried:
            record["kept"] = carried["kept"]
        if "stands_in_for" in carried:
            record["stands_in_for"] = carried["stands_in_for"]
        if "recurring" in carried:
            record["recurring"] = True
        if error:
            self._explain_error(record, error)
        if (note := notes.get("resumed")) is not None and note["attempt"] == attempt:
            record["resumed_with"] = note["arguments"]
            noted = resume_check_table.noted_warnings(note)
            if state in ("claimed", "running"):  # the error of an earlier attempt may have the same messages
                again = job_warnings.messages(noted)
                record["warning_details"] = [old for old in record["warning_details"] if old["message"] not in again]
            else:
                noted = [warning for warning in noted if warning["message"] not in (error or "")]
            add_warnings(record, noted)
        if attempt > 1:
            add_warnings(record, older_snapshots.warnings(record, notes))
        if "uncounted" in notes:
            record["uncounted_attempts"] = notes["uncounted"]
        if "definition_version" in carried:
            record["definition_version"] = carried["definition_version"]
        if "published" in notes:
            record["published"] = notes["published"]
        if "depends_on_list" in carried:
            self._add_list(record, carried["depends_on_list"])
        return record

    def _explain_error(self, record: JobRecord, error: str) -> None:
        """Sets the fields that `error` consists of."""
        stored = warning_table.of_job(self._execute, record["number"], error, completed=record["state"] == "completed")
        failure, endings, warnings = error_text.split(error, stored)
        if "recurring" in record and (gate := lost_gates.split(warnings)).verdict:
            record["not_published"], warnings = gate
            record["error"] = error_text.joined(job_warnings.messages(warnings))
        record["failure"] = failure and lapse_in_words(failure)
        record["not_retried"] = [advice.reworded(ending, as_record(record)) for ending in endings]
        warnings = [advice.reworded(warning, as_record(record)) for warning in warnings]
        record["next_step"] = advice.next_step(as_record(record))
        attempt, snapshot = record["attempt"], record["snapshot"]
        if record["state"] == "running" and snapshot and snapshot["attempt"] == attempt:
            warnings = [warning for warning in warnings if not _is_about_earlier_save(warning, attempt)]
        dropped = {snapshot["attempt"]: snapshot["reason"] for snapshot in record.get("dropped_snapshots", ())}
        for warning in filter(job_warnings.BEST_REPLACED.matches, warnings):
            if isinstance(earlier := warning["fields"].get("earlier_attempt"), int) and earlier in dropped:
                warning["message"] += f" (that snapshot has since been dropped, because {dropped[earlier]})"
        add_warnings(record, warnings)

    def _add_list(self, record: JobRecord, number: int) -> None:
        """The dependencies of a job that names a list of them, see `coordination.queue.dependencies`."""
        row = self._one("ids_of_list", (number,))
        assert row is not None, f"job {record['id']} names list {number}"
        record["depends_on"] = json.loads(row[0])
        if record["unfinished_dependencies"]:
            left = self._one("left_of_list", (LIST + number,))
            record["unfinished_dependencies"] = max(left[0] if left else 0, 1)

    def array(self, id: str) -> ArrayRecord | None:
        """The summary of an array, or None."""
        record = self.array_row(id)
        if record is None:
            return None
        members = self._members(id)
        warnings = resume_warnings.of_array(self._execute, *members) + confinement.of_array(self._execute, *members)
        warnings += [*self._member_warnings(id, *members), *self._failure_hints(*members)]
        warnings += self.files.superseded_inputs(record)
        if image := record["image"]:
            warnings += [*self.images.warnings(id, image), *self.images.member_warnings(*members)]
        if record["stop_early"]:
            caveats = rung_table.warnings(self._execute, record["number"], record["count"], record["stop_early"])
            warnings += map(job_warnings.EARLY_STOPPING, caveats)
        left, texts = self.files.left_between(*members), job_warnings.messages(warnings)
        whole: ArrayRecord = {**record, "left": left, "warnings": texts, "warning_details": warnings}
        if deleted := self.files.deletion(members[0]):
            whole["files_deleted"] = deleted
        return whole

    def _failure_hints(self, first: int, last: int) -> list[JobWarning]:
        """The likely causes of the first members' failures. Members usually have the same hint."""
        hints: dict[str, JobWarning] = {}
        for seq, id, error in self._all("first_failed_members", (first, last)):
            for warning in warning_table.of_job(self._execute, seq, error, completed=False):
                if job_warnings.has(warning, Trait.EXPLAINS_FAILURE):
                    hints.setdefault(warning["message"], job_warnings.about(id, warning, job=id))
        return list(hints.values())[: job_warnings.MOST_NAMED]

    def _member_warnings(self, array: str, first: int, last: int) -> list[JobWarning]:
        """The warnings of the first completed members that have some, and the number of the other such members."""
        rows = self._all("members_with_warnings", (first, last, job_warnings.MOST_NAMED))
        warnings = [
            job_warnings.about(id, warning, job=id)
            for seq, id, error in rows
            for warning in warning_table.of_job(self._execute, seq, error, completed=True)
        ]
        if rows and (total := self._all("count_members_with_warnings", (first, last))[0][0]) > len(rows):
            text = f"{total:,} runs have warnings; to list them: p2pctl jobs --array {array} --limit 0"
            warnings.append(job_warnings.MORE_MEMBERS(text, count=total))
        return warnings

    def array_row(self, id: str) -> ArraySummary | None:
        """Like `array`, but without the members' outputs and warnings, which are slow to collect for a large array."""
        row = self._one("array_record", (id,))
        if row is None:
            return None
        record = _array_record(row)
        if image := record["image"]:
            record.update(cast(ArraySummary, self.images.fields(id, image)))
        if record["stop_early"]:
            record["stopped_early_count"] = rung_table.count_stopped(self._execute, row[0], row[2])
        record["seconds_left"] = self._seconds_left(record, row[0] + 1, row[0] + row[2])
        return record

    def _seconds_left(self, array: ArrayRow, first: int, last: int) -> float | None:
        """Estimates an array's remaining time from its recently completed members and its current concurrency. None if
        no member is running or none has completed."""
        counts = array["counts"]
        at_once = counts["claimed"] + counts["running"]
        row = self._one("time_of_members", (first, last)) if at_once else None
        if row is None or row[0] is None:
            return None
        rounds = (counts["waiting"] + counts["pending"] + array["to_come"]) / at_once
        return float(row[0] / 1000 * (rounds + 0.5))  # on average, the running members are half done

    def next_member(self, array: str) -> JobRecord | None:
        """The pending member of an array that is the first in line."""
        first, last = self._members(array)
        row = self._one("pending_member", (first, last))
        return self.job(row[0], history=False) if row is not None else None

    def member_to_come(self, job_id: str) -> MemberToCome | None:
        """A short record of an array member that has not been created yet, or None for any other id."""
        id, _, index = job_id.rpartition(".")
        row = self._one("array_record", (id,)) if index.isascii() and index.isdigit() and len(index) <= 8 else None
        array = _array_record(row) if row is not None else None
        if array is None or str(int(index)) != index:
            return None
        position = parse(array["array"]).position(int(index))
        if position is None or position < array["made"]:
            return None
        over = array["to_come"] == 0
        return {
            "id": job_id,
            "number": array["number"] + 1 + position,
            "name": grids.name_to_come(array, int(index)),
            "kind": array["kind"],
            "group": array["group"],
            "state": "cancelled" if over else "waiting",
            "array": {"id": id, "index": int(index), "size": array["count"], "number": array["number"]},
            "reason": array["reason"] if over else "its array has not created it yet",
            "attempt": 0,
            "worker": None,
            "finished_at": array["finished_at"] if over else None,
        }

    def last_of_loop(self, group: str) -> JobRecord | None:
        """The last job of the iteration that a training loop has submitted last
        (`coordination.leader.auto_submit.iterations`)."""
        row = self._one("last_of_loop", (group,))
        return self.job(row[0], history=False) if row is not None else None

    def states(self, ids: Collection[str]) -> dict[str, str]:
        """The states of the ids that exist. An unfinished array has the state ""."""
        found = self._db.executemany(self._q["state_of"], [(id,) for id in ids])
        return {cast(str, id): cast(str, state) for id, state in found}

    def owners(self, ids: Iterable[str]) -> dict[str, str | None]:
        """The `user` of each of these jobs and arrays that exists, or None if it has none. An array member that has not
        been created yet has the owner of its array."""
        return owners(self._execute, ids)

    def search_names(self, search: NameSearch) -> bool:
        """See `NameSearch.step`."""
        return search.step(self._execute)

    def holders(self, keys: Iterable[str]) -> dict[str, str]:
        """The unfinished jobs and arrays that have these unique keys, by key."""
        found = self._db.executemany(self._q["unfinished_by_key"], [(key,) for key in keys])
        return {cast(str, key): cast(str, id) for id, key in found}

    def ids(self, prefix: str, limit: int, user: str | None = None) -> tuple[list[KnownId], bool]:
        """``[{id, number, name, kind, state}]`` for jobs and arrays with this prefix, newest first, and whether there
        are more. An array's members are skipped. With `user`, the search for that user's jobs stops after
        SEARCH_SECONDS, and then reports that there may be more."""
        found: list[KnownId] = []
        until = time.monotonic() + SEARCH_SECONDS
        with self._db:
            at = self._id_before(prefix + _BEHIND_ALL)
            while at is not None and at.startswith(prefix) and len(found) < limit:
                if user is not None and time.monotonic() >= until:
                    break
                wanted = user is None or self.owners([at]).get(at) == user
                record = self.array(at) or self.job(at, history=False) if wanted else None
                if record is not None:
                    found.append(_known_id(record))
                at = self._id_before(at)
        return found, at is not None and at.startswith(prefix)

    def numbered(self, number: int, user: str | None = None) -> list[KnownId]:
        """Like `ids`, for the one job, array or member with this number."""
        id = self.numbers.id_of(number)
        if id is None or (user is not None and self.owners([id]).get(id) != user):
            return []
        record = self.job(id, history=False) or self.array_row(id) or self.member_to_come(id)
        return [] if record is None else [_known_id(record)]

    def _id_before(self, text: str) -> str | None:
        """The last id of a job or array that sorts before this text. For an array's member it is the array's."""
        rows = [self._one(query, (text,)) for query in ("job_id_before", "array_id_before")]
        return max((str(row[0]).partition(".")[0] for row in rows if row is not None), default=None)

    def jobs(
        self,
        *,
        filters: dict[str, str],
        limit: int,
        before: int | None,
        array: str | None = None,
        text: str | None = None,
    ) -> tuple[list[JobRecord], int | None]:
        """A page of jobs, newest first, and the cursor of the next page (None at the end).

        `filters` maps state, kind, grp, worker or user to a value. `array` selects the members of an array, and `text`
        the jobs that contain it (`says`). A page is limited by SCAN_LIMIT, SEARCH_SECONDS and PAGE_BYTES, so it may be
        short or empty and still have a cursor.
        """
        indexed = "state = :state AND " if "state" in filters else ""
        rest = f"{condition(filters)} AND {_FILTER if text else 1}"
        scan = (
            f"SELECT seq, id, ({rest}) AS hit, length(spec) + coalesce(length(result), 0) FROM jobs "  # noqa: S608
            f"WHERE {indexed} seq < :before AND seq > :after "
            f"ORDER BY seq DESC LIMIT {SCAN_LIMIT}"
        )
        first, last_of = self._members(array) if array is not None else (0, 1 << 62)
        values = {
            **filters,
            "text": _pattern(text or ""),
            "before": min(before if before is not None else 1 << 62, last_of),
            "after": first,
        }
        found: list[JobRecord] = []
        seen, size, last = 0, 0, None
        needle, until = (text or "").lower(), time.monotonic() + SEARCH_SECONDS
        with self._db:
            for seq, job_id, hit, weight in self._db.execute(scan, values):
                seen, last = seen + 1, cast(int, seq)
                record = self.job(cast(str, job_id), history=False) if hit else None
                if record is not None and (not needle or says(record, needle)):
                    found.append(record)
                    size += cast(int, weight) + sum(map(len, record["depends_on"]))
                    if len(found) == limit or size >= PAGE_BYTES:
                        return found, last
                if needle and time.monotonic() >= until:
                    return found, last
        return found, last if seen == SCAN_LIMIT else None

    def ended(
        self, after: EndedJobCursor, limit: int, *, filters: Mapping[str, str], ids: Collection[str] | None = None
    ) -> tuple[list[JobRecord], EndedJobCursor]:
        """The jobs that finished after the mark; see `EndedJobs.page`. `ids` selects jobs and the members of arrays,
        and the scan then starts at their earliest submission. Raises KeyError for an unknown id."""
        if ids is None:
            return self._ended.page(after, limit, filters=filters)
        spans = [self._span(id) for id in ids]
        begin = min((created_ms for _, _, created_ms in spans), default=after.at_ms)
        after = after if after.at_ms >= begin else EndedJobCursor(begin)
        return self._ended.page(after, limit, filters=filters, spans=sorted(span[:2] for span in spans))

    def _span(self, id: str) -> tuple[int, int, int]:
        """The first and the last number of a job, or of an array's members, and when it was submitted. Raises
        KeyError."""
        if (row := self._one("span_of", (id,))) is not None:
            return cast("tuple[int, int, int]", row)
        if (member := self.member_to_come(id)) is None:
            raise KeyError(id)
        _, _, created_ms = self._span(member["array"]["id"])
        return member["number"], member["number"], created_ms

    def schedules(self) -> list[ScheduleRecord]:
        """Every schedule by name; times are unix seconds."""
        return [
            {
                "name": name,
                "origin": origin,
                "schedule": json.loads(body),
                "next_due_at": _seconds(due) if due else None,
                "changed_at": changed / 1000,
                "runs": runs,
                "skipped": skipped,
                "last_due_at": _seconds(last_due),
                "last_job": job,
                "last_state": state,
                "note": note or None,
            }
            for name, body, origin, due, changed, runs, skipped, last_due, job, note, state in self._all("schedules")
        ]

    def next_schedule_ms(self) -> int | None:
        """When the next schedule is due; None if none ever is."""
        return cast(int | None, self._all("next_schedule")[0][0])

    def schedule_times(self) -> list[tuple[str, int, str, str, bool]]:
        """(name, due time, cron, time zone, whether it has been due before) of each enabled schedule."""
        return cast(list[tuple[str, int, str, str, bool]], self._all("schedule_times"))

    def due_schedules(self, now_ms: int) -> list[tuple[str, int, str]]:
        """(name, due time, body) of each due schedule."""
        return cast(list[tuple[str, int, str]], self._all("due_schedules", (now_ms,)))

    def failed(
        self,
        *,
        kind: str | None,
        group: str | None,
        array: str | None,
        since_ms: int,
        until: tuple[int, int],
        limit: int,
        error: str | None = None,
        user: str | None = None,
    ) -> tuple[list[str], tuple[int, int] | None]:
        """The ids of failed jobs, newest first, and the next cursor (None at the end). `until` is the exclusive (finish
        time, number) cursor. Each call examines `limit` rows. `error` selects jobs with the same
        `error_groups.error_key`."""
        first, last_of = self._members(array) if array is not None else (0, 1 << 62)
        rows = self._all("failed_before", (until[0], until[0], until[1], since_ms, limit))
        wanted = error_key(error) if error is not None else None
        ids = [
            job_id
            for job_id, job_kind, grp, _, seq, job_error in rows
            if kind in (None, job_kind)
            and group in (None, grp)
            and first < seq < last_of
            and (wanted is None or error_key(job_error) == wanted)
        ]
        if user is not None:
            ids = [id for id, owner in self.owners(ids).items() if owner == user]
        return ids, (rows[-1][3], rows[-1][4]) if len(rows) == limit else None

    def _members(self, array: str) -> tuple[int, int]:
        """The exclusive bounds of the numbers of an array's members. The range is empty for an unknown array."""
        row = self._one("array_record", (array,))
        return (row[0], row[0] + row[2] + 1) if row is not None else (0, 0)

    def recent_failures(self, limit: int) -> list[Failure]:
        """Newest first."""
        return [
            {
                "id": job_id,
                "name": parsed(spec).get("name"),
                "kind": kind,
                "worker": worker,
                "attempt": attempt,
                "error": error,
                "failure": error_text.split(
                    error or "", warning_table.of_job(self._execute, seq, error, completed=False)
                ).failure,
                "exit_code": exit_code,
                "failed_at": _seconds(finished),
            }
            for seq, job_id, kind, worker, attempt, error, exit_code, finished, spec in self._all(
                "recent_failures", (limit,)
            )
        ]

    def failed_since(self, since_ms: int, limit: int) -> list[FailedJob]:
        """The newest failed jobs, newest first."""
        return [FailedJob(*row) for row in self._all("failed_since", (since_ms, limit))]

    def tried(self, job_ids: Iterable[str]) -> list[TriedJob]:
        """These jobs with their histories. Those that are deleted are left out."""
        found = []
        for job_id in job_ids:
            row = self._one("tried", (job_id,))
            if row is not None:
                seq, id, kind, created_ms, spec, error, requires = row
                steps = tuple(Transition(*step[1:]) for step in self._all("job_history", (seq,)))
                found.append(TriedJob(id, WorkIdentity.of(id, kind, spec), created_ms, error, requires, steps))
        return found

    def runs_since(self, since_ms: int, limit: int) -> list[AttemptRun]:
        """The attempts that were claimed since then and have completed or are running, at most `limit` of each."""
        rows = [*self._all("done_since", (since_ms, limit)), *self._all("running_since", (since_ms, limit))]
        return [
            AttemptRun(id, worker, WorkIdentity.of(id, kind, spec), *times) for id, worker, kind, spec, *times in rows
        ]

    def next_in_line(self, shapes: int) -> list[tuple[int, JobRecord]]:
        """The shapes with the most pending jobs: for each (how many, the record of the one that is next)."""
        found = []
        for shape, n in heapq.nlargest(shapes, self.shapes(), key=lambda row: row[1]):
            row = self._one("first_of_shape", (shape,))
            record = self.job(row[0], history=False) if row is not None else None
            if record is not None:
                found.append((n, record))
        return found

    def groups(self, job_ids: Iterable[str]) -> dict[str, str]:
        """Job id -> group, for the jobs that exist."""
        found = self._db.executemany(self._q["group_of"], [(id,) for id in job_ids])
        return {cast(str, id): cast(str, group) for id, group in found}

    def names(self, job_ids: Iterable[str]) -> dict[str, str]:
        """Job id -> name, for those of these jobs that have a name."""
        found = ((job_id, self._one("name_of", (job_id,))) for job_id in job_ids)
        return {job_id: row[0] for job_id, row in found if row is not None and row[0] is not None}

    def ahead(self, priority: int, seq: int) -> int:
        """How many pending jobs came before one, of its priority or higher."""
        return int(self._all("ahead", (priority, seq))[0][0])

    # -- counters ------------------------------------------------------------------------------------------------------

    def counts(self) -> list[tuple[str, str, str, int]]:
        """(state, kind, group, jobs)."""
        return cast(list[tuple[str, str, str, int]], self._all("counts"))

    def counts_by_kind(self) -> list[tuple[str, str, int]]:
        """(state, kind, jobs)."""
        return cast(list[tuple[str, str, int]], self._all("counts_by_kind"))

    def oldest_pending_by_kind(self, kinds: Collection[str], most_rows: int) -> dict[str, int]:
        """When the oldest pending job of each of these kinds was submitted. Kinds that are not among the `most_rows`
        oldest pending jobs are left out."""
        found: dict[str, int] = {}
        left = set(kinds)
        rows = self._db.execute(self._q["pending_by_age"], (most_rows,)) if left else ()
        for kind, created_ms in rows:
            if kind in left:
                found[cast(str, kind)] = cast(int, created_ms)
                left.discard(cast(str, kind))
                if not left:
                    break
        return found

    def shapes(self) -> list[tuple[int, int]]:
        """(shape, pending jobs)."""
        return cast(list[tuple[int, int]], self._all("shape_counts"))

    def ends_since(self, minute: int) -> list[tuple[int, str, str, int]]:
        """(minute, kind, what, jobs) for what in submitted, completed, failed, cancelled, retried."""
        return cast(list[tuple[int, str, str, int]], self._all("minutes_since", (minute,)))

    def totals(self) -> dict[tuple[str, str], int]:
        """(kind, what) -> jobs since the queue was made; what as in `ends_since`."""
        return {(kind, what): n for kind, what, n in self._all("totals")}

    def oldest_pending_ms(self) -> int | None:
        return self._number("oldest_pending")

    def last_completion_ms(self) -> int | None:
        return self._number("last_done", ("completed",))

    def next_due_ms(self) -> int | None:
        """When the next waiting job is due."""
        return self._number("next_due")

    def last_seq(self) -> int:
        row = self._db.execute("SELECT value FROM meta WHERE key = 'seq'").fetchone()
        return int(cast(int, cast(Any, row)[0]))

    def workers(self) -> list[WorkerAttemptCounts]:
        return [WorkerAttemptCounts(*row) for row in self._all("workers")]

    def held(self) -> list[HeldRow]:
        """The attempts in progress, with one row for each unfinished member of a gang."""
        return [HeldRow(*row) for state in ("claimed", "running") for row in self._all("all_held", (state,))]

    def nodes(self) -> list[NodeMark]:
        return [NodeMark(*row) for row in self._all("nodes")]


def _shown_spec(spec: bytes) -> StoredSpec:
    """A spec without the text and environment of a batch script, which are large and private. Only workers get them."""
    carried = parsed(spec)
    if "slurm" in carried:
        del carried["slurm"]["script"], carried["slurm"]["environment"]
    if b'"times' in spec:
        carried["inputs"] = file_times.without(carried.get("inputs", {}))
        carried["from"] = file_times.without(carried.get("from", {}))
    return carried


def _known_id(found: Found | ArrayRow) -> KnownId:
    return {
        "id": found["id"],
        "number": found["number"],
        "name": found["name"],
        "kind": found["kind"],
        "state": found["state"],
    }


def _array_record(row: tuple[Any, ...]) -> ArraySummary:
    (seq, id, size, indexes, kind, group, unique_key, state, reason, finished, blockers, closed, made, *rest) = row
    (_parked, _pruned, *counted, created, template) = rest
    counts = dict(zip(STATES, counted, strict=True))
    to_come = 0 if closed or state else size - made
    job = job_of_template(template)
    carried = _shown_spec(job.spec)
    record: ArraySummary = {
        "id": id,
        "number": seq,
        "kind": kind,
        "group": group,
        "state": standing(state, blockers, counts),
        "array": indexes,
        "count": size,
        "counts": cast(StateCounts, {**counts, "cancelled": counts["cancelled"] + (size - made - to_come)}),
        "made": made,
        "to_come": to_come,
        "at_once": parse(indexes).at_once or None,
        "priority": job.priority,
        **cast(MemberFields, with_defaults(carried, IN_ARRAY)),
        **cast(GridFields, {key: value for key, value in carried.items() if key in grids.KEYS}),
        "requires": shown_requires(job.requires),
        "depends_on": carried.get("depends_on", []),
        **shown_pipeline(carried, blockers),
        "unique_key": unique_key,
        "max_attempts": job.max_attempts,
        "timeout_seconds": job.timeout_ms / 1000 if job.timeout_ms else None,
        "created_at": created / 1000,
        "finished_at": _seconds(finished),
        "reason": reason,
        "seconds_left": None,
    }
    if "definition_version" in carried:
        record["definition_version"] = carried["definition_version"]
    return record


def _is_about_earlier_save(warning: JobWarning, attempt: int) -> bool:
    return job_warnings.SAVE_INTERRUPTED.matches(warning) and warning["fields"].get("attempt") != attempt
