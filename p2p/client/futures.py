"""The futures that `Client` returns. They are futures of `concurrent.futures` whose work is a job on the cluster.

`Job` is one job: a command or a function call. `Map` is an array of jobs that run many calls. Both outlive this
process, and `Client.job` recreates them from the id.

These classes add no lock to that of `Future`, which decides whether a result or a cancellation comes first and runs
callbacks after releasing it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

from coordination import causes
from coordination.job_warnings import Trait, has
from coordination.jobs.outcome import cause, warning_details, warnings
from coordination.jobs.received import AnyRecord, get_record
from coordination.reads.ended_jobs import STATES
from p2p.client.calls import CallBroken, Failed, outcomes_of, value_of
from p2p.client.pinned_folder import FolderVersion
from p2p.client.protocol import JobClient
from p2p.client.returning.stashed_files import bring_back
from p2p.client.run_calls import FILES, NOT_KEPT
from p2p.client.unread_values import UnreadValues

T = TypeVar("T")
Record = dict[str, Any]
FEWEST_FOR_PROGRESS = 2


class JobFailed(Failed):
    """A job has failed or was cancelled. `record` is the job's record."""

    def __init__(self, record: AnyRecord) -> None:
        what = f"job {record.get('id')} {record['state']}" if record["state"] != "gone" else f"job {record.get('id')}"
        why = cause(record) or record.get("reason") or "no reason is known"
        super().__init__("; ".join([f"{what}: {why}", *warnings(record)]))
        self.record = record


class JobCrashed(JobFailed, CallBroken):
    """The process of a job that runs function calls exited without a result."""


class Call(Future[T]):
    """One function call. `job` is the id of the job that runs it, or "" until it is submitted."""

    as_pool = False  # see `value_of`

    def __init__(self, client: JobClient, job: str = "") -> None:
        super().__init__()
        self._client, self.job = client, job
        self.unread: UnreadValues | None = None
        self.has_stash = False  # its job's outputs have files of the call (`stashed_files`)
        self.add_done_callback(_notify_if_cancelled)

    def __await__(self) -> Generator[Any, None, T]:
        return asyncio.wrap_future(self).__await__()

    def result(self, timeout: float | None = None) -> T:
        value = super().result(timeout)
        if (unread := self.unread) is not None:
            unread.note_read(self)
        return value

    def running(self) -> bool:
        """Whether the call's job has started and the call has no outcome yet. Queries the cluster."""
        job = self.job
        return not self.done() and bool(job) and self._client.has_started(job) and not self.done()

    def settle(self, find: Callable[[], T]) -> None:
        """Stores what `find` returns or raises, unless the call is done."""
        try:
            value = find()
        except BaseException as error:
            self.fail(error)
        else:
            with suppress(InvalidStateError):
                self.set_result(value)

    def fail(self, error: BaseException) -> None:
        """Stores an exception, unless the call is done."""
        with suppress(InvalidStateError):
            self.set_exception(error)


def _notify_if_cancelled(future: Future[Any]) -> None:
    """`wait` and `as_completed` notice a cancellation only after this notification."""
    if future.cancelled():
        future.set_running_or_notify_cancel()


class Job(Call[T]):
    """A `concurrent.futures.Future` for the job with this `id`. Its `result()` is the function's return value, or what
    a command wrote to ``result.json``. It raises `JobFailed`, or the function's exception with the job's traceback as
    its cause.
    """

    def __init__(self, client: JobClient, id: str, *, is_call: bool, folder: FolderVersion | None = None) -> None:
        """With a `folder`, which is the one that the job got, the call's files come back."""
        super().__init__(client, id)
        self._folder = folder
        self.id, self._is_call, self._cancels = id, is_call, False
        self._reported_at: float | None = None

    def __repr__(self) -> str:
        return f"<Job {self.id}>"

    def record(self) -> AnyRecord:
        """The job's current record."""
        return get_record(self._client.connection.get, self.id)

    def reports(self) -> list[Record]:
        """The job's reports (`p2p.report`) since the previous call: ``[{"at", "attempt", "numbers"}]``."""
        found = self._client.reports(self.id, self._reported_at)
        self._reported_at = found[-1]["at"] if found else self._reported_at
        return found

    def cancel(self) -> bool:
        """Cancels the job, even if it is running. Returns False if it has finished."""
        self._cancels = True
        if self.cancelled() or self._client.cancel(self):
            super().cancel()
            return True
        self._cancels = False
        return False

    def following(self, call: Future[T]) -> Job[T]:
        """Takes the outcome from a call that this job runs as an executor's worker. Returns itself."""
        call.add_done_callback(lambda _: Call.cancel(self) if self._cancels else self.settle(call.result))
        return self

    def ended(self, record: AnyRecord) -> bool:
        """Receives the record of the finished job."""
        if self._is_call:
            self.unread = UnreadValues.of(record, [self], self._client.connection)
        if self._cancels and record["state"] == "cancelled":
            super().cancel()
        elif self._is_call and record["array"] is None:
            self.settle(partial(_result_of_calls, record, self._client, self._folder))
        elif self._is_call:  # a member of a map may have several calls
            self.settle(lambda: list(map(value_of, _outcomes(record, self._client))))  # type: ignore[arg-type, return-value]
        elif record["state"] == "completed":
            self.settle(lambda: record["result"])
        else:
            self.fail(JobFailed(record))
        return True


class Map(Sequence[T], Generic[T]):
    """The results of many calls of a function, in order. Iteration waits for each one. `calls` are their futures."""

    def __init__(
        self, client: JobClient, id: str, sizes: Sequence[int], first: int = 0, folder: FolderVersion | None = None
    ) -> None:
        """`sizes` are the numbers of calls of the array's members, whose indexes start at `first`. See `Job` for the
        `folder`."""
        self._client, self.id, self._folder = client, id, folder
        self._members = {
            f"{id}.{n}": [Call[T](client, f"{id}.{n}") for _ in range(size)] for n, size in enumerate(sizes, first)
        }
        self._unfinished = set(self._members)
        self.calls = [call for calls in self._members.values() for call in calls]
        for call in self.calls:
            call.add_done_callback(partial(self._cancel_unwanted, call.job))

    def __repr__(self) -> str:
        return f"<Map {self.id}: {len(self)} calls>"

    def __len__(self) -> int:
        return len(self.calls)

    def __getitem__(self, at: Any) -> Any:
        return [call.result() for call in self.calls[at]] if isinstance(at, slice) else self.calls[at].result()

    def __iter__(self) -> Iterator[T]:
        for call in self._client.showing(self.calls):
            yield call.result()

    def result(self, timeout: float | None = None) -> list[T]:
        """All results. Raises the exception of the first failed call, or TimeoutError."""
        self._client.wait(self, timeout)
        return [call.result(0) for call in self.calls]

    def cancel(self) -> bool:
        """Cancels all unfinished jobs. Returns False if there are none."""
        return self._client.cancel(self)

    def _cancel_unwanted(self, job: str, call: Future[T]) -> None:
        """Cancels a job once all of its calls are cancelled."""
        if call.cancelled() and all(future.cancelled() for future in self._members[job]):
            self._client.cancel(job)

    def ended(self, record: AnyRecord) -> bool:
        """Receives the record of a finished member or of the whole array. Returns whether all members have finished."""
        for job, finished in take_finished(self._unfinished, record, self._client):
            settle(list(self._members[job]), finished, self._client, self._folder)
        return not self._unfinished


class Runs(Map[Any]):
    """The runs of a grid, in order. The result of each is what its command wrote to ``result.json``."""

    def __init__(self, client: JobClient, id: str, count: int, first: int = 1) -> None:
        super().__init__(client, id, [1] * count, first)

    def __repr__(self) -> str:
        return f"<Runs {self.id}: {len(self)} runs>"

    def ended(self, record: AnyRecord) -> bool:
        for job, finished in take_finished(self._unfinished, record, self._client):
            (run,) = self._members[job]
            if finished["state"] == "completed":
                run.settle(partial(finished.get, "result"))
            else:
                run.fail(JobFailed(finished))
        return not self._unfinished


def take_finished(jobs: set[str], record: AnyRecord, client: JobClient) -> Iterator[tuple[str, AnyRecord]]:
    """Removes and yields the `jobs` that have finished according to the record of a job or of their whole array."""
    members = client.members(record["id"]) if "counts" in record else ()
    for job in (*members, record):
        if job["id"] in jobs and job["state"] in STATES:
            jobs.remove(job["id"])
            yield job["id"], job
    while jobs and ("counts" in record or record["state"] == "gone"):  # these were never created, or were deleted
        yield jobs.pop(), record


def settle(calls: list[Call[Any]], record: AnyRecord, client: JobClient, folder: FolderVersion | None) -> None:
    """Gives each call of a finished job its outcome. Empties the list as it goes, so that it keeps no result alive."""
    try:
        outcomes = [] if all(call.done() for call in calls) else _outcomes(record, client, len(calls), folder)
    except Exception as error:
        for call in calls:
            call.fail(error)
        return
    unread = UnreadValues.of(record, calls, client.connection)
    calls.reverse()
    for outcome in outcomes:
        find = partial(value_in_job, outcome, record, as_pool=calls[-1].as_pool)
        calls[-1].unread, calls[-1].has_stash = unread, FILES in outcome
        calls.pop().settle(find)


def value_in_job(outcome: Record, record: AnyRecord, *, as_pool: bool) -> Any:
    """The value of a call. If the call raised, the exception has a note for each likely cause in its job."""
    try:
        return value_of(outcome, as_pool=as_pool)
    except Exception as error:
        # In a shared job, other kinds of errors do not show that this is the call that missed the file.
        if "calls" not in record["result"] or isinstance(error, OSError | ImportError | CallBroken):
            for warning in warning_details(record):
                if has(warning, Trait.EXPLAINS_FAILURE):
                    error.add_note(f"job {record['id']}: {warning['message']}")
        raise


def _result_of_calls(record: AnyRecord, client: JobClient, folder: FolderVersion | None) -> Any:
    """The value of a job's only call. For an executor's worker that ran several, the list of their values."""
    if record["state"] == "completed" and record.get("result") == NOT_KEPT:
        raise Failed(
            f"job {record['id']} completed as an executor's worker, and only the executor's futures have the results "
            "of its calls; to keep all results in the cluster, use executor(warm=False)"
        )
    values = [value_in_job(outcome, record, as_pool=False) for outcome in _outcomes(record, client, folder=folder)]
    return values[0] if len(values) == 1 else values


def _outcomes(
    record: AnyRecord, client: JobClient, count: int | None = None, folder: FolderVersion | None = None
) -> list[Record]:
    """The outcome of each call of a finished job, of which there must be `count`. With the job's `folder`, it brings
    back their files. Raises Failed."""
    if record.get("result") is None:
        has_run = record["state"] in ("completed", "failed") and record.get("attempt")
        raise JobCrashed(record) if has_run else JobFailed(record)
    if record["state"] == "failed" and causes.key_of(record.get("reason")) == causes.NOT_PUBLISHED:
        raise JobFailed(record)
    outcomes = outcomes_of(record["result"], lambda name: client.file(record["id"], name))
    if count not in (None, len(outcomes)):
        raise Failed(f"job {record['id']} has {len(outcomes)} outcomes for {count} calls")
    if folder is not None:
        bring_back(outcomes, record, folder, client.connection)
    return outcomes


def with_progress(results: Iterable[Any], waited: Sequence[Future[Any]], wanted: bool | None) -> Iterator[Any]:
    """Yields `results` and shows how many of `waited` are done. If `wanted` is None, only notebooks show the bar."""
    if len(waited) < FEWEST_FOR_PROGRESS or not (_in_notebook() if wanted is None else wanted):
        yield from results
        return
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns) as progress:
        task = progress.add_task("calls", total=len(waited))
        for future in waited:
            future.add_done_callback(lambda _: progress.advance(task))
        yield from results


def _in_notebook() -> bool:
    shell = sys.modules.get("IPython")
    return shell is not None and type(shell.get_ipython()).__name__ == "ZMQInteractiveShell"
